package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type room struct{ Lines actor.List[string] }

var (
	rooms = actor.NewType("room", actor.Options[room]{})
	// post appends lines, and removes as many old ones as its message says.
	post = actor.Handle(rooms, "post", func(_ context.Context, r *room, m posting) (actor.None, error) {
		r.Lines.Append(m.Lines...)
		for range m.Remove {
			r.Lines.PopFront()
		}
		return actor.None{}, nil
	})
)

type posting struct {
	Lines  []string
	Remove int
}

// chat is a cluster with one room. Its key has one replica, so all traffic of the member other is that
// of watchers.
type chat struct {
	*chainmailtest.Cluster
	t            *testing.T
	owner, other int
	reads        atomic.Int64 // how often the owner has run a poll
	banned       atomic.Value // the user whom the owner refuses
}

var errBanned = errors.New("banned")

func newChat(t *testing.T, configure func(*chainmail.Config)) *chat {
	return newChatAt(t, "room", "r", configure)
}

// newChatAt is like newChat for another key than the room's.
func newChatAt(t *testing.T, typ, key string, configure func(*chainmail.Config)) *chat {
	c := &chat{t: t}
	var owner atomic.Int64
	c.banned.Store("nobody")
	c.Cluster = chainmailtest.New(t, chainmailtest.Options{Members: 2, Replicas: 1,
		Types: []actor.Registered{rooms, boards, news},
		Config: func(i int, cfg *chainmail.Config) {
			cfg.Incoming = []rpc.Interceptor{func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
				if int64(i) != owner.Load() { // like a web server, which runs no handlers and so has no checks
					return next(ctx)
				}
				if m.Method == "watch" || m.Method == "read" {
					c.reads.Add(1)
					if actor.Current(ctx) == nil {
						t.Errorf("the interceptor of %+v has no turn", m)
					}
				}
				if actor.Metadata(ctx)["user"] == c.banned.Load() {
					return errBanned
				}
				return next(ctx)
			}}
			if configure != nil {
				configure(cfg)
			}
		}})
	c.owner = c.Owner(typ, key)
	c.other = 1 - c.owner
	owner.Store(int64(c.owner))
	return c
}

// measure makes a change, and returns the bytes that the owner sends and receives until all watchers wait again.
func (c *chat) measure(change func(actor.Asker) error) int64 {
	c.t.Helper()
	synctest.Wait()
	sent, received := c.Traffic(c.owner)
	if err := change(c.Node(c.owner)); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Millisecond)
	synctest.Wait()
	sentAfter, receivedAfter := c.Traffic(c.owner)
	return sentAfter + receivedAfter - sent - received
}

// post changes the room, and returns what measure does.
func (c *chat) post(lines, bytesEach, remove int) int64 {
	c.t.Helper()
	return c.measure(func(a actor.Asker) error {
		_, err := post.Ask(c.t.Context(), a, "r", posting{slices.Repeat([]string{strings.Repeat("x", bytesEach)}, lines), remove})
		return err
	})
}

// audience is a number of watchers or followers.
type audience struct {
	lines   []atomic.Int64 // that each has seen last
	refused atomic.Int64
}

// start runs n readers, and waits until they wait. If user is not nil, it names the user of each.
func (c *chat) start(n int, user func(i int) string, read func(ctx context.Context, lines *atomic.Int64) error) *audience {
	all := &audience{lines: make([]atomic.Int64, n)}
	for i := range n {
		ctx := c.t.Context()
		if user != nil {
			ctx = actor.WithMetadata(ctx, map[string]string{"user": user(i)})
		}
		go func() {
			if errors.Is(read(ctx, &all.lines[i]), rpc.ErrFailed) {
				all.refused.Add(1)
			}
		}()
	}
	time.Sleep(time.Millisecond)
	synctest.Wait()
	return all
}

