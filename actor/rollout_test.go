package actor_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// writeAll writes so many keys that each replica set has some.
func (r *userRollout) writeAll(when string) {
	r.t.Helper()
	var wg sync.WaitGroup
	errs := make([]error, 60)
	for i := range errs {
		wg.Go(func() { _, errs[i] = users.set.Ask(r.t.Context(), r, fmt.Sprint(i), user{Age: len(when)}) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		r.t.Fatalf("%s: %.500v", when, err)
	}
}

func (r *userRollout) wantRollout(text string) {
	r.t.Helper()
	if got := fmt.Sprint(coordinator.Of(r.Any()).Placement().Rollouts()); !strings.Contains(got, text) {
		r.t.Errorf("got the rollouts %q, want %q", got, text)
	}
}

func TestRollingUpdateNeedsNoCommand(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, next := range map[string]userProgram{
		"schema version": usersWith(withMigrate(func(*user) error { return nil }), "mail"),
		"dropped index":  indexedUsers(),
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := startUsers(t, 5, indexedUsers("mail"))
				r.next = next
				for i, status := range []string{"on m0, which can still be rolled back; the rollout becomes final when some key",
					"final when any of these members stops: m2, m3, m4", "", "", "[]"} {
					r.Stop(i)
					r.writeAll(fmt.Sprint("while member ", i, " is stopped"))
					r.Restart(i)
					r.Settle()
					r.writeAll(fmt.Sprint("after member ", i))
					r.wantRollout(status)
				}
			})
		})
	}
}

func TestStalledRolloutOutlivesAnyMember(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		old, next := indexedUsers(), usersWith(withMigrate(func(*user) error { return nil }))
		r := startUsers(t, 5, old)
		r.deploy(next, 0, 1, 2)
		r.wantRollout("is final, and has not reached m3, m4 yet")
		for i, p := range []userProgram{next, next, next, old, old} {
			r.writeAll("with all members")
			r.Kill(i)
			r.Settle()
			r.writeAll(fmt.Sprint("without member ", i))
			r.next = p
			r.Restart(i)
			r.Settle()
		}
		wantRefused(t, r.Cluster, 0, "it has schema version 0, and the rollout of version 1 is final")
		o := withMigrate(func(*user) error { return nil })
		o.SchemaVersion = 2
		r.next = usersWith(o)
		wantRefused(t, r.Cluster, 0, "other members have the versions [0 1]; first finish or undo their rollout")
	})
}

// converting is the schema version in which storing reads the former field Cents. The others read nothing.
const converting = 2

// storing returns a type with the state S, whose method "set" has the message M and the answer A.
func storing[S, M, A any](schema int) actor.Registered {
	o := actor.Options[S]{SchemaVersion: schema}
	if schema > 0 {
		o.Migrate = func(old *actor.PreviousState, _ *S) error {
			if schema == converting {
				return old.Read(new(struct{ Cents int }))
			}
			return nil
		}
	}
	typ := actor.NewType("stored", o)
	actor.Handle(typ, "set", func(context.Context, *S, M) (a A, _ error) { return a, nil })
	return typ
}

func TestIncompatibleProgramIsRefused(t *testing.T) {
	testenv.SkipIfShort(t)
	type (
		none    = actor.None
		cents   struct{ Cents int }
		amount  struct{ Amount int }
		both    struct{ Cents, Amount int }
		text    struct{ Cents string }
		pointer struct{ Cents *int64 }
		tagged  struct {
			Amount int `page:"Cents" cbor:"Cents"`
		}
		nested[T any] struct{ Items actor.Map[string, []T] }
		programs      = []actor.Registered
	)
	state, message := storing[cents, none, none](0), storing[none, cents, none](0)
	for name, x := range map[string]struct {
		programs programs // all members start with the first, and one of them then gets the others
		refusal  string   // of the last one
	}{
		"changed type": {programs{state, storing[text, none, none](0)},
			"field Cents of the state is string, but int64 in stored data; raise Options.SchemaVersion"},
		"nested type": {programs{storing[nested[cents], none, none](0), storing[nested[text], none, none](0)},
			"field Items[][].Cents of the state is string"},
		"renamed field": {programs{state, storing[amount, none, none](0)}, "field Amount of the state is new, and the field that"},
		"field that was removed": {programs{storing[none, none, none](0), state, storing[none, none, none](0),
			storing[text, none, none](0)}, "int64 in stored data"},
		"renamed field of a message": {programs{message, storing[none, amount, none](1)},
			"field Amount of the message of set is new"},
		"changed type, not read":  {programs{state, storing[text, none, none](1)}, "let Options.Migrate first read the field"},
		"renamed field, not read": {programs{state, storing[amount, none, none](1)}, "field Amount of the state is new"},
		"changed answer":          {programs{storing[none, none, int](0), storing[none, none, string](1)}, "the answer of set is string"},
		"other codec":             {programs{state, actor.NewType("stored", actor.Options[cents]{Codec: actor.JSON})}, "the codec is JSON"},

		"added and removed fields": {programs: programs{state, storing[both, both, both](0), state}},
		"same encoding": {programs: programs{storing[cents, cents, none](0), storing[tagged, tagged, none](0),
			storing[pointer, pointer, none](0)}},
		"corrected canary": {programs: programs{state, storing[text, none, none](converting),
			storing[amount, none, none](converting), storing[cents, none, none](1), state}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				next := x.programs[0]
				c := chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, c *chainmail.Config) { c.Types = programs{next} }})
				for i := range x.programs[1:] {
					next = x.programs[1+i]
					if x.refusal != "" && 1+i == len(x.programs)-1 {
						wantRefused(t, c, 0, "the program of member m0 is incompatible with type stored", x.refusal)
						return
					}
					c.Stop(0)
					c.Restart(0)
					c.Settle()
				}
			})
		})
	}
}

