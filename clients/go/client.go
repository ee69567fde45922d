// Package relet runs and enqueues the background jobs of a Relet server over HTTP.
package relet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
	"unicode"
)

const (
	defaultReletServer  = "http://127.0.0.1:8700"
	reletRequestTimeout = 15 * time.Second
)

// Client is the address of a Relet server. Its zero value reads the environment. It is safe for concurrent use.
type Client struct {
	// Server is the URL of `relet web`. It defaults to RELET_SERVER, or else to http://127.0.0.1:8700.
	Server string
	// Token is an API token. It defaults to RELET_TOKEN.
	Token string
	// HTTPClient defaults to http.DefaultClient.
	HTTPClient *http.Client
}

// ResponseError is an error response from Relet, or from a proxy in front of it.
type ResponseError struct {
	Status int
	// Kind is the kind of problem, such as "payload" or "unique-conflict". It is empty if Relet itself did not answer.
	Kind   string
	Detail string
}

func (e *ResponseError) Error() string {
	return fmt.Sprintf("HTTP %d: %s", e.Status, e.Detail)
}

// temporary reports whether the same request may succeed later. Some proxies answer 404 while no server is ready.
func (e *ResponseError) temporary() bool {
	switch e.Status {
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	case http.StatusNotFound:
		return e.Kind == ""
	}
	return e.Status < 400 || e.Status >= 500 || e.Kind == "in-progress"
}

// invalid reports whether Relet refused the content of a request, and not its sender.
func (e *ResponseError) invalid() bool {
	return e.Kind == "usage" || e.Kind == "payload"
}

// apiEndpoint is one route of the server, with the headers for its requests.
type apiEndpoint struct {
	url    string
	header http.Header
	client *http.Client
}

func (c Client) endpoint(path string) (apiEndpoint, error) {
	server := strings.TrimRight(cmp.Or(c.Server, os.Getenv("RELET_SERVER"), defaultReletServer), "/")
	token := strings.TrimSpace(cmp.Or(c.Token, os.Getenv("RELET_TOKEN")))
	// The errors do not repeat these values, because they may be secret.
	parsed, err := url.Parse(server)
	if err != nil || parsed.Host == "" || (parsed.Scheme != "http" && parsed.Scheme != "https") {
		return apiEndpoint{}, errors.New("the server must be a URL such as " + defaultReletServer + "; check RELET_SERVER")
	}
	if strings.ContainsFunc(token, unicode.IsControl) {
		return apiEndpoint{}, errors.New("the token contains an invalid character; check RELET_TOKEN")
	}
	header := http.Header{"Content-Type": {"application/json"}}
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	return apiEndpoint{server + "/api/v1" + path, header, cmp.Or(c.HTTPClient, http.DefaultClient)}, nil
}

// apiAnswer is the body of a successful response.
type apiAnswer interface {
	// complete tells Relet's answer from other JSON that a proxy may send.
	complete() bool
}

// post sends one request and decodes its answer.
func (e apiEndpoint) post(ctx context.Context, body []byte, answer apiAnswer) error {
	ctx, cancel := context.WithTimeout(ctx, reletRequestTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, e.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header = e.header.Clone()
	response, err := e.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode < 300 && json.Unmarshal(text, answer) == nil && answer.complete() {
		return nil
	}
	var problem struct{ Type, Detail string }
	if json.Unmarshal(text, &problem) == nil {
		if kind, found := strings.CutPrefix(problem.Type, "urn:relet:problem:"); found {
			return &ResponseError{response.StatusCode, kind, problem.Detail}
		}
	}
	excerpt := fmt.Sprintf("%.200s", bytes.Join(bytes.Fields(text), []byte(" ")))
	return &ResponseError{Status: response.StatusCode, Detail: excerpt}
}

// waitBeforeRetry waits for a random time that grows to at most a second, which is short enough to keep a lease.
func waitBeforeRetry(ctx context.Context, failures int) {
	longest := min(100*time.Millisecond<<min(failures, 4), time.Second)
	select {
	case <-ctx.Done():
	case <-time.After(longest/2 + rand.N(longest/2)):
	}
}
