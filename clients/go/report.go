package relet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
)

const (
	maxReportBytes = 1_200_000
	// maxReportBatchBytes keeps the reports of one request well below nginx's default limit of 1 MiB.
	maxReportBatchBytes = 500_000
	maxReportedCauses   = 10
)

// runReport is the outcome of a run, as an entry of the field "done".
type runReport struct {
	Job     string          `json:"job"`
	Claim   json.Number     `json:"claim"`
	Result  json.RawMessage `json:"result,omitempty"`
	Error   *string         `json:"error,omitempty"`
	Stack   string          `json:"stack,omitempty"`
	Retry   any             `json:"retry,omitempty"`
	Aborted bool            `json:"aborted,omitempty"`
	Unknown string          `json:"unknown,omitempty"`

	// replacesInvalid marks the substitute for a report that the server refused as invalid.
	replacesInvalid bool
}

// key names the run in the fields "leases" and "abandoned".
func (r runReport) key() string {
	return r.Job + "/" + r.Claim.String()
}

// size estimates the length of the report's JSON.
func (r runReport) size() int {
	size := 100 + len(r.Result) + len(r.Stack) + len(r.Unknown)
	if r.Error != nil {
		size += len(*r.Error)
	}
	return size
}

// failed returns the report of a failure of the same run.
func (r runReport) failed(message string, retry any, aborted bool) runReport {
	message = fmt.Sprintf("%.4000s", message)
	return runReport{Job: r.Job, Claim: r.Claim, Error: &message, Retry: retry, Aborted: aborted}
}

// shortened returns a short substitute for a report that is too large for the server or a proxy.
func (r runReport) shortened() runReport {
	if r.Error != nil {
		return r.failed(fmt.Sprintf("%.500s", *r.Error), r.Retry, r.Aborted)
	}
	message := fmt.Sprintf("the result is too large for the server or a proxy (%d bytes, HTTP 413)", len(r.Result))
	return r.failed(message, false, false)
}

// executeJob calls a task and passes its report to send, even if the task panics or calls runtime.Goexit.
func executeJob(ctx context.Context, task TaskFunc, job Job, send func(runReport)) {
	report := runReport{Job: job.Job, Claim: job.Claim}
	var retry any
	defer func() {
		if report.Result == nil && report.Error == nil && report.Unknown == "" {
			report = report.failed(fmt.Sprint("panic: ", recover()), retry, ctx.Err() != nil)
			report.Stack = fmt.Sprintf("%.16000s", debug.Stack())
		}
		send(report)
	}()
	result, err := task(ctx, job)
	if unknown := (unknownArgumentError{}); errors.As(err, &unknown) {
		report.Unknown = unknown.path
		return
	}
	if err != nil {
		var rule retryRuleError
		errors.As(err, &rule)
		stack := describeCauses(err)
		report = report.failed(err.Error(), rule.retry, ctx.Err() != nil)
		report.Stack = stack
		return
	}
	retry = false // The work is done, and another attempt would only repeat it.
	encoded, err := marshalExactly(result)
	if err == nil && len(encoded) > maxReportBytes {
		err = fmt.Errorf("the result is too large (%d bytes)", len(encoded))
	}
	if err != nil {
		report = report.failed("the result cannot be sent: "+err.Error(), retry, false)
		return
	}
	report.Result = encoded
}

// describeCauses lists an error and the errors that it wraps, with their types and any stack that they print.
func describeCauses(err error) string {
	var lines []string
	for pending := []error{err}; len(pending) > 0 && len(lines) < maxReportedCauses; pending = pending[1:] {
		switch wrapper := pending[0].(type) {
		case nil:
			continue
		case retryRuleError:
			pending = append(pending, wrapper.error)
			continue
		case interface{ Unwrap() error }:
			pending = append(pending, wrapper.Unwrap())
		case interface{ Unwrap() []error }:
			pending = append(pending, wrapper.Unwrap()...)
		}
		lines = append(lines, fmt.Sprintf("%T: %.1500s", pending[0], fmt.Sprintf("%+v", pending[0])))
	}
	return strings.Join(lines, "\nCaused by: ")
}

// reportOutbox holds the reports that the server has not confirmed yet, oldest first.
type reportOutbox struct {
	reports  []runReport
	maxBytes int
}

// nextBatch returns the reports for one request. The oldest is included whatever its size.
func (o *reportOutbox) nextBatch() []runReport {
	size := 0
	for index, report := range o.reports {
		if size += report.size(); size > o.maxBytes && index > 0 {
			return o.reports[:index]
		}
	}
	return o.reports
}

func (o *reportOutbox) confirm(batch []runReport) {
	o.reports = append([]runReport(nil), o.reports[len(batch):]...)
	o.maxBytes = min(o.maxBytes+o.maxBytes/10, maxReportBatchBytes)
}

// shrink makes the next request smaller after any failure, because some proxies drop a large request without a 413.
func (o *reportOutbox) shrink(batch []runReport, tooLarge bool) {
	if len(batch) > 1 {
		o.maxBytes = 0
		for _, report := range batch {
			o.maxBytes += report.size() / 2
		}
	} else if len(batch) == 1 && tooLarge {
		o.reports[0] = batch[0].shortened()
	}
}

// isolateInvalid handles a request that the server refused as invalid. It halves the batch until one report is left,
// and replaces that report, usually with a permanent failure. It returns false if no report can be the cause.
func (o *reportOutbox) isolateInvalid(batch []runReport, detail string) bool {
	if len(batch) > 1 {
		o.shrink(batch, false)
		return true
	}
	if len(batch) == 0 || batch[0].replacesInvalid {
		return false
	}
	detail = strings.TrimSuffix(detail, " Nothing was done.") // That is true of the request, but not of the job.
	message := fmt.Sprintf("the task has run, but the server refused its result or error: %.500s", detail)
	o.reports[0] = batch[0].failed(message, false, batch[0].Aborted)
	o.reports[0].replacesInvalid = true
	return true
}
