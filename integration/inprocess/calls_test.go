package inprocess

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// TestStampsAreUnique lets several callers put a value and then swap it with the stamp that they
// received. The swap may succeed only if nobody else wrote in between, even if one commit contains
// many writes.
func TestStampsAreUnique(t *testing.T) {
	t.Parallel()
	const callers, rounds = 8, 100
	c := chainmailtest.New(t, chainmailtest.Options{})
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	var mu sync.Mutex
	wrote := map[string]string{} // stamp -> value
	note := func(stamp, value string) {
		mu.Lock()
		defer mu.Unlock()
		if old, again := wrote[stamp]; again && old != value {
			t.Errorf("%q and %q were both written with stamp %s", old, value, stamp)
		}
		wrote[stamp] = value
	}
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			kv := c.Node(i % 3).KV()
			for r := range rounds {
				put, swap := fmt.Sprintf("put %d/%d", i, r), fmt.Sprintf("swap %d/%d", i, r)
				stamp, err := kv.Put(ctx, "k", []byte(put))
				if err != nil {
					t.Error(err)
					return
				}
				note(stamp, put)
				switch stamp, err = kv.CompareAndSwap(ctx, "k", stamp, []byte(swap)); {
				case err == nil:
					note(stamp, swap)
				case !errors.Is(err, rpc.ErrStampMismatch):
					t.Error(err)
					return
				}
				value, stamp, err := kv.Get(ctx, "k")
				if err != nil {
					t.Error(err)
					return
				}
				note(stamp, string(value))
			}
		})
	}
	wg.Wait()
}

// A repeated request is answered with the stamp of its own write, not with the stamp of a later
// one.
func TestRepeatHasItsOwnStamp(t *testing.T) {
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{})
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	kv := c.Node(0).KV()
	first, err := kv.Put(ctx, "k", []byte("mine"), rpc.WithIdempotencyKey("a"))
	if err != nil {
		t.Fatal(err)
	}
	other, err := c.Node(1).KV().Put(ctx, "k", []byte("another"))
	if err != nil {
		t.Fatal(err)
	}
	check := func(when string) {
		t.Helper()
		if again, err := kv.Put(ctx, "k", []byte("mine"), rpc.WithIdempotencyKey("a")); again != first || err != nil {
			t.Errorf("%s, a repeat of the write with stamp %s is answered with %s, %v; the other write has %s",
				when, first, again, err, other)
		}
		if _, err := kv.CompareAndSwap(ctx, "k", first, []byte("lost update")); !errors.Is(err, rpc.ErrStampMismatch) {
			t.Errorf("%s, a swap by the first stamp gives %v", when, err)
		}
	}
	check("at first")
	c.Kill(c.Owner("kv", "k"))
	c.Settle()
	kv = c.Any().KV()
	check("after the owner's death")
}

// Every read returns the stamp of the last write, on every member and on every path that a read can
// take.
func TestReadsHaveTheStampOfTheState(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]actor.Options[int64Box]{
		"usual": {}, "local": {LocalReads: true},
	} {
		t.Run(name, func(t *testing.T) {
			typ := actor.NewType("box", o)
			actor.Handle(typ, "add", func(_ context.Context, s *int64Box, n int64) (int64, error) { s.N += n; return s.N, nil })
			actor.Query(typ, "get", func(_ context.Context, s *int64Box, _ actor.None) (int64, error) { return s.N, nil })
			c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
			ctx, done := context.WithTimeout(t.Context(), time.Minute)
			defer done()
			one, err := actor.CBOR.Marshal(1)
			if err != nil {
				t.Fatal(err)
			}
			none, err := actor.CBOR.Marshal(actor.None{})
			if err != nil {
				t.Fatal(err)
			}
			for i := range 3 {
				wrote, err := c.Node(i).Invoke(ctx, rpc.Request{Type: "box", Key: "k", Method: "add", Body: one})
				if err != nil {
					t.Fatal(err)
				}
				for m := range 3 {
					for range 2 {
						get := rpc.Request{Type: "box", Key: "k", Method: "get", Body: none, ReadOnly: true}
						if read, err := c.Node(m).Invoke(ctx, get); read.Stamp != wrote.Stamp || err != nil {
							t.Errorf("write %d has stamp %s, and a read at member %d %s, %v", i, wrote.Stamp, m, read.Stamp, err)
						}
					}
				}
			}
		})
	}
}

type int64Box struct{ N int64 }

