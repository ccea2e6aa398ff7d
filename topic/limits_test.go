package topic_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

// alone returns the options for one member that keeps its data when it restarts.
func alone(types ...actor.Registered) chainmailtest.Options {
	return chainmailtest.Options{Members: 1, Replicas: 1, Durable: true, Types: types}
}

// Publishers are slowed down to the rate at which segments are stored. If none is stored, they get an error.
func TestFullTail(t *testing.T) {
	testenv.SkipIfShort(t)
	log := topic.New[item]("log", topic.Options{Partitions: 2})
	full, other := "0", "4"
	if log.PartitionOf(full) == log.PartitionOf(other) {
		t.Fatal("the keys share a partition")
	}
	bubble(t, with(log), func(t *testing.T, c cluster) {
		ctx, delivery := t.Context(), c.Any().Admin().Messages()
		large := []topic.Record[item]{{Key: full, Value: item{Padding: make([]byte, 1<<20)}}}
		wantError(t, delivery.Pause(ctx), nil)
		for range 4 {
			wantError(t, log.PublishBatch(ctx, c, large), nil)
		}
		wantError(t, log.PublishBatch(ctx, c, large), rpc.ErrOverloaded)
		wantError(t, log.PublishBatch(ctx, c, append(large, topic.Record[item]{Key: other})), rpc.ErrUnknownOutcome)
		wantError(t, log.PublishBatch(ctx, c, make([]topic.Record[item], 1<<16+1)), rpc.ErrRejected)
		n := fmt.Sprint(log.PartitionOf(full))
		wantError(t, delivery.DiscardQueue(ctx, admin.Address{Type: "log", Key: n}, admin.Address{Type: "log", Key: n + "/0"}), nil)
		wantError(t, delivery.Resume(ctx), nil)
		c.Skip(time.Minute)
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				if err := log.PublishBatch(ctx, c, large, rpc.WithIdempotencyKey(fmt.Sprint(i))); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if got := len(take(t, -1, log.ReadBackward(ctx, c, nil))); got != 13 {
			t.Errorf("got %d events, want 13", got)
		}
	})
}

// A key whose changes cannot reach its feed refuses writes. It recovers, even if it expires while it is full.
func TestFullFeed(t *testing.T) {
	testenv.SkipIfShort(t)
	feed := topic.NewKVFeed("values", topic.Options{Partitions: 1})
	bubble(t, with(feed), func(t *testing.T, c cluster) {
		ctx, delivery, written := t.Context(), c.Any().Admin().Messages(), 0
		wantError(t, delivery.Pause(ctx), nil)
		for size := 1 << 20; size > 0; {
			if _, err := c.Any().KV().Put(ctx, "k", make([]byte, size), kv.WithTTL(time.Minute)); err == nil {
				written++
			} else {
				wantError(t, err, rpc.ErrOverloaded)
				size /= 4
			}
		}
		time.Sleep(time.Minute)
		wantError(t, delivery.Resume(ctx), nil)
		for i, e := range take(t, written+1, feed.Read(within(t, 5*time.Minute), c, nil)) {
			if e.Value.Deleted != (i == written) {
				t.Errorf("event %d of %d has Deleted: %t", i, written, e.Value.Deleted)
			}
		}
	})
}

