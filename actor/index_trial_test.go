package actor_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// hiddenAge is an age that no sample state has.
const hiddenAge = 99

// usersHiding returns the type user whose index mail omits the users of hiddenAge.
func usersHiding() userProgram {
	p := indexedUsers()
	p.byMail = actor.Unique(p.typ, "mail", func(u *user) []string {
		if u.Age == hiddenAge {
			return nil
		}
		return []string{u.Mail}
	})
	return p
}

// keyOf returns a key whose first replicas are the given members, in this order.
func (r *userRollout) keyOf(members ...string) string {
	key := "ada"
	for !slices.Equal(must(r.Any().Admin().Locate("user", key)).Replicas[:len(members)], members) {
		key += "+"
	}
	return key
}

// wantReady checks that the index is ready in its first build, and which members it excludes.
func (r *userRollout) wantReady(excluded ...string) {
	r.t.Helper()
	got, build := r.status(), coordinator.Of(r.Node(2)).Placement().BuildOf("user", "mail").Build
	if got.Unindexed > 0 || build.Number > 0 || !slices.Equal(got.Excluded, excluded) {
		r.t.Errorf("got %+v in build %d, want the first build, ready, without %v", got, build.Number, excluded)
	}
}

func TestCanaryThatIndexesANewFieldOwnsNoKeys(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := newUserRollout(t)
		next := indexedUsers()
		actor.Unique(next.typ, "mail", func(u *user) []string { return append([]string{u.Mail}, u.Cities...) })
		r.deploy(next, 0)
		r.wantReady("m0")
	})
}

// Neither a stored state nor a sample shows the change, so the canaries own keys until one of them writes such a state.
func TestWriteOfACanaryCostsTheOldProgramNothing(t *testing.T) {
	testenv.SkipIfShort(t)
	old, hiding := indexedUsers("mail"), usersHiding()
	for name, x := range map[string]struct {
		members   int
		old, next userProgram
		canaries  []int
		restarted []int // with the old program, after the canaries
		want      string
	}{
		"other entries":          {3, old, hiding, []int{0}, nil, "=m"},
		"unchanged entries":      {3, hiding, old, []int{0}, nil, ""},
		"two canaries":           {3, old, hiding, []int{1, 0}, nil, "=m"},
		"restarted old member":   {3, old, hiding, []int{0}, []int{1}, "=m"},
		"restarted old members":  {3, old, hiding, []int{0}, []int{1, 2}, "=m"},
		"members without a copy": {5, old, hiding, []int{0}, nil, "=m"},
	} {
		t.Run(name, func(t *testing.T) {
			if x.members > 3 {
				testenv.SkipUnlessNightly(t)
			}
			testenv.VirtualTime(t, func(t *testing.T) {
				r := startUsers(t, x.members, x.old)
				r.deploy(x.next, x.canaries...)
				r.deploy(x.old, x.restarted...)
				key, want := r.keyOf("m0", "m1"), ""
				if x.want != "" {
					want = key + x.want
				}
				setUser(t, r, key, user{Mail: "m"}, nil)
				setUser(t, r, key, user{Mail: "m", Age: hiddenAge}, nil)
				for _, pause := range []time.Duration{3 * time.Second, time.Minute} { // a canary tries its copies again
					time.Sleep(pause)
					r.wantReady([]string{"m0", "m1"}[:len(x.canaries)]...)
					for i := len(x.canaries); i < x.members; i++ {
						wantHits(t, x.old.byMail.Find(within(t, time.Second), r.Node(i), "m"), want)
					}
				}
				r.deploy(x.old, x.canaries...)
				r.wantReady()
				wantHits(t, x.old.byMail.Find(t.Context(), r.Node(0), "m"), want)
			})
		})
	}
}

// usersStalling returns the type user with the index mail. While isStalled is set, the trial of a user of
// hiddenAge does not end.
func usersStalling(ctx context.Context, isStalled *atomic.Bool) userProgram {
	p := indexedUsers()
	p.byMail = actor.Unique(p.typ, "mail", func(u *user) []string {
		if u.Age == hiddenAge && isStalled.Load() {
			<-ctx.Done()
		}
		return []string{u.Mail}
	})
	return p
}

