package client_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/counter"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/rpc"
)

// guest is an actor that returns the metadata of its callers.
type guest struct{ Calls int }

type guests struct {
	t                   *actor.Type[guest]
	met, read, sent, on *actor.Method[string, map[string]string]
}

func newGuests(o actor.Options[guest]) *guests {
	g := &guests{t: actor.NewType("guest", o)}
	g.met = actor.Handle(g.t, "met", func(ctx context.Context, s *guest, _ string) (map[string]string, error) {
		s.Calls++
		return actor.Metadata(ctx), nil
	})
	g.read = actor.Query(g.t, "read", func(ctx context.Context, _ *guest, _ string) (map[string]string, error) {
		return actor.Metadata(ctx), nil
	})
	g.sent = actor.Handle(g.t, "sent", func(ctx context.Context, _ *guest, to string) (map[string]string, error) {
		return g.met.Ask(ctx, actor.Node(ctx), to, "")
	})
	g.on = actor.Handle(g.t, "on", func(ctx context.Context, _ *guest, to string) (map[string]string, error) {
		return g.met.Ask(actor.WithMetadata(ctx, actor.Metadata(ctx)), actor.Node(ctx), to, "")
	})
	return g
}

// TestMetadata sends metadata to keys of all members, from each member and from a client. A handler's
// own calls carry them only if it passes them on.
func TestMetadata(t *testing.T) {
	t.Parallel()
	g := newGuests(actor.Options[guest]{LocalReads: true})
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{g.t}})
	pairs := map[string]string{"user": "alice", "tenant": "7"}
	ctx := actor.WithMetadata(actor.WithMetadata(t.Context(), map[string]string{"user": "bob", "tenant": "7"}),
		map[string]string{"user": "alice"})
	for name, from := range map[string]actor.Asker{"member 0": c.Node(0), "member 1": c.Node(1),
		"member 2": c.Node(2), "client": c.Client()} {
		for i := range 8 {
			key := fmt.Sprint("k", i)
			for _, call := range []struct {
				m    *actor.Method[string, map[string]string]
				want map[string]string
			}{{g.met, pairs}, {g.read, pairs}, {g.read, pairs}, {g.sent, nil}, {g.on, pairs}} {
				if got, err := call.m.Ask(ctx, from, key, "next to "+key); err != nil || !maps.Equal(got, call.want) {
					t.Errorf("%s of %s from %s: %v, %v", call.m.Name(), key, name, got, err)
				}
			}
			if got, err := g.met.Ask(t.Context(), from, key, ""); err != nil || got != nil {
				t.Errorf("without metadata from %s: %v, %v", name, got, err)
			}
		}
		long := actor.WithMetadata(ctx, map[string]string{"x": strings.Repeat("x", 4<<10)})
		if _, err := g.met.Ask(long, from, "k", ""); !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), "metadata") {
			t.Errorf("too much metadata from %s: %v", name, err)
		}
	}
}

// TestInterceptors checks what interceptors see, that they run in order, and that they can add
// metadata and refuse messages.
func TestInterceptors(t *testing.T) {
	t.Parallel()
	g := newGuests(actor.Options[guest]{LocalReads: true})
	var mu sync.Mutex
	var seen []string
	note := func(where string) rpc.Interceptor {
		return func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
			mu.Lock()
			seen = append(seen, where+" "+m.Type+"."+m.Method+" "+m.Key)
			mu.Unlock()
			if where == "out 1" {
				ctx = actor.WithMetadata(ctx, map[string]string{"user": "alice"})
			}
			return next(ctx)
		}
	}
	refuse := func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
		err := next(ctx)
		if m.Key == "barred" && actor.Metadata(ctx)["user"] == "alice" {
			return errors.New("no entry")
		}
		return err
	}
	out, in := []rpc.Interceptor{note("out 1"), note("out 2")}, []rpc.Interceptor{note("in 1"), refuse, note("in 2")}
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{g.t},
		Config: func(_ int, c *chainmail.Config) { c.Outgoing, c.Incoming = out, in }})
	x := c.Client(func(c *client.Config) { c.Outgoing = out })
	for name, from := range map[string]interface {
		actor.Asker
		Counter() counter.Client
	}{"member": c.Node(0), "client": x} {
		calls := map[string]func() error{
			"guest.met": func() error {
				got, err := g.met.Ask(t.Context(), from, "k", "")
				if got["user"] != "alice" {
					err = fmt.Errorf("%v, %w", got, err)
				}
				return err
			},
			"guest.read":  func() error { _, err := g.read.Ask(t.Context(), from, "k", ""); return err },
			"counter.add": func() error { _, err := from.Counter().Add(t.Context(), "k", 1); return err },
		}
		for what, call := range calls {
			for range 2 { // the second read could be answered without a message
				mu.Lock()
				seen = nil
				mu.Unlock()
				err := call()
				mu.Lock()
				got := strings.Join(seen, ", ")
				mu.Unlock()
				what += " k"
				if want := "out 1 " + what + ", out 2 " + what + ", in 1 " + what + ", in 2 " + what; err != nil || got != want {
					t.Errorf("%s from %s: %v; seen %s", what, name, err, got)
				}
				what = strings.TrimSuffix(what, " k")
			}
		}
		if _, err := g.met.Ask(t.Context(), from, "barred", ""); !errors.Is(err, rpc.ErrFailed) ||
			!strings.Contains(err.Error(), "no entry") {
			t.Errorf("a refused message from %s: %v", name, err)
		}
		if _, err := from.Counter().Add(t.Context(), "barred", 1); err == nil || !strings.Contains(err.Error(), "no entry") {
			t.Errorf("a refused message to a counter from %s: %v", name, err)
		}
		for e, err := range from.Counter().Watch(t.Context(), "barred") {
			if err == nil || !strings.Contains(err.Error(), "no entry") {
				t.Errorf("a refused watcher of a counter from %s: %+v, %v", name, e, err)
			}
			break
		}
		for e, err := range g.t.Watch(t.Context(), from, "barred") {
			if err == nil || !strings.Contains(err.Error(), "no entry") {
				t.Errorf("a refused watcher from %s: %+v, %v", name, e, err)
			}
			break
		}
	}
}
