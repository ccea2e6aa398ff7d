package client_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/actor"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

type board struct{ Notes actor.Log[string] }

var (
	boards = actor.NewType("board", actor.Options[board]{})
	notes  = actor.LogOf(boards, func(b *board) *actor.Log[string] { return &b.Notes })
	pin    = actor.Handle(boards, "pin", func(ctx context.Context, b *board, text string) (uint64, error) {
		return b.Notes.Append(ctx, "", text)
	})
	redact = actor.Handle(boards, "redact", func(_ context.Context, b *board, offset uint64) (actor.None, error) {
		return actor.None{}, b.Notes.Redact(offset)
	})
	tearDown = actor.Handle(boards, "tear-down", func(ctx context.Context, _ *board, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
	news = topic.New[string]("news", topic.Options{Partitions: 1})
)

// feed is a log or a topic. follow yields the offsets of its entries, from the oldest on.
type feed struct {
	typ, key string
	append   func(ctx context.Context, a actor.Asker, text string) error
	follow   func(ctx context.Context, a actor.Asker) iter.Seq2[uint64, error]
}

func offsets[E any](all iter.Seq2[E, error], of func(E) uint64) iter.Seq2[uint64, error] {
	return func(yield func(uint64, error) bool) {
		all(func(e E, err error) bool { return yield(of(e), err) })
	}
}

var logFeed = feed{"board", "b",
	func(ctx context.Context, a actor.Asker, text string) error {
		_, err := pin.Ask(ctx, a, "b", text)
		return err
	},
	func(ctx context.Context, a actor.Asker) iter.Seq2[uint64, error] {
		return offsets(notes.Follow(ctx, a, "b", ""), func(e actor.LogEntry[string]) uint64 { return e.Offset })
	},
}

var topicFeed = feed{"news", "0",
	func(ctx context.Context, a actor.Asker, text string) error {
		return news.PublishBatch(ctx, a, []topic.Record[string]{{Value: text}})
	},
	func(ctx context.Context, a actor.Asker) iter.Seq2[uint64, error] {
		return offsets(news.Read(ctx, a, topic.Offsets{0: 0}), func(e topic.Event[string]) uint64 { return e.Offset })
	},
}

// forEachFeed runs a test with a log and with a topic. add appends an entry, and returns what chat.measure does.
func forEachFeed(t *testing.T, test func(c *chat, f feed, add func(bytes int) int64)) {
	for _, f := range []feed{logFeed, topicFeed} {
		t.Run(f.typ, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := newChatAt(t, f.typ, f.key, nil)
				test(c, f, func(bytes int) int64 {
					return c.measure(func(a actor.Asker) error { return f.append(t.Context(), a, strings.Repeat("x", bytes)) })
				})
			})
		})
	}
}

// follow starts n followers on the member other. Each counts the entries, which must come in order.
// The first has a user of its own.
func (c *chat) follow(f feed, n int) *audience {
	return c.start(n, func(i int) string { return numbered(min(i, 1)) }, func(ctx context.Context, seen *atomic.Int64) error {
		for offset, err := range f.follow(ctx, c.Node(c.other)) {
			if err != nil {
				return err
			}
			if want := seen.Add(1) - 1; int64(offset) != want {
				c.t.Errorf("got offset %d, want %d", offset, want)
			}
		}
		return nil
	})
}

func TestFollowersShareOnePoll(t *testing.T) {
	forEachFeed(t, func(c *chat, f feed, add func(int) int64) {
		add(200)
		followers := c.follow(f, 1000)
		c.reads.Store(0)
		if bytes := add(200); bytes >= 2000 || c.reads.Load() != 4 {
			c.t.Errorf("got %d bytes and %d reads for an entry of 200 bytes, want under 2000 and 2 for each user", bytes, c.reads.Load())
		}
		followers.want(c.t, 1000, 2)

		c.banned.Store(numbered(0))
		add(200)
		followers.want(c.t, 999, 3)
		if got := followers.refused.Load(); got != 1 {
			c.t.Errorf("%d followers were refused, want 1", got)
		}

		c.banned.Store(numbered(1))
		time.Sleep(5 * time.Second) // without a write, the poll is checked when it is renewed
		synctest.Wait()
		if got := followers.refused.Load(); got != 1000 {
			c.t.Errorf("%d followers were refused, want all", got)
		}
	})
}

// The stalled follower falls out of the ring, and later reads from the segments.
func TestStalledFollowerTakesNoMoreMemoryAndMissesNothing(t *testing.T) {
	forEachFeed(t, func(c *chat, f feed, add func(int) int64) {
		const entries = 40
		n := c.Node(c.other)
		add(1)
		next, stop := iter.Pull2(f.follow(c.t.Context(), n))
		defer stop()
		next()
		others := c.follow(f, 2)
		for i := range entries {
			add(30_000)
			others.want(c.t, 2, i+2)
		}
		if got := member.Of(n).Budget.Polls.Used(); got == 0 || got > 256<<10 {
			c.t.Errorf("the poll holds %d bytes, want a ring of at most 256 KiB", got)
		}
		for want := uint64(1); want <= entries; want++ {
			if got, err, _ := next(); got != want || err != nil {
				c.t.Fatalf("got offset %d, %v, want %d", got, err, want)
			}
		}
	})
}

// The ring has what a follower has read before, whether or not anybody polls.
func TestRingForgetsRedactedAndDeletedEntries(t *testing.T) {
	for _, others := range []int{0, 1} {
		t.Run(fmt.Sprint(others, " others"), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := newChatAt(t, "board", "b", nil)
				ctx, n := t.Context(), c.Node(c.other)
				must := func(_ any, err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
					synctest.Wait()
				}
				follow := func() func() (actor.LogEntry[string], error, bool) {
					next, stop := iter.Pull2(notes.Follow(ctx, n, "b", ""))
					t.Cleanup(stop)
					return next
				}
				want := func(next func() (actor.LogEntry[string], error, bool), text string) {
					t.Helper()
					if e, err, _ := next(); err != nil || e.Value != text {
						t.Fatalf("got %+v, %v, want %q", e, err, text)
					}
				}
				must(pin.Ask(ctx, n, "b", "first"))
				c.follow(logFeed, others)
				stalled, reader := follow(), follow()
				want(stalled, "first")
				want(reader, "first")
				must(pin.Ask(ctx, n, "b", "secret"))
				want(reader, "secret")

				must(redact.Ask(ctx, n, "b", 1))
				want(stalled, "")
				newcomer := follow()
				want(newcomer, "first")
				want(newcomer, "")

				must(tearDown.Ask(ctx, n, "b", actor.None{}))
				time.Sleep(time.Second)
				for _, text := range []string{"again", "b", "c"} {
					must(pin.Ask(ctx, n, "b", text))
				}
				want(follow(), "again")
				if e, err, _ := reader(); !errors.Is(err, rpc.ErrCompacted) {
					t.Errorf("after the delete: got %+v, %v, want ErrCompacted", e, err)
				}
			})
		})
	}
}