// The canary m0 writes the first state that shows its change. Its other replicas m1 and m2 store that state.
func TestCanaryYieldsAfterACrashBeforeTheTrial(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, x := range map[string]struct {
		members int
		crashed []int
		rebuilt []int // these return with another executable that has the old function
	}{
		"old replicas":           {3, []int{1, 2}, nil},
		"one old replica":        {3, []int{1}, nil},
		"all members":            {3, []int{0, 1, 2}, nil},
		"first one rebuilt":      {3, []int{1, 2}, []int{1}},
		"last one rebuilt":       {3, []int{1, 2}, []int{2}},
		"others stay":            {5, []int{1, 2}, nil},
		"others return earlier":  {5, []int{3, 4, 1, 2}, nil},
		"others stay, 1 rebuilt": {5, []int{1, 2}, []int{2}},
	} {
		t.Run(name, func(t *testing.T) {
			if x.members > 3 {
				testenv.SkipUnlessNightly(t)
			}
			testenv.VirtualTime(t, func(t *testing.T) {
				var isStalled atomic.Bool
				old, canary, rebuilt := usersStalling(t.Context(), &isStalled), usersHiding(), indexedUsers("mail")
				r := startDurableUsers(t, x.members, old)
				r.deploy(canary, 0)
				key := r.keyOf("m0", "m1", "m2")
				isStalled.Store(true)
				setUser(t, r, key, user{Mail: "m", Age: hiddenAge}, nil)
				r.Kill(x.crashed...)
				isStalled.Store(false)
				for _, i := range x.crashed {
					time.Sleep(time.Second)
					r.next = old
					switch {
					case i == 0:
						r.next = canary
					case slices.Contains(x.rebuilt, i):
						r.next = rebuilt
					}
					r.Restart(i)
				}
				r.Settle()
				for _, pause := range []time.Duration{3 * time.Second, time.Minute} { // a canary tries its copies again
					time.Sleep(pause)
					r.wantReady("m0")
					for i := 1; i < x.members; i++ {
						wantHits(t, old.byMail.Find(within(t, time.Second), r.Node(i), "m"), key+"=m")
					}
				}
				r.take("m", rpc.ErrDuplicate)
			})
		})
	}
}

// The function differs in each pass, and agrees in each check of the witness. Both begin with the sample states.
func TestRestartEndsAlthoughEachDisputeCanBeRefuted(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const enough = 20 // ends a loop, so that the test fails and does not hang
		r := startDurableUsers(t, 3, indexedUsers("mail"))
		setUser(t, r, r.keyOf("m1"), user{Mail: "m"}, nil)
		var trials atomic.Int32
		r.deploy(usersBy(func(mail string) string {
			if strings.HasPrefix(mail, "Sample") {
				trials.Add(1)
			}
			if n := trials.Load(); mail == "m" && n%2 == 1 && n < enough {
				return "other"
			}
			return mail
		}), 0)
		if got := trials.Load(); got != 3 {
			t.Errorf("got %d passes and checks, want 2 passes and 1 check", got)
		}
		r.wantReady("m0")
	})
}

// Nothing tells which of the two programs has the former function, so the one that registered first stays.
func TestIndexStaysRightIfOnlyNewProgramsSurviveACrash(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var isStalled atomic.Bool
		canary, rebuilt := usersHiding(), indexedUsers("mail")
		r := startDurableUsers(t, 3, usersStalling(t.Context(), &isStalled))
		r.deploy(canary, 0)
		key := r.keyOf("m0")
		isStalled.Store(true)
		setUser(t, r, key, user{Mail: "m", Age: hiddenAge}, nil)
		r.next = rebuilt
		r.Restart(1, 2)
		r.Settle()
		r.wantReady("m1", "m2")
		wantHits(t, canary.byMail.Find(within(t, time.Second), r.Node(0), "m"), "")
		wantNeverWrong(t, rebuilt, r.Node(1), key, "m")
		r.deploy(rebuilt, 0)
		r.wantRebuilt(key, "m")
	})
}

// The old owner changes no entry, and is gone before it could try the state with the new program.
func TestIndexIsRightAfterMembersAreReplaced(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 1, indexedUsers("mail"))
		r.next = usersHiding()
		r.Add(2)
		key := r.keyOf("m0")
		setUser(t, r, key, user{Mail: "n"}, nil)
		setUser(t, r, key, user{Mail: "n", Age: hiddenAge}, nil)
		r.Remove(0)
		wantHits(t, r.next.byMail.Find(within(t, time.Minute), r, "n"), "")
	})
}

