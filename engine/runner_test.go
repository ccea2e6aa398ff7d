package engine

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// Kinds is a Runner that has only pure handlers. They run immediately, in the goroutine that steps
// the core.
type Kinds map[string]kinds.Handler

// Run runs one message. If the handler panics, the answer is core.AppInvalid, and nothing changes.
func (k Kinds) Run(e *core.Execute, _ func(*core.Executed)) *core.Executed {
	x := &core.Executed{Activation: e.Activation, Seq: e.Seq}
	body, changes, err := k.call(e)
	if err == nil {
		x.Body, x.Changes = body, changes
		return x
	}
	var app *core.AppError
	if errors.As(err, &app) {
		x.AppCode, x.Text, x.Body = app.Code, app.Text, body
	} else {
		x.AppCode, x.Text = core.AppInvalid, err.Error()
	}
	return x
}

func (k Kinds) call(e *core.Execute) (body []byte, changes []core.Change, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("handler of %s panicked on %q: %v", e.Key, e.Method, p)
		}
	}()
	h := k[e.Key.Type]
	if h == nil {
		return nil, nil, &core.AppError{Code: core.AppInvalid,
			Text: fmt.Sprintf("actor type %q is not known here; register it or use one of %v", e.Key.Type, sorted(k))}
	}
	return h(e.State, e.Method, e.Body)
}

// Ended does nothing, because pure handlers keep no state.
func (k Kinds) Ended(*core.Ended) {}

func sorted(k Kinds) []string { return slices.Sorted(maps.Keys(k)) }
