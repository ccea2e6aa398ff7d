package topic_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type cluster = *chainmailtest.Cluster

func bubble(t *testing.T, o chainmailtest.Options, f func(t *testing.T, c cluster)) {
	t.Helper()
	testenv.VirtualTime(t, func(t *testing.T) { f(t, chainmailtest.New(t, o)) })
}

func with(types ...actor.Registered) chainmailtest.Options {
	return chainmailtest.Options{Types: types}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

// take returns the first n events, or all if there are fewer.
func take[T any](t *testing.T, n int, events iter.Seq2[topic.Event[T], error]) (all []topic.Event[T]) {
	t.Helper()
	for e, err := range events {
		wantError(t, err, nil)
		if all = append(all, e); len(all) == n {
			break
		}
	}
	return all
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, done := context.WithTimeout(t.Context(), d)
	t.Cleanup(done)
	return ctx
}

// item is an event with a number and a size.
type item struct {
	N       int
	Padding []byte
}

// publish publishes the items first to first+count-1, with the keys "0" to "9".
func publish(t *testing.T, log *topic.Topic[item], a actor.Asker, first, count, size int) {
	t.Helper()
	for n := first; n < first+count; {
		var records []topic.Record[item]
		for ; n < first+count && len(records) < 7; n++ {
			records = append(records, topic.Record[item]{Key: fmt.Sprint(n % 10), Value: item{n, make([]byte, size)}})
		}
		wantError(t, log.PublishBatch(within(t, time.Minute), a, records), nil)
		time.Sleep(time.Millisecond)
	}
}

// A tally has the numbers of the items that it has handled, by key. It fails for the item in its dependency.
type tally struct{ Items map[string][]int }

func newTallies(log *topic.Topic[item]) (*actor.Type[tally], *topic.Handler) {
	typ := actor.NewType("tally", actor.Options[tally]{})
	return typ, topic.Handle(log, typ, func(ctx context.Context, s *tally, e topic.Event[item]) error {
		if s.Items == nil {
			s.Items = map[string][]int{}
		}
		s.Items[e.Key] = append(s.Items[e.Key], e.Value.N)
		if int64(e.Value.N) == actor.Dependency[*atomic.Int64](ctx).Load() {
			panic("poison")
		}
		return nil
	})
}

func poisoned(o chainmailtest.Options, n int64) (chainmailtest.Options, *atomic.Int64) {
	poison := new(atomic.Int64)
	poison.Store(n)
	o.Dependencies = []any{poison}
	return o, poison
}

// wantTally waits until the only tally has each of the items below count once, and in the order of their keys.
func wantTally(t *testing.T, c cluster, typ *actor.Type[tally], count int, without ...int) {
	t.Helper()
	c.Skip(0)
	want := map[string][]int{}
	for n := range count {
		if !slices.Contains(without, n) {
			want[fmt.Sprint(n%10)] = append(want[fmt.Sprint(n%10)], n)
		}
	}
	if got := must(testenv.First(typ.List(t.Context(), c, ""))).State.Items; !maps.EqualFunc(got, want, slices.Equal) {
		t.Fatalf("the subscriber has handled %v, want %v", got, want)
	}
}

// From any offset, in segments and in the tail, both directions have each event once.
func TestReadFromAnyOffset(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	o := with(log)
	o.Config = func(_ int, c *chainmail.Config) { c.Limits.State = 200_000 } // less than a segment
	bubble(t, o, func(t *testing.T, c cluster) {
		const count = 70
		ctx, x := t.Context(), c.Client()
		publish(t, log, x, 0, count, 20_000)
		c.Skip(0)
		if keys := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "log", Limit: 9})).Items; len(keys) < 3 {
			t.Fatalf("the topic has %d keys, want segments", len(keys))
		}
		for offset := 0; offset <= count; offset += 5 {
			at := topic.Offsets{0: uint64(offset)}
			events := take(t, -1, log.ReadBackward(ctx, x, at))
			if slices.Reverse(events); offset < count {
				events = append(events, take(t, count-offset, log.Read(ctx, x, at))...)
			}
			for n, e := range events {
				if e.Offset != uint64(n) || e.Value.N != n || len(events) != count {
					t.Fatalf("around offset %d, event %d of %d is item %d at offset %d", offset, n, len(events), e.Value.N, e.Offset)
				}
			}
		}
		for _, at := range []topic.Offsets{{0: count + 1}, {1: 0}} {
			_, err := testenv.First(log.Read(ctx, x, at))
			wantError(t, err, rpc.ErrRejected)
			_, err = testenv.First(log.ReadBackward(ctx, x, at))
			wantError(t, err, rpc.ErrRejected)
		}
	})
}

