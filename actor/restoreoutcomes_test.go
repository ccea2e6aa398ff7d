package actor_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// saveType returns a snapshot of one type.
func saveType(t *testing.T, c *chainmailtest.Cluster, typ string) (keys []raw.SavedKey) {
	self := member.Of(c.Any())
	q := raw.SnapshotQuery{Types: []string{typ}, Snapshot: must(self.BeginSnapshot(t.Context()))}
	for page := (raw.SnapshotPage{More: true}); page.More; q.From = page.Next {
		page = must(self.ReadSnapshot(t.Context(), q))
		keys = append(keys, page.Keys...)
	}
	must(0, self.EndSnapshot(t.Context(), q.Snapshot))
	return keys
}

func restoreKeys(t *testing.T, c *chainmailtest.Cluster, keys []raw.SavedKey, overwrite bool) {
	for _, k := range keys {
		must(restoretest.Key(t.Context(), c.Any(), k.Type, k.Key, k.Pages, overwrite))
	}
}

// awaitMoves waits until the actor has moved the outcomes that it cannot keep.
func (x tickets) awaitMoves(t *testing.T, c *chainmailtest.Cluster) {
	t.Helper()
	hasTooMany := func(item raw.Item) bool {
		size := 0
		for name, data := range item.Pages {
			if protocol.IsOutcomePage(name) {
				size += protocol.PageSize(name, data)
			}
		}
		return size > dedup.MaxKeptOutcomeBytes
	}
	testenv.Eventually(t, "the outcomes have moved to records", func() bool {
		must(x.count.Ask(t.Context(), c, x.key, actor.None{})) // only a message begins a move
		page := must(member.Of(c.Any()).List(t.Context(), raw.ListQuery{Type: "tickets", Prefix: x.key, Backup: true}))
		return !slices.ContainsFunc(page.Items, hasTooMany)
	})
}

// deleteKey deletes a key as an operator does.
func deleteKey(t *testing.T, c *chainmailtest.Cluster, typ, name string) {
	q := protocol.Request{Key: protocol.Key{Type: typ, Name: name}, Method: protocol.DeleteMethod}
	must(calls.Of(c).Do(t.Context(), calls.Call{Request: q}))
}

// After any restore, a repeat runs if and only if the state lacks its effect. Each part of the calls is too
// large for the actor, so most outcomes are in records.
func TestRestoreKeepsOutcomesWithTheirEffects(t *testing.T) {
	const part = 3 * ticketsKept
	x := newTickets(actor.Options[steps]{})
	reset := actor.Handle(x.typ, "reset", func(_ context.Context, s *steps, n int) (int, error) { s.N = n; return n, nil })
	type cluster = *chainmailtest.Cluster
	start := func(t *testing.T) cluster {
		return chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 1})
	}
	callPart := func(t *testing.T, c cluster, i int) {
		for id := i * part; id < (i+1)*part; id++ {
			x.number(t, c, id)
		}
		x.awaitMoves(t, c)
	}
	// c has run the parts 0 and 1, and first was saved between them. The result is the cluster to check.
	for name, restore := range map[string]func(t *testing.T, c cluster, first []raw.SavedKey) cluster{
		"overwrite": func(t *testing.T, c cluster, first []raw.SavedKey) cluster {
			restoreKeys(t, c, first, true)
			return c
		},
		"deleted key": func(t *testing.T, c cluster, first []raw.SavedKey) cluster {
			deleteKey(t, c, "tickets", "k")
			restoreKeys(t, c, first, false)
			return c
		},
		"kept key": func(t *testing.T, c cluster, first []raw.SavedKey) cluster {
			restoreKeys(t, c, first, false)
			return c
		},
		"same state": func(t *testing.T, c cluster, first []raw.SavedKey) cluster {
			must(reset.Ask(t.Context(), c, "k", part))
			restoreKeys(t, c, first, true)
			return c
		},
		"new cluster": func(t *testing.T, _ cluster, first []raw.SavedKey) cluster {
			c := start(t)
			restoreKeys(t, c, first, false)
			restoreKeys(t, c, first, false)
			return c
		},
		"kept key of another cluster": func(t *testing.T, c cluster, _ []raw.SavedKey) cluster {
			other := start(t)
			callPart(t, other, 1)
			restoreKeys(t, other, saveType(t, c, "tickets"), false)
			return other
		},
		"back and forth": func(t *testing.T, c cluster, first []raw.SavedKey) cluster {
			second := saveType(t, c, "tickets")
			restoreKeys(t, c, first, true)
			callPart(t, c, 2)
			callPart(t, c, 1)
			restoreKeys(t, c, second, true)
			return c
		},
		"snapshot after a restore": func(t *testing.T, c cluster, first []raw.SavedKey) cluster {
			restoreKeys(t, c, first, true)
			callPart(t, c, 2)
			other := start(t)
			restoreKeys(t, other, saveType(t, c, "tickets"), true)
			return other
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := start(t)
				callPart(t, c, 0)
				first := saveType(t, c, "tickets")
				callPart(t, c, 1)
				c = restore(t, c, first)
				callPart(t, c, 3) // later moves must not bring undone outcomes back
				x.wantEachOnce(t, "after the restore", c, 4*part)
			})
		})
	}
}

