package host

import (
	"context"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/engine/messages"
	"chainmail/internal/calls"
)

// runBuiltin runs a message for a built-in actor type, such as kv or counter. If an interceptor
// calls runtime.Goexit, runBuiltin does not return and passes a failure to done instead.
func (h *Host) runBuiltin(e *core.Execute, done func(*core.Executed)) (x *core.Executed) {
	defer func() {
		if p := recover(); p != nil {
			x = failed(e, core.Errorf(core.AppPanic, "handler of %s panicked on %q: %v", e.Key, e.Method, p))
		} else if x == nil {
			done(h.exited(e, e.Method))
		}
	}()
	if e.First {
		h.dropDedupTable(e.Activation)
	}
	return h.finish(e, h.dispatch(e, builtinActor{h}))
}

// builtinActor runs the handlers of the built-in types, which keep nothing in memory.
type builtinActor struct{ *Host }

func (builtinActor) Discard() {}

func (h builtinActor) Handle(e *core.Execute, _ *messages.Message) (*core.Executed, messages.Verdict) {
	x := h.run(e)
	return x, h.verdict(e, x)
}

func (h builtinActor) run(e *core.Execute) *core.Executed {
	f := builtin[e.Key.Type]
	switch {
	case e.Key.Type == core.CallType && e.Method == core.CallMethod:
		if q, _ := messages.UnwrapCall(&e.Request); h.isQuery(q.Key.Type, q.Method) { // the record is a write, and the caller may only read
			return failed(e, core.Errorf(core.AppInvalid,
				"%s of %s is a query, which takes no idempotency key; mark the request as ReadOnly", q.Method, q.Key))
		}
		x, isRepeat := messages.RunCall(e, h.Now())
		if isRepeat {
			return h.interceptDuplicate(h.incomingContext(e), e, x)
		}
		return x
	case f == nil:
		return failed(e, core.Errorf(core.AppNoMethod, "actor type %q is not known on member %s; register it there",
			e.Key.Type, h.cfg.Caller.Self))
	case e.Method == core.WatchMethod:
		return h.runWatch(h.incomingContext(e), e)
	}
	w, kept := h.builtinDedupTable(e)
	if w != nil {
		if !kept {
			defer w.Free()
		}
		if x := findDuplicate(w, e); x != nil {
			return h.interceptDuplicate(h.incomingContext(e), e, x)
		}
	}
	x := h.callBuiltin(f, e)
	if len(x.Changes) > 0 && e.Key.Type == kinds.KV {
		x.Changes = kinds.RenewExpiry(x.Changes, e.State, e.TTL, h.Now)
	}
	return recordRequest(w, e, x)
}

// isQuery reports whether this member knows a method to be read-only.
func (h *Host) isQuery(typ, method string) bool {
	if d := h.types[typ]; d != nil {
		return d.methods[method] != nil && d.methods[method].ReadOnly
	}
	return builtin[typ] != nil && method == kinds.Get
}

// callBuiltin calls the handler of a built-in type, with the interceptors around it.
func (h *Host) callBuiltin(f kinds.Handler, e *core.Execute) *core.Executed {
	x := e.Outcome()
	var err error
	if len(h.cfg.Incoming) == 0 {
		x.Body, x.Changes, err = f(e.State, e.Method, e.Body)
	} else {
		x.Skipped = true
		err = calls.Intercept(h.incomingContext(e), h.cfg.Incoming, &e.Request, func(context.Context) (err error) {
			x.Skipped = false
			x.Body, x.Changes, err = f(e.State, e.Method, e.Body)
			return err
		})
	}
	if err != nil {
		failure := failed(e, err)
		failure.Skipped = x.Skipped
		return failure
	}
	return x
}

// dropDedupTable discards the cached dedup table of an activation, because it may include writes that
// were rejected. Most activations have none, so it checks under the read lock first to avoid
// blocking all workers.
func (h *Host) dropDedupTable(activation uint64) {
	h.mu.RLock()
	_, kept := h.dedup[activation]
	h.mu.RUnlock()
	if kept {
		h.mu.Lock()
		delete(h.dedup, activation)
		h.mu.Unlock()
	}
}

// builtinDedupTable returns the dedup table for a key of a built-in type, or nil if the message has no
// request ID. kept reports whether the table is cached for later messages; if not, the caller
// must free it.
func (h *Host) builtinDedupTable(e *core.Execute) (w *kinds.DedupTable, kept bool) {
	if e.RequestID == "" {
		return nil, false
	}
	h.mu.RLock()
	w, kept = h.dedup[e.Activation]
	h.mu.RUnlock()
	if !kept {
		w = kinds.LoadDedupTable(e, kinds.DedupAnswers) // built outside the lock, which all workers share
		kept = w.Big()
		if kept {
			h.mu.Lock()
			h.dedup[e.Activation] = w
			h.mu.Unlock()
		}
	}
	return w, kept
}
