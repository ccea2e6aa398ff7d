package inprocess

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
)

// An invalid call is rejected at every entry point, and leaves neither an activation nor a copy.
func TestInvalidCallsAreNotRouted(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 1, Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, long := t.Context(), strings.Repeat("x", 33<<10)
		for _, call := range []rpc.Request{
			{Type: "unknown", Key: "k", Method: "get"},
			{Type: "", Key: "k", Method: "get"},
			{Type: "@core", Key: "k", Method: "get"},
			{Type: long, Key: "k", Method: "get"},
			{Type: long[:2000], Key: long[:1000], Method: "get"},
			{Type: "kv", Key: "", Method: "get"},
			{Type: "kv", Key: long, Method: "get"},
			{Type: "kv", Key: "k", Method: ""},
			{Type: "kv", Key: "k", Method: "@timer"},
			{Type: protocol.OutcomeType, Key: "k", Method: "put"},
			{Type: "kv", Key: "k", Method: long},
		} {
			errs := map[string]error{}
			_, errs["Node.Invoke without options"] = c.Node(0).Invoke(ctx, rpc.Request{Type: call.Type, Key: call.Key, Method: call.Method})
			for name, a := range map[string]actor.Asker{"Node": c.Node(0), "client": c.Client()} {
				_, errs[name+".Invoke"] = a.Invoke(ctx, call)
				errs[name+".Tell"] = a.Tell(ctx, call)
				if call.Method == "get" {
					_, errs[name+" watches"] = testenv.First(calls.Watch(ctx, calls.Of(a), call.Type, call.Key))
				}
				if call.Type != "kv" {
					_, errs[name+" watches a prefix"] = testenv.First(calls.WatchAll(ctx, calls.Of(a), call.Type, "", nil))
				}
			}
			for entrance, err := range errs {
				if !errors.Is(err, rpc.ErrRejected) {
					t.Errorf("%s, %.10s/%.10s.%.10s: got %.200v, want ErrRejected", entrance, call.Type, call.Key, call.Method, err)
				}
			}
		}
		if m := c.Node(0).Admin().Members(ctx)[0]; m.Activations+m.Copies > 0 {
			t.Errorf("got %d activations and %d copies, want none", m.Activations, m.Copies)
		}
	})
}

// A caller sends as much as it can to slow keys. Others must still be able to use other keys.
func TestOneCallerCannotFillAMember(t *testing.T) {
	mailers := actor.NewType("mailer", actor.Options[struct{}]{})
	send := actor.Handle(mailers, "send", func(ctx context.Context, _ *struct{}, _ []byte) (actor.None, error) {
		<-ctx.Done()
		return actor.None{}, nil
	})
	const heldBytes = 1 << 20
	o := chainmailtest.Options{Members: 1, Types: []actor.Registered{mailers},
		Config: func(_ int, c *chainmail.Config) { c.Limits.QueuedBytes = heldBytes }}
	for _, x := range []struct {
		name       string
		keys       int
		fromClient bool
		maxHeld    int // parts of 16
	}{
		{"client, one key", 1, true, 4}, {"client, many keys", 10, true, 4},
		{"member, one key", 1, false, 4}, {"member, many keys", 10, false, 12},
	} {
		t.Run(x.name, func(t *testing.T) {
			inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
				ctx, hog := withTimeout(t, time.Hour), actor.Asker(c.Node(0))
				if x.fromClient {
					hog = c.Client()
				}
				fill := func(size int) {
					for i := range 40 {
						send.Tell(ctx, hog, fmt.Sprint(i%x.keys), make([]byte, size)) // the later ones are refused
						time.Sleep(time.Millisecond)
					}
				}
				fill(heldBytes/16 - 100)
				if got := c.Node(0).Admin().Members(ctx)[0].Queued; got > x.maxHeld {
					t.Errorf("got %d large messages waiting, want at most %d", got, x.maxHeld)
				}
				for size := heldBytes / 64; size > 0; size /= 16 {
					fill(size)
				}
				if _, err := c.Client().KV().Put(ctx, "unrelated", make([]byte, heldBytes/8)); err != nil {
					t.Errorf("another client cannot write another key: %v", err)
				}
			})
		})
	}
}

func TestWatchersDoNotStarveOtherRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	inBubble(t, chainmailtest.Options{Members: 1}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		kv := c.Client().KV()
		api := httpapi.New(c.Node(0), httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Operate }})
		defer api.Close()
		get := func(ctx context.Context, path string) int {
			w := httptest.NewRecorder()
			api.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "http://localhost"+path, nil))
			return w.Code
		}
		for i := range 1500 {
			wg.Go(func() {
				for range kv.Watch(ctx, fmt.Sprint("k", i)) {
				}
			})
		}
		for i := range 200 {
			wg.Go(func() {
				if code := get(ctx, fmt.Sprint("/v1/watch/kv/k", i)); code != http.StatusOK {
					t.Errorf("watcher %d over HTTP: got status %d, want 200", i, code)
				}
			})
		}
		time.Sleep(time.Second)
		if _, err := kv.Put(withTimeout(t, 100*time.Millisecond), "unrelated", nil); err != nil {
			t.Errorf("a write beside 1,500 watchers of the same client: %v", err)
		}
		if code := get(withTimeout(t, time.Second), "/v1/events"); code != http.StatusOK {
			t.Errorf("events beside 200 watchers: got status %d, want 200", code)
		}
	})
}
