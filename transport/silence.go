package transport

import (
	"fmt"
	"maps"
	"slices"
)

var errSilent = fmt.Errorf("this member cannot serve and has closed its connections: %w", ErrUnreachable)

// Silence(true) closes all connections, including those of Raft, and prevents new ones until
// Silence(false) is called. To other members it looks as if this process had exited. Frames sent
// meanwhile are delayed or lost, as in a network outage.
func (t *Transport) Silence(on bool) {
	t.mu.Lock()
	t.silent = on
	conns := slices.Collect(maps.Keys(t.conns))
	t.mu.Unlock()
	if on {
		for _, c := range conns {
			c.Close()
		}
	}
}

// notTracked returns the reason why track refused a connection: ErrClosed or errSilent.
func (t *Transport) notTracked() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return ErrClosed
	}
	return errSilent
}
