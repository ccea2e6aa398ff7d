package actor_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// usersBy returns the type user with a unique index of what f makes of the mail address.
func usersBy(f func(string) string) userProgram {
	p := indexedUsers()
	p.byMail = actor.Unique(p.typ, "mail", func(u *user) []string { return []string{f(u.Mail)} })
	return p
}

// lowerCasePrograms returns the two ways in which a program can lower the case of the values in the index mail.
func lowerCasePrograms() map[string]userProgram {
	return map[string]userProgram{
		"function": usersBy(strings.ToLower),
		"Migrate":  usersWith(withMigrate(func(u *user) error { u.Mail = strings.ToLower(u.Mail); return nil }), "mail"),
	}
}

// startDurableUsers is like startUsers, for members that keep their stores.
func startDurableUsers(t *testing.T, members int, p userProgram) *userRollout {
	r := &userRollout{t: t, next: p}
	r.Cluster = chainmailtest.New(t, chainmailtest.Options{Members: members, Durable: true, Config: func(_ int, c *chainmail.Config) {
		c.Types = []actor.Registered{r.next.typ}
	}})
	return r
}

// wantNeverWrong checks that a key has a value for a program, and that no other key gets it. The index may
// be unavailable.
func wantNeverWrong(t *testing.T, p userProgram, a actor.Asker, key, mail string) {
	t.Helper()
	e, err := p.byMail.Get(within(t, 50*time.Millisecond), a, mail, actor.KeysOnly())
	if e.Key != key && !errors.Is(err, rpc.ErrUnavailable) {
		t.Errorf("Get: got %q and %v, want %s or ErrUnavailable", e.Key, err, key)
	}
}

// wantRebuilt checks that the index mail soon has a key under a value, which no other key gets meanwhile.
func (r *userRollout) wantRebuilt(key, mail string) {
	r.t.Helper()
	for i := range 6 {
		_, err := r.next.set.Ask(r.t.Context(), r, fmt.Sprint("eve", i), user{Mail: mail})
		if !errors.Is(err, rpc.ErrDuplicate) && !errors.Is(err, rpc.ErrUnavailable) {
			r.t.Errorf("a sign-up with %s: got %v, want ErrDuplicate or ErrUnavailable", mail, err)
		}
	}
	wantHits(r.t, r.next.byMail.Find(within(r.t, time.Minute), r, mail), key+"="+mail)
	r.take(mail, rpc.ErrDuplicate)
	setUser(r.t, r, "new", user{Mail: "free"}, nil)
}

func TestIndexIsRebuiltWhenItsValuesChange(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, next := range lowerCasePrograms() {
		// With five members, two have no copy of the only key whose value changes.
		for _, members := range []int{3, 5} {
			t.Run(fmt.Sprint(name, members), func(t *testing.T) {
				if members > 3 {
					testenv.SkipIfShort(t)
				}
				testenv.VirtualTime(t, func(t *testing.T) {
					r := startUsers(t, members, indexedUsers("mail"))
					setUser(t, r, "ada", user{Mail: "TAKEN"}, nil)
					setUser(t, r, "bob", user{Mail: "b"}, nil)
					for i := range members {
						r.deploy(next, i)
						wantNeverWrong(t, next, r.Node(i), "ada", "taken")
					}
					r.wantRebuilt("ada", "taken")
					setUser(t, r, "new", user{Mail: "b"}, rpc.ErrDuplicate)
					if name == "Migrate" {
						wantNeverWrong(t, users, r.Client(), "ada", "TAKEN")
					}
				})
			})
		}
	}
}

