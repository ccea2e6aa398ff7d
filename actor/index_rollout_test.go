package actor_test

import (
	"cmp"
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
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// indexedUsers returns the type user with unique indexes of its mail address under the given names.
func indexedUsers(names ...string) userProgram { return usersWith(actor.Options[user]{}, names...) }

// usersWith is like indexedUsers, with options.
func usersWith(o actor.Options[user], names ...string) (p userProgram) {
	p.typ = actor.NewType("user", o)
	p.set = actor.Handle(p.typ, "set", func(_ context.Context, u *user, to user) (actor.None, error) {
		*u = to
		return actor.None{}, nil
	})
	for _, name := range names {
		p.byMail = actor.Unique(p.typ, name, func(u *user) []string { return []string{u.Mail} })
	}
	return p
}

// userRollout is a cluster whose members start with the program in next.
type userRollout struct {
	*chainmailtest.Cluster
	t     *testing.T
	next  userProgram
	other actor.Registered // if set, it replaces next
}

func startUsers(t *testing.T, members int, p userProgram) *userRollout {
	isDurable := members > 3 // those tests restart a member while another one is away
	r := &userRollout{t: t, next: p}
	r.Cluster = chainmailtest.New(t, chainmailtest.Options{Members: members, Durable: isDurable, Config: func(_ int, c *chainmail.Config) {
		c.Types = []actor.Registered{cmp.Or[actor.Registered](r.other, r.next.typ)}
	}})
	return r
}

// newUserRollout starts three members with the index mail, in which ada has the value "TAKEN".
func newUserRollout(t *testing.T) *userRollout {
	r := startUsers(t, 3, indexedUsers("mail"))
	setUser(t, r, "ada", user{Mail: "TAKEN"}, nil)
	return r
}

func (r *userRollout) deploy(p userProgram, members ...int) {
	r.next = p
	for _, i := range members {
		r.Stop(i)
		r.Restart(i)
		r.Settle()
	}
}

// take gives a value to so many keys that each member would own some.
func (r *userRollout) take(mail string, want error) {
	r.t.Helper()
	for i := range 10 {
		setUser(r.t, r, fmt.Sprint("eve", i), user{Mail: mail}, want)
	}
}

// wantRefused starts a member with a program, and checks that it ends with an error that has all texts.
func wantRefused(t *testing.T, c *chainmailtest.Cluster, i int, texts ...string) {
	t.Helper()
	c.Stop(i)
	c.Restart(i)
	err := c.Node(i).WaitReady(within(t, time.Minute))
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Fatalf("member %d: got %v, want a refusal with %q", i, err, text)
		}
	}
	c.Kill(i)
}

func (r *userRollout) status() admin.IndexStatus {
	return r.Node(2).Admin().Indexes(r.t.Context())[0]
}

func TestIndexOutlastsOtherPrograms(t *testing.T) {
	notUnique := indexedUsers()
	actor.Index(notUnique.typ, "mail", func(u *user) []string { return []string{u.Mail} })
	for name, other := range map[string]userProgram{"removed": indexedUsers(), "not unique": notUnique} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := newUserRollout(t)
				r.next = other
				r.Standby(1)
				r.Settle()
				for i := range 3 {
					r.take("TAKEN", rpc.ErrDuplicate)
					setUser(t, r, "bob", user{Mail: fmt.Sprint("free", i)}, nil)
					wantHits(t, users.byMail.Find(t.Context(), r, "TAKEN"), "ada=TAKEN")
					if got := r.status(); len(got.Excluded) != i || len(got.MissingOn) > 0 {
						t.Errorf("got the status %+v, want %d excluded members and no wait", got, i)
					}
					r.deploy(other, i)
				}
				r.take("TAKEN", nil)
			})
		})
	}
}

func TestUniqueIndexIsDroppedByAnOperatorAndNotByACrash(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		r.deploy(indexedUsers(), 0, 1)
		r.Kill(2)
		r.Settle()
		setUser(t, r, "eve", user{Mail: "TAKEN"}, rpc.ErrUnavailable)
		for range 2 { // a repeat does no harm
			if err := coordinator.Of(r.Node(0)).DropIndex(t.Context(), "user", "mail"); err != nil {
				t.Fatal(err)
			}
		}
		r.take("TAKEN", nil)
	})
}

