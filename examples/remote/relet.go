package main // A Relet client for Go 1.22 or newer, without modules. Copy it into your project.

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"
)

type Job struct {
	Job, Task   string // Job is the same in each run of a job: use it as an idempotency key
	Claim, Args json.RawMessage
}

// Work runs task for each job until the server says stop. The end of ctx drains it. turn has worker, tasks and slots.
func Work(ctx context.Context, server, token string, turn map[string]any, task func(context.Context, Job) (any, error)) {
	leases, ended := map[string]*time.Timer{}, make(chan json.RawMessage, 10_000)
	for got := post(server, token, turn); got.Go != "stop"; got = post(server, token, turn) {
		for _, job := range got.Jobs {
			ctx, abort := context.WithCancel(context.Background())
			leases[job.Job+"/"+string(job.Claim)] = time.AfterFunc(time.Hour, abort)
			go func(job Job) { ended <- report(ctx, job, task) }(job)
		}
		for run, timer := range leases {
			if timer.Reset(time.Duration(got.Leases[run] * 1e9)); got.Leases[run] == 0 {
				delete(leases, run)
			}
		}
		for ms := 0; ms < 250 && len(got.Leases) > 0 && len(ended) == 0; ms++ { // runs that end together share a turn
			time.Sleep(time.Millisecond)
		}
		var done []json.RawMessage
		for size := 0; len(ended) > 0 && size < 1_200_000; size += len(done[len(done)-1]) { // Django takes 2.5 MiB
			done = append(done, <-ended)
		}
		turn["cursor"], turn["done"], turn["drain"] = got.Cursor, done, ctx.Err() != nil
	}
}

func report(ctx context.Context, job Job, task func(context.Context, Job) (any, error)) json.RawMessage {
	result, failure := task(ctx, job)
	end, err := json.Marshal(map[string]any{"job": job.Job, "claim": job.Claim, "result": result})
	if failure != nil || err != nil || len(end) > 1_200_000 {
		text := fmt.Sprintf("%.4000v", cmp.Or[any](failure, err, "the result is too large"))
		end, _ = json.Marshal(map[string]any{"job": job.Job, "claim": job.Claim, "error": text, "aborted": ctx.Err() != nil})
	}
	return end
}

func post(server, token string, turn map[string]any) (got struct {
	Cursor, Go, Detail string
	Jobs               []Job
	Leases             map[string]float64
}) {
	for body, _ := json.Marshal(turn); ; time.Sleep(time.Second / 2) {
		request, _ := http.NewRequest("POST", server+"/api/v1/work", bytes.NewReader(body))
		request.Header.Set("Authorization", "Bearer "+token)
		response, err := (&http.Client{Timeout: 15 * time.Second}).Do(request)
		if err == nil {
			err = cmp.Or(json.NewDecoder(response.Body).Decode(&got), response.Body.Close())
		}
		if got.Cursor != "" {
			return got
		}
		fmt.Println("relet: trying again:", cmp.Or[any](err, got.Detail))
	}
}
