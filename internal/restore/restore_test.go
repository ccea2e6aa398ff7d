package restore_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type user struct {
	Mail  string
	Notes actor.Log[string]
}

var (
	users  = actor.NewType("user", actor.Options[user]{Replicas: 5})
	byMail = actor.Unique(users, "mail", func(u *user) []string { return []string{u.Mail} })
	notes  = actor.LogOf(users, func(u *user) *actor.Log[string] { return &u.Notes })
	// signUp sets the address, and adds a note that fills a segment.
	signUp = actor.Handle(users, "sign-up", func(ctx context.Context, u *user, mail string) (uint64, error) {
		u.Mail = mail
		return u.Notes.Append(ctx, "", strings.Repeat("x", 40_000))
	})

	printers = actor.NewType("printer", actor.Options[account]{Pinned: true})
	addPages = actor.Handle(printers, "print", add)
)

func (s *scene) wantAdaWithNote() {
	s.t.Helper()
	testenv.Eventually(s.t, "the index has the user", func() bool {
		e, _ := byMail.Get(s.ctx, s, "ada@example.com")
		return e.Key == "ada"
	})
	count := 0
	for _, err := range notes.Read(s.ctx, s, "ada", "") {
		s.ok(err)
		count++
	}
	if count != 1 {
		s.t.Errorf("got %d notes, want 1", count)
	}
}

// A cluster restores what its program lacks, and a later program finds it.
func TestRemovedTypesIndexesAndLogsAreRestored(t *testing.T) {
	plain := actor.NewType("user", actor.Options[struct{ Mail string }]{Replicas: 5})
	for name, c := range map[string]struct {
		program   []actor.Registered
		abandoned []string
	}{
		"index and log": {[]actor.Registered{plain, printers, accounts, payout}, nil},
		"types":         {[]actor.Registered{accounts}, []string{"payout", "printer", "user"}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				old := newScene(t, users, printers, accounts, payout)
				ask(old, signUp, "ada", "ada@example.com", rpc.WithIdempotencyKey("first"))
				ask(old, addPages, "a@m0", 3)
				old.ok(payout.Start(old.ctx, old, "order", "bob"))
				old.Skip(0)

				s := newSceneWith(t, chainmailtest.Options{Durable: true}, c.program...)
				r := s.restore(old.save(), everything, counts{written: 3})
				if !slices.Equal(r.AbandonedTypes, c.abandoned) || r.Parts != 1 || r.Incomplete(everything) != nil {
					t.Errorf("got %+v, want one segment, and the abandoned types %q", r, c.abandoned)
				}
				s.rollOut(old.program...)
				s.Skip(2 * time.Hour)
				s.wantBalance("bob", 100)
				if got := ask(s, addPages, "a@m0", 1); got != 4 {
					t.Errorf("got %d pages, want 4", got)
				}
				s.wantAdaWithNote()
			})
		})
	}
}

// Until a restore has ended, no message runs. An actor needs its records, and a segment needs its key.
func TestRestoreWritesInOrderUnderItsPause(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		old := newScene(t, accounts, users)
		ask(old, signUp, "ada", "ada@example.com")
		old.depositOnce("bob", 200)
		old.Skip(0)
		in := old.saveUndelivered(func() { ask(old, pay, "eve", "bob") })

		s := newScene(t, accounts, users)
		var passes []string
		r, err := restore.Run(s.ctx, hookedCluster{restoretest.On(s.Any()), func(keys []snapshot.Key) error {
			if keys == nil {
				time.Sleep(3 * time.Second)
				s.wantBalance("bob", 200)
				return nil
			}
			_, suffix, _ := strings.Cut(keys[0].Type, "@")
			passes = append(passes, suffix)
			return nil
		}}, in, everything)
		if want := []string{"outcome", "", "log"}; !slices.Equal(passes, want) || r.Pause == nil || err != nil {
			t.Errorf("got the passes %q under the pause %v, %v, want %q", passes, r.Pause, err, want)
		}
		s.Skip(0)
		s.depositOnce("bob", 200)
		s.wantBalance("bob", 300)
		s.wantAdaWithNote()
	})
}

func TestKeysThatNoMemberCanStore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, printers)
		key := func(typ, name string) snapshot.Key {
			return snapshot.Key{Type: typ, Key: name, Pages: map[string][]byte{"Balance": {1}}}
		}
		keys := []snapshot.Key{key("printer", "a@m0"), key("printer", "b@gone"), key("printer.unique", "claim")}
		_, err := restoretest.Run(s.ctx, s.Any(), append(keys, key("kv", strings.Repeat("x", 1<<20))), everything)
		if !errors.Is(err, snapshot.ErrDamaged) || len(fmt.Sprint(err)) > 300 {
			t.Errorf("a name that is too long: got %.400v, want a short error", err)
		}
		r, err := restoretest.Run(s.ctx, s.Any(), keys, everything)
		missing, _ := errors.AsType[*restore.MissingMembersError](r.Incomplete(everything))
		if r.Written != 1 || len(r.AbandonedTypes) > 0 || missing == nil || !slices.Equal(missing.Members, []string{"gone"}) {
			t.Errorf("got %+v, %v, want one key, and the missing member", r, err)
		}
	})
}

// No program can pause the run, so its timer waits.
func TestRunOfAbandonedTypeWaits(t *testing.T) {
	inBank(t, func(old *scene) {
		old.ok(payout.Start(old.ctx, old, "order", "bob"))
		old.Skip(0)
		s := newSceneWith(old.t, chainmailtest.Options{Durable: true}, accounts)
		r, err := restore.Run(s.ctx, restoretest.On(s.Any()), old.save(), restore.Options{Type: "payout"})
		if r.DeadLetters != 1 || err != nil {
			t.Errorf("got %+v, %v, want one dead letter", r, err)
		}
		s.rollOut(accounts, payout)
		s.Skip(2 * time.Hour)
		s.wantBalance("bob", 0)
		s.decide(s.messages().Retry)
		s.wantBalance("bob", 100)
	})
}