// If a message may have taken effect, its outcome stays unknown, even if it is sent again and the
// second attempt is not run.
func TestOutcomeStaysUnknown(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true})
		owner := c.Owner("counter", "a")
		asker, third := (owner+1)%3, (owner+2)%3
		if _, err := c.Node(asker).Counter().Add(t.Context(), "a", 1); err != nil { // opens a connection
			t.Fatal(err)
		}
		c.Cut(owner, asker) // the answer will be lost
		answer := make(chan error)
		go func() {
			ctx, done := context.WithTimeout(t.Context(), 10*time.Second)
			defer done()
			_, err := c.Node(asker).Counter().Add(ctx, "a", 1)
			answer <- err
		}()
		for sum := int64(0); sum < 2; { // wait until the owner and the third member have committed it
			var err error
			if sum, err = c.Node(owner).Counter().Get(t.Context(), "a"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
		}
		c.Kill(owner, third)
		if err := <-answer; !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("the caller is told %v", err)
		}
		c.Heal()
		c.Restart(owner, third)
		c.Settle()
		if sum, err := c.Any().Counter().Get(t.Context(), "a"); sum != 2 || err != nil {
			t.Errorf("the sum is %d, %v: the message had no effect", sum, err)
		}
	})
}

// letter is a state that holds the bytes that callers have sent.
type letter struct{ Text []byte }

// aliasedBytes encodes itself as its own bytes, without a copy.
type aliasedBytes struct{ B []byte }

func (l *aliasedBytes) MarshalBinary() ([]byte, error) { return l.B, nil }
func (l *aliasedBytes) UnmarshalBinary(b []byte) error { l.B = b; return nil }

// letters is an actor type with every kind of method that receives bytes.
type letters struct {
	typ  *actor.Type[letter]
	set  *actor.Method[[]byte, actor.None]
	lend *actor.Method[aliasedBytes, actor.None]
	get  *actor.Method[actor.None, []byte]
}

func newLetters(name string, codec actor.Codec) *letters {
	l := &letters{typ: actor.NewType(name, actor.Options[letter]{Codec: codec})}
	l.set = actor.Handle(l.typ, "set", func(_ context.Context, s *letter, text []byte) (actor.None, error) {
		s.Text = text
		return actor.None{}, nil
	})
	l.lend = actor.Handle(l.typ, "lend", func(_ context.Context, s *letter, x aliasedBytes) (actor.None, error) {
		s.Text = x.B
		return actor.None{}, nil
	})
	l.get = actor.Query(l.typ, "get", func(_ context.Context, s *letter, _ actor.None) ([]byte, error) { return s.Text, nil })
	return l
}

// way is one way to write bytes under a key, and the way to read them.
type way struct {
	typ   string
	write func(ctx context.Context, n *chainmail.Node, key string, b []byte) error
	read  func(ctx context.Context, a *chainmailtest.Cluster, key string) ([]byte, error)
}

// waysToWrite returns all exported calls that take bytes.
func waysToWrite() (types []actor.Registered, ways map[string]way) {
	kv := func(write func(ctx context.Context, n *chainmail.Node, key string, b []byte) error) way {
		return way{"kv", write, func(ctx context.Context, c *chainmailtest.Cluster, key string) ([]byte, error) {
			b, _, err := c.Any().KV().Get(ctx, key)
			return b, err
		}}
	}
	raw := func(key, method string, b []byte) rpc.Request {
		return rpc.Request{Type: "kv", Key: key, Method: method, Body: b}
	}
	ways = map[string]way{
		"KV.Put": kv(func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			_, err := n.KV().Put(ctx, key, b)
			return err
		}),
		"KV.CompareAndSwap": kv(func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			_, err := n.KV().CompareAndSwap(ctx, key, "", b)
			return err
		}),
		"Node.Invoke, ReadOnly": kv(func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			// Nothing checks that the method only reads.
			_, err := n.Invoke(ctx, rpc.Request{Type: "kv", Key: key, Method: "put", Body: b, ReadOnly: true})
			return err
		}),
		"Node.Invoke": kv(func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			_, err := n.Invoke(ctx, raw(key, "put", b))
			return err
		}),
		"Node.Tell": kv(func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			return n.Tell(ctx, raw(key, "put", b))
		}),
		"AppendCAS": kv(func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			_, err := n.Invoke(ctx, rpc.Request{Type: "kv", Key: key, Method: "cas", Body: kinds.AppendCAS(b[:0:0], "", b)})
			return err
		}),
	}
	for name, codec := range map[string]actor.Codec{
		"cbor": actor.CBOR, "json": actor.JSON, "binary": actor.Binary, "protobuf": actor.Protobuf,
	} {
		l := newLetters("letter-"+name, codec)
		types = append(types, l.typ)
		own := func(what string, write func(ctx context.Context, n *chainmail.Node, key string, b []byte) error) {
			ways[name+" "+what] = way{l.typ.Name(), write, func(ctx context.Context, c *chainmailtest.Cluster, key string) ([]byte, error) {
				return l.get.Ask(ctx, c, key, actor.None{})
			}}
		}
		own("Ask", func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			_, err := l.set.Ask(ctx, n, key, b)
			return err
		})
		own("Ask with an idempotency key", func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			_, err := l.set.Ask(ctx, n, key, b, rpc.WithIdempotencyKey("id"))
			return err
		})
		own("Ask with bytes that a type lends", func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			_, err := l.lend.Ask(ctx, n, key, aliasedBytes{b})
			return err
		})
		own("Tell", func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			return l.set.Tell(ctx, n, key, b)
		})
		own("Call", func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			c, err := l.set.Request(key, b)
			if err != nil {
				return err
			}
			was := c.Body
			c.Body = append(b[:0], was...) // put the message into the caller's own buffer
			_, err = n.Invoke(ctx, c)
			return err
		})
		own("AskJSON", func(ctx context.Context, n *chainmail.Node, key string, b []byte) error {
			text, err := json.Marshal(b)
			if err != nil {
				return err
			}
			m := host.TypeOf(l.typ).Method("set")
			_, err = m.AskJSON(ctx, calls.Of(n), m.Call(key, text))
			clear(text)
			return err
		})
	}
	return types, ways
}

