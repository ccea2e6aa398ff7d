package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/disk"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/workflow"
)

// manyCalls is more than the outcomes that an actor can keep.
const manyCalls = 200

// addOnce makes or repeats the calls first to last-1 to the counter n. Each must have run once, in order.
func (s *scene) addOnce(first, last int) {
	s.t.Helper()
	ctx, counters := s.t.Context(), s.Any().Counter()
	for i := first; i < last; i++ {
		if got, err := counters.Add(ctx, "n", 1, rpc.WithIdempotencyKey(fmt.Sprint(i))); got != int64(i+1) || err != nil {
			s.t.Fatalf("call %d: got %d, %v, want %d", i, got, err, i+1)
		}
	}
	if got, err := counters.Add(ctx, "n", 0); got != int64(last) || err != nil {
		s.t.Fatalf("got the count %d, %v, want %d", got, err, last)
	}
	testenv.Eventually(s.t, "the outcomes have moved to records", func() bool {
		page, _ := member.Of(s.Any()).List(ctx, raw.ListQuery{Type: "counter", Backup: true})
		return len(page.Items) == 1 && len(page.Items[0].Pages) < manyCalls
	})
	// Records of cluster version 1 are told apart by their times, and calls take no virtual time.
	time.Sleep(time.Second)
}

// A snapshot of one type has the records of its actors, and the restore of one actor brings them along. That
// holds for the records of each cluster version, also after an upgrade.
func TestPartialSnapshotsHaveOutcomes(t *testing.T) {
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	testenv.VirtualTime(t, func(t *testing.T) {
		upgrade.Features = released[:2]
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{})}
		old, mixed := filepath.Join(t.TempDir(), "old.snap"), filepath.Join(t.TempDir(), "mixed.snap")
		s.addOnce(0, manyCalls)
		s.expect("snapshot save --type counter "+old, exitOK, "\n@outcome")
		s.addOnce(manyCalls, 2*manyCalls)
		s.expect("snapshot restore --overwrite --yes "+old, exitOK)
		s.expect("counter get n", exitOK, fmt.Sprint(manyCalls))

		upgrade.Features = released
		for i := range s.Len() {
			s.Stop(i)
			s.Restart(i)
			s.Settle()
		}
		s.expect("upgrade finalize --yes", exitOK)
		s.addOnce(0, 2*manyCalls)
		s.expect("snapshot save --type counter "+mixed, exitOK, "\n@outcome", "counter@outcome")
		s.expect("snapshot save --type kv --overwrite "+old, exitOK)
		s.expect("snapshot verify --format json "+old, exitOK, `"types": []`)

		s = &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1})}
		s.expect("snapshot restore "+mixed+" counter n", exitOK, "1 key restored", "outcome records restored")
		s.expect("snapshot restore "+mixed+" counter n", exitOK, "\n1 key had the same state")
		s.addOnce(0, 2*manyCalls)
	})
}

// Chainmail 0.1.0 has left the records out of a snapshot of one type.
func TestSnapshotWithoutItsRecordsIsNoSuccess(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		until := due.WallOf(time.Now().Add(time.Minute))
		pages := map[string][]byte{"v": []byte("value"), dedup.MovedPage: until.Append(until.Append(nil))}
		file := filepath.Join(t.TempDir(), "kv.snap")
		err := disk.Replace(file, func(f *os.File) error {
			w := snapshot.NewWriter(f, snapshot.Head{ID: "id", SavedTypes: []string{"kv"}}, nil)
			page := snapshot.Page{}
			page.Keys = []snapshot.Key{{Type: "kv", Key: "k", Pages: pages}}
			return errors.Join(w.Write(&page), w.Close())
		})
		if err != nil {
			t.Fatal(err)
		}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1})}
		s.expect("snapshot verify "+file, exitFailed, "lacks some outcomes")
		s.expect("snapshot restore "+file, exitFailed, "1 key restored", "lacks some outcomes")
		s.expect("kv get k", exitOK, "value")
		time.Sleep(time.Minute) // the missing outcomes expire
		s.expect("snapshot verify "+file, exitOK)
	})
}

// A restored run that is resumed repeats a step with the same StepID. The restore has undone that step's call, so it runs again.
func TestRestoredRunRepeatsItsUndoneCall(t *testing.T) {
	var s *scene
	add := func(ctx workflow.Context, key string, amount int64) error {
		_, err := workflow.Step(ctx, key, func(ctx context.Context) (int64, error) {
			return s.Any().Counter().Add(ctx, key, amount, rpc.WithIdempotencyKey(workflow.StepID(ctx)))
		})
		return err
	}
	transfer := workflow.New("transfer", func(ctx workflow.Context, amount int64) (int64, error) {
		err := add(ctx, "from", -amount)
		workflow.Sleep(ctx, "wait", 2*time.Second)
		return amount, errors.Join(err, add(ctx, "to", amount))
	}, workflow.Options{})
	testenv.VirtualTime(t, func(t *testing.T) {
		s = &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{transfer}})}
		s.expect("counter add to 100", exitOK)
		if err := transfer.Start(t.Context(), s, "run", 23); err != nil {
			t.Fatal(err)
		}
		s.Skip(0)
		file := filepath.Join(t.TempDir(), "snapshot")
		s.expect("snapshot save "+file, exitOK)
		s.Skip(2 * time.Second)
		s.expect("counter get to", exitOK, "123")
		s.expect("snapshot restore --overwrite --yes "+file, exitOK, "2 keys restored", "1 run paused", "cluster workflow resume")
		s.Skip(2 * time.Second)
		s.expect("counter get to", exitOK, "100")
		s.expect("workflow resume transfer run", exitOK)
		s.Skip(0)
		s.expect("counter get to", exitOK, "123")
	})
}
