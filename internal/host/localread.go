package host

import (
	"context"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/calls"
)

// GrantLease stores a read lease, which lets an activation answer queries without the engine. The
// lease states that all its executed messages are committed, and when the replicas last confirmed
// its epoch.
func (h *Host) GrantLease(e *core.GrantLease) {
	h.mu.RLock()
	i := h.instances[e.Activation]
	h.mu.RUnlock()
	if i != nil {
		i.lease.Store(e)
	}
}

// RevokeLeases invalidates all read leases that were confirmed at or before e.Until, because other
// members may have taken over those keys.
func (h *Host) RevokeLeases(e *core.RevokeLeases) {
	for { // keep the maximum over all shards
		last := h.revokedUntil.Load()
		if int64(e.Until) <= last || h.revokedUntil.CompareAndSwap(last, int64(e.Until)) {
			return
		}
	}
}

// Local is implemented by a calls.Sender that is a member, not a client. It gives queries direct
// access to the member's actors, for local reads.
type Local interface{ Actors() *Host }

// ReadLocal is the fast path for a query of a type with LocalReads: it runs the handler f on the
// caller's goroutine. That requires that the actor is active on the member of s and has a valid read
// lease. Nothing is encoded, because message and answer contain no pointers. If ReadLocal returns false,
// the caller must send the query through the engine.
func (m *Method) ReadLocal(ctx context.Context, s calls.Sender, key string, f func(ctx context.Context, state any) error) bool {
	if !m.direct {
		return false
	}
	n, ok := s.(Local)
	if !ok || ctx.Err() != nil || n.Actors().cfg.Caller.Draining() {
		return false
	}
	h, k := n.Actors(), core.Key{Type: m.d.Name, Name: key}
	i, _ := h.lockForRead(k)
	if i == nil {
		return false
	}
	defer i.mu.Unlock()
	hc := &localCtx{Context: ctx, turn: Turn{i: i}}
	if t := Current(ctx); t != nil {
		var err error
		if hc.turn.path, err = t.CallChain(k); err != nil {
			return false // the regular path reports the error
		}
	}
	return i.runLocal(hc, m.Name, func() error { return f(hc, i.st.ptr.Interface()) })
}

// Answer answers a query from another member in the goroutine that received it, without the engine.
// The type must be Inline and have LocalReads. Answer also returns the stamp of the state. If ok
// is false, the engine must answer the query instead.
func (h *Host) Answer(r *core.Request) (answer []byte, stamp core.Stamp, ok bool) {
	d := h.types[r.Key.Type]
	if d == nil || !d.Inline || !d.LocalReads {
		return nil, stamp, false
	}
	m := d.methods[r.Method]
	if m == nil || !m.ReadOnly || m.Handle == nil || h.cfg.Caller.IsForbidden(r) {
		return nil, stamp, false
	}
	i, stamp := h.lockForRead(r.Key)
	if i == nil {
		return nil, stamp, false
	}
	defer i.mu.Unlock()
	hc := &localCtx{Context: &i.ctx, turn: Turn{i: i, path: r.Path}}
	if r.Metadata != "" {
		hc.Context = context.WithValue(hc.Context, calls.SentMetadata, r.Metadata)
	}
	ok = i.runLocal(hc, r.Method, func() (err error) {
		if answer, err = m.Handle(hc, i.st.ptr.Interface(), r.Body); err == nil {
			err = checkAnswer(r.Key, r.Method, answer)
		}
		return err
	})
	return answer, stamp, ok
}

// localCtx is the context of a query that ReadLocal or Answer runs. It is cancelled when the caller's
// context ends, the query returns or the activation ends. Setting that up costs more than most
// queries do, so it is deferred to the first call of Deadline, Done or Err. If the caller has no
// deadline, core.DefaultTimeout starts at that call.
type localCtx struct {
	context.Context // of the caller
	turn            Turn
	bound           context.Context // guarded by turn.mu; nil until it is needed
	stop            func()          // ends bound
}

func (c *localCtx) Deadline() (time.Time, bool) { return c.bounded().Deadline() }
func (c *localCtx) Done() <-chan struct{}       { return c.bounded().Done() }
func (c *localCtx) Err() error                  { return c.bounded().Err() }

func (c *localCtx) bounded() context.Context {
	c.turn.mu.Lock()
	defer c.turn.mu.Unlock()
	if c.bound != nil {
		return c.bound
	}
	deadline, ok := c.Context.Deadline()
	if !ok {
		deadline = time.Now().Add(core.DefaultTimeout)
	}
	bound, cancel := context.WithDeadline(c.Context, deadline)
	unlink := context.AfterFunc(c.turn.i.work(), cancel)
	c.bound, c.stop = bound, func() { unlink(); cancel() }
	if c.turn.ended {
		c.stop()
	}
	return bound
}

// end is called when the query has returned.
func (c *localCtx) end() {
	c.turn.mu.Lock()
	defer c.turn.mu.Unlock()
	if c.turn.ended = true; c.stop != nil {
		c.stop()
	}
}

func (c *localCtx) Value(k any) any {
	switch k {
	case calls.HandlerKey{}:
		return &c.turn
	case calls.ReceivedMetadata: // no message was sent, so use the caller's outgoing metadata
		return c.Context.Value(calls.SentMetadata)
	case calls.SentMetadata:
		return nil
	}
	return c.Context.Value(k)
}

// lockForRead locks a key's activation for a query that bypasses the engine, and returns it with
// the stamp of its state. It returns nil unless the activation is idle, is loaded and has a valid
// read lease. Callers must use the returned stamp and not reload instance.lease, which the engine
// clears for the next message without holding the lock.
func (h *Host) lockForRead(k core.Key) (*instance, core.Stamp) {
	h.mu.RLock()
	i := h.byKey[k]
	h.mu.RUnlock()
	if i == nil || !i.mu.TryLock() { // a message is running
		return nil, core.Stamp{}
	}
	s := i.lease.Load()
	if i.ended || i.st == nil || s == nil || !h.isLeaseValid(s) || i.activated != (i.d.OnActivate != nil) ||
		i.expiry != 0 && i.expiry <= h.Now() {
		i.mu.Unlock()
		return nil, core.Stamp{}
	}
	return i, s.Stamp
}

// isLeaseValid reports whether a read lease is neither revoked nor expired. Revocation alone is not
// enough, because it arrives late after a process pause or while the engine is stalled.
func (h *Host) isLeaseValid(s *core.GrantLease) bool {
	return int64(s.Since) > h.revokedUntil.Load() && (h.cfg.Clock == nil || h.cfg.Clock.Now() < s.Since.Add(core.LocalFor))
}

// runLocal runs a query under a read lease, without the engine, and reports whether it succeeded.
// If it fails, it rolls back its changes before another message can see them. The caller then
// falls back to the regular path, which runs the query again and reports the error.
func (i *instance) runLocal(ctx *localCtx, method string, f func() error) bool {
	returned := false
	defer func() {
		if ctx.end(); !returned { // the query called runtime.Goexit
			i.st = nil
		}
	}()
	err := i.query(&ctx.turn, method, f)
	if returned = true; err != nil {
		i.lease.Store(nil)
		i.undo()
	}
	return err == nil
}
