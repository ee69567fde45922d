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
)

type digestArgs struct {
	Text    string  `json:"text"`
	Seconds float64 `json:"seconds"`
}

func digest(ctx context.Context, args digestArgs, _ Job) (string, error) {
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
	tasks := map[string]TaskFunc{"text.digest": Typed(digest)}
	options := WorkerOptions{Name: fmt.Sprint("go-", os.Getpid()), Slots: 100}
	if err := (Client{}).Work(ctx, tasks, options); err != nil {
		log.Fatalln("relet:", err)
	}
}