func TestReadBackwardMergesPartitions(t *testing.T) {
	log := topic.New[item]("log", topic.Options{})
	bubble(t, with(log), func(t *testing.T, c cluster) {
		for n := range 30 {
			publish(t, log, c, n, 1, 0)
		}
		for i, e := range take(t, -1, log.ReadBackward(t.Context(), c, nil)) {
			if e.Value.N != 29-i || e.Partition != log.PartitionOf(e.Key) {
				t.Fatalf("event %d is %+v", i, e)
			}
		}
	})
}

func TestPublishIsCommittedWithItsHandler(t *testing.T) {
	log, senders := topic.New[int]("log", topic.Options{}), actor.NewType("sender", actor.Options[struct{}]{})
	send := actor.Handle(senders, "send", func(ctx context.Context, _ *struct{}, n int) (none actor.None, err error) {
		if err = log.Publish(ctx, "k", n); n < 0 {
			err = errors.New("as planned")
		}
		return none, err
	})
	bubble(t, with(log, senders), func(t *testing.T, c cluster) {
		ctx := t.Context()
		for _, n := range []int{1, -2, 3} {
			send.Ask(ctx, c, "s", n)
		}
		c.Skip(0)
		for range 2 {
			wantError(t, log.PublishBatch(ctx, c, []topic.Record[int]{{Key: "k", Value: 4}}, rpc.WithIdempotencyKey("once")), nil)
		}
		if got := take(t, -1, log.ReadBackward(ctx, c, nil)); len(got) != 3 || got[0].Value != 4 || got[1].Value != 3 || got[2].Value != 1 {
			t.Errorf("got %+v, want 4, 3 and 1", got)
		}
		wantError(t, log.Publish(ctx, "k", 5), rpc.ErrRejected)
		wantError(t, log.PublishBatch(ctx, c, []topic.Record[int]{{Key: "k"}, {Key: strings.Repeat("k", 2<<20)}}), rpc.ErrRejected)
		otherValues, otherPartitions := topic.New[string]("log", topic.Options{}), topic.New[int]("log", topic.Options{Partitions: 1})
		wantError(t, otherValues.PublishBatch(ctx, c, []topic.Record[string]{{Key: "k", Value: "x"}}), rpc.ErrRejected)
		wantError(t, otherPartitions.PublishBatch(ctx, c, []topic.Record[int]{{Key: "k"}}), rpc.ErrRejected)
	})
}

func TestRetention(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, o := range map[string]topic.Options{"time": {Retention: 30 * 24 * time.Hour}, "size": {Retention: -1, MaxBytes: 600_000}} {
		o.Partitions = 1
		log := topic.New[item]("log", o)
		tallies, handler := newTallies(log)
		options, poison := poisoned(with(log, tallies), 3)
		t.Run(name, func(t *testing.T) {
			bubble(t, options, func(t *testing.T, c cluster) {
				ctx := t.Context()
				first := func() uint64 { c.Skip(0); return must(log.Describe(ctx, c)).Oldest()[0] }
				wantError(t, handler.Subscribe(ctx, c, "t"), nil)
				publish(t, log, c, 0, 70, 30_000)
				if got := first(); got != 0 {
					t.Fatalf("events before %d were deleted although a subscriber needs them", got)
				}
				poison.Store(-1)
				c.Skip(29 * 24 * time.Hour)
				wantTally(t, c, tallies, 70)
				if got := first(); (got == 0) != (name == "time") || got > 56 {
					t.Fatalf("after 29 days, the first offset is %d", got)
				}
				c.Skip(3 * 24 * time.Hour)
				_, err := testenv.First(log.Read(ctx, c, topic.Offsets{0: 0}))
				wantError(t, err, rpc.ErrCompacted)
				wantError(t, handler.Seek(ctx, c, "t", topic.Offsets{0: 0}), rpc.ErrCompacted)
				keys := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "log", Limit: 9})).Items
				left := take(t, -1, log.ReadBackward(ctx, c, nil))
				if len(left) != 70-int(first()) || len(keys) > 2 || name == "time" && len(keys)+len(left) > 1 {
					t.Errorf("%d keys with %d events are left", len(keys), len(left))
				}
			})
		})
	}
}

