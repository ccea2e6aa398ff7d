package inprocess

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/api"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// TestLargestState stores a state of the largest allowed size, together with a full dedup table. It
// sends them down every path: a write, a read, a listing, another owner, a joining member, a member
// that fills again, a leaving member, and a backup over HTTP.
func TestLargestState(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	t.Parallel()
	type doc struct {
		B []byte
		N int
	}
	typ := actor.NewType("doc", actor.Options[doc]{})
	put := actor.Handle(typ, "put", func(_ context.Context, d *doc, b []byte) (int, error) { d.B = b; return len(b), nil })
	edit := actor.Handle(typ, "edit", func(_ context.Context, d *doc, n int) ([]byte, error) { d.N++; return make([]byte, n), nil })
	get := actor.Query(typ, "get", func(_ context.Context, d *doc, _ actor.None) ([]byte, error) { return d.B, nil })
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ},
		Config: func(_ int, c *chainmail.Config) { c.Limits.State = chainmail.MaxMessage }})
	ctx, done := context.WithTimeout(t.Context(), 4*time.Minute)
	defer done()
	state := bytes.Repeat([]byte("0123456789abcdef"), (chainmail.MaxMessage-200)/16)
	if n, err := put.Ask(ctx, c, "k", state); n != len(state) || err != nil {
		t.Fatalf("put of %d bytes: %d, %v", len(state), n, err)
	}
	edits := 0
	more := func(when string) {
		t.Helper()
		edits++
		if _, err := edit.Ask(ctx, c, "k", 60<<10, rpc.WithIdempotencyKey(fmt.Sprint("edit", edits))); err != nil {
			t.Fatalf("%s, edit %d: %v", when, edits, err)
		}
	}
	for range 40 {
		more("at first")
	}
	check := func(when string) {
		t.Helper()
		more(when)
		if b, err := get.Ask(ctx, c, "k", actor.None{}); !bytes.Equal(b, state) || err != nil {
			t.Fatalf("%s, a read gives %d bytes, %v", when, len(b), err)
		}
		owner := c.Node(c.Owner("doc", "k")).ID()
		p, err := member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "doc", Member: owner, Limit: 10})
		if err != nil || len(p.Items) != 1 || len(p.Items[0].Pages["B"]) < len(state) {
			t.Fatalf("%s, a listing of %s gives %d keys, %v", when, owner, len(p.Items), err)
		}
	}
	check("at first")
	old := c.Owner("doc", "k")
	c.Kill(old)
	c.Settle()
	check("with another owner")
	c.Restart(old)
	c.Settle()
	check("after a member has filled again")
	c.Add(2)
	check("after two members have joined")
	c.Remove(c.Owner("doc", "k"))
	check("after the owner has left")
	s := api.NewServer(c.Any(), api.Options{})
	defer s.Close()
	h := httptest.NewServer(s)
	defer h.Close()
	cl := api.NewClient([]string{h.URL}, "", nil)
	defer cl.Close()
	var saved []snapshot.Key
	for q, more := (raw.SnapshotQuery{Types: []string{"doc"}}), true; more; {
		page := must(cl.Snapshot(ctx, snapshot.NewQuery(q, nil), upgrade.Supported().Newest))
		saved = append(saved, page.Keys...)
		q.From = page.Next
		more = page.More
	}
	if _, err := put.Ask(ctx, c, "k", nil); err != nil {
		t.Fatal(err)
	}
	if n, err := cl.Restore(ctx, saved, 1, "", api.RestoreOptions{Overwrite: true}); n.Written != 1 || err != nil {
		t.Fatalf("restored %+v, %v", n, err)
	}
	check("after a restore")
}

