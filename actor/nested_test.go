package actor_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// classes are all classes of a call's error, by their codes.
var classes = map[string]error{"unavailable": rpc.ErrUnavailable, "unknown-outcome": rpc.ErrUnknownOutcome, "overloaded": rpc.ErrOverloaded,
	"rejected": rpc.ErrRejected, "not-found": rpc.ErrNotFound, "handler-failed": rpc.ErrFailed,
	"stamp-mismatch": rpc.ErrStampMismatch, "closed": rpc.ErrClosed}

// oneClass fails the test unless the error has exactly the wanted class.
func oneClass(t *testing.T, what string, err, want error) {
	t.Helper()
	for _, class := range classes {
		if errors.Is(err, class) != (class == want) {
			t.Errorf("%s: %v: is it %q? %t", what, err, class, errors.Is(err, class))
		}
	}
}

// nestedCall is a message that is passed from actor to actor, and fails at the last one.
type nestedCall struct {
	Way   []string // keys of the next actors
	Class string   // of the error at the end
	How   string   // what else each handler does: "write", "add", "tell", "panic"
}

type nestedState struct{ N int }

func newErrands() (*actor.Type[nestedState], *actor.Method[nestedCall, int]) {
	typ := actor.NewType("errands", actor.Options[nestedState]{})
	var run *actor.Method[nestedCall, int]
	run = actor.Handle(typ, "run", func(ctx context.Context, s *nestedState, e nestedCall) (int, error) {
		err := fmt.Errorf("as asked: %w", classes[e.Class])
		if len(e.Way) > 0 {
			_, err = run.Ask(ctx, actor.Node(ctx), e.Way[0], nestedCall{e.Way[1:], e.Class, e.How})
		}
		switch e.How {
		case "write":
			s.N++
		case "add":
			if _, err := actor.Node(ctx).(*chainmail.Node).Counter().Add(ctx, "moved", 1); err != nil {
				return 0, err
			}
		case "tell":
			if err := run.Tell(ctx, actor.Node(ctx), "told", nestedCall{}); err != nil {
				return 0, err
			}
		case "panic":
			panic(err)
		}
		return 0, fmt.Errorf("%s: %w", actor.Current(ctx).Key(), err)
	})
	return typ, run
}

// If a handler returns the error of a call, the error keeps its class, through any number of
// members and actors, and over HTTP.
func TestNestedErrorsKeepTheirClass(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		typ, run := newErrands()
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		s := api.NewServer(c.Node(0), api.Options{})
		defer s.Close()
		keyOf := func(member int, what string) string {
			for i := 0; ; i++ {
				if k := fmt.Sprint(what, i); c.Owner("errands", k) == member {
					return k
				}
			}
		}
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		ways := map[string][]string{
			"local": {keyOf(0, "a")}, "remote": {keyOf(1, "b")},
			"nested once": {keyOf(0, "c"), keyOf(1, "d")}, "nested twice": {keyOf(1, "e"), keyOf(2, "f"), keyOf(0, "g")},
		}
		for class, leaf := range classes {
			for what, way := range ways {
				for _, how := range []string{"", "write", "panic", "add", "tell"} {
					what := fmt.Sprintf("%s %s %s", class, what, how)
					want := leaf
					stays := how == "add" || how == "tell" // these changes stay when the handler's own changes are undone
					switch {
					case leaf == rpc.ErrClosed:
						want = rpc.ErrUnavailable // the closed node is not the caller's
					}
					if stays && (want == rpc.ErrUnavailable || want == rpc.ErrOverloaded || want == rpc.ErrRejected) {
						want = rpc.ErrFailed // because these classes promise that nothing happened
					}
					e := nestedCall{way[1:], class, how}
					_, err := run.Ask(ctx, c.Node(0), way[0], e)
					oneClass(t, what, err, want)
					oneClass(t, "HTTP "+what, askHTTP(ctx, t, s, api.AskActor.At("errands", way[0], "run").Path(), e), want)
					if how == "add" {
						for range 2 { // the second time, the key returns the remembered error
							_, err = run.Ask(ctx, c.Node(0), way[0], e, rpc.WithIdempotencyKey(what))
							oneClass(t, "repeated "+what, err, want)
						}
					}
				}
			}
		}
	})
}

