package actor_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/internal/raw"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// ticket is the answer of tickets. With its padding, an actor has room for only ticketsKept of them.
type ticket struct {
	Number  int
	Padding []byte
}

const ticketsKept = 8

// tickets is an actor that numbers its calls. So the calls have each run once if their numbers are 1 to N.
type tickets struct {
	key   string
	types []actor.Registered
	typ   *actor.Type[steps]
	take  *actor.Method[time.Duration, ticket] // its handler takes the given time
	count *actor.Method[actor.None, int]
}

func newTickets(o actor.Options[steps]) tickets {
	typ := actor.NewType("tickets", o)
	return tickets{
		key: "k", types: []actor.Registered{typ}, typ: typ,
		take: actor.Handle(typ, "take", func(ctx context.Context, s *steps, d time.Duration) (ticket, error) {
			if d > 0 {
				syncx.Sleep(ctx, d)
			}
			s.N++
			return ticket{s.N, make([]byte, dedup.MaxKeptOutcomeBytes/ticketsKept)}, ctx.Err()
		}),
		count: actor.Query(typ, "count", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil }),
	}
}

// number makes or repeats the call with the idempotency key id, until it has an answer.
func (x tickets) number(t *testing.T, a actor.Asker, id int) int {
	for try := 1; ; try++ {
		got, err := x.take.Ask(t.Context(), a, x.key, 0, rpc.WithIdempotencyKey(fmt.Sprint(id)))
		if err == nil {
			return got.Number
		}
		if !rpc.ClassOf(err).Transient() || try == 10 {
			t.Errorf("call %d: %v", id, err)
			return 0
		}
	}
}

// wantEachOnce repeats the calls 0 to n-1, and checks that each has one effect.
func (x tickets) wantEachOnce(t *testing.T, what string, a actor.Asker, n int) {
	t.Helper()
	numbers := make([]int, n)
	var wg sync.WaitGroup
	for id := range n {
		wg.Go(func() { numbers[id] = x.number(t, a, id) })
	}
	wg.Wait()
	slices.Sort(numbers)
	count := must(x.count.Ask(t.Context(), a, x.key, actor.None{}))
	if distinct := len(slices.Compact(numbers)); distinct != n || count != n {
		t.Errorf("%s: got %d numbers and %d effects, want %d of each", what, distinct, count, n)
	}
}

// Outcomes move to records while callers repeat recent calls, members die, and snapshots are saved. No
// call may run twice, and each snapshot must have an outcome if and only if it has the effect.
func TestOutcomesMoveUnderFaultsAndSnapshots(t *testing.T) {
	testenv.SkipIfShort(t)
	x := newTickets(actor.Options[steps]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, c := t.Context(), chainmailtest.New(t, chainmailtest.Options{Types: x.types, Latency: 2 * time.Millisecond})
		load, stop := context.WithCancel(ctx)
		var made atomic.Int64
		var wg sync.WaitGroup
		for range 2 {
			wg.Go(func() {
				for ; load.Err() == nil; time.Sleep(40 * time.Millisecond) {
					id := int(made.Add(1)) - 1
					var repeat sync.WaitGroup
					repeat.Go(func() { x.number(t, c, id) }) // at the same time as the first call
					first := x.number(t, c, id)
					time.Sleep(time.Duration(id%20) * time.Millisecond)
					if again := x.number(t, c, id); again != first {
						t.Errorf("call %d: got %d, and then %d", id, first, again)
					}
					repeat.Wait()
				}
			})
		}
		var snapshots [2][]raw.SavedKey
		for i := range snapshots {
			time.Sleep(time.Second)
			owner := c.Owner("tickets", "k")
			n := c.Node((owner + 1) % 3)
			q := raw.SnapshotQuery{Limit: 8, Snapshot: must(member.Of(n).BeginSnapshot(ctx))}
			c.Kill((owner + 2*i) % 3)
			for page := (raw.SnapshotPage{More: true}); page.More; time.Sleep(50 * time.Millisecond) {
				page = must(member.Of(n).ReadSnapshot(ctx, q))
				snapshots[i] = append(snapshots[i], page.Keys...)
				q.From = page.Next
			}
			must(0, member.Of(n).EndSnapshot(ctx, q.Snapshot))
			c.Restart((owner + 2*i) % 3)
			c.Settle()
		}
		stop()
		wg.Wait()
		x.wantEachOnce(t, "the cluster", c, int(made.Load()))
		for i, keys := range snapshots {
			if len(keys) < ticketsKept {
				t.Errorf("snapshot %d: got %d keys, want some records", i, len(keys))
			}
			restored := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 1})
			for _, k := range keys {
				must(restoretest.Key(ctx, restored.Any(), k.Type, k.Key, k.Pages, false))
			}
			x.wantEachOnce(t, fmt.Sprint("snapshot ", i), restored, int(made.Load()))
		}
	})
}

