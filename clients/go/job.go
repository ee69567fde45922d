package relet

import (
	"context"
	"encoding/json"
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
	// Unchecked lists the paths in Args that Typed needs no field for, such as defaults that the caller did not pass.
	Unchecked []string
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

// Typed adapts a function that takes its arguments as a struct. An argument of the wrong type fails the attempt.
//
// If the struct has no field for an argument, or for a field at any depth, the function is not called. The job then
// waits up to an hour for a worker with newer code, and uses no attempt. A parameter that the caller did not pass needs
// no field. To ignore an argument on purpose, give it a field of type json.RawMessage.
//
// A job also waits if a list is too long for its array, or if two keys such as "id" and "ID" would fill the same field.
func Typed[Args, Result any](task func(ctx context.Context, args Args, job Job) (Result, error)) TaskFunc {
	return func(ctx context.Context, job Job) (any, error) {
		args, err := decodeJobArguments[Args](job)
		if err != nil {
			return nil, err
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