// askHTTP sends one request. The client of package api would repeat it while the key is
// unavailable.
func askHTTP(ctx context.Context, t *testing.T, s http.Handler, path string, e nestedCall) error {
	t.Helper()
	body, err := json.Marshal(e)
	if err != nil {
		t.Fatal(err)
	}
	resp := httptest.NewRecorder()
	s.ServeHTTP(resp, httptest.NewRequestWithContext(ctx, http.MethodPost, "http://localhost"+path, bytes.NewReader(body)))
	var p api.Problem
	if err := json.NewDecoder(resp.Body).Decode(&p); err != nil {
		t.Fatal(err)
	}
	return &p
}

// If a handler's call has an unknown outcome, the handler is not run again automatically, because
// its calls would be new messages.
func TestNestedUnknownOutcomeIsNotRepeated(t *testing.T) {
	runs := 0
	typ := actor.NewType("payer", actor.Options[nestedState]{})
	pay := actor.Handle(typ, "pay", func(ctx context.Context, s *nestedState, to string) (int64, error) {
		runs++
		short, done := context.WithTimeout(ctx, time.Second)
		defer done()
		return actor.Node(ctx).(*chainmail.Node).Counter().Add(short, to, 1)
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		from, to := keyOwnedBy(c, "payer", 0), keyOwnedBy(c, "counter", 1)
		if _, err := pay.Ask(t.Context(), c.Node(0), from, to); err != nil {
			t.Fatal(err)
		}
		c.Cut(1, 0) // the answer will be lost
		ctx, done := context.WithTimeout(t.Context(), 5*time.Second)
		defer done()
		_, err := pay.Ask(ctx, c.Node(0), from, to)
		oneClass(t, "a call whose answer is lost", err, rpc.ErrUnknownOutcome)
		if errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the caller had time left, but is told %v", err)
		}
		if runs != 2 {
			t.Errorf("two messages were run %d times", runs)
		}
	})
}

