package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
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
	context.AfterFunc(ctx, restore) // a second signal ends the process
	Work(ctx, fmt.Sprint("go-", os.Getpid()), 100, map[string]Task{"text.digest": digest})
}
