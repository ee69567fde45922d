package relet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	defaultShutdownGrace = 30 * time.Second
	// defaultAbortWait is, at shutdown, the time for aborted tasks to end, and then again for the last report.
	defaultAbortWait = 5 * time.Second
	leasePollPeriod  = 250 * time.Millisecond
)

// WorkerOptions configure a worker. Every field is optional.
type WorkerOptions struct {
	// Name is shown by `relet workers`. It defaults to the host's name and the process id.
	Name string
	// Slots is the number of jobs that run at once. It defaults to 10.
	Slots int
	// Queues defaults to the queues of the tasks.
	Queues []string
	// Offers are the capabilities that jobs may require.
	Offers map[string]any
	// Lease is the time after the worker's last request at which its jobs go to other workers.
	// It defaults to the server's setting.
	Lease time.Duration
	// Grace is the time for which running jobs may continue at shutdown. It defaults to 30 seconds.
	// A negative value aborts them at once.
	Grace time.Duration
	// Logger receives the worker's warnings. It defaults to slog.Default().
	Logger *slog.Logger

	abortWait time.Duration
}

// Work runs the jobs of tasks until ctx ends or the server stops the worker.
//
// When ctx ends, running jobs get a grace period. After it they are aborted and given back, which costs no attempt.
// Work waits out outages. It returns an error for invalid options, and if Relet refuses the worker, as for a revoked
// token. That error wraps a *ResponseError.
func (c Client) Work(ctx context.Context, tasks map[string]TaskFunc, options WorkerOptions) error {
	endpoint, err := c.endpoint("/work")
	if err != nil {
		return err
	}
	host, _ := os.Hostname()
	worker := &workerLoop{
		endpoint: endpoint,
		tasks:    tasks,
		log:      cmp.Or(options.Logger, slog.Default()),
		request: workRequest{
			Worker: cmp.Or(options.Name, fmt.Sprintf("%s-%d", host, os.Getpid())),
			Slots:  options.Slots,
			Queues: options.Queues,
			Offers: options.Offers,
			Lease:  options.Lease.Seconds(),
		},
		runs:     map[string]*activeRun{},
		outbox:   reportOutbox{maxBytes: maxReportBatchBytes},
		reported: make(chan struct{}, 1),
	}
	for name, task := range tasks {
		if task == nil {
			return fmt.Errorf("the task %s has no function", name)
		}
		worker.request.Tasks = append(worker.request.Tasks, name)
	}
	slices.Sort(worker.request.Tasks)
	return worker.run(ctx, cmp.Or(options.Grace, defaultShutdownGrace), cmp.Or(options.abortWait, defaultAbortWait))
}

type workRequest struct {
	Worker string         `json:"worker"`
	Tasks  []string       `json:"tasks"`
	Slots  int            `json:"slots,omitempty"`
	Queues []string       `json:"queues,omitempty"`
	Offers map[string]any `json:"offers,omitempty"`
	Lease  float64        `json:"lease,omitempty"`
	Cursor string         `json:"cursor"`
	Drain  bool           `json:"drain"`
	Done   []runReport    `json:"done,omitempty"`
}

type workAnswer struct {
	Cursor    string
	Go        string
	Jobs      []Job
	Leases    map[string]float64
	Abandoned []string
	Warnings  []string
}

func (a *workAnswer) complete() bool { return a.Cursor != "" }

type activeRun struct {
	// report names the run, and has no outcome.
	report     runReport
	abort      context.CancelFunc
	leaseTimer *time.Timer
}

// workerLoop repeats POST /work, which reports finished runs, renews the lease and claims jobs.
type workerLoop struct {
	endpoint apiEndpoint
	tasks    map[string]TaskFunc
	log      *slog.Logger
	request  workRequest
	warnings []string
	reported chan struct{}

	// The context `draining` ends first at shutdown, `running` after the grace period, and `connected` last.
	draining, running, connected context.Context

	mutex  sync.Mutex // It guards runs and outbox.
	runs   map[string]*activeRun
	outbox reportOutbox
}

func (w *workerLoop) run(ctx context.Context, grace, abortWait time.Duration) error {
	connected, disconnect := context.WithCancel(context.WithoutCancel(ctx))
	defer disconnect()
	running, abortRuns := context.WithCancel(connected)
	defer abortRuns()
	w.draining, w.running, w.connected = ctx, running, connected
	defer w.abandonAll()
	stopWatching := context.AfterFunc(ctx, func() {
		w.after(grace, abortRuns)
		w.after(abortWait, w.abandonAll)
		w.after(abortWait, func() {
			w.log.Warn("relet: stopping without an answer from the server; unreported jobs run again when their lease expires")
			disconnect()
		})
	})
	defer stopWatching()
	for {
		answer, err := w.exchange()
		if answer == nil || answer.Go == "stop" {
			return err
		}
		w.apply(answer)
		w.waitForReport()
	}
}

