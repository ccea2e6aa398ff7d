package actor_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/member"
	"chainmail/rpc"
)

// A caller that makes a handler panic again and again gets each error, but does not fill the log
// with stacks. Panics of another method are logged too.
func TestPanicsAreLoggedSeldom(t *testing.T) {
	var log bytes.Buffer
	typ := actor.NewType("shaky", actor.Options[steps]{})
	boom := func(context.Context, *steps, actor.None) (int, error) { panic("boom") }
	methods := []*actor.Method[actor.None, int]{actor.Handle(typ, "one", boom), actor.Handle(typ, "two", boom)}
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{typ},
		Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range methods {
		for range 5 {
			if _, err := m.Ask(t.Context(), n, "k", actor.None{}); !errors.Is(err, rpc.ErrFailed) ||
				!strings.Contains(err.Error(), "boom") {
				t.Errorf("a panic gives %v", err)
			}
		}
	}
	if k := member.Of(n).Host.Stats().Panics.Load(); k != 5*uint64(len(methods)) {
		t.Errorf("%d panics are counted, want %d", k, 5*len(methods))
	}
	n.Close()
	if k := strings.Count(log.String(), "handler panicked"); k != len(methods) {
		t.Errorf("panics of %d methods are logged %d times", len(methods), k)
	}
}