// A change that removes many pages and adds a large one fits into one message. Time is virtual, so
// it does not matter how long that takes.
func TestLargestChange(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	type doc struct {
		M actor.Map[string, bool]
		B []byte
	}
	typ := actor.NewType("doc", actor.Options[doc]{})
	fill := actor.Handle(typ, "fill", func(_ context.Context, d *doc, n int) (int, error) {
		for i := range n {
			d.M.Set(fmt.Sprintf("%0100d", i), true)
		}
		return d.M.Len(), nil
	})
	swap := actor.Handle(typ, "swap", func(_ context.Context, d *doc, n int) (int, error) {
		d.M.Clear()
		d.B = make([]byte, n)
		return d.M.Len(), nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { c.Limits.State = chainmail.MaxMessage }})
		if n, err := fill.Ask(t.Context(), c, "k", 60_000); n != 60_000 || err != nil {
			t.Fatal(n, err)
		}
		if n, err := swap.Ask(t.Context(), c, "k", chainmail.MaxMessage-1000); n != 0 || err != nil {
			t.Fatal(n, err)
		}
	})
}

// A listing works for states of any size, and returns keys that are not UTF-8 unchanged.
func TestListingOfLargeStates(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{})
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	sizes := map[string]int{"a\xff": 900 << 10, "b\xfe": 1 << 20, "b\xff": 10, "c": 700 << 10, "d": 700 << 10, "e": 0}
	for key, size := range sizes {
		if _, err := c.Any().KV().Put(ctx, key, []byte(strings.Repeat("x", size))); err != nil {
			t.Fatal(err)
		}
	}
	for from := range 3 {
		found := 0
		for m := range 3 {
			for after := ""; ; {
				p, err := member.Of(c.Node(from)).List(ctx,
					raw.ListQuery{Type: "kv", Member: c.Node(m).ID(), After: after, Limit: 3})
				if err != nil {
					t.Fatalf("member %d lists member %d after %q: %v", from, m, after, err)
				}
				for _, it := range p.Items {
					if size, ok := sizes[it.Key]; !ok || len(it.Pages) != 1 || len(it.Pages["v"]) != size {
						t.Errorf("%q is listed with %d bytes in %d pages", it.Key, len(it.Pages["v"]), len(it.Pages))
					}
					found++
					after = it.Key
				}
				if !p.More {
					break
				}
			}
		}
		if found != len(sizes) {
			t.Errorf("member %d lists %d keys of %d", from, found, len(sizes))
		}
	}
}

// Calls with very long timeouts are answered, on the owner and on other members.
func TestVeryLongTimes(t *testing.T) {
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{})
	for _, d := range []time.Duration{time.Hour, 40 * 365 * 24 * time.Hour, 100 * 365 * 24 * time.Hour, 1<<63 - 1} {
		for m := range 3 {
			ctx, done := context.WithTimeout(t.Context(), d)
			answer := make(chan error, 2)
			go func() {
				_, err := c.Node(m).Counter().Add(ctx, "k", 1)
				answer <- err
				_, err = c.Node(m).KV().Put(ctx, "k", nil, rpc.WithIdempotencyKey(fmt.Sprint(d)))
				answer <- err
			}()
			for i := range 2 {
				select {
				case err := <-answer:
					if err != nil {
						t.Errorf("timeout %s at member %d: call %d gives %v", d, m, i, err)
					}
				case <-time.After(2 * time.Minute):
					t.Fatalf("timeout %s at member %d: call %d is not answered", d, m, i)
				}
			}
			done()
		}
	}
}

