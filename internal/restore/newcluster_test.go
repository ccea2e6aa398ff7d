package restore_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/topic"
)

// staleCluster answers with an old placement, as a member without a leader does.
type staleCluster struct {
	restore.Cluster
	placement membership.Placement
}

func (c staleCluster) CurrentPlacement(context.Context) (membership.Placement, error) {
	return c.placement, nil
}

func TestStalePlacementDoesNotMakeClusterNew(t *testing.T) {
	inBank(t, func(old *scene) {
		in := old.saveUndelivered(func() { ask(old, pay, "ada", "bob") })
		s := newScene(old.t, accounts, payout)
		atStart := *member.Of(s.Any()).Placement()
		s.restore(in, everything, counts{written: 1})
		s.Skip(time.Minute)
		for _, p := range []membership.Placement{atStart, {}} {
			if _, err := restore.Run(s.ctx, staleCluster{restoretest.On(s.Any()), p}, in, everything); err == nil {
				t.Errorf("with version %d: got a restore, want a refusal", p.Version)
			}
		}
		s.Skip(time.Minute)
		s.wantBalance("bob", 100)
	})
}

// The first snapshot has a message of a deleted key, and the second one has its effect.
func TestNewClusterDoesNotMixSnapshots(t *testing.T) {
	inBank(t, func(old *scene) {
		ask(old, deposit, "ada", 100)
		ask(old, closeTo, "ada", "bob")
		first := old.save()
		old.Skip(2 * time.Hour)
		second := old.save()

		s := newScene(old.t, accounts, payout)
		s.interrupt(first, everything)
		if _, err := restore.Run(s.ctx, restoretest.On(s.Any()), second, everything); !errors.As(err, new(*restore.RefusedError)) {
			t.Errorf("got %v, want a refusal", err)
		}
		// The end of another pause lets nothing run, so the first restore can still be finished.
		s.restore(first, onlyAda, counts{})
		if r := s.restore(first, everything, counts{}); !r.Continues {
			t.Errorf("got %+v, want a restore that continues", r)
		}
		s.Skip(2 * time.Hour)
		s.wantBalance("bob", 100)
	})
}

func TestSnapshotOfCopyDoesNotContinue(t *testing.T) {
	inBank(t, func(s *scene) {
		s.ok(payout.Start(s.ctx, s, "order", "bob"))
		s.Skip(0)
		in := s.save()
		for range 2 { // a copy of a copy
			other := newScene(s.t, accounts, payout)
			other.restore(in, everything, counts{written: 1})
			in = other.save()
		}
		s.Skip(8 * 24 * time.Hour)
		s.restore(in, restore.Options{}, counts{written: 1, pausedRuns: 1})
		s.Skip(time.Hour)
		s.wantBalance("bob", 100)
	})
}

func TestFeedOfNewClusterHasEachChangeOnce(t *testing.T) {
	feed := topic.NewKVFeed("changes", topic.Options{Partitions: 1})
	testenv.VirtualTime(t, func(t *testing.T) {
		old := newScene(t, feed)
		put := func() {
			_, err := old.Any().KV().Put(old.ctx, "k", []byte(old.Now().String()))
			old.ok(err)
		}
		put()
		old.Skip(time.Second)
		in := old.saveUndelivered(put)
		s := newScene(t, feed)
		s.restore(in, everything, counts{written: 2})
		s.Skip(0)
		if info, err := feed.Describe(s.ctx, s); err != nil || info.Partitions[0].Count(0) != 2 {
			t.Errorf("got %+v, %v, want 2 events", info, err)
		}
	})
}

func TestFlawedSnapshotDoesNotContinue(t *testing.T) {
	inBank(t, func(old *scene) {
		in := old.saveUndelivered(func() { ask(old, pay, "ada", "bob") })
		in.Uncoordinated = true
		s := newScene(old.t, accounts, payout)
		s.restore(in, everything, counts{written: 1, deadLetters: 1})
		s.Skip(time.Minute)
		s.wantBalance("bob", 0)
	})
}

// A member that was cut off sends a key of a restore whose pause has ended.
func TestOwnerRefusesKeyOutsideItsPause(t *testing.T) {
	inBank(t, func(s *scene) {
		ask(s, deposit, "ada", 1)
		ctx, done := context.WithTimeout(s.ctx, 10*time.Second)
		defer done()
		key := snapshot.Key{Type: "account", Key: "ada", Pages: map[string][]byte{"Balance": {7}}}
		call := calls.Call{Request: protocol.Request{Key: protocol.Key{Type: key.Type, Name: key.Key}}}
		if _, err := calls.Restore(ctx, calls.Of(s.Any()), call, key.Pages, kinds.RestoreOptions{Overwrite: true, Pause: "ended"}); err == nil {
			t.Error("got a restored key, want a refusal")
		}
		b := restore.Batch{Keys: []snapshot.Key{key}, Options: kinds.RestoreOptions{Overwrite: true}, Pause: "ended"}
		if _, err := restoretest.On(s.Any()).WritePrepared(s.ctx, b, calls.Of(s.Any()), calls.Call{}); !errors.Is(err, restore.ErrPauseEnded) {
			t.Errorf("got %v, want %v", err, restore.ErrPauseEnded)
		}
		s.wantBalance("ada", 1)
	})
}

func TestUnusedPartitionNeedsNoOverwrite(t *testing.T) {
	news, handler, readers := newsForBob()
	testenv.VirtualTime(t, func(t *testing.T) {
		start := func() *scene {
			s := newScene(t, accounts, news, readers)
			s.ok(handler.Subscribe(s.ctx, s, "r"))
			return s
		}
		old := start()
		in := old.saveUndelivered(func() { old.ok(news.PublishBatch(old.ctx, old, []topic.Record[int]{{Value: 100}})) })
		s := start()
		s.restore(in, restore.Options{}, counts{written: 1})
		s.Skip(time.Minute)
		s.wantBalance("bob", 100)
	})
}

// Runs and partitions may be larger than other states, which only their program tells.
func TestLargeKeyOfRemovedTypeIsRestored(t *testing.T) {
	inBank(t, func(s *scene) {
		large := snapshot.Key{Type: "gone", Key: "k", Pages: map[string][]byte{"Text": []byte(strings.Repeat("x", 3<<20))}}
		if r, err := restoretest.Run(s.ctx, s.Any(), []snapshot.Key{large}, restore.Options{}); r.Written != 1 || err != nil {
			t.Errorf("got %+v, %v, want one key", r, err)
		}
	})
}
