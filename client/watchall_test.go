package client_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/counter"
	"chainmail/actor/kv"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// pulled returns a function that waits for the next event.
func pulled[T any](t *testing.T, events iter.Seq2[rpc.Event[T], error]) func() rpc.Event[T] {
	next, stop := iter.Pull2(events)
	t.Cleanup(stop)
	return func() rpc.Event[T] {
		t.Helper()
		e, err, _ := next()
		if err != nil {
			t.Fatal(err)
		}
		return e
	}
}

func firstError[T any](events iter.Seq2[T, error]) error {
	for _, err := range events {
		return err
	}
	return nil
}

func put(t *testing.T, x *client.Client, key string, value []byte) {
	t.Helper()
	if _, err := x.KV().Put(t.Context(), key, value); err != nil {
		t.Fatal(err)
	}
}

// view follows the counters with a prefix, which only grow unless they are deleted.
type view struct {
	mu   sync.Mutex
	sums map[string]int64
}

// follow returns once the view has the existing keys.
func follow(t *testing.T, a actor.Asker, prefix string) *view {
	v, synced, highest := &view{sums: map[string]int64{}}, make(chan struct{}), map[string]int64{}
	noteSynced := sync.OnceFunc(func() { close(synced) })
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		defer noteSynced()
		for e, err := range counter.New(a).WatchAll(t.Context(), prefix, rpc.WithProgress()) {
			v.mu.Lock()
			switch {
			case err != nil:
				if t.Context().Err() == nil {
					t.Errorf("the watcher of %q has ended: %v", prefix, err)
				}
			case e.Progress:
				noteSynced()
			case e.Deleted:
				delete(v.sums, e.Key)
			case e.State <= highest[e.Key]:
				t.Errorf("%s has gone back from %d to %d", e.Key, highest[e.Key], e.State)
			default:
				v.sums[e.Key], highest[e.Key] = e.State, e.State
			}
			v.mu.Unlock()
		}
	})
	<-synced
	return v
}

// await fails the test unless the view has the given sums within a time.
func (v *view) await(t *testing.T, limit time.Duration, want map[string]int64) {
	t.Helper()
	for end := time.Now().Add(limit); ; time.Sleep(10 * time.Millisecond) {
		v.mu.Lock()
		got := maps.Clone(v.sums)
		v.mu.Unlock()
		if maps.Equal(got, want) {
			return
		} else if time.Now().After(end) {
			t.Fatalf("after %s, the watcher has %v, want %v", limit, got, want)
		}
	}
}

// A gauge is a key that a test sets or deletes.
type gauge struct {
	N       int
	Padding []byte
}

var (
	gauges   = actor.NewType("gauge", actor.Options[gauge]{})
	setGauge = actor.Handle(gauges, "set", func(ctx context.Context, g *gauge, to gauge) (actor.None, error) {
		*g = to
		if to.N == 0 {
			actor.Current(ctx).Delete()
		}
		return actor.None{}, nil
	})
)

// Keys are written and deleted, with small and large states, while members die, are cut off and are replaced. No
// key goes back, and the watcher reaches each final state without the periodic listing.
func TestWatchAll(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{gauges}, Latency: time.Millisecond})
		x, r, n := c.Client(), rand.New(rand.NewPCG(testenv.Seed(t), 0)), 0
		want, got, highest := map[string]int{}, map[string]int{}, map[string]int{}
		next := pulled(t, gauges.WatchAll(within(t, time.Hour), x, "user/", rpc.WithProgress()))
		for _, fault := range []func(){
			func() {},
			func() { c.Kill(0); time.Sleep(time.Second); c.Restart(0) },
			func() { c.Partition([]int{1}, []int{0, 2}); time.Sleep(3 * time.Second); c.Heal() },
			func() { c.Pause(2); time.Sleep(7 * time.Second); c.Resume(2) },
			func() { c.Change(3, 0, 1, 2) },
		} {
			var wg sync.WaitGroup
			wg.Go(func() { time.Sleep(300 * time.Millisecond); fault(); c.Settle() })
			wg.Go(func() {
				for range 100 {
					key, to := fmt.Sprint("user/", r.IntN(12)), gauge{Padding: make([]byte, r.IntN(10)/9*100_000)}
					if n++; r.IntN(4) > 0 {
						to.N = n
					}
					for _, key := range []string{key, "other"} {
						if _, err := setGauge.Ask(within(t, time.Minute), x, key, to); err != nil {
							t.Error(err)
						}
					}
					want[key] = to.N
					if to.N == 0 {
						delete(want, key)
					}
					time.Sleep(20 * time.Millisecond)
				}
			})
			var ended atomic.Pointer[time.Time]
			go func() { wg.Wait(); ended.Store(new(time.Now())) }()
			for ended.Load() == nil || !maps.Equal(got, want) {
				switch e := next(); {
				case ended.Load() != nil && time.Since(*ended.Load()) > 12*time.Second:
					t.Fatalf("the watcher has %v, want %v", got, want)
				case e.Progress:
				case e.Deleted:
					delete(got, e.Key)
				case e.State.N <= highest[e.Key]:
					t.Fatalf("%s has gone back from %d to %d", e.Key, highest[e.Key], e.State.N)
				default:
					got[e.Key], highest[e.Key] = e.State.N, e.State.N
				}
			}
		}
	})
}