// However an event fails, the subscription shows it, stops at its offset, and can skip it.
func TestEveryFailureCanBeSkipped(t *testing.T) {
	testenv.SkipIfShort(t)
	const failing = 5
	var kills atomic.Int64 // attempts that wait for their member to be killed
	for name, fail := range map[string]func(context.Context) error{
		"error":       func(context.Context) error { return errors.New("no") },
		"unavailable": func(context.Context) error { return &rpc.Error{Class: rpc.ErrUnavailable} },
		"crash": func(ctx context.Context) error {
			kills.Add(1)
			<-ctx.Done()
			return ctx.Err()
		},
	} {
		log := topic.New[item]("log", topic.Options{Partitions: 1})
		counters := actor.NewType("handled", actor.Options[struct{ N int }]{})
		handler := topic.Handle(log, counters, func(ctx context.Context, s *struct{ N int }, e topic.Event[item]) error {
			s.N++
			if e.Value.N == failing {
				return fail(ctx)
			}
			return nil
		})
		t.Run(name, func(t *testing.T) {
			bubble(t, alone(log, counters), func(t *testing.T, c cluster) {
				ctx, x, killed := within(t, time.Hour), c.Client(), int64(0)
				kills.Store(0)
				publish(t, log, x, 0, 9, 0)
				wantError(t, handler.Subscribe(ctx, x, "k"), nil)
				var s topic.SubscriberInfo
				for ; s.Offset < failing || s.Error == ""; time.Sleep(100 * time.Millisecond) {
					if kills.Load() > killed {
						killed = kills.Load()
						c.Restart(0)
					}
					s = must(log.Describe(ctx, x)).Partitions[0].Subscribers[0]
				}
				killed = kills.Load()
				wantError(t, handler.Subscribe(ctx, x, "k"), nil)
				c.Skip(10 * time.Minute)
				if s.Offset != failing || kills.Load() != killed || killed > 2*3 || (name == "crash") != strings.Contains(s.Error, "skip") {
					t.Fatalf("after %d crashes, the subscriber has %+v", kills.Load(), s)
				}
				wantError(t, handler.Seek(ctx, x, "k", topic.Offsets{0: failing + 1}), nil)
				c.Skip(0)
				if got := must(testenv.First(counters.List(ctx, x, ""))).State.N; got != 8 {
					t.Errorf("%d events have taken effect, want 8", got)
				}
			})
		})
	}
}

// Events that were published under a clock that was far ahead do not keep the later ones.
func TestRetentionAfterWrongClock(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1, Retention: time.Minute})
	o, offset := alone(log), 365*24*time.Hour
	o.Config = func(_ int, c *chainmail.Config) { machine.Of(c).Clock = testenv.OffsetClock(offset) }
	bubble(t, o, func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 21, 100_000)
		offset = 0
		c.Restart(0)
		publish(t, log, c, 21, 1, 0)
		var p topic.PartitionInfo
		for ctx := within(t, 5*time.Minute); p.First != 22; p = must(log.Describe(t.Context(), c)).Partitions[0] {
			if !syncx.Sleep(ctx, time.Second) {
				t.Fatalf("got %+v, want no events", p)
			}
		}
	})
}

func TestPartitionsCannotChange(t *testing.T) {
	log, o := topic.New[item]("log", topic.Options{Partitions: 2}), alone()
	o.Config = func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{log} }
	bubble(t, o, func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 10, 0)
		log = topic.New[item]("log", topic.Options{Partitions: 1})
		c.Restart(0)
		if err := log.PublishBatch(t.Context(), c, make([]topic.Record[item], 1)); !strings.Contains(fmt.Sprint(err), "created with 2") {
			t.Errorf("got %v", err)
		}
	})
}

func TestSubscribersAreLimited(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	tallies, handler := newTallies(log)
	bubble(t, with(log, tallies), func(t *testing.T, c cluster) {
		for i := range 128 {
			wantError(t, handler.Subscribe(t.Context(), c, fmt.Sprint(i)), nil)
		}
		wantError(t, handler.Subscribe(t.Context(), c, "0"), nil)
		wantError(t, handler.Subscribe(t.Context(), c, "more"), rpc.ErrRejected)
	})
}

func TestLowerLimitsReachQuietPartition(t *testing.T) {
	const day = 24 * time.Hour
	for name, x := range map[string]struct{ before, after topic.Options }{
		"a first retention":   {topic.Options{Retention: -1}, topic.Options{Retention: time.Hour}},
		"a shorter retention": {topic.Options{Retention: 365 * day}, topic.Options{Retention: time.Hour}},
		"a size":              {topic.Options{Retention: -1}, topic.Options{Retention: -1, MaxBytes: 1}},
	} {
		x.before.Partitions, x.after.Partitions = 1, 1
		log := topic.New[item]("log", x.before)
		o := chainmailtest.Options{Members: 1, Durable: true,
			Config: func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{log} }}
		t.Run(name, func(t *testing.T) {
			bubble(t, o, func(t *testing.T, c cluster) {
				publish(t, log, c, 0, 1, max(1, 600_000*int(x.after.MaxBytes))) // MaxBytes deletes only full segments
				c.Skip(2 * day)
				log = topic.New[item]("log", x.after)
				c.Stop(0)
				c.Restart(0)
				c.Settle()
				c.Skip(day)
				if got := must(log.Describe(t.Context(), c)).Oldest()[0]; got != 1 {
					t.Errorf("a day after %s: got the first offset %d, want 1", name, got)
				}
			})
		})
	}
}