// A key with the largest possible state can be taken over, even if the state consists of small
// entries: all of it fits into one message. Time is virtual, so it does not matter how long a busy
// machine needs to write and read that message.
func TestFullKeyIsTakenOver(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	type doc struct{ M actor.Map[string, bool] }
	typ := actor.NewType("doc", actor.Options[doc]{})
	fill := actor.Handle(typ, "fill", func(_ context.Context, d *doc, first int) (int, error) {
		for i := first; i < first+10_000; i++ {
			d.M.Set(string([]byte{byte(i), byte(i >> 8), byte(i >> 16)}), true)
		}
		return d.M.Len(), nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		have := 0
		for {
			n, err := fill.Ask(t.Context(), c, "k", have)
			if errors.Is(err, rpc.ErrRejected) {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			have = n
		}
		c.Kill(c.Owner("doc", "k"))
		c.Settle()
		if n, err := fill.Ask(t.Context(), c, "k", 0); n != have || err != nil {
			t.Errorf("a key with %d entries that was taken over has %d, %v", have, n, err)
		}
	})
}

// A change that makes a state too large is rejected and undone.
func TestChangeTooLarge(t *testing.T) {
	t.Parallel()
	type doc struct{ B []byte }
	const limit = 10_000
	typ := actor.NewType("doc", actor.Options[doc]{})
	grow := actor.Handle(typ, "grow", func(_ context.Context, d *doc, n int) (int, error) {
		d.B = append(d.B, make([]byte, n)...)
		return len(d.B), nil
	})
	size := actor.Query(typ, "size", func(_ context.Context, d *doc, _ actor.None) (int, error) { return len(d.B), nil })
	c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ},
		Config: func(_ int, c *chainmail.Config) { c.Limits.State = limit }})
	if _, err := grow.Ask(t.Context(), c, "k", limit/2); err != nil {
		t.Errorf("a change that fits: %v", err)
	}
	if _, err := grow.Ask(t.Context(), c, "k", limit); !errors.Is(err, rpc.ErrRejected) {
		t.Errorf("a change that does not fit: %v", err)
	}
	if n, err := size.Ask(t.Context(), c, "k", actor.None{}); n != limit/2 || err != nil {
		t.Errorf("the state has %d bytes, want %d: %v", n, limit/2, err)
	}
}

// New limits apply to the next message and the next connection. Wrong ones change nothing.
func TestSetLimits(t *testing.T) {
	t.Parallel()
	type doc struct{ B []byte }
	typ := actor.NewType("doc", actor.Options[doc]{})
	set := actor.Handle(typ, "set", func(_ context.Context, d *doc, n int) (int, error) { d.B = make([]byte, n); return n, nil })
	c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ}})
	n, ctx := c.Node(0), t.Context()
	is := func(when string, state, message bool) {
		t.Helper()
		if _, err := set.Ask(ctx, n, when, 5000); state != (err == nil) || !state && !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("%s, a state of 5000 bytes: %v", when, err)
		}
		if _, err := n.KV().Put(ctx, "k", make([]byte, 2000)); message != (err == nil) || !message && !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("%s, a message of 2000 bytes: %v", when, err)
		}
	}
	for i, x := range []struct {
		state          int
		state5, state2 bool
	}{{0, true, true}, {3000, false, true}, {1000, false, false}, {0, true, true}} {
		if err := n.Admin().SetLimits(chainmail.Limits{State: x.state}); err != nil {
			t.Fatal(err)
		}
		is(fmt.Sprintf("limit %d set as number %d", x.state, i), x.state5, x.state2)
	}
	for _, l := range []chainmail.Limits{{State: chainmail.MaxMessage + 1}, {Mailbox: -1}} {
		if err := n.Admin().SetLimits(l); err == nil || n.Admin().Limits() != chainmail.DefaultLimits() {
			t.Errorf("%+v: %v, and the limits are %+v", l, err, n.Admin().Limits())
		}
	}
}

