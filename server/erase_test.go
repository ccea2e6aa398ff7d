package server

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

func TestActorsErase(t *testing.T) {
	type user struct{ Email string }
	users := actor.NewType("user", actor.Options[user]{})
	actor.Unique(users, "email", func(u *user) []string { return []string{u.Email} })
	greet := actor.Handle(users, "greet", func(context.Context, *user, actor.None) (actor.None, error) { return actor.None{}, nil })
	actor.Handle(users, "join", func(ctx context.Context, u *user, email string) (actor.None, error) {
		u.Email = email
		return actor.None{}, actor.Send(ctx, greet, "host", actor.None{}, actor.Delay(time.Hour))
	})
	nap := workflow.New("nap", func(ctx workflow.Context, _ actor.None) (actor.None, error) {
		workflow.Sleep(ctx, "sleep", time.Hour)
		return actor.None{}, nil
	}, workflow.Options{})
	withTypes(t, func(t *testing.T, s *scene) {
		put := func() error {
			_, err := s.Any().KV().Put(t.Context(), "a//b", nil, rpc.WithIdempotencyKey("once"))
			return err
		}
		if err := put(); err != nil {
			t.Fatal(err)
		}
		s.expect("actors erase kv a//b", exitUsage, "kv/a//b", "--yes")
		s.expect("actors erase kv a//b --yes", exitOK, "erased kv/a//b")
		if err := put(); !errors.Is(err, rpc.ErrKeyReused) {
			t.Errorf("got %v for a repeat, want a refusal", err)
		}
		s.expect("kv get a//b", exitFailed)
		s.expect("actors erase kv a//b --yes", exitOK, "erased kv/a//b")
		s.expect("events", exitOK, "an operator has erased the key kv/#")
		if got := s.words("actors get values 0"); strings.Contains(got, "Erasures") {
			t.Errorf("got %s, want no internal field", got)
		}

		s.expect(`actors ask user ada join "a@example.com"`, exitOK)
		s.expect("actors erase user.unique email/a@example.com --yes", exitFailed, "erase that one")
		s.expect("actors erase values 0 --yes", exitFailed, "topic")
		s.expect("actors erase nobody x --yes", exitFailed, "nobody")
		s.expect("messages pause", exitOK)
		s.expect("actors erase user ada --yes --detach", exitOK, "--status user 'ada'")
		s.expect("actors erase user ada --yes --timeout 3s", exitGaveUp, "continues", "messages resume")
		s.expect("actors erase user ada --status", exitGaveUp, "messages resume")
		s.expect("messages resume", exitOK)
		s.Skip(0)
		s.expect("actors erase user ada --status", exitOK, "no erasure of user/ada is pending")
		s.expect("actors erase user ada --yes", exitOK, "cluster messages list user 'ada'")

		s.expect("workflow start nap a", exitOK)
		s.expect("actors erase nap a --yes", exitFailed, "terminate it first")
		s.expect("workflow terminate nap a", exitOK)
		s.expect("actors erase nap a --yes", exitOK)
		s.expect("actors erase nap a --yes", exitOK)
	}, users, nap, topic.NewKVFeed("values", topic.Options{Partitions: 1}))
}

func TestActorsEraseNeedsClusterVersion(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			machine.Of(c).Supports = struct{ Oldest, Newest int }{1, 3}
		}})}
		s.expect("kv put a kept", exitOK)
		s.expect("actors erase kv a --yes", exitFailed, "cluster upgrade finalize")
		s.expect("kv get a", exitOK, "kept")
	})
}

func TestActorsEraseFailsForRemovedFeed(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		types := []actor.Registered{topic.NewKVFeed("values", topic.Options{Partitions: 1})}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Durable: true,
			Config: func(_ int, c *chainmail.Config) { c.Types = types }})}
		s.expect("kv put a secret", exitOK)
		s.Skip(0)
		types = nil
		s.Restart(0)
		s.Settle()
		s.expect("actors erase kv a --yes", exitGaveUp, "not complete", "the topic values", "delete the keys")
		s.expect("actors delete values 0 --yes", exitOK)
		s.expect("actors erase kv a --yes", exitOK, "erased kv/a")
	})
}