func TestUniqueIndexIsReplacedWithoutAGap(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		r.next = indexedUsers("mail2")
		wantRefused(t, r.Cluster, 0, "lacks the unique index mail", "a program with both")

		// The index mail2 is enforced, but a handler keeps ada from being added to it.
		entered, resume := make(chan struct{}), make(chan struct{})
		both := indexedUsers("mail", "mail2")
		var isBuilding atomic.Bool
		actor.Index(both.typ, "slow", func(u *user) []string {
			if u.Mail == "TAKEN" && !isBuilding.Swap(true) {
				close(entered)
				<-resume
			}
			return nil
		})
		r.deploy(both, 0, 1, 2)
		<-entered
		other := (r.Owner("user", "ada") + 1) % 3
		r.next = indexedUsers("mail2")
		wantRefused(t, r.Cluster, other, "its unique index mail2 is not ready")
		close(resume)
		r.deploy(both, other)
		testenv.Eventually(t, "mail2 is built", func() bool { return len(coordinator.Of(r.Any()).Placement().Building) == 0 })
		for i := range 3 {
			r.deploy(indexedUsers("mail2"), i)
			r.take("TAKEN", rpc.ErrDuplicate)
		}
	})
}

// The last member stops, and returns with its former program.
func TestNewIndexAndMemberWithoutIt(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 5, indexedUsers())
		r.writeAll("before")
		next := indexedUsers("mail")
		byAge := actor.Index(next.typ, "age", func(u *user) []int { return []int{u.Age} })
		r.deploy(next, 0, 1, 2, 3)
		r.Stop(4)
		// It may still commit a write that has claimed no value.
		if _, err := next.byMail.Count(t.Context(), r, "a"); !errors.Is(err, rpc.ErrUnavailable) {
			t.Errorf("a query of the unique index: got %v, want ErrUnavailable", err)
		}
		r.deploy(indexedUsers(), 4)
		if n, err := byAge.Count(within(t, time.Minute), r, len("before")); n != 60 {
			t.Errorf("the other index: got %d keys and %v, want 60", n, err)
		}
	})
}

func TestIndexIsBuiltWithoutOnActivate(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 3, indexedUsers())
		setUser(t, r, "ada", user{Mail: "a"}, nil)
		o := withMigrate(func(*user) error { return nil })
		o.OnActivate = func(context.Context, *user) error { return errors.New("the database is down") }
		r.deploy(usersWith(o, "mail"), 0, 1, 2)
		wantHits(t, r.next.byMail.Find(t.Context(), r, "a"), "ada=a")
	})
}

// Indexing a write may take long, for example because it waits for a claim in another index.
func TestSlowWriteObeysIndexThatIsEnforcedMeanwhile(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var hasBlocked atomic.Bool
		blocked, resume, result := make(chan struct{}), make(chan struct{}), make(chan error)
		next := indexedUsers("mail")
		actor.Unique(next.typ, "city", func(u *user) []string {
			if slices.Contains(u.Cities, "Oslo") && !hasBlocked.Swap(true) {
				close(blocked)
				<-resume
			}
			return u.Cities
		})
		r := newUserRollout(t)
		last := (r.Owner("user", "slow") + 1) % 3
		r.deploy(next, (last+1)%3, (last+2)%3)
		inOslo := user{Cities: []string{"Oslo"}}
		go func() {
			_, err := next.set.Ask(within(t, time.Minute), r.Node((last+1)%3), "slow", inOslo)
			result <- err
		}()
		<-blocked
		r.deploy(next, last)
		setUser(t, r, "fast", inOslo, nil)
		close(resume)
		if err := <-result; !errors.Is(err, rpc.ErrDuplicate) {
			t.Errorf("the slow write: got %v, want ErrDuplicate", err)
		}
	})
}

// A member is cut off while it runs a sign-up, and a new unique index becomes ready meanwhile.
func TestLateCommitTakesNoUniqueValue(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var cut atomic.Pointer[func()]
		o := actor.Options[user]{OnActivate: func(context.Context, *user) error {
			if f := cut.Swap(nil); f != nil {
				(*f)()
			}
			return nil
		}}
		r := startUsers(t, 5, usersWith(o))
		r.deploy(usersWith(o, "mail"), 0, 1, 2, 3)
		ada := "ada"
		for r.Owner("user", ada) != 0 {
			ada += "+"
		}
		cut.Store(new(func() { r.Partition([]int{0}, []int{1, 2, 3, 4}) }))
		late := make(chan error, 1)
		go func() {
			_, err := users.set.Ask(within(t, time.Minute), r.Node(0), ada, user{Mail: "a"})
			late <- err
		}()
		synctest.Wait()
		r.Stop(4)
		r.Restart(4)
		wantHits(t, users.byMail.Find(within(t, time.Minute), r.Node(1), "a"), "")
		setUser(t, r.Node(1), "bob", user{Mail: "a"}, nil)
		r.Heal()
		if err := <-late; err == nil {
			t.Error("both sign-ups have succeeded")
		}
		r.Settle()
		wantHits(t, users.byMail.Find(t.Context(), r, "a"), "bob=a")
	})
}

