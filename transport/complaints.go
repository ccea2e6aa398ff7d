package transport

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"
)

// Anybody can cause refused connections, and members try again several times a second. So each
// reason is logged once a minute, and only a limited number of reasons.
const (
	complainEvery = time.Minute
	complainMost  = 20
)

// complaints has the warnings about refused connections that were logged in the last minute.
type complaints struct {
	mu    sync.Mutex
	since time.Time
	told  map[string]bool
}

// isNew reports whether a text should be logged, and records it.
func (c *complaints) isNew(text string, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.told == nil || now.Sub(c.since) >= complainEvery {
		c.since, c.told = now, map[string]bool{}
	}
	if c.told[text] || len(c.told) >= complainMost {
		return false
	}
	c.told[text] = true
	return true
}

// Lasting reports whether a person must fix the cause of a refused connection.
func Lasting(err error) bool {
	return errors.Is(err, ErrCertificate) || errors.Is(err, ErrWrongMember) || errors.Is(err, ErrWrongCluster) || errors.Is(err, ErrProtocol) || errors.Is(err, ErrClusterKey) || errors.Is(err, ErrLimit)
}

// complain logs that this member or the other one has refused a connection.
func (t *Transport) complain(message, peer string, err error) {
	if Lasting(err) && t.complaints.isNew(message+hostOf(peer)+err.Error(), time.Now()) {
		t.log.Warn(message, "peer", peer, "error", err)
		return
	}
	t.log.Debug(message, "peer", peer, "error", err)
}

// panicked logs a panic with its stack. The connection or request that caused it has ended, and its
// peer may cause it again immediately.
func (t *Transport) panicked(message, peer string, value any) {
	if t.complaints.isNew(message+fmt.Sprint(value), time.Now()) {
		t.log.Error(message, "peer", peer, "error", value, "stack", string(debug.Stack()))
	}
}

// Refused returns why the last attempt to connect to another member failed, if a person must fix
// the cause. Otherwise it returns nil.
func (t *Transport) Refused() error {
	if err := t.refused.Load(); err != nil {
		return *err
	}
	return nil
}