// after takes a step of the shutdown after a delay, unless the worker has ended by then.
func (w *workerLoop) after(delay time.Duration, step func()) {
	select {
	case <-w.connected.Done():
	case <-time.After(delay):
		step()
	}
}

// exchange sends a request until the server answers it. It returns no answer if the worker should stop without one.
func (w *workerLoop) exchange() (*workAnswer, error) {
	lastMessage := ""
	for failures := 0; w.connected.Err() == nil; {
		w.mutex.Lock()
		w.request.Done, w.request.Drain = w.outbox.nextBatch(), w.draining.Err() != nil
		ctx := w.connected
		if len(w.runs) == 0 && !w.request.Drain && w.request.Cursor != "" {
			ctx = w.draining // The request of an idle worker waits for jobs, so a shutdown interrupts it.
		}
		w.mutex.Unlock()
		body, err := json.Marshal(w.request)
		if err != nil {
			return nil, fmt.Errorf("the worker's options cannot be sent: %w", err)
		}
		var answer workAnswer
		if err = w.endpoint.post(ctx, body, &answer); err == nil {
			if failures > 0 {
				w.log.Info("relet: the server answers again")
			}
			return &answer, nil
		}
		if ctx.Err() != nil {
			continue
		}
		response := &ResponseError{}
		errors.As(err, &response)
		if response.invalid() {
			w.mutex.Lock()
			changed := w.outbox.isolateInvalid(w.request.Done, response.Detail)
			w.mutex.Unlock()
			if changed {
				continue // A refused request does not renew the lease, so the next one must not wait.
			}
		}
		tooLarge := response.Status == http.StatusRequestEntityTooLarge
		if response.Kind != "" && !response.temporary() && !tooLarge {
			return nil, fmt.Errorf("the server refused this worker (%d): %w", response.Status, err)
		}
		w.mutex.Lock()
		w.outbox.shrink(w.request.Done, tooLarge)
		idle := len(w.runs) == 0 && len(w.outbox.reports) == 0
		w.mutex.Unlock()
		if idle && w.draining.Err() != nil {
			break
		}
		if err.Error() != lastMessage {
			lastMessage = err.Error()
			w.log.Warn("relet: trying again", "error", err)
		}
		waitBeforeRetry(ctx, failures)
		failures++
	}
	return nil, nil
}

func (w *workerLoop) apply(answer *workAnswer) {
	for _, warning := range answer.Warnings {
		if !slices.Contains(w.warnings, warning) {
			w.log.Warn("relet: " + warning)
		}
	}
	w.request.Cursor, w.warnings = answer.Cursor, answer.Warnings
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.outbox.confirm(w.request.Done)
	for _, job := range answer.Jobs {
		w.start(job)
	}
	for _, key := range answer.Abandoned {
		w.abandon(key)
	}
	for key, run := range w.runs {
		run.leaseTimer.Reset(time.Duration(answer.Leases[key] * float64(time.Second)))
	}
}

// start runs a job in a new goroutine. The caller holds the mutex, and sets the lease timer.
func (w *workerLoop) start(job Job) {
	ctx, abort := context.WithCancel(w.running)
	run := &activeRun{runReport{Job: job.Job, Claim: job.Claim}, abort, time.AfterFunc(time.Hour, abort)}
	w.runs[run.report.key()] = run
	go executeJob(ctx, w.tasks[job.Task], job, func(report runReport) {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		w.finish(report)
	})
}

// finish queues the first report of a run, and ignores any later one. The caller holds the mutex.
func (w *workerLoop) finish(report runReport) {
	run := w.runs[report.key()]
	if run == nil {
		return
	}
	run.leaseTimer.Stop()
	run.abort()
	delete(w.runs, report.key())
	w.outbox.reports = append(w.outbox.reports, report)
	select {
	case w.reported <- struct{}{}:
	default:
	}
}

// abandon reports a run as aborted without waiting for its task. The caller holds the mutex.
func (w *workerLoop) abandon(key string) {
	if run := w.runs[key]; run != nil {
		w.finish(run.report.failed("the task did not end when it was aborted", nil, true))
	}
}

func (w *workerLoop) abandonAll() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for key := range w.runs {
		w.abandon(key)
	}
}

// waitForReport waits until a run has ended, or until it is time to renew the leases.
func (w *workerLoop) waitForReport() {
	renewal := time.After(leasePollPeriod)
	for {
		w.mutex.Lock()
		running, reports := len(w.runs), len(w.outbox.reports)
		w.mutex.Unlock()
		if running == 0 {
			return
		}
		if reports > 0 {
			time.Sleep(time.Millisecond) // Runs that finish together are then reported in one request.
			return
		}
		select {
		case <-w.reported:
		case <-renewal:
			return
		}
	}
}