// withMigrate returns the options of schema version 1.
func withMigrate(migrate func(*user) error) actor.Options[user] {
	return actor.Options[user]{SchemaVersion: 1, Migrate: func(_ *actor.PreviousState, u *user) error { return migrate(u) }}
}

// awaitFailed waits until the index is ready with the given number of failed keys, and returns its problem.
func (r *userRollout) awaitFailed(keys int) string {
	r.t.Helper()
	for end := time.Now().Add(2 * time.Minute); ; time.Sleep(time.Second) {
		s := r.status()
		if s.Unindexed == 0 && s.Failed == 3*keys {
			return s.Problem
		}
		if time.Now().After(end) {
			r.t.Fatalf("got the status %+v, want %d failed keys", s, keys)
		}
	}
}

func TestBadKeyAffectsOnlyItself(t *testing.T) {
	testenv.SkipIfShort(t)
	isBad := func(u *user) error {
		if u.Age == 13 {
			return errors.New("unlucky")
		}
		return nil
	}
	panics := usersWith(actor.Options[user]{})
	panics.byMail = actor.Unique(panics.typ, "mail", func(u *user) []string { return []string{must(u.Mail, isBad(u))} })
	many := usersWith(actor.Options[user]{})
	many.byMail = actor.Unique(many.typ, "mail", func(u *user) []string {
		values := []string{u.Mail}
		for i := range 1000 * u.Age / 13 {
			values = append(values, fmt.Sprint(i))
		}
		return values
	})
	for name, x := range map[string]struct {
		eve     user
		next    userProgram
		problem string
		write   error // of another field of eve
	}{
		"Migrate fails":       {user{Mail: "e", Age: 13}, usersWith(withMigrate(isBad), "mail"), "unlucky", rpc.ErrFailed},
		"the function panics": {user{Mail: "e", Age: 13}, panics, "panicked", nil},
		"too many values":     {user{Mail: "e", Age: 13}, many, "at most 1000", nil},
		"long value":          {user{Mail: strings.Repeat("e", 401)}, indexedUsers("mail"), "more than 400 bytes", nil},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := startUsers(t, 3, indexedUsers())
				setUser(t, r, "ada", user{Mail: "TAKEN"}, nil)
				setUser(t, r, "eve", x.eve, nil)
				r.deploy(x.next, 0, 1, 2)
				wantHits(t, x.next.byMail.Range(t.Context(), r, "A", "z"), "ada=TAKEN")
				setUser(t, r, "bob", user{Mail: "free"}, nil)
				r.take("TAKEN", rpc.ErrDuplicate)
				if problem := r.awaitFailed(1); !strings.Contains(problem, `"eve"`) || !strings.Contains(problem, x.problem) {
					t.Errorf("got the problem %q, want eve and %q", problem, x.problem)
				}
				x.eve.Cities = []string{"Oslo"}
				setUser(t, r, "eve", x.eve, x.write)
				if x.next.typ == many.typ {
					setUser(t, r, "eve", user{Mail: "TAKEN", Age: 13}, rpc.ErrRejected)
				}

				if x.write == nil {
					setUser(t, r, "eve", user{Mail: "e"}, nil)
				} else {
					r.deploy(usersWith(withMigrate(func(*user) error { return nil }), "mail"), 0, 1, 2)
				}
				r.awaitFailed(0)
				r.take("e", rpc.ErrDuplicate)
			})
		})
	}
}

