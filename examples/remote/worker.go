package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"relet"
)

type digestArgs struct {
	Text    string  `json:"text"`
	Seconds float64 `json:"seconds"`
}

func digest(ctx context.Context, args digestArgs, _ relet.Job) (string, error) {
	if args.Text == "" {
		return "", errors.New("the text is empty")
	}
	select {
	case <-ctx.Done():
		return "", ctx.Err()
	case <-time.After(time.Duration(args.Seconds * float64(time.Second))):
		return fmt.Sprintf("%x", sha256.Sum256([]byte(args.Text))), nil
	}
}

func main() {
	ctx, restore := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	context.AfterFunc(ctx, restore) // A second signal then terminates the process.
	tasks := map[string]relet.TaskFunc{"text.digest": relet.Typed(digest)}
	options := relet.WorkerOptions{Name: fmt.Sprint("go-", os.Getpid()), Slots: 100}
	if err := (relet.Client{}).Work(ctx, tasks, options); err != nil {
		log.Fatalln("relet:", err)
	}
}