// A thousand prefixes are watched, on a member and on a client. That writes nothing, and each watcher gets its
// changes at once, however busy the others are.
func TestWatchersDoNotAffectEachOther(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.SkipIfRace(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		x, revision := c.Client(), coordinator.Of(c.Node(0)).Placement().Revision
		views := make([]*view, 1000)
		for i := range views {
			views[i] = follow(t, []actor.Asker{c.Node(0), c.Node(0), c.Node(0), x}[i%4], fmt.Sprint(i, "/"))
		}
		copies := 0
		for _, m := range c.Node(0).Admin().Members(t.Context()) {
			copies += m.Copies
		}
		if now := coordinator.Of(c.Node(0)).Placement().Revision; now != revision || copies > 0 {
			t.Errorf("watching has led from revision %d to %d, and to %d copies", revision, now, copies)
		}
		pulled(t, x.KV().WatchAll(t.Context(), "", rpc.WithProgress()))() // and never reads again
		for i := range 400 {
			put(t, x, fmt.Sprint(i), make([]byte, 60_000))
		}
		for i := range views {
			if _, err := x.Counter().Add(t.Context(), fmt.Sprint(i, "/k"), 1); err != nil {
				t.Fatal(err)
			}
		}
		for i, v := range views {
			v.await(t, 100*time.Millisecond, map[string]int64{fmt.Sprint(i, "/k"): 1})
		}
	})
}

// A watcher that has not read for a long time catches up, deletes and expired keys included.
func TestWatchAllAfterSlowConsumer(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		x := chainmailtest.New(t, chainmailtest.Options{}).Client()
		for _, key := range []string{"deleted", "changed", "same"} {
			put(t, x, key, nil)
		}
		x.KV().Put(t.Context(), "expired", nil, kv.WithTTL(10*time.Second))
		next := pulled(t, x.KV().WatchAll(within(t, time.Hour), "", rpc.WithProgress()))
		for !next().Progress {
		}
		for i := range 3 { // so that each poller holds an answer
			put(t, x, "changed", []byte{byte(i)})
			time.Sleep(time.Second)
		}
		x.KV().Delete(t.Context(), "deleted")
		put(t, x, "same", nil)
		put(t, x, "changed", make([]byte, 1<<20))
		time.Sleep(25 * time.Second)
		got, began := map[string]int{}, time.Now()
		for want := (map[string]int{"deleted": -1, "expired": -1, "changed": 1 << 20}); !maps.Equal(got, want); {
			if e := next(); e.Deleted {
				got[e.Key] = -1
			} else if !e.Progress {
				got[e.Key] = len(e.State)
			}
			if time.Since(began) > time.Second {
				t.Fatalf("got the sizes %v, want %v", got, want)
			}
		}
	})
}