// The retention deletes a segment every 100 ms, and each call takes several.
func TestOldestDoesNotRaceWithRetention(t *testing.T) {
	testenv.SkipIfShort(t)
	log := topic.New[item]("log", topic.Options{Partitions: 1, MaxBytes: 2 << 20})
	options := with(log)
	options.Latency = 5 * time.Millisecond
	bubble(t, options, func(t *testing.T, c cluster) {
		ctx := t.Context()
		published := make(chan error)
		go func() {
			var err error
			for n := 0; n < 40 && err == nil; n++ {
				err = log.PublishBatch(ctx, c, []topic.Record[item]{{Value: item{n, make([]byte, 300_000)}}})
			}
			published <- err
		}()
		client := c.Client()
		for {
			select {
			case err := <-published:
				wantError(t, err, nil)
				if got := take(t, 1, log.Read(ctx, client, nil))[0].Offset; got == 0 {
					t.Error("the retention has deleted nothing")
				}
				return
			default:
				if _, err := testenv.First(log.Read(ctx, client, nil)); err != nil {
					t.Errorf("read the oldest event: %v", err)
				}
			}
		}
	})
}

// An event that fails stops only its partition, exactly at its offset, until it is skipped.
func TestSubscriberStopsAtFailingEvent(t *testing.T) {
	log := topic.New[item]("log", topic.Options{})
	tallies, handler := newTallies(log)
	o, _ := poisoned(with(log, tallies), 25)
	bubble(t, o, func(t *testing.T, c cluster) {
		ctx, n := t.Context(), log.PartitionOf("5")
		publish(t, log, c, 0, 50, 0)
		wantError(t, handler.Subscribe(ctx, c, "t"), nil)
		c.Skip(time.Minute)
		var stuck topic.SubscriberInfo
		for i, p := range must(log.Describe(ctx, c)).Partitions {
			if s := p.Subscribers[0]; i == n {
				stuck = s
			} else if s.Lag > 0 {
				t.Errorf("partition %d has %+v", i, s)
			}
		}
		e := take(t, 1, log.Read(ctx, c, topic.Offsets{n: stuck.Offset}))[0]
		if e.Value.N != 25 || !strings.Contains(stuck.Error, "poison") {
			t.Fatalf("the subscriber has %+v, at item %d", stuck, e.Value.N)
		}
		wantError(t, handler.Seek(ctx, c, "t", topic.Offsets{n: stuck.Offset + 1}), nil)
		wantError(t, handler.Subscribe(ctx, c, "t"), nil)
		c.Skip(10 * time.Minute)
		wantTally(t, c, tallies, 50, 25)
		wantError(t, handler.Unsubscribe(ctx, c, "t"), nil)
		publish(t, log, c, 50, 10, 0)
		wantTally(t, c, tallies, 50, 25)
		_, err := c.Invoke(ctx, rpc.Request{Type: "tally", Key: "t", Method: "topic:log", Body: []byte{0, 0, 9}})
		wantError(t, err, rpc.ErrRejected)
	})
}

// runFaults kills a member, cuts one off and replaces all, and calls work again and again meanwhile.
func runFaults(c cluster, work func()) {
	var wg sync.WaitGroup
	var ended atomic.Bool
	defer wg.Wait()
	defer ended.Store(true)
	wg.Go(func() {
		for ; !ended.Load(); time.Sleep(200 * time.Millisecond) {
			work()
		}
	})
	for _, fault := range []func(){
		func() { c.Restart(0) },
		func() { c.Partition([]int{1}, []int{0, 2}); time.Sleep(2 * time.Second); c.Heal() },
		func() { c.Change(3, 0, 1, 2) },
	} {
		time.Sleep(time.Second)
		fault()
		c.Settle()
	}
}

func TestSubscriberAndReaderUnderFaults(t *testing.T) {
	testenv.SkipIfShort(t)
	log := topic.New[item]("log", topic.Options{Partitions: 2})
	tallies, handler := newTallies(log)
	o, _ := poisoned(with(log, tallies), -1)
	o.Latency = time.Millisecond
	bubble(t, o, func(t *testing.T, c cluster) {
		x, count := c.Client(), 0
		wantError(t, handler.Subscribe(t.Context(), x, "t"), nil)
		next, stop := iter.Pull2(log.Read(within(t, time.Hour), x, nil))
		defer stop()
		at := topic.Offsets{}
		runFaults(c, func() {
			publish(t, log, x, count, 5, 5000)
			for range 5 {
				e, err, _ := next()
				if err != nil || e.Offset != at[e.Partition] || e.Value.N < count {
					t.Errorf("after %s, got item %d at %d:%d, %v", at, e.Value.N, e.Partition, e.Offset, err)
				}
				at[e.Partition]++
			}
			count += 5
		})
		wantTally(t, c, tallies, count)
	})
}