// A field that a schema version has dropped without reading it is still in the stored states.
func TestDroppedFieldCannotReturnWithAnotherType(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 3, indexedUsers())
		r.other = migrating[struct{ Mail string }](nil)
		r.deploy(r.next, 0, 1, 2)
		r.other = migrating[struct{ Mail, Age string }](nil)
		wantRefused(t, r.Cluster, 0, "field Age of the state is string, but int64 in stored data")
	})
}

func TestGetterShowsNoZeroDuringARollout(t *testing.T) {
	type renamed struct{ Address string }
	old, next := indexedUsers(), migrating(func(old *actor.PreviousState, u *renamed) error {
		var was user
		err := old.Read(&was)
		u.Address = was.Mail
		return err
	})
	getOld, getNext := actor.Getter(old.typ), actor.Getter(next)
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 3, old)
		setUser(t, r, "ada", user{Mail: "a"}, nil)
		r.other = next
		for i := range 3 {
			r.deploy(old, i)
			if got := must(getNext.Ask(t.Context(), r, "ada", actor.None{})); got.Address != "a" {
				t.Errorf("after member %d: got %+v, want the address", i, got)
			}
		}
		if got, err := getOld.Ask(t.Context(), r, "ada", actor.None{}); !errors.Is(err, rpc.ErrUnavailable) {
			t.Errorf("the former program: got %+v and %v, want ErrUnavailable", got, err)
		}
	})
}

// A member that starts replays its Raft log, whose first placements lack the index.
func TestQueryAtAStartingMemberWaits(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 4, indexedUsers())
		r.deploy(indexedUsers("mail"), 0, 1, 2, 3)
		r.Stop(0)
		r.Restart(0)
		wantHits(t, r.next.byMail.Find(t.Context(), r.Node(0), "a"), "")
	})
}

// migrating returns the type user in schema version 1, with the state S and without methods.
func migrating[S any](migrate func(*actor.PreviousState, *S) error) *actor.Type[S] {
	if migrate == nil {
		migrate = func(*actor.PreviousState, *S) error { return nil }
	}
	return actor.NewType("user", actor.Options[S]{SchemaVersion: 1, Migrate: migrate})
}

// The check at the start has seen Migrate read the field, but it does not for this state.
func TestMigrateMustReadAFieldWhoseTypeHasChanged(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 3, indexedUsers())
		setUser(t, r, "ada", user{Mail: "a", Age: 36}, nil)
		next := migrating(func(old *actor.PreviousState, u *struct{ Mail, Age string }) error {
			if u.Mail != "" {
				return nil
			}
			return old.Read(new(user))
		})
		get := actor.Getter(next)
		r.other = next
		r.deploy(r.next, 0, 1, 2)
		_, err := get.Ask(within(t, time.Minute), r, "ada", actor.None{})
		if !errors.Is(err, rpc.ErrFailed) || !strings.Contains(err.Error(), "the type of field Age has changed") {
			t.Errorf("got %v, want an error that names the field", err)
		}
	})
}

func TestDraftOnAStandbyBindsNoProgram(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		type none = actor.None
		r := startUsers(t, 3, indexedUsers())
		r.other = storing[struct{ Cents int }, none, none](0)
		r.deploy(r.next, 0, 1, 2)
		r.other = storing[struct{ Cents string }, none, none](converting)
		r.Kill(r.Standby(1)...)
		r.Settle()
		r.other = storing[struct{ Cents float64 }, none, none](converting)
		r.deploy(r.next, 0, 1, 2, 0)
	})
}

func TestHotfixMustFitTheCanary(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		type none = actor.None
		r := startUsers(t, 3, indexedUsers())
		r.other = storing[none, none, none](0)
		r.deploy(r.next, 0, 1, 2)
		canary := storing[struct{ Tax int }, none, none](1)
		r.other = canary
		r.deploy(r.next, 0)
		r.other = storing[struct{ Tax string }, none, none](0)
		wantRefused(t, r.Cluster, 1, "field Tax of the state is string, but int64 in the last program of member m0")
		r.other = storing[struct{ Fix int }, none, none](0)
		r.deploy(r.next, 1)
		r.other = canary
		r.deploy(r.next, 0)
	})
}

// The placement of the largest programs still fits into the requests between members.
func TestProgramWithManyFields(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type (
		address struct{ First, Second, Third, Fourth, Fifth string }
		parties struct{ Sender, Receiver, Payer, Carrier, Insurer address }
		order   struct{ Planned, Confirmed, Shipped parties }
	)
	program := func(methods int) actor.Registered {
		typ := actor.NewType("large", actor.Options[address]{})
		for i := range methods {
			actor.Handle(typ, fmt.Sprint("method", i), func(context.Context, *address, order) (int, error) { return 0, nil })
		}
		return typ
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		next := program(100)
		c := chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{next} }})
		next = program(104)
		c.Restart(0) // without its store, it asks the leader for the placement
		c.Settle()
		for i := range 3 {
			must(coordinator.Of(c.Node(i)).Upgrade(t.Context()))
		}
		next = program(110)
		wantRefused(t, c, 0, "more than 10000 fields")
	})
}
