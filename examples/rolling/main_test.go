package main

import (
	"context"
	"os"
	"testing"

	"go.uber.org/goleak"
)

// A run that fails under load leaves no workers behind. This one is cancelled at its first output,
// which comes after the first restart.
func TestFailureStopsWorkers(t *testing.T) {
	defer goleak.VerifyNone(t)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	defer func(old *os.File) { os.Stdout = old }(os.Stdout)
	os.Stdout = w
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		r.Read(make([]byte, 1))
	}()
	if err := run(ctx); err == nil || ctx.Err() == nil {
		t.Errorf("the run did not fail because it was cancelled: %v", err)
	}
}
