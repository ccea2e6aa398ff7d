package actor_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// ways has one method for each way to ask an actor.
type ways struct {
	typ    *actor.Type[steps]
	handle *actor.Method[string, int]
	query  *actor.Method[string, int]
	block  chan struct{}
}

func newWays() *ways {
	w := &ways{typ: actor.NewType("ways", actor.Options[steps]{Mailbox: 1, Errors: map[uint16]error{1: errOwn}})}
	do := func(ctx context.Context, how string) (int, error) {
		switch how {
		case "own":
			return 0, fmt.Errorf("wrapped: %w", errOwn)
		case "error":
			return 0, errors.New("another error")
		case "panic":
			panic("as asked")
		case "block":
			<-w.block
		case "cycle":
			return w.handle.Ask(ctx, actor.Node(ctx), actor.Current(ctx).Key(), "")
		}
		return 1, nil
	}
	w.handle = actor.Handle(w.typ, "handle", func(ctx context.Context, s *steps, how string) (int, error) { s.N++; return do(ctx, how) })
	w.query = actor.Query(w.typ, "query", func(ctx context.Context, s *steps, how string) (int, error) { return do(ctx, how) })
	return w
}

// ask sends a message in the given way.
func (w *ways) ask(ctx context.Context, a actor.Asker, way, key, how string) (err error) {
	switch way {
	case "handle":
		_, err = w.handle.Ask(ctx, a, key, how)
	case "once":
		_, err = w.handle.Ask(ctx, a, key, how, rpc.WithIdempotencyKey(rand.Text()))
	case "query":
		_, err = w.query.Ask(ctx, a, key, how)
	}
	return err
}

var allWays = []string{"handle", "once", "query"}

