package engine

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
)

// Kinds is a Runner that has only pure handlers. They run immediately, in the goroutine that steps
// the core.
type Kinds map[string]kinds.Handler

// Run runs one message. If the handler panics, the answer is protocol.AppInvalid, and nothing changes.
func (k Kinds) Run(e *protocol.Execute, _ func(*protocol.Executed)) *protocol.Executed {
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq}
	body, changes, err := k.call(e)
	if err == nil {
		x.Body, x.Changes = body, changes
		return x
	}
	var app *protocol.AppError
	if errors.As(err, &app) {
		x.AppCode, x.Text, x.Body = app.Code, app.Text, body
	} else {
		x.AppCode, x.Text = protocol.AppInvalid, err.Error()
	}
	return x
}

func (k Kinds) call(e *protocol.Execute) (body []byte, changes []protocol.Change, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("handler of %s panicked on %q: %v", e.Key, e.Method, p)
		}
	}()
	h := k[e.Key.Type]
	if h == nil {
		return nil, nil, &protocol.AppError{Code: protocol.AppInvalid,
			Text: fmt.Sprintf("actor type %q is not known here; register it or use one of %v", e.Key.Type, sorted(k))}
	}
	return h(e.State, e.Method, e.Body)
}

// Ended does nothing, because pure handlers keep no state.
func (k Kinds) Ended(*protocol.Ended) {}

func sorted(k Kinds) []string { return slices.Sorted(maps.Keys(k)) }