// One-way calls run too, although they must wait for their records, and for room in the actor.
func TestOneWayCallsWaitForTheirRecords(t *testing.T) {
	const calls = 20 * ticketsKept
	x := newTickets(actor.Options[steps]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Latency: time.Millisecond})
		for id := range calls {
			if id < 2*ticketsKept {
				x.number(t, c, id)
			}
			must(0, c.Tell(t.Context(), rpc.Request{Type: "tickets", Key: "k", Method: "take",
				Body: must(actor.CBOR.Marshal(0)), IdempotencyKey: fmt.Sprint(id)}))
		}
		testenv.Eventually(t, "all calls have run", func() bool { return must(x.count.Ask(t.Context(), c, "k", actor.None{})) >= calls })
		x.wantEachOnce(t, "after Tell", c, calls)
	})
}

// killOthers kills the members that are no replicas of a key of the type tickets, and waits until its owner
// has noticed that.
func killOthers(t *testing.T, c *chainmailtest.Cluster, owner *chainmail.Node, key string) {
	replicas := must(owner.Admin().Locate("tickets", key)).Replicas
	for i := range c.Len() {
		if id := c.Node(i).ID(); !slices.Contains(replicas, id) {
			c.Kill(i)
			testenv.Eventually(t, id+" is unreachable", func() bool { return member.Of(owner).Unreachable(id) })
		}
	}
}

// At cluster version 1, records have replicas of their own. A call whose record has no majority fails, and
// delays no other call of its actor.
func TestUnavailableRecordOfVersion1StopsOnlyItsCall(t *testing.T) {
	x := newTickets(actor.Options[steps]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 5, Config: func(_ int, c *chainmail.Config) {
			machine.Of(c).Supports = struct{ Oldest, Newest int }{1, 1}
		}})
		x.wantEachOnce(t, "at first", c, 2*ticketsKept)
		x.awaitMoves(t, c)
		owner := c.Node(c.Owner("tickets", x.key))
		killOthers(t, c, owner, x.key)
		var succeeded, failed atomic.Int32
		var wg sync.WaitGroup
		for id := range 100 {
			wg.Go(func() {
				switch _, err := x.take.Ask(t.Context(), owner, x.key, 0, rpc.WithIdempotencyKey(fmt.Sprint("new", id))); {
				case err == nil:
					succeeded.Add(1)
				case errors.Is(err, rpc.ErrUnknownOutcome):
					failed.Add(1)
				default:
					t.Errorf("got %v, want an unknown outcome, because an earlier call may have run", err)
				}
			})
		}
		synctest.Wait() // the calls wait for their records
		must(x.take.Ask(within(t, 100*time.Millisecond), owner, x.key, 0))
		wg.Wait()
		if succeeded.Load() == 0 || failed.Load() == 0 {
			t.Errorf("got %d successes and %d failures, want both", succeeded.Load(), failed.Load())
		}
	})
}

