package inprocess

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator/membership"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

// snapshotSeries saves snapshots through member 0, each based on the previous one.
type snapshotSeries struct {
	*chainmailtest.Cluster
	t     *testing.T
	dir   string
	types []string
	limit int
	last  string // the name of the newest file
	sent  int    // the keys that the member has sent for it
	pages []int  // the same for each page
}

func (s *snapshotSeries) CurrentPlacement(context.Context) (membership.Placement, error) {
	return *member.Of(s.Node(0)).Coordinator.Placement(), nil
}

func (s *snapshotSeries) ReadChanges(ctx context.Context, q snapshot.Query) (snapshot.Page, error) {
	q.Limit = s.limit
	page, err := member.Of(s.Node(0)).Scanner.ReadChanges(ctx, q)
	s.sent += len(page.Keys)
	s.pages = append(s.pages, len(page.Keys))
	return page, err
}

// listed returns what a snapshot must have now, from the listings by name.
func (s *snapshotSeries) listed() (keys []snapshot.Key) {
	for _, typ := range s.types {
		for q, more := (raw.ListQuery{Type: typ, Limit: 1000, Backup: true}), true; more; {
			page := must(member.Of(s.Node(0)).List(s.t.Context(), q))
			for _, x := range page.Items {
				keys = append(keys, snapshot.Key{Type: typ, Key: x.Key, Pages: x.Pages})
				q.After = x.Key
			}
			more = page.More
		}
	}
	slices.SortFunc(keys, snapshot.Compare)
	return keys
}

// save returns the keys of a new snapshot, and how many of them the member has sent.
func (s *snapshotSeries) save(name string, id uint64) (keys []snapshot.Key, sent int) {
	o := snapshot.SaveOptions{ID: name, Only: s.types, BaseFile: s.last}
	if s.last != "" {
		base := must(snapshot.Open(filepath.Join(s.dir, s.last)))
		defer base.Close()
		o.Base = must(base.Index())
	}
	s.sent = 0
	s.pages = nil
	var file bytes.Buffer
	saver := must(snapshot.NewSaver(must(s.CurrentPlacement(s.t.Context())), o))
	must(saver.Save(s.t.Context(), s, id, &file))
	must(0, os.WriteFile(filepath.Join(s.dir, name), file.Bytes(), 0o600))
	s.last = name
	chain := must(snapshot.Open(filepath.Join(s.dir, name)))
	defer chain.Close()
	for k, err := range chain.Keys() {
		keys = append(keys, must(k, err))
	}
	return keys, s.sent
}

// check saves a snapshot of an idle cluster, and compares it with the listings.
func (s *snapshotSeries) check(name string, maxSent int) {
	s.t.Helper()
	got, sent := s.save(name, 0)
	if want := s.listed(); !reflect.DeepEqual(got, want) {
		s.t.Fatalf("%s: got %d keys that differ from the %d listed ones", name, len(got), len(want))
	}
	if sent > maxSent {
		s.t.Errorf("%s: got %d keys from the member, want at most %d", name, sent, maxSent)
	}
}

// checkUnchanged is like check, and also wants a file without keys.
func (s *snapshotSeries) checkUnchanged(name string, maxSent int) {
	s.t.Helper()
	s.check(name, maxSent)
	chain := must(snapshot.Open(filepath.Join(s.dir, name)))
	defer chain.Close()
	if chain.End.Keys > 0 || chain.Bytes >= 64<<10 {
		s.t.Errorf("%s: got %d keys in %d bytes, want none in less than 64 KiB", name, chain.End.Keys, chain.Bytes)
	}
}

// note is a write of a key of the type "note". The text "" deletes it.
type note struct{ Key, Text string }

var (
	notes     = actor.NewType("note", actor.Options[note]{})
	writeNote = actor.Handle(notes, "write", func(ctx context.Context, n *note, text string) (actor.None, error) {
		n.Text = text
		if text == "" {
			actor.Current(ctx).Delete()
		}
		return actor.None{}, nil
	})
	couriers = actor.NewType("courier", actor.Options[struct{}]{})
	// sendNote writes a note with a durable message. During a snapshot, the note first saves its pre-image.
	sendNote = actor.Handle(couriers, "send", func(ctx context.Context, _ *struct{}, n note) (actor.None, error) {
		return actor.None{}, actor.Send(ctx, writeNote, n.Key, n.Text)
	})
)

