// A Relet worker for Go 1.23 or newer, without modules. Copy it into your project.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"os"
	"runtime/debug"
	"slices"
	"time"
)

const mostBytes = 1_200_000 // two reports of this size fit into one request, also under Django's limit of 2.5 MiB

// A Claim names one run. Job is the same for every run of a job; Number is the fencing token.
type Claim struct {
	Job    string `json:"job"`
	Number int    `json:"claim"`
}

type Job struct {
	Claim
	Task string
	Args json.RawMessage
}

type Task func(context.Context, Job) (any, error)

type report struct {
	Claim
	Result json.RawMessage `json:"result,omitempty"`
	Error  string          `json:"error,omitempty"`
	Stack  string          `json:"stack,omitempty"`
}

type answer struct {
	Session, Go string
	Lease       float64
	Jobs        []Job
	Cancel      []Claim
}

// send repeats a request until it is answered. Not ok: the lease is lost, or has run out meanwhile.
func send(method, path string, body map[string]any, until time.Time) (got answer, ok bool) {
	url := cmp.Or(os.Getenv("RELET_SERVER"), "http://127.0.0.1:8700") + "/api/v1" + path
	data, _ := json.Marshal(body)
	for ; time.Now().Before(until); time.Sleep(500 * time.Millisecond) {
		request, err := http.NewRequest(method, url, bytes.NewReader(data))
		if err != nil {
			log.Fatal("relet: ", err)
		}
		if token := os.Getenv("RELET_TOKEN"); token != "" {
			request.Header.Set("Authorization", "Bearer "+token)
		}
		response, err := (&http.Client{Timeout: max(1, min(15*time.Second, time.Until(until)))}).Do(request)
		if err == nil {
			text, _ := io.ReadAll(response.Body)
			response.Body.Close()
			if status := response.StatusCode; status == 409 || status < 300 && json.Unmarshal(text, &got) == nil {
				return got, status != 409
			} else if status >= 300 && status < 500 && status != 429 {
				log.Fatalf("relet: %s", text)
			}
			err = fmt.Errorf("HTTP %s", response.Status)
		}
		log.Print("relet: trying again: ", err)
	}
	return got, false
}

func run(ctx context.Context, task Task, job Job) (end report) {
	defer func() {
		if cause := recover(); cause != nil {
			end = report{job.Claim, nil, fmt.Sprintf("panic: %.4000s", fmt.Sprint(cause)), string(debug.Stack())}
		}
	}()
	value, failure := task(ctx, job)
	result, err := json.Marshal(value)
	if len(result) > mostBytes {
		err = fmt.Errorf("the result is too large")
	}
	if err = cmp.Or(failure, err); err != nil {
		return report{Claim: job.Claim, Error: fmt.Sprintf("%.4000s", cmp.Or(err.Error(), "failed"))}
	}
	return report{Claim: job.Claim, Result: result}
}

// Work runs tasks until it is drained or stopped. The end of ctx drains it.
func Work(ctx context.Context, worker string, slots int, tasks map[string]Task) {
	ctx, drain := context.WithCancel(ctx)
	defer drain()
	hello := map[string]any{"worker": worker, "slots": slots, "tasks": slices.Collect(maps.Keys(tasks))}
	for ctx.Err() == nil {
		if opened, ok := send("POST", "/turns", hello, time.Now().Add(5*time.Second)); ok {
			serve(ctx, drain, opened, slots, tasks)
			send("DELETE", "/turns/"+opened.Session, map[string]any{}, time.Now().Add(5*time.Second))
		}
	}
}

func serve(open context.Context, drain func(), opened answer, slots int, tasks map[string]Task) {
	session, abortAll := context.WithCancel(context.Background())
	defer abortAll()
	held, ended := map[Claim]func(){}, make(chan report, slots)
	lease, renewed := time.Duration(opened.Lease*float64(time.Second)), time.Now()
	for open.Err() == nil || len(held) > 0 {
		done, holding := collect(held, ended), [][]any{}
		for claim := range held {
			holding = append(holding, []any{claim.Job, claim.Number})
		}
		turn, sent := map[string]any{"done": done, "holding": holding}, time.Now()
		if open.Err() == nil {
			if turn["take"] = slots - len(held); len(held) == 0 {
				turn["wait"] = 5
			}
		}
		got, ok := send("POST", "/turns/"+opened.Session, turn, renewed.Add(lease))
		if renewed = sent; got.Go != "" {
			drain()
		}
		if !ok || got.Go == "stop" {
			return
		}
		for _, job := range got.Jobs {
			ctx, abort := context.WithCancel(session)
			held[job.Claim] = abort
			go func() { defer abort(); ended <- run(ctx, tasks[job.Task], job) }()
		}
		for _, claim := range got.Cancel {
			if abort := held[claim]; abort != nil {
				abort()
			}
		}
	}
}

// collect waits a moment for a run to end, and takes along those that end right after it.
func collect(held map[Claim]func(), ended chan report) (done []report) {
	for size, patience := 0, 250*time.Millisecond; len(held) > 0 && size < mostBytes; patience = time.Millisecond {
		select {
		case end := <-ended:
			done, size = append(done, end), size+len(end.Result)+len(end.Error)+len(end.Stack)
			delete(held, end.Claim)
		case <-time.After(patience):
			return done
		}
	}
	return done
}