func TestKeyThatCannotBeConvertedKeepsItsUniqueValue(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		setUser(t, r, "bob", user{Mail: "b"}, nil)
		r.deploy(usersWith(withMigrate(func(u *user) error {
			if u.Mail == "TAKEN" {
				return errors.New("not yet")
			}
			return nil
		}), "mail"), 0, 1, 2)
		r.take("TAKEN", rpc.ErrDuplicate)
		page, _, err := actor.Page(r.next.byMail.Range(t.Context(), r, "A", "z"), 10)
		if !errors.Is(err, rpc.ErrFailed) || len(page) != 2 || page[0].State != nil || page[1].State.Mail != "b" {
			t.Errorf("got %v and %v, want ada without a state, bob, and ErrFailed", page, err)
		}
	})
}

func TestDuplicateFromMigrateIsReportedAndKeepsWorking(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		setUser(t, r, "bob", user{Mail: "taken"}, nil)
		r.deploy(usersWith(withMigrate(func(u *user) error { u.Mail = strings.ToLower(u.Mail); return nil }), "mail"), 0, 1, 2)
		if problem := r.awaitFailed(1); !strings.Contains(problem, `"ada"`) {
			t.Errorf("got the problem %q, want ada", problem)
		}
		setUser(t, r, "ada", user{Mail: "taken", Age: 1}, nil)
		r.take("taken", rpc.ErrDuplicate)
		wantHits(t, r.next.byMail.Find(t.Context(), r, "taken"), "ada=taken bob=taken")
		if e, err := r.next.byMail.Get(t.Context(), r, "taken"); !errors.Is(err, rpc.ErrUnavailable) {
			t.Errorf("Get of a duplicate: got %q and %v, want ErrUnavailable", e.Key, err)
		}

		setUser(t, r, "bob", user{Mail: "other"}, nil)
		r.awaitFailed(0)
		r.take("taken", rpc.ErrDuplicate)
	})
}

func TestOnActivateTakesNoUniqueValue(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		p := usersWith(actor.Options[user]{Idle: time.Second, OnActivate: func(_ context.Context, u *user) error {
			if u.Mail == "" && u.Age > 0 {
				u.Mail = "TAKEN"
			}
			return nil
		}}, "mail")
		get := actor.Getter(p.typ)
		r := startUsers(t, 3, p)
		setUser(t, r, "ada", user{Mail: "TAKEN"}, nil)
		setUser(t, r, "bob", user{Age: 1}, nil)
		time.Sleep(time.Minute) // the activation ends
		if _, err := get.Ask(t.Context(), r, "bob", actor.None{}); !errors.Is(err, rpc.ErrDuplicate) {
			t.Errorf("a query: got %v, want ErrDuplicate", err)
		}
		wantHits(t, p.byMail.Find(t.Context(), r, "TAKEN"), "ada=TAKEN")
		setUser(t, r, "bob", user{Mail: "b"}, nil)
	})
}

func TestIndexOutlastsSchemaVersion(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		old, x := r.next, r.Client()
		type renamed struct{ Address string }
		next := actor.NewType("user", actor.Options[renamed]{SchemaVersion: 2, Migrate: func(old *actor.PreviousState, u *renamed) error {
			var was user
			err := old.Read(&was)
			u.Address = was.Mail
			return err
		}})
		actor.Handle(next, "set", func(_ context.Context, u *renamed, to user) (actor.None, error) {
			u.Address = to.Mail
			return actor.None{}, nil
		})
		actor.Unique(next, "mail", func(u *renamed) []string { return []string{u.Address} })

		for i := range 3 {
			r.deploy(usersWith(withMigrate(func(*user) error { return nil }), "mail"), i)
			setUser(t, x, "ada", user{Mail: "TAKEN", Age: i}, nil)
			for _, p := range []userProgram{old, r.next} {
				if got := must(p.byMail.Get(t.Context(), x, "TAKEN")).State.Age; got != i {
					t.Errorf("got the age %d, want %d", got, i)
				}
			}
		}

		// The old program must not take the field that has moved for empty.
		r.other = next
		r.deploy(r.next, 0, 1, 2)
		setUser(t, x, "ada", user{Mail: "TAKEN"}, nil)
		if e, err := old.byMail.Get(t.Context(), x, "TAKEN"); !errors.Is(err, rpc.ErrUnavailable) || e.Key != "ada" {
			t.Errorf("got %+v and %v, want the key and ErrUnavailable", e, err)
		}
		if got := must(old.byMail.Get(t.Context(), x, "TAKEN", actor.KeysOnly())).Key; got != "ada" {
			t.Errorf("got the key %q, want ada", got)
		}
	})
}
