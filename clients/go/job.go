package relet

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"
)

// Job is one run of a job.
type Job struct {
	// Job is the job's id. It is the same in every run, so use it as an idempotency key.
	Job string
	// Claim counts how many times the job has been claimed. It grows with every run, so use it as a fencing token.
	Claim json.Number
	Task  string
	Queue string
	// Args is a JSON object with the arguments by name. Defaults are filled in.
	Args json.RawMessage
	// Attempt is the number of this attempt, from 1.
	Attempt int
	Tags    map[string]string
	// Trace is the trace context of the enqueue.
	Trace string
	// Parents is filled in if the task is declared with a Context parameter.
	Parents []JobParent
}

// JobParent is a job or batch that a job came after.
type JobParent struct {
	ID      string
	Task    string
	Outcome string
	Result  json.RawMessage
}

// TaskFunc runs a job and returns its result. An error or a panic is a failed attempt.
// A result that JSON cannot represent makes a dead letter without a retry.
//
// The context ends when the job is cancelled, times out or loses its lease, and after the grace period of a shutdown.
type TaskFunc func(ctx context.Context, job Job) (any, error)

// Typed adapts a function that takes its arguments as a struct. Arguments that do not fit the struct fail the attempt.
//
// An argument for which the struct has no field is ignored. To add a parameter to a task, therefore update all of its
// workers before you declare the parameter on the server.
func Typed[Args, Result any](task func(ctx context.Context, args Args, job Job) (Result, error)) TaskFunc {
	return func(ctx context.Context, job Job) (any, error) {
		var args Args
		decoder := json.NewDecoder(bytes.NewReader(job.Args))
		decoder.UseNumber() // A float64 in a field of type any would round large integers.
		if err := decoder.Decode(&args); err != nil {
			return nil, fmt.Errorf("the arguments do not fit the task's struct: %w", err)
		}
		return task(ctx, args, job)
	}
}

// Final wraps an error so that the job becomes a dead letter without another attempt. It returns nil for nil.
func Final(err error) error {
	return withRetryRule(err, false)
}

// RetryAfter wraps an error so that delay replaces the task's back-off. It returns nil for nil.
func RetryAfter(err error, delay time.Duration) error {
	return withRetryRule(err, max(delay, 0).Seconds())
}

// retryRuleError carries the field "retry" of a report: false, or a number of seconds.
type retryRuleError struct {
	error
	retry any
}

func (e retryRuleError) Unwrap() error { return e.error }

func withRetryRule(err error, retry any) error {
	if err == nil {
		return nil
	}
	return retryRuleError{err, retry}
}