// Incremental snapshots have the present keys after all kinds of events, and read few others.
func TestIncrementalSnapshots(t *testing.T) {
	testenv.SkipIfShort(t)
	pins := actor.NewType("pin", actor.Options[alarm]{Pinned: true})
	pin := actor.Handle(pins, "set", func(_ context.Context, a *alarm, n int) (int, error) { a.Set = n; return n, nil })
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys, few = 100, 15 // few allows for the buckets that the end of a range cuts
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Types: []actor.Registered{pins, notes, couriers}})
		ctx, values := t.Context(), kv.New(c)
		s := &snapshotSeries{Cluster: c, t: t, dir: t.TempDir(), types: []string{"counter"}, limit: 20}
		for i := range keys {
			must(values.Put(ctx, fmt.Sprint(i), []byte("first")))
		}
		for i := range 2 {
			must(pin.Ask(ctx, c, "k@"+c.Node(i).ID(), 1))
		}
		must(writeNote.Ask(ctx, c, "changed", "first"))
		must(writeNote.Ask(ctx, c, "deleted", "first"))
		s.check("another type", 0)
		s.types = []string{"kv", "note", "pin"}
		s.check("more types", keys+4)
		s.checkUnchanged("nothing", 1)
		c.Restart(1)
		for i := range keys {
			_, _, err := values.Get(ctx, fmt.Sprint(i))
			must(0, err)
		}
		s.checkUnchanged("reads after a restart", keys+4)

		must(values.Put(ctx, "0", []byte("second"), kv.WithTTL(time.Second)))
		must(values.Delete(ctx, "1"))
		must(pin.Ask(ctx, c, "k@"+c.Node(1).ID(), 2))
		s.check("writes", 3)
		time.Sleep(time.Second)
		s.check("expiry", 1)

		before := s.listed()
		id := must(member.Of(c.Any()).BeginSnapshot(ctx))
		c.Settle()
		for _, n := range []note{{"changed", "second"}, {"new", "second"}, {"deleted", ""}} {
			must(sendNote.Ask(ctx, c, "c", n))
		}
		time.Sleep(10 * time.Second) // the keys drop their cursors, and then stay as they are
		if got, _ := s.save("pre-images", id); !reflect.DeepEqual(got, before) {
			t.Errorf("got %v, want the pre-images: %v", got, before)
		}
		must(0, member.Of(c.Any()).EndSnapshot(ctx, id))
		s.check("after pre-images", 4)

		c.Change(1, 3)
		s.checkUnchanged("another ring", few)
		co := c.Any().Coordinator()
		change := must(co.Submit(ctx, admin.ChangeRequest{Replicas: []admin.Count{{Type: "kv", Replicas: 4}}}))
		must(co.Wait(ctx, change.ID))
		s.checkUnchanged("another replica count", few)

		c.Kill(2)
		s.types = []string{"kv"} // pinned keys need all members
		s.check("a member is down", keys)
	})
}

// Only the buckets that must be read count toward the size of a page.
func TestPagesOfIncrementalSnapshots(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys, limit = 200, 10
		c := chainmailtest.New(t, chainmailtest.Options{})
		s := &snapshotSeries{Cluster: c, t: t, dir: t.TempDir(), types: []string{"kv"}, limit: limit}
		for _, x := range []struct {
			name              string
			changed, maxPages int
		}{{"full", keys, keys}, {"nothing", 0, 2}, {"few", limit / 2, 2}, {"all", keys, keys/limit + 5}} {
			for i := range x.changed {
				must(kv.New(c).Put(t.Context(), fmt.Sprint(i), []byte(x.name)))
			}
			c.Settle()
			s.check(x.name, x.changed+1)
			if len(s.pages) > x.maxPages || slices.Max(s.pages) > limit+1 { // a page ends with a range of tokens
				t.Errorf("%s: got pages of %v keys, want at most %d of about %d", x.name, s.pages, x.maxPages, limit)
			}
		}
	})
}

// finalizingSource finalizes the upgrade after the first page.
type finalizingSource struct{ *snapshotSeries }

func (s finalizingSource) ReadChanges(ctx context.Context, q snapshot.Query) (snapshot.Page, error) {
	if len(s.pages) == 1 {
		must(member.Of(s.Node(0)).Coordinator.FinalizeUpgrade(ctx))
		s.Settle()
	}
	return s.snapshotSeries.ReadChanges(ctx, q)
}

