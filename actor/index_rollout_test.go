package actor_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/testenv"
	"chainmail/rpc"
)

// indexedUsers returns the type user with unique indexes of its mail address under the given names.
func indexedUsers(names ...string) userProgram {
	p := newUserProgram(false)
	for _, name := range names {
		p.byMail = actor.Unique(p.typ, name, func(u *user) []string { return []string{u.Mail} })
	}
	return p
}

// userRollout is a cluster whose members start with the program in next.
type userRollout struct {
	*chainmailtest.Cluster
	t    *testing.T
	next userProgram
}

// newUserRollout starts three members with the index mail, in which ada has the value "TAKEN".
func newUserRollout(t *testing.T) *userRollout {
	r := &userRollout{t: t, next: indexedUsers("mail")}
	r.Cluster = chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, c *chainmail.Config) {
		c.Types = []actor.Registered{r.next.typ}
	}})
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

func TestUniqueIndexOutlastsOtherPrograms(t *testing.T) {
	notUnique := indexedUsers()
	actor.Index(notUnique.typ, "mail", func(u *user) []string { return []string{u.Mail} })
	for name, x := range map[string]struct {
		other    userProgram
		atTheEnd error
	}{
		"removed":    {indexedUsers(), nil},
		"not unique": {notUnique, nil},
		"renamed":    {indexedUsers("mail2"), rpc.ErrDuplicate},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				r := newUserRollout(t)
				r.next = x.other
				r.Standby(1)
				r.Settle()
				for i := range 3 {
					r.take("TAKEN", rpc.ErrDuplicate)
					setUser(t, r, "bob", user{Mail: fmt.Sprint("free", i)}, nil)
					wantHits(t, users.byMail.Find(t.Context(), r, "TAKEN"), "ada=TAKEN")
					got := r.Node(2).Admin().Indexes(t.Context())[0]
					if len(got.Excluded) != i || len(got.MissingOn) > 0 {
						t.Errorf("got the status %+v, want %d excluded members and no wait", got, i)
					}
					r.deploy(x.other, i)
				}
				r.take("TAKEN", x.atTheEnd)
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

// The new index is enforced at once, although it has no key yet. So is the old one after a rollback.
func TestDroppedUniqueIndexIsReplacedWithoutAGap(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		r.deploy(indexedUsers("mail2"), 0)
		for _, index := range []string{"mail", "mail2"} {
			if err := coordinator.Of(r.Node(0)).DropIndex(t.Context(), "user", index); err != nil {
				t.Fatal(err)
			}
			r.take("TAKEN", rpc.ErrDuplicate)
			r.Settle()
			setUser(t, r, "ada", user{Mail: "TAKEN", Age: len(index)}, nil)
		}
	})
}