// If a call ended before its answer came, the error has the cause in addition to its class.
func TestCallsTellWhyTheyEnded(t *testing.T) {
	typ := actor.NewType("sleeper", actor.Options[nestedState]{})
	sleep := actor.Handle(typ, "sleep", func(ctx context.Context, s *nestedState, d time.Duration) (int, error) {
		s.N++
		time.Sleep(d)
		return s.N, nil
	})
	look := actor.Query(typ, "look", func(_ context.Context, s *nestedState, d time.Duration) (int,
		error) {
		time.Sleep(d)
		return s.N, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		causes := []error{context.Canceled, context.DeadlineExceeded, rpc.ErrClosed}
		check := func(what string, err, class, cause error) {
			t.Helper()
			if !errors.Is(err, class) {
				t.Errorf("%s: %v is not %q", what, err, class)
			}
			for _, x := range causes {
				if errors.Is(err, x) != (x == cause) {
					t.Errorf("%s: %v: is it %q? %t", what, err, x, errors.Is(err, x))
				}
			}
		}
		for i, where := range []string{"its owner", "another member"} {
			key := ""
			for k := 0; key == ""; k++ {
				if name := fmt.Sprint(where, k); c.Owner("sleeper", name) == 0 {
					key = name
				}
			}
			n := c.Node(i)
			canceled, cancel := context.WithCancel(t.Context())
			cancel()
			late, done := context.WithDeadline(t.Context(), time.Now())
			defer done()
			for _, x := range []struct{ ctx, cause any }{{canceled, context.Canceled}, {late, context.DeadlineExceeded}} {
				ctx, cause := x.ctx.(context.Context), x.cause.(error)
				_, err := sleep.Ask(ctx, n, key, 0)
				check("not sent from "+where, err, rpc.ErrUnavailable, cause)
				check("not told from "+where, sleep.Tell(ctx, n, key, 0), rpc.ErrUnavailable, cause)
				_, err = n.KV().Put(ctx, key, nil)
				check("not put from "+where, err, rpc.ErrUnavailable, cause)
			}
			for _, ask := range []*actor.Method[time.Duration, int]{sleep, look} {
				class := map[bool]error{true: rpc.ErrUnknownOutcome, false: rpc.ErrUnavailable}[ask == sleep]
				short, done := context.WithTimeout(t.Context(), time.Second)
				_, err := ask.Ask(short, n, key, 2*time.Second)
				done()
				check(ask.Name()+" from "+where+" that takes too long", err, class, context.DeadlineExceeded)
				time.Sleep(2 * time.Second)
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(time.Second, cancel)
				_, err = ask.Ask(ctx, n, key, 2*time.Second)
				check(ask.Name()+" from "+where+" that is cancelled", err, class, context.Canceled)
				time.Sleep(2 * time.Second)
			}
		}
		key := keyOwnedBy(c, "sleeper", 1)
		time.AfterFunc(time.Second, func() { c.Kill(0) })
		_, err := sleep.Ask(t.Context(), c.Node(0), key, 2*time.Second)
		check("under way when its node is closed", err, rpc.ErrUnknownOutcome, rpc.ErrClosed)
		if !strings.Contains(err.Error(), "repeated: ") {
			t.Error(err)
		}
		_, err = sleep.Ask(t.Context(), c.Node(0), key, 0)
		check("from a closed node", err, rpc.ErrClosed, rpc.ErrClosed)
	})
}

// A handler changes another actor, but not its own. If the handler's answer is lost for any reason,
// the caller's error must not promise that nothing happened.
func TestWhatStaysIsTold(t *testing.T) {
	testenv.SkipIfShort(t)
	for what, fault := range map[string]func(c *chainmailtest.Cluster, owner, asker, other int){
		"no replica confirms the answer": func(c *chainmailtest.Cluster, owner, asker, other int) {
			c.Partition([]int{owner}, []int{other})
			c.Partition([]int{asker}, []int{other})
			c.Cut(owner, asker)
		},
		"the owner dies, and the next one finds no majority": func(c *chainmailtest.Cluster, owner, _, other int) { c.Kill(owner, other) },
		"the owner is cut off": func(c *chainmailtest.Cluster, owner, asker, other int) {
			c.Partition([]int{owner}, []int{asker, other})
		},
	} {
		for asker := range 3 {
			testenv.VirtualTime(t, func(t *testing.T) {
				var added atomic.Int64
				typ := actor.NewType("payer", actor.Options[nestedState]{})
				pay := actor.Handle(typ, "pay", func(ctx context.Context, _ *nestedState, to string) (int64, error) {
					sum, err := actor.Node(ctx).(*chainmail.Node).Counter().Add(ctx, to, 1, rpc.WithIdempotencyKey("id"))
					if err == nil {
						added.Add(1)
					}
					time.Sleep(time.Second)
					return sum, err
				})
				c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}, Durable: true})
				from, to := keyOwnedBy(c, "payer", 0), keyOwnedBy(c, "counter", 1)
				answer := make(chan error)
				go func() {
					ctx, done := context.WithTimeout(t.Context(), 5*time.Second)
					defer done()
					_, err := pay.Ask(ctx, c.Node(asker), from, to)
					answer <- err
				}()
				time.Sleep(500 * time.Millisecond)
				if n := added.Load(); n != 1 {
					t.Fatalf("%s: the other actor has changed %d times", what, n)
				}
				fault(c, 0, max(asker, 1), 3-max(asker, 1))
				if err := <-answer; err != nil && !errors.Is(err, rpc.ErrUnknownOutcome) {
					t.Errorf("%s, asked from member %d: the caller is told %v", what, asker, err)
				}
			})
		}
	}
}