// Calls need no member but the replicas of their actor, however many outcomes it has. That also holds during a
// snapshot, for which the actor cannot store its pre-image.
func TestKeyedCallsNeedOnlyTheReplicasOfTheirActor(t *testing.T) {
	const calls = ticketsKept * (dedup.MaxOutcomeBytes/dedup.MaxKeptOutcomeBytes + 2)
	for name, o := range map[string]actor.Options[steps]{"default": {}, "single": {Replicas: 1}, "pinned": {Pinned: true}} {
		x := newTickets(o)
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 5})
				x.key = strings.Repeat("k", protocol.DefaultName-3) + "@" + c.Node(0).ID()
				x.wantEachOnce(t, "at first", c, 2*ticketsKept)
				x.awaitMoves(t, c)
				owner := c.Node(c.Owner("tickets", x.key))
				must(member.Of(owner).BeginSnapshot(t.Context()))
				killOthers(t, c, owner, x.key)
				for id := range calls {
					must(x.take.Ask(t.Context(), owner, x.key, 0, rpc.WithIdempotencyKey(fmt.Sprint(id))))
				}
				x.wantEachOnce(t, "without the other members", owner, calls)
			})
		})
	}
}

// All records of an actor have one token. They are more than one answer to a pull takes.
func TestRecordsMoveWithTheirActor(t *testing.T) {
	const calls = 200
	x := newTickets(actor.Options[steps]{Replicas: 1})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: x.types})
		x.wantEachOnce(t, "at first", c, calls)
		c.Change(1, c.Owner("tickets", "k"))
		x.wantEachOnce(t, "after the removal of their member", c, calls)
	})
}

// A call that has waited for its record keeps its place, however long other handlers take meanwhile.
func TestPostponedCallIsNotStarved(t *testing.T) {
	const handlerTime = 20 * time.Second
	x := newTickets(actor.Options[steps]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Latency: time.Millisecond})
		x.wantEachOnce(t, "at first", c, 2*ticketsKept)
		time.Sleep(time.Second) // the outcomes move
		ctx, owner := within(t, 10*handlerTime), c.Node(c.Owner("tickets", "k"))
		number := make(chan int)
		go func() { got, _ := x.take.Ask(ctx, owner, "k", 0, rpc.WithIdempotencyKey("new")); number <- got.Number }()
		synctest.Wait()
		for range 3 {
			must(0, x.take.Tell(ctx, owner, "k", handlerTime))
		}
		if got, want := <-number, 2*ticketsKept+2; got != want {
			t.Errorf("got the number %d, want %d, after the handler that was running", got, want)
		}
	})
}

// Callers give up while their records are read. That must not fail the calls of others, nor their own repeats.
func TestAbandonedCallsFailNoOtherCall(t *testing.T) {
	const queuedBytes = 1 << 20
	x := newTickets(actor.Options[steps]{})
	large := actor.Handle(x.typ, "large", func(context.Context, *steps, actor.None) ([]byte, error) {
		return make([]byte, queuedBytes/8), nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Latency: 10 * time.Millisecond,
			Config: func(_ int, c *chainmail.Config) { c.Limits.QueuedBytes = queuedBytes }})
		x.wantEachOnce(t, "at first", c, 2*ticketsKept)
		owner := c.Node(c.Owner("tickets", "k"))
		callLarge := func(ctx context.Context, id int) error {
			_, err := large.Ask(ctx, owner, "k", actor.None{}, rpc.WithIdempotencyKey(fmt.Sprint("large", id)))
			return err
		}
		for id := range 8 {
			must(0, callLarge(t.Context(), id))
		}
		time.Sleep(time.Second) // the outcomes move
		for id := range 8 {
			ctx, cancel := context.WithCancel(within(t, time.Hour))
			time.AfterFunc(time.Millisecond, cancel)
			_ = callLarge(ctx, id)
		}
		time.Sleep(time.Second) // the records are read
		for id := range 2 * ticketsKept {
			key := rpc.WithIdempotencyKey(fmt.Sprint(id))
			must(x.take.Ask(t.Context(), owner, "k", 0, key))

			key = rpc.WithIdempotencyKey(fmt.Sprint("impatient", id))
			go x.take.Ask(within(t, 5*time.Millisecond), owner, "k", 0, key)
			synctest.Wait()
			must(x.take.Ask(t.Context(), owner, "k", 0, key))
		}
		time.Sleep(time.Minute)
		must(0, callLarge(t.Context(), 0))
	})
}