// An error has the same class wherever the actor is, and in whatever way it was asked.
func TestErrorClasses(t *testing.T) {
	classes := []error{rpc.ErrUnavailable, rpc.ErrUnknownOutcome, rpc.ErrOverloaded, rpc.ErrRejected, rpc.ErrFailed, rpc.ErrClosed,
		rpc.ErrNotFound, rpc.ErrStampMismatch}
	w := newWays()
	bubble(t, 3, []actor.Registered{w.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		w.block = make(chan struct{}) // a channel must belong to the bubble in which it is used
		key := keyOwnedBy(c, "ways", 0)
		is := func(where, way, what string, err, want error) {
			t.Helper()
			if want == errOwn {
				if !errors.Is(err, errOwn) {
					t.Errorf("%s from %s, %s: %v is not the type's own", what, where, way, err)
				}
				want = rpc.ErrFailed
			} else if errors.Is(err, errOwn) {
				t.Errorf("%s from %s, %s: %v is the type's own", what, where, way, err)
			}
			for _, class := range classes {
				isCause := class == rpc.ErrClosed && want == rpc.ErrUnknownOutcome
				if errors.Is(err, class) != (class == want) && !isCause {
					t.Errorf("%s from %s, %s: %v: is it %v? %t", what, where, way, err, class, errors.Is(err, class))
				}
			}
		}
		all := func(what string, d time.Duration, want func(way string) error, key, how string, members ...int) {
			t.Helper()
			for _, i := range members {
				where := map[bool]string{true: "its owner", false: "another member"}[i == 0]
				for _, way := range allWays {
					ctx, done := context.WithTimeout(t.Context(), d)
					is(where, way, what, w.ask(ctx, c.Node(i), way, key, how), want(way))
					done()
				}
			}
		}
		always := func(err error) func(string) error { return func(string) error { return err } }
		unlessKeyed := func(err error) func(string) error { // with an idempotency key, it runs later or has run before
			return func(way string) error { return cmp.Or(map[string]error{"once": rpc.ErrUnknownOutcome}[way], err) }
		}
		all("nothing", time.Minute, always(nil), key, "", 0, 1)
		all("an own error", time.Minute, always(errOwn), key, "own", 0, 1)
		all("an error", time.Minute, always(rpc.ErrFailed), key, "error", 0, 1)
		all("a panic", time.Minute, always(rpc.ErrFailed), key, "panic", 0, 1)
		all("a cycle", time.Minute, always(rpc.ErrRejected), key, "cycle", 0, 1)
		all("a long key", time.Minute, always(rpc.ErrRejected), strings.Repeat("k", 1025), "", 0, 1)
		for where, i := range map[string]int{"its owner": 0, "another member": 1} {
			ctx, n := within(t, time.Minute), c.Node(i)
			_, err := n.Invoke(ctx, rpc.Request{Type: "ways", Key: key, Method: "nope"})
			is(where, "raw", "an unknown method", err, rpc.ErrRejected)
			_, err = n.Invoke(ctx, rpc.Request{Type: "ways", Key: key, Method: "handle", Body: []byte{0xc1}})
			is(where, "raw", "a bad body", err, rpc.ErrRejected)
			_, err = n.Invoke(ctx, rpc.Request{Type: "nope", Key: key, Method: "handle"})
			is(where, "raw", "an unknown type", err, rpc.ErrRejected)
			_, err = n.Invoke(ctx, rpc.Request{Type: "ways", Key: key, Method: "handle",
				IdempotencyKey: strings.Repeat("i", 129)})
			is(where, "raw", "a long idempotency key", err, rpc.ErrRejected)
			kv := keyOwnedBy(c, "kv", 0)
			_, _, err = n.KV().Get(ctx, kv)
			is(where, "kv", "no value", err, rpc.ErrNotFound)
			_, err = n.KV().CompareAndSwap(ctx, kv, "1.2.3@m", nil)
			is(where, "kv", "another stamp", err, rpc.ErrStampMismatch)
		}
		blocked := make(chan error, 2)
		for range 2 { // the first runs, the second waits
			go func() { blocked <- w.ask(within(t, time.Hour), c.Node(1), "handle", key, "block") }()
			time.Sleep(time.Second)
		}
		all("a full mailbox", time.Minute, unlessKeyed(rpc.ErrOverloaded), key, "", 0, 1)
		close(w.block)
		for range 2 {
			is("another member", "handle", "what waited", <-blocked, nil)
		}
		for _, way := range allWays {
			want := rpc.ErrUnknownOutcome
			if way == "query" {
				want = rpc.ErrUnavailable
			}
			c.Cut(0, 1) // the answer must not arrive through the third member either
			c.Cut(2, 1)
			ctx, done := context.WithTimeout(t.Context(), time.Second)
			is("another member", way, "an answer that is lost", w.ask(ctx, c.Node(1), way, key, ""), want)
			done()
			c.Heal()
			c.Settle()
		}
		c.Kill(0, 2)
		err := w.ask(within(t, 3*time.Second), c.Node(1), "query", key, "") // the outcome of a write would be unknown
		is("another member", "query", "no quorum", err, rpc.ErrUnavailable)
		all("a closed node", time.Minute, unlessKeyed(rpc.ErrClosed), key, "", 0)
		if err := w.handle.Tell(t.Context(), c.Node(0), key, ""); !errors.Is(err, rpc.ErrClosed) {
			t.Errorf("a tell from a closed node gives %v", err)
		}
		if err := w.handle.Tell(t.Context(), c.Node(1), key, ""); err != nil {
			t.Errorf("a tell that nobody will get gives %v", err)
		}
	})
}