// A snapshot that is taken under load has a topic and its subscriber in agreement.
func TestRestoreIntoNewCluster(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 2})
	tallies, handler := newTallies(log)
	o, _ := poisoned(with(log, tallies), -1)
	o.Latency = time.Millisecond
	bubble(t, o, func(t *testing.T, c cluster) {
		ctx, saved := t.Context(), map[string][]raw.SavedKey{}
		wantError(t, handler.Subscribe(ctx, c, "t"), nil)
		publish(t, log, c, 0, 70, 30_000)
		snapshot := must(member.Of(c.Any()).BeginSnapshot(ctx))
		for _, typ := range []string{"log", "tally"} {
			q := raw.SnapshotQuery{Snapshot: snapshot, Types: []string{typ}}
			for page := (raw.SnapshotPage{More: true}); page.More; q.From = page.Next {
				page = must(member.Of(c.Any()).ReadSnapshot(ctx, q))
				saved[typ] = append(saved[typ], page.Keys...)
			}
			publish(t, log, c, 70, 20, 30_000)
		}
		c = chainmailtest.New(t, o)
		wantError(t, handler.Subscribe(ctx, c, "t"), nil) // as a program does at its start
		publish(t, log, c, 1000, 3, 0)
		c.Skip(0)
		wantError(t, c.Any().Admin().Messages().Pause(ctx), nil)
		for typ, items := range saved {
			for _, x := range items {
				must(restoretest.Key(ctx, c.Any(), typ, x.Key, x.Pages, true))
			}
		}
		wantError(t, c.Any().Admin().Messages().Resume(ctx), nil)
		publish(t, log, c, 70, 30, 30_000)
		wantTally(t, c, tallies, 100)
		if got := len(take(t, -1, log.ReadBackward(ctx, c, nil))); got != 100 {
			t.Errorf("the topic has %d events, want 100", got)
		}
	})
}

// A delivery begins before a snapshot, and reads its events after the snapshot has read the
// partition. It must leave out the later events, or the restored subscriber would be ahead of it.
func TestSubscriberCannotPassSnapshot(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	tallies, handler := newTallies(log)
	o, _ := poisoned(chainmailtest.Options{Members: 1, Types: []actor.Registered{log, tallies}}, -1)
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, restored := t.Context(), chainmailtest.New(t, o)
		begun, released := make(chan struct{}), make(chan struct{})
		hold := sync.OnceFunc(func() { close(begun); <-released })
		o.Config = func(_ int, c *chainmail.Config) {
			c.Incoming = []rpc.Interceptor{func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
				if m.Method == "topic:log" {
					hold()
				}
				return next(ctx)
			}}
		}
		c := chainmailtest.New(t, o)
		publish(t, log, c, 0, 2, 0)
		wantError(t, handler.Subscribe(ctx, c, "t"), nil)
		<-begun
		snapshot := must(member.Of(c.Any()).BeginSnapshot(ctx))
		wantError(t, restored.Any().Admin().Messages().Pause(ctx), nil)
		copyKey := func(typ string) {
			q := raw.SnapshotQuery{Types: []string{typ}, Snapshot: snapshot}
			x := must(member.Of(c.Any()).ReadSnapshot(ctx, q)).Keys[0]
			must(restoretest.Key(ctx, restored.Any(), typ, x.Key, x.Pages, false))
		}
		copyKey("log")
		publish(t, log, c, 2, 3, 0)
		close(released)
		wantTally(t, c, tallies, 5)
		copyKey("tally")
		wantError(t, restored.Any().Admin().Messages().Resume(ctx), nil)
		wantTally(t, restored, tallies, 2)
		publish(t, log, restored, 2, 3, 0)
		wantTally(t, restored, tallies, 5)
	})
}

func FuzzParseOffsets(f *testing.F) {
	f.Add("0:17,1:4")
	f.Fuzz(func(t *testing.T, text string) {
		if o, err := topic.ParseOffsets(text); err == nil && !maps.Equal(must(topic.ParseOffsets(o.String())), o) {
			t.Errorf("%q does not survive a round trip", text)
		}
	})
}
