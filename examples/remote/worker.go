package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func digest(ctx context.Context, job Job) (any, error) {
	var args struct {
		Text    string
		Seconds float64
	}
	if err := json.Unmarshal(job.Args, &args); err != nil {
		return nil, err
	}
	if args.Text == "" {
		return nil, errors.New("the text is empty")
	}
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(time.Duration(args.Seconds * float64(time.Second))):
		return fmt.Sprintf("%x", sha256.Sum256([]byte(args.Text))), nil
	}
}

func main() {
	ctx, restore := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	context.AfterFunc(ctx, restore) // A second signal then terminates the process.
	server := cmp.Or(os.Getenv("RELET_SERVER"), "http://127.0.0.1:8700")
	worker := map[string]any{"worker": fmt.Sprint("go-", os.Getpid()), "tasks": []string{"text.digest"}, "slots": 100}
	if err := Work(ctx, server, os.Getenv("RELET_TOKEN"), worker, digest); err != nil {
		log.Fatalln("relet:", err)
	}
}