// watch starts n watchers of the room.
func (c *chat) watch(a actor.Asker, n int, user func(i int) string) *audience {
	return c.start(n, user, func(ctx context.Context, lines *atomic.Int64) error { return watchLines(ctx, a, lines) })
}

func watchLines(ctx context.Context, a actor.Asker, lines *atomic.Int64) error {
	for e, err := range rooms.Watch(ctx, a, "r") {
		if err != nil {
			return err
		}
		lines.Store(int64(e.State.Lines.Len()))
	}
	return nil
}

// want checks how many watchers have last seen a number of lines.
func (a *audience) want(t *testing.T, watchers, lines int) {
	t.Helper()
	got := 0
	for i := range a.lines {
		if a.lines[i].Load() == int64(lines) {
			got++
		}
	}
	if got != watchers {
		t.Errorf("%d watchers see %d lines, want %d", got, lines, watchers)
	}
}

func numbered(i int) string { return fmt.Sprint("u", i) }

func TestWatchersShareOnePollForTheChanges(t *testing.T) {
	for _, through := range []string{"member", "client"} {
		t.Run(through, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := newChat(t, nil)
				c.post(20, 50_000, 0)
				a := actor.Asker(c.Node(c.other))
				if through == "client" {
					a = c.Client()
				}
				user := func(i int) string { return numbered(i % 4) }
				before, _ := c.Traffic(c.owner)
				watchers := c.watch(a, 1000, user)
				if after, _ := c.Traffic(c.owner); after-before > 1_200_000 {
					t.Errorf("the owner has sent %d bytes to the newcomers, want the state of 1 MB once", after-before)
				}
				for _, step := range []struct{ remove, lines int }{{0, 21}, {3, 19}} {
					c.reads.Store(0)
					// For each user, the owner runs the poll that has waited, and the next one.
					if bytes := c.post(1, 200, step.remove); bytes >= 4000 || c.reads.Load() != 8 {
						t.Errorf("got %d bytes and %d reads for a line of 200 bytes, want under 4000 and 8", bytes, c.reads.Load())
					}
					watchers.want(t, 1000, step.lines)
				}
			})
		})
	}
}

// Watchers get the right state wherever the changes are not enough, and still share it.
func TestWatchersFallBackToTheWholeState(t *testing.T) {
	for name, x := range map[string]struct {
		configure func(*chainmail.Config)
		isFull    bool
		remove    int
	}{
		"cluster version 2": {configure: func(cfg *chainmail.Config) { machine.Of(cfg).Supports = struct{ Oldest, Newest int }{1, 2} }},
		"many removals":     {remove: 300},
		"full account":      {isFull: true},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := newChat(t, x.configure)
				c.post(300, 1, 0)
				c.post(1, 100_000, 0)
				if account := &member.Of(c.Node(c.other)).Budget.Polls; x.isFull {
					account.Charge(account.Limit())
				}
				watchers := c.watch(c.Node(c.other), 5, nil)
				if bytes := c.post(1, 200, x.remove); bytes < 100_000 || bytes > 120_000 {
					t.Errorf("got %d bytes, want the state of 100 KB once", bytes)
				}
				watchers.want(t, 5, 302-x.remove)
			})
		})
	}
}

func TestInterceptorsApplyToEachWatcher(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := newChat(t, nil)
		for _, a := range []actor.Asker{c.Node(c.other), c.Client()} {
			c.banned.Store("nobody")
			c.post(1, 1, 100)
			c.post(1, 1, 0)
			watchers := c.watch(a, 6, func(i int) string { return numbered(i / 2) }) // two share each poll
			for i := range 3 {
				c.banned.Store(numbered(i))
				c.post(1, 1, 0)
				watchers.want(t, 2*(2-i), 2+i)
				if got := watchers.refused.Load(); got != int64(2*(i+1)) {
					t.Errorf("%T: %d watchers were refused, want %d", a, got, 2*(i+1))
				}
			}
			c.watch(a, 1, nil).want(t, 1, 4)
			if newcomer := c.watch(a, 1, func(int) string { return numbered(2) }); newcomer.refused.Load() != 1 {
				t.Errorf("%T: a banned newcomer was not refused", a)
			}
		}
	})
}