// The only key that shows the change has no replica on the first new member. If it comes after more copies
// than a member reads from the others, one of its replicas must name it.
func TestMemberLearnsOfAChangedIndexFromOtherCopies(t *testing.T) {
	next := usersBy(strings.NewReplacer("TAKEN", "taken").Replace) // no sample shows this
	for name, largeKeys := range map[string]int{"few copies": 0, "many copies": 40} {
		t.Run(name, func(t *testing.T) {
			if largeKeys > 0 {
				testenv.SkipUnlessNightly(t)
			}
			testenv.VirtualTime(t, func(t *testing.T) {
				r := startUsers(t, 5, indexedUsers("mail"))
				for i := range largeKeys {
					setUser(t, r, fmt.Sprint("a", i), user{Mail: fmt.Sprint(i), Cities: []string{strings.Repeat("x", 500_000)}}, nil)
				}
				setUser(t, r, "zoe", user{Mail: "TAKEN"}, nil)
				replicas := must(r.Any().Admin().Locate("user", "zoe")).Replicas
				members := []int{0, 1, 2, 3, 4}
				canary := slices.IndexFunc(members, func(i int) bool { return !slices.Contains(replicas, r.Node(i).ID()) })
				if largeKeys > 0 {
					r.deploy(next, r.Owner("user", "zoe"))
				}
				r.deploy(next, canary)
				wantNeverWrong(t, next, r.Node(canary), "zoe", "taken")
				r.take("TAKEN", rpc.ErrDuplicate)
			})
		})
	}
}

// Each key must save its pre-image before it claims its values. A snapshot may run for a day.
func TestUniqueIndexIsBuiltDuringSnapshot(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 3, indexedUsers())
		setUser(t, r, "ada", user{Mail: "TAKEN"}, nil)
		must(member.Of(r.Any()).BeginSnapshot(t.Context()))
		r.deploy(indexedUsers("mail"), 0, 1, 2)
		testenv.Eventually(t, "the index is ready", func() bool {
			x := r.Any().Admin().Indexes(t.Context())[0]
			return x.Indexed > 0 && x.Unindexed == 0
		})
		r.take("TAKEN", rpc.ErrDuplicate)
	})
}

// The first two members find nothing to object to when they start.
func TestIndexIsRebuiltForAKeyThatIsWrittenDuringTheRollout(t *testing.T) {
	testenv.SkipIfShort(t)
	programs := lowerCasePrograms()
	programs["function"] = usersBy(strings.NewReplacer("TAKEN", "taken").Replace) // no sample shows this
	for name, next := range programs {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := startUsers(t, 3, indexedUsers("mail"))
				r.deploy(next, 0, 1)
				ada := "ada"
				for r.Owner("user", ada) != 2 {
					ada += "+"
				}
				setUser(t, r, ada, user{Mail: "TAKEN"}, nil)
				// One of the two may be outside the write's quorum, and a trial follows its write.
				testenv.Eventually(t, "both dispute the index", func() bool { return len(r.status().Excluded) == 2 })
				r.Stop(2)
				wantNeverWrong(t, next, r.Node(0), ada, "taken")
				r.Restart(2)
				r.Settle()
				r.wantRebuilt(ada, "taken")
			})
		})
	}
}

func TestIndexIsRebuiltAfterAllMembersRestart(t *testing.T) {
	for name, next := range lowerCasePrograms() {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := startDurableUsers(t, 1, indexedUsers("mail"))
				setUser(t, r, "ada", user{Mail: "TAKEN"}, nil)
				r.next = next
				r.Stop(0)
				r.Restart(0)
				wantNeverWrong(t, next, r.Node(0), "ada", "taken")
				r.Settle()
				r.wantRebuilt("ada", "taken")
			})
		})
	}
}

func TestCanaryWithOtherIndexValuesDoesNoHarm(t *testing.T) {
	for name, next := range lowerCasePrograms() {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := newUserRollout(t)
				old, x := r.next, r.Client()
				for _, p := range []userProgram{next, old} {
					r.deploy(p, 0)
					if got := r.status(); got.Unindexed > 0 || (len(got.Excluded) == 1) != (p == next) {
						t.Errorf("got the status %+v, want a ready index that excludes only a canary", got)
					}
					for i := range 10 {
						mail := fmt.Sprint("NEW", i)
						setUser(t, x, mail, user{Mail: mail}, nil)
						wantHits(t, old.byMail.Find(t.Context(), x, mail), mail+"="+mail)
						setUser(t, x, mail, user{Deletes: true}, nil)
					}
				}
				wantHits(t, old.byMail.Find(t.Context(), r.Node(0), "TAKEN"), "ada=TAKEN")
			})
		})
	}
}