// Indexing a write may take long, for example because it waits for a claim in another index.
func TestSlowWriteObeysIndexThatIsEnforcedMeanwhile(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var hasBlocked atomic.Bool
		blocked, resume, result := make(chan struct{}), make(chan struct{}), make(chan error)
		next := indexedUsers("mail")
		actor.Unique(next.typ, "city", func(u *user) []string {
			if len(u.Cities) > 0 && !hasBlocked.Swap(true) {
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

func TestIndexIsUnavailableUntilAllKeysAreMigrated(t *testing.T) {
	var mayConvertAda atomic.Bool
	lower := userProgram{typ: actor.NewType("user", actor.Options[user]{SchemaVersion: 1,
		Migrate: func(_ *actor.PreviousState, u *user) error {
			if u.Mail == "TAKEN" && !mayConvertAda.Load() {
				return errors.New("not yet")
			}
			u.Mail = strings.ToLower(u.Mail)
			return nil
		}})}
	actor.Handle(lower.typ, "set", func(_ context.Context, u *user, to user) (actor.None, error) {
		*u = to
		return actor.None{}, nil
	})
	lower.byMail = actor.Unique(lower.typ, "mail", func(u *user) []string { return []string{u.Mail} })
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		wantUnavailable := func(p userProgram, mail string) {
			t.Helper()
			if n, err := p.byMail.Count(within(t, time.Second), r, mail); !errors.Is(err, rpc.ErrUnavailable) {
				t.Errorf("count of %s: got %d and %v, want ErrUnavailable", mail, n, err)
			}
		}
		setUser(t, r, "bob", user{Mail: "BOB"}, nil)
		r.deploy(lower, 0)
		wantUnavailable(lower, "taken")
		wantHits(t, users.byMail.Find(t.Context(), r.Node(0), "TAKEN"), "ada=TAKEN")

		r.deploy(lower, 1, 2)
		setUser(t, r, "bob", user{Mail: "bob", Age: 1}, nil)
		wantUnavailable(lower, "taken")
		wantUnavailable(users, "BOB")
		setUser(t, r, "eve", user{Mail: "taken"}, rpc.ErrUnavailable)
		problem := r.Any().Admin().Indexes(t.Context())[0].Problem
		if !strings.Contains(problem, `"ada"`) || !strings.Contains(problem, "fix Migrate") {
			t.Errorf("got the problem %q, want the key and the remedy", problem)
		}

		mayConvertAda.Store(true)
		wantHits(t, lower.byMail.Range(within(t, time.Minute), r, "A", "z"), "bob=bob ada=taken")
		r.take("taken", rpc.ErrDuplicate)
		setUser(t, r, "eve", user{Mail: "TAKEN"}, nil)
	})
}

// suffixedUsers returns the type user in a schema version that appends "+" to each mail address.
// Its Migrate fails while isBroken is true.
func suffixedUsers(isBroken *atomic.Bool) (p userProgram) {
	p.typ = actor.NewType("user", actor.Options[user]{SchemaVersion: 1,
		Migrate: func(_ *actor.PreviousState, u *user) error {
			if isBroken.Load() {
				return errors.New("not yet")
			}
			u.Mail += "+"
			return nil
		}})
	p.set = actor.Handle(p.typ, "set", func(_ context.Context, u *user, to user) (actor.None, error) {
		*u = to
		return actor.None{}, nil
	})
	p.byMail = actor.Unique(p.typ, "mail", func(u *user) []string { return []string{u.Mail} })
	return p
}

// Bob still has the page and the claim of the value that Migrate gives to ada.
func TestUniqueValueOfFormerSchemaVersionIsNotKept(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		setUser(t, r, "bob", user{Mail: "TAKEN+"}, nil)
		var isBroken atomic.Bool
		isBroken.Store(true) // so that the write migrates bob, and not the backfill
		r.deploy(suffixedUsers(&isBroken), 0, 1, 2)
		isBroken.Store(false)
		setUser(t, r, "bob", user{Mail: "TAKEN+"}, rpc.ErrDuplicate)
		wantHits(t, r.next.byMail.Range(within(t, time.Minute), r, "A", "z"), "ada=TAKEN+ bob=TAKEN++")
	})
}

// An owner that has not heard of the new schema version must not take a value that nobody has
// claimed, because Migrate may turn it into a duplicate.
func TestStaleOwnerTakesNoUniqueValueOfFormerSchemaVersion(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		stale := r.Owner("user.unique", "mail/FREE")
		leader := (stale + 1) % 3
		r.deploy(suffixedUsers(new(atomic.Bool)), leader, (stale+2)%3)
		if old := coordinator.Of(r.Node(stale)); old.IsLeader() {
			if err := old.TransferLeadership(); err != nil {
				t.Fatal(err)
			}
			r.Settle()
		}
		if !coordinator.Of(r.Node(leader)).IsLeader() {
			leader = (stale + 2) % 3
		}
		r.Cut(leader, stale)
		if _, err := coordinator.Of(r.Node(leader)).FinalizeSchema(t.Context(), "user"); err != nil {
			t.Fatal(err)
		}
		third := coordinator.Of(r.Node(3 - leader - stale))
		testenv.Eventually(t, "the third member has the new version", func() bool {
			return third.Placement().Schemas["user"] == 1
		})
		setUser(t, r.Node(leader), "ada", user{Mail: "TAKEN+"}, nil)
		setUser(t, r.Node(leader), "bob", user{Mail: "FREE+"}, nil)
		// The write may fail, or run in the new schema version, in which its value is free.
		_, _ = users.set.Ask(t.Context(), r.Node(stale), "eve", user{Mail: "FREE"})
		r.Heal()
		r.Settle()
		wantHits(t, r.next.byMail.Find(within(t, time.Minute), r, "FREE+"), "bob=FREE+")
	})
}