// A change that makes the state too large is refused. The error names the key and the limit, and
// the state stays as it was.
func TestTooBigIsRefused(t *testing.T) {
	type big struct {
		Text  string
		M     actor.Map[string, string]
		Count int
		cache map[string]int `page:"-"`
	}
	acts := 0
	typ := actor.NewType("big", actor.Options[big]{OnActivate: func(_ context.Context, b *big) error {
		acts++
		b.cache = map[string]int{}
		return nil
	}})
	set := actor.Handle(typ, "set", func(ctx context.Context, b *big, x [2]string) (int, error) {
		b.cache[x[0]]++ // panics if OnActivate was not called on this state
		b.Count++
		if x[0] == "text" {
			b.Text = x[1]
		} else {
			b.M.Set(x[0], x[1])
		}
		return b.Count, actor.Remind(ctx, "r"+x[0], time.Now().Add(time.Hour), 0, &actor.Method[actor.None, int]{}, actor.None{})
	})
	*set = *actor.Handle(typ, "put", func(ctx context.Context, b *big, x [2]string) (int, error) {
		b.cache[x[0]]++
		b.Count++
		if len(x[1]) > 2<<20 { // one message cannot carry the full size
			x[1] += x[1]
		}
		if x[0] == "text" {
			b.Text = x[1]
		} else {
			b.M.Set(x[0], x[1])
		}
		return b.Count, nil
	})
	look := actor.Query(typ, "look", func(_ context.Context, b *big, _ actor.None) ([3]int, error) {
		return [3]int{b.Count, len(b.Text), b.M.Len()}, nil
	})
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Minute)
		must(set.Ask(ctx, c, "a", [2]string{"k", "v"}))
		must(set.Ask(ctx, c, "a", [2]string{"text", "short"}))
		want := [3]int{2, 5, 1}
		for what, x := range map[string][2]string{
			"a field":  {"text", strings.Repeat("x", 3<<20)},
			"an entry": {"e", strings.Repeat("x", 3<<20)},
			"a name":   {strings.Repeat("k", 1100), "v"},
		} {
			_, err := set.Ask(ctx, c, "a", x)
			if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), "big/a") || !strings.Contains(err.Error(), "at most") {
				t.Errorf("%s that is too big: %.200v", what, err)
			}
			if got := must(look.Ask(ctx, c, "a", actor.None{})); got != want {
				t.Errorf("after %s that was too big: %v", what, got)
			}
		}
		if n := must(set.Ask(ctx, c, "a", [2]string{"k2", "v"})); n != 3 {
			t.Errorf("the state counts %d", n)
		}
		if acts != 4 {
			t.Errorf("OnActivate was called %d times, for one activation and three states built anew", acts)
		}
	})
}

// A message that was running when its member closed may have taken effect. The outcome stays
// unknown, even if the repeat was refused.
func TestRepeatDoesNotHideUnknownOutcome(t *testing.T) {
	type slow struct{ N int }
	typ := actor.NewType("slow", actor.Options[slow]{})
	begun := make(chan struct{})
	wait := actor.Handle(typ, "wait", func(ctx context.Context, s *slow, _ actor.None) (int, error) {
		close(begun)
		<-ctx.Done()
		s.N++
		return s.N, nil
	})
	ctx, n := devNode(t, typ)
	go func() {
		<-begun
		n.Close()
	}()
	_, err := wait.Ask(ctx, n, "k", actor.None{})
	if !errors.Is(err, rpc.ErrUnknownOutcome) || !errors.Is(err, rpc.ErrClosed) || !strings.Contains(err.Error(), "repeated: ") {
		t.Errorf("a message under way at a close gives %v", err)
	}
	if _, err := wait.Ask(ctx, n, "k", actor.None{}); !errors.Is(err, rpc.ErrClosed) {
		t.Errorf("a message after a close gives %v", err)
	}
}