// No stored state shows that the function of the canary differs.
func TestCanaryWritesNoOtherIndexValues(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 3, indexedUsers("mail"))
		old := r.next
		r.deploy(usersBy(strings.ToLower), 0)
		for i := range 10 {
			mail := fmt.Sprint("NEW", i)
			setUser(t, r.Node(1), mail, user{Mail: mail}, nil)
			wantHits(t, old.byMail.Find(t.Context(), r.Node(2), mail), mail+"="+mail)
			setUser(t, r.Node(1), "eve", user{Mail: mail}, rpc.ErrDuplicate)
		}
		r.deploy(old, 0)
		if got := r.status(); got.Unindexed > 0 || len(got.Excluded) > 0 {
			t.Errorf("got the status %+v, want a ready index that excludes nobody", got)
		}
	})
}

func TestEquivalentIndexFunctionCausesNoRebuild(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		for i := range 3 {
			r.deploy(usersBy(strings.Clone), i)
			if got := r.status(); got.Unindexed > 0 || len(got.Excluded) > 0 {
				t.Errorf("got the status %+v, want a ready index that excludes nobody", got)
			}
			wantHits(t, r.next.byMail.Find(t.Context(), r.Node(i), "TAKEN"), "ada=TAKEN")
		}
	})
}

// The slow function stands for a large store and many writes.
func TestSlowTrialDelaysAMemberButDoesNotStopIt(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startDurableUsers(t, 3, indexedUsers("mail"))
		setUser(t, r, "ada", user{Mail: "slow"}, nil)
		r.next = usersBy(func(mail string) string {
			if strings.HasPrefix(mail, "slow") {
				syncx.Sleep(t.Context(), 3*time.Second)
			}
			return mail
		})
		r.Stop(0)
		r.Restart(0)
		writing, stop := context.WithCancel(t.Context())
		defer stop()
		go func() {
			for i := 0; syncx.Sleep(writing, 500*time.Millisecond); i++ {
				// A write may time out once the slow member owns its key.
				_, _ = users.set.Ask(writing, r.Node(1), fmt.Sprint("bob", i%3), user{Mail: fmt.Sprint("slow", i)})
			}
		}()
		wantHits(t, r.next.byMail.Find(within(t, time.Minute), r.Node(0), "slow"), "ada=slow")
		if err := r.Node(0).WaitReady(within(t, 2*time.Minute)); err != nil {
			t.Errorf("got %v, want a ready member", err)
		}
	})
}

func TestIndexNameIsUsedAgain(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		r.deploy(indexedUsers(), 0, 1, 2)
		r.deploy(usersBy(strings.ToLower), 0, 1, 2)
		wantHits(t, r.next.byMail.Range(t.Context(), r, "A", "z"), "ada=taken")
		setUser(t, r, "bob", user{Mail: "TAKEN"}, rpc.ErrDuplicate)
	})
}

func TestOneBadKeyCausesNoRebuild(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		setUser(t, r, "eve", user{Mail: "bad"}, nil)
		r.deploy(usersBy(func(mail string) string {
			if mail == "bad" {
				panic("unexpected")
			}
			return mail
		}), 0)
		wantHits(t, r.next.byMail.Find(t.Context(), r.Node(0), "TAKEN"), "ada=TAKEN")
	})
}

func TestCanaryWithBrokenMigrateIsRefused(t *testing.T) {
	broken := usersWith(withMigrate(func(u *user) error {
		if u.Age > 0 {
			return errors.New("too old")
		}
		return nil
	}), "mail")
	// The registration of a single member would make its schema version final.
	for members, start := range map[int]func(*testing.T, int, userProgram) *userRollout{3: startUsers, 1: startDurableUsers} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := start(t, members, indexedUsers("mail"))
				for age := range 4 {
					setUser(t, r, fmt.Sprint(age), user{Mail: fmt.Sprint(age), Age: age}, nil)
				}
				r.next = broken
				// A member that refills may be refused before it has all four states.
				wantRefused(t, r.Cluster, 0, "Migrate of type user fails for", "too old")
				r.next = indexedUsers("mail")
				r.Restart(0)
				r.Settle()
				setUser(t, r, "3", user{Mail: "2"}, rpc.ErrDuplicate)
			})
		})
	}
}