// Watching wakes no actor, and an actor that is busy does not hold up the changes of others.
func TestWatchAllLeavesActorsAlone(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		type hall struct{ Visits int }
		halls := actor.NewType("hall", actor.Options[hall]{Idle: time.Second,
			OnActivate: func(_ context.Context, h *hall) error { h.Visits++; return nil }})
		stay := actor.Handle(halls, "stay", func(ctx context.Context, _ *hall, d time.Duration) (actor.None, error) {
			if time.Sleep(d); d == 0 {
				actor.Current(ctx).Delete()
			}
			return actor.None{}, nil
		})
		x := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{halls}}).Client()
		ask := func(key string, d time.Duration) {
			if _, err := stay.Ask(within(t, time.Minute), x, key, d); err != nil {
				t.Error(err)
			}
		}
		ask("a", 1)
		time.Sleep(3 * time.Second)
		next := pulled(t, halls.WatchAll(within(t, time.Minute), x, ""))
		if e := next(); e.State.Visits != 1 {
			t.Errorf("the actor was activated %d times", e.State.Visits)
		}
		go ask("busy", 2*time.Second)
		time.Sleep(time.Second)
		began := time.Now()
		ask("a", 0)
		if e := next(); e.Key != "a" || !e.Deleted || time.Since(began) > 100*time.Millisecond {
			t.Errorf("%v after a was deleted, the event is %+v", time.Since(began), e)
		}
		if e := next(); e.Key != "busy" {
			t.Errorf("the next event is %+v", e)
		}
	})
}

// Permissions and interceptors apply to each kind of scan, and a malformed one is rejected.
func TestScansAreAuthorized(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		x := chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			c.AllowClient = func(_, _ string) func(typ, method string) bool {
				return func(typ, _ string) bool { return typ != "counter" }
			}
			c.Incoming = []rpc.Interceptor{func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
				if !strings.HasPrefix(m.Key, "mine/") {
					return rpc.ErrRejected
				}
				return next(ctx)
			}}
		}}).Client()
		put(t, x, "mine/a", nil)
		pulled(t, x.KV().WatchAll(t.Context(), "mine/"))()
		poll, list := append(binenc.Append(nil, "m0"), 0, 0), []byte{0, 0, 0, 1}
		for _, q := range []protocol.Request{
			{Key: protocol.Key{Type: "counter", Name: "mine/"}, Method: protocol.ListMethod, Body: list},
			{Key: protocol.Key{Type: "counter", Name: "mine/"}, Method: protocol.ChangesMethod, Body: poll},
			{Key: protocol.Key{Type: "kv", Name: "mine"}, Method: protocol.ListMethod, Body: list},
			{Key: protocol.Key{Type: "kv"}, Method: protocol.ChangesMethod, Body: poll},
			{Key: protocol.Key{Type: "kv", Name: "mine/"}, Method: "@find:x", Body: list},
			{Key: protocol.Key{Type: protocol.OutcomeType, Name: "mine/"}, Method: protocol.ListMethod, Body: list},
			{Key: protocol.Key{Type: "kv", Name: "mine/"}, Method: protocol.ListMethod, Body: list[1:]},
			{Key: protocol.Key{Type: "kv", Name: "mine/"}, Method: protocol.ChangesMethod},
		} {
			if _, err := calls.Of(x).Do(t.Context(), calls.Call{Request: q, ReadOnly: true}); !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("%s of %s: got %v, want ErrRejected", q.Method, q.Key, err)
			}
		}
	})
}

// Keys are any bytes. A prefix may end in the middle of a letter, and may be as long as a key.
func TestWatchAllAnyPrefix(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		x := chainmailtest.New(t, chainmailtest.Options{Members: 1}).Client()
		longest := strings.Repeat("p", 1024)
		put(t, x, "ka", nil)
		for prefix, key := range map[string]string{"k\xc3": "k\xc3\xa4", longest: longest} {
			put(t, x, key, nil)
			if e := pulled(t, x.KV().WatchAll(within(t, time.Minute), prefix))(); e.Key != key {
				t.Errorf("the first event is %+v", e)
			}
		}
		err := firstError(x.KV().WatchAll(within(t, time.Minute), longest+"p"))
		if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), "the prefix is 1025 bytes") {
			t.Errorf("with a prefix that is too long, got %v", err)
		}
	})
}

