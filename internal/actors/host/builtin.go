package host

import (
	"context"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
)

// runBuiltin runs a message for a built-in actor type, such as kv or counter.
func (h *Host) runBuiltin(e *protocol.Execute, a builtinActor) (x *protocol.Executed) {
	defer func() {
		if p := recover(); p != nil {
			x = failed(e, protocol.Errorf(protocol.AppPanic, "handler of %s panicked on %q: %v", e.Key, e.Method, p))
		}
	}()
	return h.finishWrite(e, h.dispatch(e, a))
}

// builtinActor runs the handlers of the built-in types, which keep no state in memory.
type builtinActor struct {
	*Host
	act *activation // set in advance if the message runs on a goroutine; see Host.activation
}

func (h builtinActor) activation(e *protocol.Execute) *activation {
	if h.act != nil {
		return h.act
	}
	return h.Host.activation(e)
}

func (builtinActor) Discard() {}

func (h builtinActor) Handle(e *protocol.Execute, _ *messages.Message) (*protocol.Executed, messages.Verdict) {
	x := h.run(e)
	return x, h.verdict(e, x)
}

func (h builtinActor) run(e *protocol.Execute) *protocol.Executed {
	handler := builtin[e.Key.Type]
	switch {
	case handler == nil:
		return failed(e, protocol.Errorf(protocol.AppNoMethod, "actor type %q is not known on member %s; register it there",
			e.Key.Type, h.cfg.Caller.Self))
	case e.Method == protocol.WatchMethod:
		return h.runWatch(h.incomingContext(e), e, new(kinds.Removals)) // these types have one page
	case e.Method == protocol.ImportMethod:
		handler = importBuiltin
	}
	table, isCached := h.dedupTable(e)
	if table != nil { // the call has a request ID, so a retry must not run it again
		if !isCached {
			defer table.Free()
		}
		if x := findDuplicate(table, e); x != nil {
			return h.interceptDuplicate(h.incomingContext(e), e, x)
		}
	}
	x := h.callBuiltin(handler, e)
	setsTTL := e.Key.Type == kinds.KV && e.Method != protocol.ImportMethod // an import brings its own
	if len(x.Changes) > 0 && setsTTL {
		x.Changes = due.RenewExpiry(x.Changes, e.State, e.TTL, h.Now)
	}
	return recordRequest(table, e, x)
}

// isQuery reports whether this member knows a method to be read-only.
func (h *Host) isQuery(typ, method string) bool {
	if d := h.types[typ]; d != nil {
		return d.methods[method] != nil && d.methods[method].ReadOnly
	}
	return builtin[typ] != nil && method == kinds.Get
}

// callBuiltin calls the handler of a built-in type, with the interceptors around it.
func (h *Host) callBuiltin(handler kinds.Handler, e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	var err error
	if len(h.cfg.Incoming) == 0 {
		x.Body, x.Changes, err = handler(e.State, e.Method, e.Body)
	} else {
		x.Skipped = true // until the interceptors let the call through
		err = calls.Intercept(h.incomingContext(e), h.cfg.Incoming, &e.Request, func(context.Context) (err error) {
			x.Skipped = false
			x.Body, x.Changes, err = handler(e.State, e.Method, e.Body)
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

// dedupTable returns the dedup table for a key of a built-in type, or nil if the message is a
// query or has no request ID. isCached reports whether the table is cached for later messages; if not,
// the caller must free it.
func (h builtinActor) dedupTable(e *protocol.Execute) (table *dedup.Table, isCached bool) {
	if e.RequestID == "" || e.Method == kinds.Get {
		return nil, false
	}
	if a := h.findActivation(e.Activation); a != nil && a.dedup != nil {
		return a.dedup, true
	}
	table = dedup.Load(e, dedup.Answers)
	isCached = table.Big()
	if isCached {
		h.activation(e).dedup = table
	}
	return table, isCached
}