// With five members, that includes the states which it reads from the others.
func TestRestartTriesEachStateAtMostOnce(t *testing.T) {
	for _, members := range []int{3, 5} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			if members > 3 {
				testenv.SkipUnlessNightly(t)
			}
			testenv.VirtualTime(t, func(t *testing.T) {
				const keys = 10
				var tries [keys]atomic.Int32
				r := startDurableUsers(t, members, indexedUsers("mail"))
				for i := range keys {
					setUser(t, r, fmt.Sprint(i), user{Mail: strings.Repeat("x", i+1)}, nil)
				}
				r.deploy(usersBy(func(mail string) string {
					if strings.HasPrefix(mail, "x") {
						tries[len(mail)-1].Add(1)
					}
					return mail
				}), 0)
				time.Sleep(time.Minute)
				for i := range tries {
					if got := tries[i].Load(); got != 1 {
						t.Errorf("key %d: got %d trials, want 1", i, got)
					}
				}
			})
		})
	}
}

// usersByAge returns the type user with an index whose function calls onTrial for each user with the mail "stored".
func usersByAge(onTrial func()) userProgram {
	p := indexedUsers()
	actor.Index(p.typ, "age", func(u *user) []int {
		if u.Mail == "stored" {
			onTrial()
		}
		return []int{u.Age}
	})
	return p
}

// keepWriting stores users, and then changes one every 50 ms until the test ends. Each has about the given size.
func (r *userRollout) keepWriting(t *testing.T, keys, bytes int) {
	u := user{Mail: "stored", Cities: []string{strings.Repeat("x", bytes)}}
	for i := range keys {
		setUser(t, r, fmt.Sprint(i), u, nil)
	}
	node := r.Node(1)
	go func() {
		for u.Age = 1; syncx.Sleep(t.Context(), 50*time.Millisecond); u.Age++ {
			_, _ = users.set.Ask(t.Context(), node, fmt.Sprint(u.Age%keys), u) // the end cancels one
		}
	}()
}

// The writes are faster than their trial.
func TestRestartEndsAfterOnePassUnderWrites(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys = 30
		r := startDurableUsers(t, 3, usersByAge(func() {}))
		r.keepWriting(t, keys, 0)
		var tries atomic.Int32
		r.next = usersByAge(func() {
			if m, _ := coordinator.Of(r.Node(1)).Placement().Member("m0"); m.Phase != membership.Serving {
				tries.Add(1)
				syncx.Sleep(t.Context(), 200*time.Millisecond)
			}
		})
		r.Stop(0)
		r.Restart(0)
		if err := r.Node(0).WaitReady(within(t, time.Minute)); err != nil || tries.Load() > keys+keys/4 {
			t.Errorf("got %v after %d trials, want a ready member after about %d", err, tries.Load(), keys)
		}
	})
}

// The keys fill more than one page of a pass, and the writes soon exceed the memory for copies that await a trial.
func TestJoinEndsUnderWritesThatOutrunTheTrial(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startUsers(t, 2, usersByAge(func() {}))
		r.keepWriting(t, 300, 48<<10)
		r.next = usersByAge(func() { syncx.Sleep(t.Context(), 100*time.Millisecond) })
		r.Add(1)
		if m, _ := coordinator.Of(r.Node(2)).Placement().Member("m2"); m.State != admin.Active {
			t.Errorf("got the state %s, want an active member", m.State)
		}
	})
}

// Only the bad keys stay in the first schema version.
func TestBadKeysKeepNoLaterSchemaVersionOut(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		version := func(n int) userProgram {
			return usersWith(actor.Options[user]{SchemaVersion: n, Migrate: func(_ *actor.PreviousState, u *user) error {
				if u.Age < 2 {
					return errors.New("too young")
				}
				return nil
			}})
		}
		r := startDurableUsers(t, 1, indexedUsers())
		for age := range 30 {
			setUser(t, r, fmt.Sprint(age), user{Mail: "m", Age: age}, nil)
		}
		r.deploy(version(1), 0)
		time.Sleep(time.Minute) // the idle keys are converted
		r.deploy(version(2), 0)
		setUser(t, r, "29", user{Age: 30}, nil)
	})
}

// fillableDisk is a disk of 100 GiB that a test can fill.
type fillableDisk struct{ isFull atomic.Bool }