// Outcomes are no messages and no state. They are kept for the whole retention, and leave nothing behind.
func TestOutcomesLeaveNoTrace(t *testing.T) {
	const calls = 3 * ticketsKept
	x := newTickets(actor.Options[steps]{})
	remove := actor.Handle(x.typ, "remove", func(ctx context.Context, _ *steps, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 1})
		totals := func() (keys, copies int) {
			all := member.Of(c.Node(0)).Store.Totals()
			return all.Types["tickets"].Keys, all.Copies
		}
		x.wantEachOnce(t, "at first", c, calls)
		must(remove.Ask(t.Context(), c, "k", actor.None{}))
		c.Skip(dedup.DefaultRetention - time.Minute)
		if keys, _ := totals(); keys != 0 || len(listed(t, c.Any(), "tickets")) > 0 {
			t.Errorf("got %d keys after the delete, want none", keys)
		}
		for id := range calls {
			x.number(t, c, id)
		}
		if n := must(x.count.Ask(t.Context(), c, "k", actor.None{})); n != 0 {
			t.Errorf("got %d effects of repeats just before the end of the retention, want none", n)
		}
		c.Skip(2 * time.Minute)
		x.wantEachOnce(t, "after the retention", c, calls)
		must(remove.Ask(t.Context(), c, "k", actor.None{}))
		// A record keeps an outcome for the time that was left when it was sent, so none may be on its way.
		time.Sleep(time.Second)
		c.Skip(2 * dedup.DefaultRetention)
		time.Sleep(10 * time.Minute)
		if _, copies := totals(); copies != 0 {
			t.Errorf("got %d copies long after the retention, want none", copies)
		}
	})
}

// A repeat must not get a failure that only the first caller's impatience has caused.
func TestCallOutlastsItsCaller(t *testing.T) {
	x := newTickets(actor.Options[steps]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		c, once := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 1}), rpc.WithIdempotencyKey("id")
		soon, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := x.take.Ask(soon, c, "k", 2*time.Second, once); !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("got %v, want an unknown outcome", err)
		}
		if got, err := x.take.Ask(t.Context(), c, "k", 2*time.Second, once); got.Number != 1 || err != nil {
			t.Errorf("the repeat: got %d, %v, want 1", got.Number, err)
		}
	})
}

// With an idempotency key, overloaded means that no call with that key has run. So a full mailbox refuses only
// new calls, wherever the outcomes of the others are.
func TestFullMailboxAnswersRepeats(t *testing.T) {
	const calls, mailbox = 3 * ticketsKept, 2
	x := newTickets(actor.Options[steps]{Mailbox: mailbox})
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, c := t.Context(), chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 1})
		for id := range calls {
			x.number(t, c, id)
		}
		for id := range calls + 1 {
			for range 1 + mailbox {
				must(0, x.take.Tell(ctx, c, "k", 100*time.Millisecond))
				time.Sleep(time.Millisecond)
			}
			got, err := x.take.Ask(ctx, c, "k", 0, rpc.WithIdempotencyKey(fmt.Sprint(id)))
			if id < calls && got.Number != id+1 || id == calls && !errors.Is(err, rpc.ErrOverloaded) {
				t.Errorf("call %d of %d: got %d, %v", id, calls, got.Number, err)
			}
			time.Sleep(time.Second)
		}
	})
}