// Whichever key has claimed a shared value, Get picks none, and no third key gets it while one still has it.
func TestSharedUniqueValueHasNoWinner(t *testing.T) {
	for leaves, stays := range map[string]string{"ada": "bob", "bob": "ada"} {
		t.Run(leaves, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := startUsers(t, 3, indexedUsers())
				setUser(t, r, "ada", user{Mail: "m"}, nil)
				setUser(t, r, "bob", user{Mail: "m"}, nil)
				r.deploy(indexedUsers("mail"), 0, 1, 2)
				r.awaitFailed(1)
				if e, err := r.next.byMail.Get(t.Context(), r, "m"); !errors.Is(err, rpc.ErrUnavailable) {
					t.Errorf("got %q and %v, want ErrUnavailable", e.Key, err)
				}
				setUser(t, r, leaves, user{Mail: "other"}, nil)
				r.take("m", rpc.ErrDuplicate)
				setUser(t, r, leaves, user{Mail: "m"}, rpc.ErrDuplicate)
				if got := must(r.next.byMail.Get(t.Context(), r, "m")).Key; got != stays {
					t.Errorf("got %s, want %s", got, stays)
				}
				setUser(t, r, stays, user{Deletes: true}, nil)
				setUser(t, r, leaves, user{Mail: "m"}, nil)
			})
		})
	}
}

type price struct {
	Amount int
	Label  string
}

// priceProgram is the type price with a state S.
type priceProgram[S any] struct {
	typ *actor.Type[S]
	set *actor.Method[S, actor.None]
	get *actor.Method[actor.None, S]
}

func newPriceProgram[S any](o actor.Options[S]) (p priceProgram[S]) {
	p.typ = actor.NewType("price", o)
	p.set = actor.Handle(p.typ, "set", func(_ context.Context, s *S, to S) (actor.None, error) {
		*s = to
		return actor.None{}, nil
	})
	p.get = actor.Getter(p.typ)
	return p
}

func TestFormerProgramNeverReadsAConvertedValue(t *testing.T) {
	for name, x := range map[string]struct {
		isStored bool
		convert  func(p *price)
	}{
		"stored state":      {true, func(p *price) { p.Amount *= 100 }},
		"no state to try":   {false, func(p *price) { p.Amount *= 100 }},
		"only some amounts": {true, func(p *price) { p.Amount = map[int]int{3: 300, 7: 7}[p.Amount] }},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				euros := newPriceProgram(actor.Options[price]{})
				cents := newPriceProgram(actor.Options[price]{SchemaVersion: 1,
					Migrate: func(_ *actor.PreviousState, p *price) error { x.convert(p); return nil }})
				r := &userRollout{t: t, other: euros.typ}
				r.Cluster = chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, c *chainmail.Config) {
					c.Types = []actor.Registered{r.other}
				}})
				ctx, client := t.Context(), r.Client()
				if x.isStored {
					must(euros.set.Ask(ctx, client, "tea", price{Amount: 3}))
					if got := must(cents.get.Ask(ctx, client, "tea", actor.None{})); got.Amount != 300 {
						t.Errorf("a later program before the rollout: got %d cents, want 300", got.Amount)
					}
				}
				r.other = cents.typ
				r.deploy(userProgram{}, 0, 1, 2)
				must(cents.set.Ask(ctx, client, "tea", price{Amount: 300}))
				if got, err := euros.get.Ask(ctx, client, "tea", actor.None{}); !errors.Is(err, rpc.ErrUnavailable) {
					t.Errorf("the getter: got %+v and %v, want ErrUnavailable", got, err)
				}
				if e, err := testenv.First(euros.typ.List(ctx, client, "")); !errors.Is(err, rpc.ErrUnavailable) {
					t.Errorf("List: got %+v and %v, want ErrUnavailable", e.State, err)
				}
			})
		})
	}
}

func TestWithdrawnMigrateKeepsNoProgramFromReading(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		old := r.next
		r.deploy(usersWith(withMigrate(func(u *user) error { u.Age *= 12; return nil }), "mail"), 0)
		r.deploy(usersWith(withMigrate(func(*user) error { return nil }), "mail"), 0, 1, 2)
		setUser(t, r, "ada", user{Mail: "TAKEN", Age: 3}, nil)
		if e, err := old.byMail.Get(t.Context(), r, "TAKEN"); err != nil || e.State.Age != 3 {
			t.Errorf("got %+v and %v, want the age 3", e.State, err)
		}
	})
}
