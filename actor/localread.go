package actor

import (
	"context"
	"reflect"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/metadata"
)

// GrantLease stores a read lease for an activation. The lease states that all its executed
// messages are committed, and when the replicas last confirmed its epoch.
func (h *Host) GrantLease(e *core.GrantLease) {
	h.mu.RLock()
	i := h.acts[e.Activation]
	h.mu.RUnlock()
	if i != nil {
		i.clean.Store(e)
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

// hosted is an Asker that runs actors itself.
type hosted interface{ Actors() *Host }

// askHere is the fast path for a query of a type with LocalReads: it runs the query on the
// caller's goroutine. That requires that the actor is active on this member and has a valid read
// lease. Nothing is encoded, because message and answer contain no pointers. If here is false, the
// caller must send the query through the engine.
func (m *Method[Req, Resp]) askHere(ctx context.Context, a Asker, key string, req Req) (resp Resp, here bool) {
	n, ok := a.(hosted)
	if !ok || ctx.Err() != nil {
		return resp, false
	}
	h, k := n.Actors(), core.Key{Type: m.d.name, Name: key}
	if h.cfg.Closing != nil && h.cfg.Closing() {
		return resp, false
	}
	i, _ := h.readable(k)
	if i == nil {
		return resp, false
	}
	defer i.mu.Unlock()
	path, err := Path(ctx, k)
	if err != nil {
		return resp, false // the regular path reports the error
	}
	hc := &hereCtx{Context: ctx, turn: Turn{i: i, path: path}}
	return resp, i.here(hc, m.name, func() (err error) {
		resp, err = m.fast(hc, i.st.ptr.Interface(), req)
		return err
	})
}

// Answer answers a query from another member in the goroutine that received it, without the engine.
// The type must be Inline and have LocalReads. Answer also returns the stamp of the state. If here
// is false, the engine must answer the query instead.
func (h *Host) Answer(r *core.Request) (answer []byte, stamp core.Stamp, here bool) {
	d := h.types[r.Key.Type]
	if d == nil || !d.inline || !d.set.LocalReads {
		return nil, stamp, false
	}
	m := d.methods[r.Method]
	if m == nil || !m.reads || m.call == nil {
		return nil, stamp, false
	}
	i, stamp := h.readable(r.Key)
	if i == nil {
		return nil, stamp, false
	}
	defer i.mu.Unlock()
	hc := &hereCtx{Context: &i.ctx, turn: Turn{i: i, path: r.Path}}
	if r.Metadata != "" {
		hc.Context = context.WithValue(hc.Context, metadata.Sent, r.Metadata)
	}
	return answer, stamp, i.here(hc, r.Method, func() (err error) {
		if answer, err = m.call(hc, i.st.ptr.Interface(), r.Body); err == nil {
			err = h.fits(r.Key, r.Method, answer)
		}
		return err
	})
}

// hereCtx is the context of a query that askHere or Answer runs. It is cancelled when the caller's
// context ends, the query returns or the activation ends. Setting that up costs more than most
// queries do, so it is deferred to the first call of Deadline, Done or Err. If the caller has no
// deadline, core.DefaultTimeout starts at that call.
type hereCtx struct {
	context.Context // of the caller
	turn            Turn
	bound           context.Context // guarded by turn.mu; nil until it is needed
	stop            func()          // ends bound
}

func (c *hereCtx) Deadline() (time.Time, bool) { return c.bounded().Deadline() }
func (c *hereCtx) Done() <-chan struct{}       { return c.bounded().Done() }
func (c *hereCtx) Err() error                  { return c.bounded().Err() }

func (c *hereCtx) bounded() context.Context {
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
	if c.turn.over {
		c.stop()
	}
	return bound
}

// end is called when the query has returned.
func (c *hereCtx) end() {
	c.turn.mu.Lock()
	defer c.turn.mu.Unlock()
	if c.turn.over = true; c.stop != nil {
		c.stop()
	}
}

func (c *hereCtx) Value(k any) any {
	switch k {
	case turnKey{}:
		return &c.turn
	case metadata.Received: // no message was sent, so use the caller's outgoing metadata
		return c.Context.Value(metadata.Sent)
	case metadata.Sent:
		return nil
	}
	return c.Context.Value(k)
}

// readable returns a key's instance, locked, and the stamp of its state. It returns nil unless the
// instance is idle, is loaded and has a valid read lease. Callers must use the returned stamp and
// not reload instance.clean, which the engine clears for the next message without holding the
// lock.
func (h *Host) readable(k core.Key) (*instance, core.Stamp) {
	h.mu.RLock()
	i := h.byKey[k]
	h.mu.RUnlock()
	if i == nil || !i.mu.TryLock() { // a message is running
		return nil, core.Stamp{}
	}
	s := i.clean.Load()
	if i.over || i.st == nil || s == nil || !h.trusts(s) || i.awake != (i.d.onActivate != nil) {
		i.mu.Unlock()
		return nil, core.Stamp{}
	}
	return i, s.Stamp
}

// trusts reports whether a read lease is neither revoked nor expired. Revocation alone is not
// enough, because it arrives late after a process pause or while the engine is stalled.
func (h *Host) trusts(s *core.GrantLease) bool {
	return int64(s.Since) > h.revokedUntil.Load() && (h.cfg.Now == nil || h.cfg.Now() < s.Since.Add(core.LocalFor))
}

// here runs a query on the fast path and reports whether it succeeded. If it fails, here rolls
// back its changes before another message can see them. The caller then falls back to the regular
// path, which runs the query again and reports the error.
func (i *instance) here(ctx *hereCtx, method string, f func() error) bool {
	returned := false
	defer func() {
		if ctx.end(); !returned { // the query called runtime.Goexit
			i.st = nil
		}
	}()
	err := i.query(&ctx.turn, method, f)
	if returned = true; err != nil {
		i.clean.Store(nil)
		i.undo()
	}
	return err == nil
}

// isValue reports whether assigning a value of type t yields a copy that shares no mutable memory
// with the original.
func isValue(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Float32, reflect.Float64, reflect.Complex64, reflect.Complex128:
		return true
	case reflect.Array:
		return isValue(t.Elem())
	case reflect.Struct:
		for i := range t.NumField() {
			if !isValue(t.Field(i).Type) {
				return false
			}
		}
		return true
	}
	return isPlain(t)
}