// A key that did not exist has outcomes too. They do not replace a key that was created since.
func TestRestoreOfOutcomesOfDeletedKey(t *testing.T) {
	x := newTickets(actor.Options[steps]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		from := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 1})
		x.wantEachOnce(t, "at first", from, 2*ticketsKept)
		deleteKey(t, from, "tickets", "k")
		saved := saveType(t, from, "tickets")
		to := chainmailtest.New(t, chainmailtest.Options{Types: x.types, Members: 1})
		restoreKeys(t, to, saved, true)
		x.number(t, to, 100)
		restoreKeys(t, to, saved, true)
		for id := range 2 * ticketsKept {
			x.number(t, to, id)
		}
		x.number(t, to, 100)
		if n := must(x.count.Ask(t.Context(), to, "k", actor.None{})); n != 1 {
			t.Errorf("got %d effects, want that of the one new call", n)
		}
	})
}

// Without overwrite, a deleted key with newer messages stays as it is. The calls that have sent them must not run
// again, wherever their outcomes are.
func TestRestoreKeepsOutcomesOfKeptMessages(t *testing.T) {
	x := newTickets(actor.Options[steps]{})
	pay := actor.Handle(x.typ, "pay", func(ctx context.Context, s *steps, padding int) ([]byte, error) {
		s.N++
		return make([]byte, padding), actor.Send(ctx, x.take, "payee", 0, actor.Delay(time.Minute))
	})
	for name, test := range map[string]struct {
		padding   int
		overwrite bool
		want      int // effects in the restored state
	}{
		"outcome in the actor": {},
		"outcome in a record":  {padding: dedup.MaxKeptOutcomeBytes},
		"overwrite":            {overwrite: true, want: 3},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 1, x.types, func(t *testing.T, c *chainmailtest.Cluster) {
				ctx := t.Context()
				call := func(id string) { must(pay.Ask(ctx, c, "k", test.padding, rpc.WithIdempotencyKey(id))) }
				call("saved")
				saved := saveType(t, c, "tickets")
				call("later")
				x.awaitMoves(t, c)
				x.number(t, c, 0) // sends nothing
				deleteKey(t, c, "tickets", "k")
				restoreKeys(t, c, saved, test.overwrite)

				call("saved")
				call("later")
				x.number(t, c, 0)
				c.Skip(2 * time.Minute)
				if n := must(x.count.Ask(ctx, c, "payee", actor.None{})); n != 2 {
					t.Errorf("got %d payments, want 2", n)
				}
				if n := must(x.count.Ask(ctx, c, "k", actor.None{})); n != test.want {
					t.Errorf("got %d effects in the state, want %d", n, test.want)
				}
			})
		})
	}
}