func (*fillableDisk) Write(_ string, write func() error) error { return write() }

func (d *fillableDisk) Space() (free, capacity uint64) {
	if d.isFull.Load() {
		return 512 << 20, 100 << 30
	}
	return 50 << 30, 100 << 30
}

// startUsersOnDisks starts three members with the index mail.
func startUsersOnDisks(t *testing.T) (*userRollout, *[3]fillableDisk) {
	var disks [3]fillableDisk
	r := &userRollout{t: t, next: indexedUsers("mail")}
	r.Cluster = chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: func(i int, c *chainmail.Config) {
		c.Types = []actor.Registered{r.next.typ}
		machine.Of(c).Disk = &disks[i]
	}})
	return r, &disks
}

// The member that has run longest never sees the write.
func TestCanaryYieldsWhileOneDiskIsFull(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r, disks := startUsersOnDisks(t)
		r.deploy(usersHiding(), 0)
		disks[1].isFull.Store(true)
		time.Sleep(2 * time.Second)
		key := r.keyOf("m0")
		setUser(t, r, key, user{Mail: "m", Age: hiddenAge}, nil)
		time.Sleep(3 * time.Second)
		r.wantReady("m0")
		wantHits(t, users.byMail.Find(within(t, time.Second), r.Node(2), "m"), key+"=m")
	})
}

func TestStatusExplainsAnIndexThatIsNotDeterministic(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var calls atomic.Int32
		r := startUsers(t, 3, usersBy(func(mail string) string {
			if mail == "m" { // no sample has it
				return fmt.Sprint(calls.Add(1))
			}
			return mail
		}))
		setUser(t, r, "ada", user{Mail: "m"}, nil)
		time.Sleep(15 * time.Second)
		if got := r.status().Problem; !strings.Contains(got, "depend only on the stored fields") {
			t.Errorf("got the problem %q, want one that blames the function of the index", got)
		}
	})
}

func TestStatusNamesTheMemberThatHoldsUpARebuild(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r := startDurableUsers(t, 1, indexedUsers("mail"))
		setUser(t, r, "ada", user{Mail: "slow"}, nil)
		r.deploy(usersBy(func(mail string) string {
			if mail == "slow" {
				syncx.Sleep(t.Context(), 2*time.Second)
			}
			return strings.ToUpper(mail)
		}), 0)
		reporter := member.Of(r.Node(0)).Reporter
		got := fmt.Sprint(must(reporter.Problems(t.Context())))
		if want := "during its rebuild: waiting for member m0"; !strings.Contains(got, want) {
			t.Errorf("got the problems %s, want %q", got, want)
		}
		got = fmt.Sprint(reporter.Status(t.Context(), admin.Overview{}).Problems)
		if want := "during its rebuild: the members index their keys"; !strings.Contains(got, want) {
			t.Errorf("got the local problems %s, want %q, for which no member is asked", got, want)
		}
	})
}

func TestRebuildEndsWithOneFullDisk(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		r, disks := startUsersOnDisks(t)
		setUser(t, r, "zoe", user{Mail: "TAKEN"}, nil)
		key := r.keyOf("m0")
		r.deploy(usersBy(strings.ToLower), 0, 1)
		disks[0].isFull.Store(true)
		time.Sleep(time.Second)
		setUser(t, r, key, user{Mail: "NEW"}, nil) // the full member gets no copy
		r.Stop(2)
		r.Restart(2)
		wantHits(t, r.next.byMail.Range(within(t, time.Minute), r.Node(1), "a", "z"), key+"=new zoe=taken")
		if got := r.status(); got.Unindexed > 0 || got.Problem != "the disk of member m0 is full" {
			t.Errorf("got %+v, want a ready index that names the full disk", got)
		}
	})
}

func TestWriteIsNotTriedUnderOneProgram(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var calls atomic.Int32
		r := startUsers(t, 3, usersBy(func(mail string) string {
			calls.Add(1)
			return mail
		}))
		setUser(t, r, "ada", user{Mail: "m"}, nil)
		time.Sleep(time.Second)
		calls.Store(0)
		setUser(t, r, "ada", user{Mail: "m", Age: 1}, nil)
		time.Sleep(time.Second)
		if got := calls.Load(); got != 1 {
			t.Errorf("got %d calls of the function of the index, want only that of the owner", got)
		}
	})
}