// After a call has returned, the caller may change the bytes that it sent. The committed value must
// be the one that was sent, even if the context ended while the message was still waiting.
func TestCallsKeepNoBuffers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		types, ways := waysToWrite()
		// A canceled call may have just begun to run. To keep all of them from being withdrawn, this
		// interceptor returns early, which those of applications must not.
		detach := func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
			done := make(chan error, 1)
			go func() { done <- next(context.WithoutCancel(ctx)) }()
			select {
			case err := <-done:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		c := chainmailtest.New(t, chainmailtest.Options{Types: types,
			Config: func(_ int, c *chainmail.Config) { c.Outgoing = []rpc.Interceptor{detach} }})
		key := func(typ, what string) string {
			for i := 0; ; i++ {
				if k := fmt.Sprint(what, i); c.Owner(typ, k) == 0 {
					return k
				}
			}
		}
		type sent struct {
			what, key string
			buf       []byte
			returned  chan error
		}
		var all []sent
		for what, w := range ways {
			all = append(all, sent{what, key(w.typ, what), append(make([]byte, 0, 64), "as it was sent"...), make(chan error, 1)})
		}
		want := []byte("as it was sent")
		c.Partition([]int{0}, []int{1, 2}) // no replica answers, so the messages wait for their keys
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		for _, s := range all {
			go func() { s.returned <- ways[s.what].write(ctx, c.Node(0), s.key, s.buf) }()
		}
		synctest.Wait()
		cancel()
		for _, s := range all {
			<-s.returned
			buf := s.buf[:cap(s.buf)]
			for i := range buf {
				buf[i] = 'x'
			}
		}
		c.Heal()
		c.Settle()
		for _, s := range all {
			w := ways[s.what]
			var got []byte
			for end := time.Now().Add(10 * time.Second); time.Now().Before(end) && len(got) == 0; time.Sleep(10 * time.Millisecond) {
				var err error
				if got, err = w.read(t.Context(), c, s.key); err != nil && !errors.Is(err, rpc.ErrNotFound) {
					t.Fatalf("%s: %v", s.what, err)
				}
			}
			if !bytes.Equal(got, want) {
				t.Errorf("%s: %q is committed, %q was sent", s.what, got, want)
			}
		}
	})
}

// The caller may change the bytes that a call has returned. That must change neither the state nor
// the answers in the dedup table.
func TestAnswersShareNothing(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		types, ways := waysToWrite()
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: types})
		ctx, want := t.Context(), []byte("as it was sent")
		for what, w := range ways {
			if err := w.write(ctx, c.Node(0), what, slices.Clone(want)); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			for range 2 {
				got, err := w.read(ctx, c, what)
				if err != nil || !bytes.Equal(got, want) {
					t.Errorf("%s: %q, %v", what, got, err)
				}
				for i := range got {
					got[i] = 'x'
				}
			}
		}
		l := newLetters("letter-cbor", actor.CBOR)
		for range 2 { // the caller may also change empty messages and answers
			ask, err := l.get.Request("none", actor.None{})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.Invoke(ctx, ask); err != nil {
				t.Errorf("a message that says nothing is refused: %v", err)
			}
			tell, err := l.set.Request("none", want)
			if err != nil {
				t.Fatal(err)
			}
			none, err := c.Invoke(ctx, tell)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := l.set.Ask(ctx, c, "none", want); err != nil {
				t.Errorf("an answer that says nothing cannot be read: %v", err)
			}
			for _, b := range [][]byte{ask.Body, none.Body} {
				for i := range b {
					b[i] = 0xff // no CBOR value begins with this byte
				}
			}
		}
	})
}