// A message or an answer that is too long is refused immediately, and has no effect. The error is
// the same wherever the key is.
func TestSizesOfMessagesAndAnswers(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	type doc struct{ N int }
	typ := actor.NewType("doc", actor.Options[doc]{})
	take := actor.Handle(typ, "take", func(_ context.Context, d *doc, b []byte) (int, error) { d.N++; return len(b), nil })
	give := actor.Handle(typ, "give", func(_ context.Context, d *doc, n int) ([]byte, error) { d.N++; return make([]byte, n), nil })
	show := actor.Query(typ, "show", func(_ context.Context, d *doc, n int) ([]byte, error) { return make([]byte, n), nil })
	look := actor.Query(typ, "look", func(_ context.Context, d *doc, _ actor.None) (int, error) { return d.N, nil })
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
	owner := c.Owner("doc", "k")
	ctx, done := context.WithTimeout(t.Context(), 5*time.Minute)
	defer done()
	for _, m := range []int{owner, (owner + 1) % 3} {
		n := c.Node(m)
		before, err := look.Ask(ctx, n, "k", actor.None{})
		if err != nil {
			t.Fatal(err)
		}
		is := func(what string, err, class error, size, limit int) {
			t.Helper()
			if !errors.Is(err, class) || !strings.Contains(err.Error(), fmt.Sprint(limit)) ||
				!strings.Contains(err.Error(), fmt.Sprint(size)[:4]) {
				t.Errorf("member %d, owner %d: %s: %v", m, owner, what, err)
			}
		}
		for _, size := range []int{5 << 20, 9 << 20} {
			_, err = take.Ask(ctx, n, "k", make([]byte, size))
			is("a message", err, rpc.ErrRejected, size, protocol.DefaultState)
			is("a message that nobody waits for", take.Tell(ctx, n, "k", make([]byte, size)), rpc.ErrRejected, size, protocol.DefaultState)
			_, err = n.Invoke(ctx, rpc.Request{Type: "doc", Key: "k", Method: "take", Body: make([]byte, size)})
			is("plain bytes", err, rpc.ErrRejected, size, protocol.DefaultState)
		}
		_, err = give.Ask(ctx, n, "k", 9<<20)
		is("an answer", err, rpc.ErrFailed, 9<<20, chainmail.MaxMessage)
		_, err = show.Ask(ctx, n, "k", 9<<20)
		is("a query's answer", err, rpc.ErrFailed, 9<<20, chainmail.MaxMessage)
		if ctx.Err() != nil {
			t.Fatalf("member %d, owner %d: refused only at the deadline", m, owner)
		}
		if after, err := look.Ask(ctx, n, "k", actor.None{}); after != before || err != nil {
			t.Errorf("member %d: %d messages had an effect, %v", m, after-before, err)
		}
		if b, err := give.Ask(ctx, n, "k", chainmail.MaxMessage-100); err != nil || len(b) != chainmail.MaxMessage-100 {
			t.Errorf("member %d: the longest answer: %d, %v", m, len(b), err)
		}
		if size, err := take.Ask(ctx, n, "k", make([]byte, protocol.DefaultState-100)); err != nil || size != protocol.DefaultState-100 {
			t.Errorf("member %d: the longest message: %d, %v", m, size, err)
		}
	}
}

// A key uses about as much memory as its state needs, however often it was written. Stored values
// must not keep the messages alive in which they arrived.
func TestStateCostsWhatItHolds(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type doc struct {
		Text  string
		Notes actor.Map[int, string]
	}
	typ := actor.NewType("doc", actor.Options[doc]{})
	type edit struct {
		N    int
		Text string
	}
	write := actor.Handle(typ, "write", func(_ context.Context, d *doc, e edit) (int, error) {
		d.Text = e.Text
		d.Notes.Set(e.N%1000, "a note")
		return len(d.Text), nil
	})
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
	ctx := t.Context()
	heap := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	const size, times = 150 << 10, 500
	put := func(i int) {
		text := strings.Repeat(fmt.Sprint(i%10), size)
		if _, err := write.Ask(ctx, c, "k", edit{i, text}, rpc.WithIdempotencyKey(fmt.Sprint("id", i))); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Any().KV().Put(ctx, "kv", []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	put(0)
	before := heap()
	for i := range times {
		put(i)
	}
	// Connections keep buffers of the size that they once needed, and a slow member may still have
	// messages to receive.
	const maximum = 16 << 20
	grown := heap() - before
	for end := time.Now().Add(20 * time.Second); grown > maximum && time.Now().Before(end); grown = heap() - before {
		time.Sleep(100 * time.Millisecond)
	}
	if grown > maximum {
		t.Errorf("two states of %d KiB were written %d times, and the heap grew by %d KiB", size>>10, times, grown>>10)
	}
}

// A call to a key that is pinned to an unknown member waits for that member until its deadline. The
// error then names it.
func TestKeyPinnedToUnknownMember(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		typ := actor.NewType("pinned", actor.Options[struct{ N int }]{Pinned: true})
		get := actor.Query(typ, "get", func(_ context.Context, s *struct{ N int }, _ actor.None) (int, error) { return s.N, nil })
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		defer done()
		const want = `pinned to "m9", which is not a member`
		_, err := get.Ask(ctx, c.Node(0), "k@m9", actor.None{})
		if !errors.Is(err, rpc.ErrUnavailable) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want ErrUnavailable with %q", err, want)
		}
	})
}