// Tell returns an error immediately if the message is invalid, although nobody waits for an answer.
func TestTellSaysWhatIsWrong(t *testing.T) {
	type doc struct{ N int }
	typ, other := actor.NewType("doc", actor.Options[doc]{}), actor.NewType("other", actor.Options[doc]{})
	f := func(ctx context.Context, d *doc, n int) (int, error) { d.N += n; return d.N, nil }
	add, alien := actor.Handle(typ, "add", f), actor.Handle(other, "add", f)
	ctx, n := devNode(t, typ)
	over, done := context.WithCancel(ctx)
	done()
	for what, x := range map[string]struct {
		got, class error
		words      string
	}{
		"no key":                 {add.Tell(ctx, n, "", 1), rpc.ErrRejected, "0 bytes"},
		"a long key":             {add.Tell(ctx, n, strings.Repeat("k", 1025), 1), rpc.ErrRejected, "1025 bytes; 1 to 1024"},
		"an unknown type":        {alien.Tell(ctx, n, "k", 1), rpc.ErrRejected, `"other" is not known`},
		"a context that is over": {add.Tell(over, n, "k", 1), rpc.ErrUnavailable, "context canceled"},
		"nothing":                {add.Tell(ctx, n, "k", 1), nil, ""},
	} {
		if !errors.Is(x.got, x.class) || x.class != nil && !strings.Contains(x.got.Error(), x.words) {
			t.Errorf("%s: %v", what, x.got)
		}
	}
	if _, err := add.Ask(ctx, n, strings.Repeat("k", 1025), 1); !errors.Is(err, rpc.ErrRejected) ||
		!strings.Contains(err.Error(), "1025 bytes; 1 to 1024") {
		t.Errorf("a question to a long key gives %v", err)
	}
	if sum, err := add.Ask(ctx, n, "k", 1); sum != 2 || err != nil {
		t.Errorf("the sum is %d, %v", sum, err)
	}
}

// undecodable can be encoded, but not decoded.
type undecodable struct{ N int }

func (undecodable) MarshalBinary() ([]byte, error) { return []byte{1}, nil }
func (*undecodable) UnmarshalBinary([]byte) error  { return errors.New("another form") }

// If the answer of a write cannot be decoded, the error must not say that nothing has happened.
func TestAnswerCannotBeDecoded(t *testing.T) {
	typ := actor.NewType("undecodable", actor.Options[steps]{})
	write := actor.Handle(typ, "write", func(_ context.Context, s *steps, _ actor.None) (undecodable, error) {
		s.N++
		return undecodable{}, nil
	})
	read := actor.Query(typ, "read", func(context.Context, *steps, actor.None) (undecodable, error) { return undecodable{}, nil })
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, errs := t.Context(), map[string]error{}
		_, errs["Ask"] = write.Ask(ctx, c, "k", actor.None{})
		_, errs["Ask with a key"] = write.Ask(ctx, c, "k", actor.None{}, rpc.WithIdempotencyKey("id"))
		m := host.TypeOf(typ).Method("write")
		_, errs["AskJSON"] = m.AskJSON(ctx, calls.Of(c), m.Call("k", nil))
		var own *protocol.AppError
		for way, err := range errs {
			if !errors.Is(err, rpc.ErrUnknownOutcome) || calls.AppCode(err) != protocol.AppUnknown {
				t.Errorf("%s: %v", way, err)
			}
		}
		if _, err := read.Ask(ctx, c, "k", actor.None{}); !errors.As(err, &own) || own.Code != protocol.AppBadBody {
			t.Errorf("a query: %v", err)
		}
	})
}

// An error of Self.Do names the method that the caller used, and not an internal one.
func TestErrorsNameTheMethod(t *testing.T) {
	bad := make(chan error, 1)
	worker := actor.NewType("worker", actor.Options[steps]{Run: func(ctx context.Context, self *actor.Self[steps]) error {
		bad <- self.Do(ctx, func(context.Context, *steps) error { panic("in the body") })
		return nil
	}})
	start := actor.Handle(worker, "start", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 1, []actor.Registered{worker}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(start.Ask(t.Context(), c, "k", actor.None{}))
		const want = "Do of worker/k panicked"
		if got := fmt.Sprint(<-bad); strings.Contains(got, "@") || !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}
