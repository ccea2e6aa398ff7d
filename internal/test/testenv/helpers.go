package testenv

import (
	"bytes"
	"iter"
	"sync"
	"testing"
	"time"
)

// Buffer collects logs. A test may read it while members write to it. The zero value is empty.
type Buffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

// Write appends p. It never fails.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// String returns all that was written so far.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// First returns the first element of an iterator, such as a watcher's events, and stops the
// iteration.
func First[T any](seq iter.Seq2[T, error]) (v T, err error) {
	for v, err = range seq {
		break
	}
	return v, err
}

// Eventually polls ok until it returns true, and fails the test after a minute. what names the
// condition in that failure.
func Eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within a minute: %s", what)
		}
	}
}

// OffsetClock simulates clock skew in tests. It is a machine.Clock that is ahead of time.Now by
// this duration.
type OffsetClock time.Duration

// Now returns the current time plus the offset.
func (c OffsetClock) Now() time.Time { return time.Now().Add(time.Duration(c)) }

// TinyMemory makes a member in a test cache only a few keys, by reporting a tiny memory limit. Use
// it as a machine.Memory.
type TinyMemory struct{}

// Usage reports a memory limit of 32 KiB, none of which is used.
func (TinyMemory) Usage() (used, limit uint64) { return 0, 32 << 10 }