// A restored run repeats its steps at once. It must not get the outcome of an actor that is restored next.
func TestRepeatGetsNoOutcomeDuringRestore(t *testing.T) {
	x := newTickets(actor.Options[steps]{})
	bubble(t, 1, x.types, func(t *testing.T, c *chainmailtest.Cluster) {
		for id := range ticketsKept {
			x.number(t, c, id)
		}
		must(0, c.Any().Admin().Messages().Pause(t.Context()))
		for id, want := range map[int]error{0: rpc.ErrUnknownOutcome, ticketsKept: rpc.ErrUnavailable} {
			if _, err := x.take.Ask(t.Context(), c, "k", 0, rpc.WithIdempotencyKey(fmt.Sprint(id))); !errors.Is(err, want) {
				t.Errorf("call %d: got %v, want %v", id, err, want)
			}
		}
		time.Sleep(time.Second) // the calls have begun a move; if that did not wait, virtual time would stand still
		must(0, c.Any().Admin().Messages().Resume(t.Context()))
		x.wantEachOnce(t, "after the pause", c, 2*ticketsKept)
	})
}

// A snapshot of a busy actor has the outcomes of all its effects, and no others. With large answers, the actor
// is out of room, and does not wait for its pre-image.
func TestSnapshotHasOutcomesThatMoveMeanwhile(t *testing.T) {
	for _, size := range []int{dedup.MaxKeptOutcomeBytes, dedup.MaxOutcomeBytes} {
		typ := actor.NewType("busy", actor.Options[steps]{})
		count := actor.Handle(typ, "count", func(_ context.Context, s *steps, padding int) (ticket, error) {
			s.N++
			return ticket{s.N, make([]byte, padding)}, nil
		})
		call := func(t *testing.T, a actor.Asker, id int) int {
			return must(count.Ask(t.Context(), a, "k", size, rpc.WithIdempotencyKey(fmt.Sprint(id)))).Number
		}
		testenv.VirtualTime(t, func(t *testing.T) {
			o := chainmailtest.Options{Types: []actor.Registered{typ}, Latency: 2 * time.Millisecond}
			c := chainmailtest.New(t, o)
			const calls = 24
			var load sync.WaitGroup
			load.Go(func() {
				for id := range calls {
					call(t, c, id)
				}
			})
			var snapshots [2][]raw.SavedKey
			for i := range snapshots {
				time.Sleep(40 * time.Millisecond)
				snapshots[i] = saveType(t, c, "busy")
			}
			load.Wait()
			for _, keys := range snapshots {
				restored := chainmailtest.New(t, chainmailtest.Options{Types: o.Types, Members: 1})
				restoreKeys(t, restored, keys, false)
				for id := range calls {
					if got := call(t, restored, id); got != id+1 {
						t.Fatalf("answers of %d bytes: got %d for call %d, want %d", size, got, id, id+1)
					}
				}
			}
		})
	}
}

// A snapshot lists an actor together with its records, but fetches a large state or a pre-image afterwards.
// Outcomes that move in between must not be missing from both. The snapshot's member is far away, and another
// actor begins in each of its round trips.
func TestSnapshotHasOutcomesThatMoveBetweenItsReads(t *testing.T) {
	const roundTrip = 30 * time.Millisecond
	type padded struct {
		N       int
		Padding []byte
	}
	typ := actor.NewType("padded", actor.Options[padded]{})
	fill := actor.Handle(typ, "fill", func(_ context.Context, s *padded, size int) (actor.None, error) {
		s.Padding = make([]byte, size)
		return actor.None{}, nil
	})
	count := actor.Handle(typ, "count", func(_ context.Context, s *padded, size int) (ticket, error) {
		s.N++
		return ticket{s.N, make([]byte, size)}, nil
	})
	types := []actor.Registered{typ}
	for name, test := range map[string]struct{ actors, calls, stateBytes, answerBytes int }{
		"state too large for a listing": {1, 24, 800 << 10, dedup.MaxKeptOutcomeBytes},
		"no room to await a pre-image":  {4, 1, 1, dedup.MaxOutcomeBytes},
	} {
		call := func(t *testing.T, a actor.Asker, key string, id int) int {
			return must(count.Ask(t.Context(), a, key, test.answerBytes, rpc.WithIdempotencyKey(fmt.Sprint(id)))).Number
		}
		bubble(t, 3, types, func(t *testing.T, c *chainmailtest.Cluster) {
			var keys []string
			for i := 0; len(keys) < test.actors; i++ {
				if key := fmt.Sprint(i); c.Owner("padded", key) != 0 {
					must(fill.Ask(t.Context(), c, key, test.stateBytes))
					keys = append(keys, key)
				}
			}
			far := member.Of(c.Node(0))
			q := raw.SnapshotQuery{Types: []string{"padded"}, Snapshot: must(far.BeginSnapshot(t.Context()))}
			c.Settle() // all members learn of the snapshot
			for _, near := range []int{1, 2} {
				c.Delay(0, near, roundTrip/2)
				c.Delay(near, 0, roundTrip/2)
			}
			var load sync.WaitGroup
			for i, key := range keys {
				load.Go(func() {
					time.Sleep(time.Duration(i) * roundTrip)
					for id := range test.calls {
						time.Sleep(roundTrip / 3)
						call(t, c.Node(1), key, id)
					}
				})
			}
			var saved []raw.SavedKey
			for page := (raw.SnapshotPage{More: true}); page.More; q.From = page.Next {
				page = must(far.ReadSnapshot(t.Context(), q))
				saved = append(saved, page.Keys...)
			}
			load.Wait()

			restored := chainmailtest.New(t, chainmailtest.Options{Types: types, Members: 1})
			restoreKeys(t, restored, saved, false)
			for _, key := range keys {
				for id := range test.calls {
					if got := call(t, restored, key, id); got != id+1 {
						t.Fatalf("%s: got %d for call %d of %s, want %d", name, got, id, key, id+1)
					}
				}
			}
		})
	}
}

