//go:build ignore

// This file is part of the single-file copy that clients/bundle.py writes, and not of the module.
package relet

import (
	"context"
	"encoding/json"
	"fmt"
	"time"
)

// Work is the interface of the first Go client. It calls task for each job, as Client.Work does.
// The map turn has the fields "worker" and "tasks", and optionally "slots", "queues", "offers" and "lease".
func Work(ctx context.Context, server, token string, turn map[string]any, task func(context.Context, Job) (any, error)) error {
	var request workRequest
	text, err := json.Marshal(turn)
	if err == nil {
		err = json.Unmarshal(text, &request)
	}
	if err != nil {
		return fmt.Errorf("the description of the worker is invalid: %w", err)
	}
	tasks := map[string]TaskFunc{}
	for _, name := range request.Tasks {
		tasks[name] = task
	}
	return Client{Server: server, Token: token}.Work(ctx, tasks, WorkerOptions{
		Name:   request.Worker,
		Slots:  request.Slots,
		Queues: request.Queues,
		Offers: request.Offers,
		Lease:  time.Duration(request.Lease * float64(time.Second)),
	})
}