// A handler asks a second actor, which changes a third one and then fails. The handler's own error
// must not promise that nothing happened.
func TestFailedCallCountsAsReached(t *testing.T) {
	typ := actor.NewType("chain", actor.Options[nestedState]{})
	last := actor.Handle(typ, "last", func(_ context.Context, s *nestedState, _ actor.None) (int, error) { s.N++; return s.N, nil })
	middle := actor.Handle(typ, "middle", func(ctx context.Context, _ *nestedState, _ actor.None) (int, error) {
		if _, err := last.Ask(ctx, actor.Node(ctx), "c", actor.None{}); err != nil {
			return 0, err
		}
		return 0, errors.New("as asked")
	})
	first := actor.Handle(typ, "first", func(ctx context.Context, _ *nestedState, class string) (int, error) {
		_, err := middle.Ask(ctx, actor.Node(ctx), "b", actor.None{})
		oneClass(t, "the middle", err, rpc.ErrFailed)
		return 0, classes[class]
	})
	ctx, n := devNode(t, typ)
	for class, want := range map[string]error{"unavailable": rpc.ErrFailed, "overloaded": rpc.ErrFailed, "rejected": rpc.ErrFailed,
		"unknown-outcome": rpc.ErrUnknownOutcome, "not-found": rpc.ErrNotFound} {
		_, err := first.Ask(ctx, n, "a", class)
		oneClass(t, class, err, want)
	}
}

// The first run of a handler changes another actor, and its answer is lost. The second run returns
// an error that promises that nothing happened. That is true only for the second run, so the
// caller's error must not promise it.
func TestSecondRunDoesNotSpeakForTheFirst(t *testing.T) {
	for class, want := range map[string]error{"unavailable": rpc.ErrUnknownOutcome,
		"overloaded": rpc.ErrUnknownOutcome, "rejected": rpc.ErrUnknownOutcome,
		"not-found": rpc.ErrNotFound} {
		testenv.VirtualTime(t, func(t *testing.T) {
			runs := 0
			typ := actor.NewType("payer", actor.Options[nestedState]{})
			pay := actor.Handle(typ, "pay", func(ctx context.Context, _ *nestedState, to string) (int64, error) {
				if runs++; runs > 1 {
					return 0, classes[class]
				}
				sum, err := actor.Node(ctx).(*chainmail.Node).Counter().Add(ctx, to, 1)
				time.Sleep(time.Second)
				return sum, err
			})
			c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
			key := keyOwnedBy(c, "payer", 0)
			time.AfterFunc(500*time.Millisecond, func() { c.Kill(0) })
			ctx, done := context.WithTimeout(t.Context(), 10*time.Second)
			defer done()
			_, err := pay.Ask(ctx, c.Node(1), key, "to")
			if runs != 2 {
				t.Errorf("%s: the handler ran %d times", class, runs)
			}
			oneClass(t, class, err, want)
		})
	}
}

// A handler changes another actor, and then its own state becomes too large. The error must not say
// that the message was not run.
func TestTooLargeAfterAnotherActor(t *testing.T) {
	type big struct{ Text string }
	typ := actor.NewType("big", actor.Options[big]{})
	set := actor.Handle(typ, "set", func(ctx context.Context, b *big, also bool) (int, error) {
		if also {
			if _, err := actor.Node(ctx).(*chainmail.Node).Counter().Add(ctx, "moved", 1); err != nil {
				return 0, err
			}
		}
		b.Text = strings.Repeat("x", chainmail.MaxMessage)
		return 0, nil
	})
	ctx, n := devNode(t, typ)
	for also, want := range map[bool]error{false: rpc.ErrRejected, true: rpc.ErrFailed} {
		_, err := set.Ask(ctx, n, "k", also)
		oneClass(t, fmt.Sprintf("with another actor: %t", also), err, want)
	}
}