// The tokens are ahead of the clock, so only the key can keep them from going back.
func TestFencingTokensRiseAfterDeletes(t *testing.T) {
	typ := actor.NewType("fence", actor.Options[steps]{TTL: time.Second})
	issue := actor.Handle(typ, "issue", func(ctx context.Context, _ *steps, deletes bool) (uint64, error) {
		if deletes {
			actor.Current(ctx).Delete()
		}
		return actor.Current(ctx).NextToken(), nil
	})
	remove := actor.Handle(typ, "remove", func(ctx context.Context, _ *steps, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, o := t.Context(), chainmailtest.Options{Types: []actor.Registered{typ}, Members: 1}
		c := chainmailtest.New(t, o)
		last := must(issue.Ask(ctx, c, "k", false))
		old := saveType(t, c, "fence")
		wantHigher := func(after string, deletes bool) {
			t.Helper()
			token := must(issue.Ask(ctx, c, "k", deletes))
			if token <= last {
				t.Errorf("after %s: got the token %d, want more than %d", after, token, last)
			}
			last = token
		}
		// As if an earlier owner's clock had been an hour ahead.
		last += uint64(time.Hour / time.Microsecond)
		early := saveType(t, c, "fence")
		early[0].Pages[protocol.TokenPage] = kinds.TokenChange(last).Data
		restoreKeys(t, c, early, true)
		wantHigher("the restore of a later token", false)

		must(remove.Ask(ctx, c, "k", actor.None{}))
		wantHigher("a delete by a handler", true)
		wantHigher("a delete by the handler that has issued it", false)
		deleteKey(t, c, "fence", "k")
		restoreKeys(t, c, old, true)
		wantHigher("a delete and a restore", false)
		deleteKey(t, c, "fence", "k")
		saved := saveType(t, c, "fence")
		c = chainmailtest.New(t, o)
		restoreKeys(t, c, saved, false)
		wantHigher("the restore of the deleted key", false)

		c = chainmailtest.New(t, o)
		last++
		early[0].Pages[protocol.TokenPage] = kinds.TokenChange(last).Data
		early[0].Pages[protocol.ExpiryPage] = due.Expiry{At: due.WallOf(c.Now().Add(time.Second))}.Change().Data
		restoreKeys(t, c, early, true)
		time.Sleep(time.Minute)
		wantHigher("the expiry of the idle key", true)

		c.Skip(31 * 24 * time.Hour)
		time.Sleep(time.Minute) // nobody waits for the removal, so it has a rate limit
		if keys := saveType(t, c, "fence"); len(keys) > 0 {
			t.Errorf("got %v a month after the delete, want nothing", keys)
		}
	})
}
