package relet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

const defaultEnqueueTimeout = 30 * time.Second

// EnqueueOptions have the meanings of task.options(…) in Python. A zero value leaves the task's own option in force.
type EnqueueOptions struct {
	// IdempotencyKey makes calls with the same key create one job, for a week.
	// It defaults to a random key, which covers the call's own retries.
	IdempotencyKey string `json:"-"`
	// ByName uses the task's name as it is, for a task that the server does not declare.
	ByName bool `json:"by_name,omitempty"`

	Queue string `json:"queue,omitempty"`
	// Priority is an integer, or a name such as "high".
	Priority    any               `json:"priority,omitempty"`
	Unique      string            `json:"unique,omitempty"`
	OnConflict  string            `json:"on_conflict,omitempty"`
	Rerun       *bool             `json:"rerun,omitempty"`
	MaxAttempts int               `json:"max_attempts,omitempty"`
	Tags        map[string]string `json:"tags,omitempty"`
	Requires    map[string]any    `json:"requires,omitempty"`
	FairBy      string            `json:"fair_by,omitempty"`
	Order       string            `json:"order,omitempty"`
	OrderOnDead string            `json:"order_on_dead,omitempty"`
	Notify      string            `json:"notify,omitempty"`
	// After lists the ids of jobs and batches that must finish first.
	After        []string `json:"after,omitempty"`
	OnDepFailure string   `json:"on_dep_failure,omitempty"`

	At       time.Time     `json:"-"`
	Delay    time.Duration `json:"-"`
	Debounce time.Duration `json:"-"`
	MaxWait  time.Duration `json:"-"`
	Expires  time.Duration `json:"-"`
	Deadline time.Duration `json:"-"`
	Timeout  time.Duration `json:"-"`
}

// EnqueuedJob is the result of Enqueue.
type EnqueuedJob struct {
	ID   string
	Task string
	// Created is false if an existing job was returned, because it holds the unique key.
	Created bool
}

func (j *EnqueuedJob) complete() bool { return j.ID != "" }

// UnconfirmedError means that the server did not answer in time, so the job may or may not exist.
type UnconfirmedError struct {
	// IdempotencyKey is the key with which the call can be repeated without creating a second job.
	IdempotencyKey string
	Cause          error
}

func (e *UnconfirmedError) Error() string {
	return fmt.Sprintf("the job may exist, but the server did not confirm it; repeat the call with the idempotency key %s: %v",
		e.IdempotencyKey, e.Cause)
}

func (e *UnconfirmedError) Unwrap() error { return e.Cause }

// Enqueue stores a job. Its args are a struct or a map, whose JSON names are the task's parameters, or nil.
//
// During an outage, Enqueue repeats its request until ctx ends, or for 30 seconds if ctx has no deadline, and then
// returns an *UnconfirmedError. If the job is refused, it returns a *ResponseError.
func (c Client) Enqueue(ctx context.Context, task string, args any, options EnqueueOptions) (EnqueuedJob, error) {
	endpoint, err := c.endpoint("/jobs")
	if err != nil {
		return EnqueuedJob{}, err
	}
	body, err := options.encode(task, args)
	if err != nil {
		return EnqueuedJob{}, fmt.Errorf("the job of %s was not enqueued: %w", task, err)
	}
	key := options.IdempotencyKey
	if key == "" {
		key = fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
	} else if strings.ContainsFunc(key, unicode.IsControl) || !utf8.ValidString(key) {
		return EnqueuedJob{}, errors.New("the idempotency key contains a control character or invalid UTF-8; nothing was enqueued")
	}
	endpoint.header.Set("Idempotency-Key", key)
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultEnqueueTimeout)
		defer cancel()
	}
	for failures := 0; ; failures++ {
		var job EnqueuedJob
		var response *ResponseError
		err := endpoint.post(ctx, body, &job)
		if err == nil || errors.As(err, &response) && !response.temporary() {
			return job, err
		}
		if waitBeforeRetry(ctx, failures); ctx.Err() != nil {
			return EnqueuedJob{}, &UnconfirmedError{key, fmt.Errorf("%w (%w)", ctx.Err(), err)}
		}
	}
}

// encode returns the body of the request, in which durations are seconds.
func (o EnqueueOptions) encode(task string, args any) ([]byte, error) {
	at := ""
	if !o.At.IsZero() {
		at = o.At.UTC().Format("2006-01-02T15:04:05.999999Z")
	}
	encodedArgs, err := marshalExactly(args)
	if err != nil {
		return nil, err
	}
	if string(encodedArgs) == "null" {
		encodedArgs = nil
	}
	return marshalExactly(struct {
		EnqueueOptions
		Task     string          `json:"task"`
		Args     json.RawMessage `json:"args,omitempty"`
		At       string          `json:"at,omitempty"`
		Delay    float64         `json:"delay,omitempty"`
		Debounce float64         `json:"debounce,omitempty"`
		MaxWait  float64         `json:"max_wait,omitempty"`
		Expires  float64         `json:"expires,omitempty"`
		Deadline float64         `json:"deadline,omitempty"`
		Timeout  float64         `json:"timeout,omitempty"`
	}{
		o, task, encodedArgs, at, o.Delay.Seconds(), o.Debounce.Seconds(), o.MaxWait.Seconds(),
		o.Expires.Seconds(), o.Deadline.Seconds(), o.Timeout.Seconds(),
	})
}