// A tracing interceptor gives each call other metadata, so each poll of a client is a new one.
func TestWatcherWithChangingMetadataGetsOnlyTheChanges(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := newChat(t, nil)
		c.post(1, 100_000, 0)
		var spans atomic.Int64
		x := c.Client(func(cfg *client.Config) {
			cfg.Outgoing = []rpc.Interceptor{func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
				return next(actor.WithMetadata(ctx, map[string]string{"span": fmt.Sprint(spans.Add(1))}))
			}}
		})
		watchers := c.watch(x, 1, nil)
		if bytes := c.post(1, 200, 0); bytes >= 2000 {
			t.Errorf("got %d bytes for a line of 200, want under 2000", bytes)
		}
		watchers.want(t, 1, 2)
	})
}

func TestStalledWatcherTakesNoMoreMemoryAndDelaysNobody(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := newChat(t, nil)
		c.post(10, 10_000, 0)
		n := c.Node(c.other)
		account := &member.Of(n).Budget.Polls
		ctx := t.Context()
		isFirst := true
		for e, err := range rooms.Watch(ctx, n, "r") {
			if !isFirst {
				if err != nil || e.State.Lines.Len() != 11 {
					t.Errorf("after the stall: got %+v, %v, want the latest state", e, err)
				}
				break
			}
			isFirst = false
			other := pulled(t, rooms.Watch(ctx, n, "r"))
			for i := range uint64(50) {
				c.post(1, 10_000, 1)
				if got := other().State.Lines.First(); got != i+1 {
					t.Fatalf("the other watcher's first line is %d, want %d", got, i+1)
				}
			}
			if got := account.Used(); got < 100_000 || got > 120_000 {
				t.Errorf("the poll holds %d bytes, want one state of 100 KB", got)
			}
			c.post(1, 1, 0) // the cache lacks this line, because nobody polls
		}
	})
}

// The answer of the shared poll is slow here, so the cache lacks the newcomer's write.
func TestNewWatcherSeesItsOwnWrite(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := newChat(t, nil)
		c.post(1, 1, 0)
		n := c.Node(c.other)
		watchers := c.watch(n, 2, nil)
		c.Delay(c.owner, c.other, 50*time.Millisecond)
		for lines := 2; lines < 5; lines++ {
			c.post(1, 1, 0)
			if e, err := testenv.First(rooms.Watch(t.Context(), n, "r")); err != nil || e.State.Lines.Len() != lines {
				t.Fatalf("got %+v, %v, want %d lines", e, err, lines)
			}
		}
		time.Sleep(time.Second)
		watchers.want(t, 2, 4)
	})
}

// Another watcher takes over when the one that makes the poll leaves, and the last one frees the cache.
func TestPollOutlivesEachWatcher(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := newChat(t, nil)
		c.post(1, 10_000, 0)
		n := c.Node(c.other)
		var lines [3]atomic.Int64
		var stops [3]context.CancelFunc
		for i := range stops {
			ctx, stop := context.WithCancel(t.Context())
			stops[i] = stop
			go watchLines(ctx, n, &lines[i])
			synctest.Wait()
		}
		for i, stop := range stops {
			c.post(1, 1, 0)
			if got := lines[2].Load(); got != int64(i+2) {
				t.Errorf("after %d watchers have left, the last sees %d lines, want %d", i, got, i+2)
			}
			stop()
		}
		time.Sleep(time.Second) // the engine ends a canceled call with its next tick
		if got := member.Of(n).Budget.Polls.Used(); got != 0 {
			t.Errorf("without watchers the polls hold %d bytes, want 0", got)
		}
	})
}