// Before upgrade.PackedSums, members end the pages themselves, and the files have no index.
func TestIncrementalSnapshotsAcrossAnUpgrade(t *testing.T) {
	testenv.SkipIfRace(t) // it changes upgrade.Features while members run
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	upgrade.Features = released[:upgrade.PackedSums]
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys, limit = 60, 10
		c := chainmailtest.New(t, chainmailtest.Options{})
		s := &snapshotSeries{Cluster: c, t: t, dir: t.TempDir(), types: []string{"kv"}, limit: limit}
		change := func(name string, n int) {
			for i := range n {
				must(kv.New(c).Put(t.Context(), fmt.Sprint(i), []byte(name)))
			}
			must(kv.New(c).Delete(t.Context(), "0"))
			c.Settle()
			s.check(name, n)
			if len(s.pages) > 2*keys/limit {
				t.Errorf("%s: got pages of %v keys, want each to cover about %d", name, s.pages, limit)
			}
		}
		change("full", keys)
		change("few", 5)

		upgrade.Features = released
		for i := range c.Len() {
			c.Stop(i)
			c.Restart(i)
			c.Settle()
		}
		base := must(snapshot.Open(filepath.Join(s.dir, s.last)))
		defer base.Close()
		saver := must(snapshot.NewSaver(must(s.CurrentPlacement(t.Context())), snapshot.SaveOptions{Only: s.types, Base: must(base.Index())}))
		s.pages = nil
		if _, err := saver.Save(t.Context(), finalizingSource{s}, 0, io.Discard); !errors.Is(err, snapshot.ErrFinalized) {
			t.Fatalf("got %v, want %v", err, snapshot.ErrFinalized)
		}
		s.last = ""
		change("full again", keys)
		change("few again", 5)
	})
}

// A key that comes and goes leaves the sum of its bucket as it was. Its pre-image must be saved
// nevertheless, and must not outlive that snapshot.
func TestPreImageOfCollectedKey(t *testing.T) {
	bucketOf := func(name string) snapshot.Bucket {
		return snapshot.BucketOf(snapshot.Token(snapshot.Key{Type: "note", Key: name}))
	}
	var resident, visitor string // two keys of one bucket
	for seen := map[snapshot.Bucket]string{}; resident == ""; {
		visitor = fmt.Sprint(len(seen))
		resident = seen[bucketOf(visitor)]
		seen[bucketOf(visitor)] = visitor
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{notes, couriers}})
		ctx := t.Context()
		s := &snapshotSeries{Cluster: c, t: t, dir: t.TempDir(), types: []string{"note"}}
		must(writeNote.Ask(ctx, c, resident, "stays"))
		s.check("base", 1)

		must(writeNote.Ask(ctx, c, visitor, "goes"))
		want := s.listed()
		id := must(member.Of(c.Any()).BeginSnapshot(ctx))
		c.Settle()
		must(sendNote.Ask(ctx, c, "c", note{Key: visitor}))
		time.Sleep(7 * time.Minute) // the idle activation ends, and then the tombstone is collected
		if got, sent := s.save("collected", id); !reflect.DeepEqual(got, want) || sent != 1 {
			t.Errorf("got %v, of which %d were sent, want %v and 1", got, sent, want)
		}
		must(0, member.Of(c.Any()).EndSnapshot(ctx, id))
		s.check("next", 1)
	})
}

// States that are much larger than the average end a page early, and none is lost there.
func TestSnapshotOfLargeStates(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{notes, couriers}})
		ctx := t.Context()
		s := &snapshotSeries{Cluster: c, t: t, dir: t.TempDir(), types: []string{notes.Name()}}
		var keys []snapshot.Key
		for i := range 2500 {
			keys = append(keys, snapshot.Key{Type: notes.Name(), Key: fmt.Sprint(i)})
		}
		slices.SortFunc(keys, snapshot.Compare)
		sizes := slices.Concat(slices.Repeat([]int{200 << 10}, 50), slices.Repeat([]int{1 << 20}, 10),
			make([]int, len(keys)))
		for i, k := range keys {
			must(writeNote.Ask(ctx, c, k.Key, strings.Repeat("x", sizes[i]+1)))
		}
		s.check("full", len(keys))
		s.checkUnchanged("nothing", 10)
		before := s.listed()
		id := must(member.Of(c.Any()).BeginSnapshot(ctx))
		c.Settle()
		for _, k := range keys[50:60] {
			must(sendNote.Ask(ctx, c, "c", note{Key: k.Key, Text: "short"})) // a message needs a pre-image
		}
		time.Sleep(time.Minute)
		if reflect.DeepEqual(s.listed(), before) {
			t.Fatal("the messages have changed nothing")
		}
		if got, _ := s.save("pre-images", id); !reflect.DeepEqual(got, before) {
			t.Errorf("got %d keys that differ from the %d at the beginning", len(got), len(before))
		}
	})
}