// Only one of three replicas has the type and an interceptor, so the others would be a majority without it.
func TestScansPassInterceptorsOfMembersWithTheData(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var isBanned atomic.Bool
		var lists atomic.Int64
		c := chainmailtest.New(t, chainmailtest.Options{Config: func(i int, cfg *chainmail.Config) {
			if i != 0 {
				return
			}
			cfg.Types = []actor.Registered{rooms}
			cfg.Incoming = []rpc.Interceptor{func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
				if m == (rpc.Message{Type: "room", Key: "counted*", Method: "watch"}) {
					lists.Add(1)
				}
				if isBanned.Load() && actor.Metadata(ctx)["user"] == "eve" {
					return fmt.Errorf("%w: %w", rpc.ErrRejected, errBanned)
				}
				return next(ctx)
			}}
		}})
		eve := actor.WithMetadata(within(t, time.Hour), map[string]string{"user": "eve"})
		write := func() {
			if _, err := post.Ask(t.Context(), c.Node(0), "r", posting{Lines: []string{"x"}}); err != nil {
				t.Fatal(err)
			}
		}
		wantBan := func(what string, err error) {
			t.Helper()
			if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), errBanned.Error()) {
				t.Errorf("%s: got %v, want the ban", what, err)
			}
		}
		write()
		for name, a := range map[string]actor.Asker{"gateway": c.Node(1), "client": c.Client()} {
			for _, isIdle := range []bool{false, true} {
				isBanned.Store(false)
				ctx, cancel := context.WithTimeout(eve, 6*time.Second) // before the periodic listing
				next, stop := iter.Pull2(rooms.WatchAll(ctx, a, ""))
				if e, err, _ := next(); err != nil || e.Key != "r" {
					t.Fatalf("%s: got %+v, %v, want the room", name, e, err)
				}
				isBanned.Store(true)
				if !isIdle {
					time.Sleep(time.Second) // the polls are waiting
					write()
				}
				_, err, _ := next()
				if err == nil && name == "client" { // it may call member 0, which checks its own poll before the wait
					_, err, _ = next()
				}
				wantBan(name+", running WatchAll", err)
				stop()
				cancel()
			}
			wantBan(name+", WatchAll", firstError(rooms.WatchAll(eve, a, "")))
			wantBan(name+", List", firstError(rooms.List(eve, a, "")))
		}
		for i := range 2 {
			if err := firstError(rooms.List(t.Context(), c.Node(i), "counted")); err != nil || lists.Swap(0) != 1 {
				t.Errorf("member %d: got %v, want a listing that passes the interceptor once", i, err)
			}
		}
	})
}

func TestIndexQueryPassesInterceptorsOfOtherMembers(t *testing.T) {
	halls := actor.NewType("hall", actor.Options[room]{})
	bySize := actor.Index(halls, "size", func(r *room) []int { return []int{r.Lines.Len()} })
	refuse := func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
		if m == (rpc.Message{Type: "hall", Key: "*", Method: "find:size"}) && actor.Metadata(ctx)["user"] == "eve" {
			return rpc.ErrRejected
		}
		return next(ctx)
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{halls}, Config: func(i int, cfg *chainmail.Config) {
			if i == 0 {
				cfg.Incoming = []rpc.Interceptor{refuse}
			}
		}})
		for user, want := range map[string]error{"bob": nil, "eve": rpc.ErrRejected} {
			ctx := actor.WithMetadata(t.Context(), map[string]string{"user": user})
			if err := firstError(bySize.Find(ctx, c.Node(1), 1)); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", user, err, want)
			}
		}
	})
}

func TestWatchAllEndsAtItsDeadline(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var polls atomic.Int64
		count := func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
			if polls.Add(1) > 500 { // virtual time would stand still
				cancel()
			}
			return next(ctx)
		}
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{rooms},
			Config: func(_ int, cfg *chainmail.Config) { cfg.Incoming = []rpc.Interceptor{count} }})
		for _, timeout := range []time.Duration{time.Second, 1600 * time.Millisecond, 5100 * time.Millisecond} {
			limited, done := context.WithTimeout(ctx, timeout)
			err := firstError(rooms.WatchAll(limited, c.Client(), ""))
			done()
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("got %v after %d polls, want the deadline", err, polls.Load())
			}
		}
	})
}
