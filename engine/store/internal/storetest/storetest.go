// Package storetest has the contract of a store as a test. Every kind of store runs it.
package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/ring"
)

// Open is a function that opens the backend under test. Each call must open the same directory or
// database, so that tests can check what survives a restart.
type Open func(o store.Owner) (store.Backend, error)

// Store opens the backend under test, and returns a store with one shard on top of it, for the
// member o.
func (open Open) Store(o store.Owner) (*store.Store, store.Start, error) {
	b, err := open(o)
	if err != nil {
		return nil, store.Start{}, err
	}
	return store.Open(context.Background(), b, o, 1)
}

// Must opens the store under test for the default test member, or fails the test. It closes the
// store at the end of the test.
func (open Open) Must(t testing.TB) (*store.Store, store.Start) {
	t.Helper()
	s, start, err := open.Store(Owner)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s, start
}

// Owner is the member that the tests open stores for.
var Owner = store.Owner{ClusterName: "test", Member: "a"}

// Run runs the tests that every store backend must pass. For each test it calls fresh, which
// returns the opener of a new, empty backend.
func Run(t *testing.T, fresh func(t *testing.T) Open) {
	for _, c := range []struct {
		name string
		f    func(*testing.T, Open)
	}{
		{"identity", identity}, {"cluster", cluster}, {"placement", placementIsKept}, {"changes", changes},
		{"sizes", sizes}, {"spools", spools}, {"archive", archive}, {"drained", drained}, {"closed", closed},
	} {
		t.Run(c.name, func(t *testing.T) { c.f(t, fresh(t)) })
	}
}

// again closes a store and reopens it.
func again(t *testing.T, open Open, s *store.Store) (*store.Store, store.Start) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return open.Must(t)
}

func apply(t testing.TB, s *store.Store, puts ...protocol.Put) {
	t.Helper()
	if err := s.Apply(context.Background(), puts, nil); err != nil {
		t.Fatal(err)
	}
}

func identity(t *testing.T, open Open) {
	s, first := open.Must(t)
	if first.Incarnation == 0 || first.Boot != 1 || first.Saved != (protocol.Saved{}) {
		t.Fatalf("a new store gives %+v", first)
	}
	if _, _, err := open.Store(Owner); !errors.Is(err, store.ErrInUse) {
		t.Errorf("a second opener gets %v", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	for _, o := range []store.Owner{{ClusterName: "test", Member: "b"}, {ClusterName: "other", Member: "a"}} {
		if _, _, err := open.Store(o); !errors.Is(err, store.ErrIdentity) || !strings.Contains(err.Error(), o.Member) {
			t.Errorf("%s gets %v", o, err)
		}
	}
	if len(first.Starts) != 1 || first.Starts[0] == 0 {
		t.Errorf("the first start has the numbers %x", first.Starts)
	}
	known := first.Starts
	for boot := first.Boot + 1; boot < 4; boot++ {
		s, start := open.Must(t)
		if start.Incarnation != first.Incarnation || start.Boot != boot {
			t.Errorf("opened again: incarnation %x (was %x), boot %d, want %d", start.Incarnation, first.Incarnation, start.Boot, boot)
		}
		if n := len(known); len(start.Starts) != n+1 || !slices.Equal(start.Starts[:n], known) || slices.Contains(known, start.Starts[n]) {
			t.Errorf("opened again: starts %x after %x", start.Starts, known)
		}
		known = start.Starts
		if boot == 3 { // starts before the one that the Raft log lists are no longer needed
			self := protocol.MemberInfo{ID: Owner.Member, Incarnation: start.Incarnation, Start: known[1]}
			if err := s.Apply(context.Background(), nil, &protocol.Placement{Members: []protocol.MemberInfo{self}}); err != nil {
				t.Fatal(err)
			}
			known = known[1:]
		}
		s.Close()
	}
	s, last := open.Must(t)
	if n := len(known); len(last.Starts) != n+1 || !slices.Equal(last.Starts[:n], known) {
		t.Errorf("starts %x, where the placement lists the first of %x", last.Starts, known)
	}
	s.Close()
}

func cluster(t *testing.T, open Open) {
	s, _ := open.Must(t)
	for range 2 {
		if err := s.Bind(context.Background(), "one"); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Bind(context.Background(), "two"); !errors.Is(err, store.ErrIdentity) {
		t.Errorf("another cluster gets %v", err)
	}
	s, start := again(t, open, s)
	if start.ClusterID != "one" {
		t.Errorf("got cluster ID %q after a restart, want %q", start.ClusterID, "one")
	}
	if err := s.Bind(context.Background(), "two"); !errors.Is(err, store.ErrIdentity) {
		t.Errorf("another cluster gets %v after a restart", err)
	}
	if err := s.Bind(context.Background(), "one"); err != nil {
		t.Error(err)
	}
}

func placementIsKept(t *testing.T, open Open) {
	s, _ := open.Must(t)
	v := &protocol.Placement{Revision: 7, Version: 5, Stage: protocol.Switch, Base: []ring.Member{{ID: "a", Weight: 1}},
		Members: []protocol.MemberInfo{{ID: "a", Incarnation: 1 << 63}}, Replicas: map[string]int{"": 3}}
	if err := s.Apply(context.Background(), nil, v); err != nil {
		t.Fatal(err)
	}
	apply(t, s, Model{}.Put(Copy("k", "", 1))) // leaves the placement alone
	s, start := again(t, open, s)
	if !reflect.DeepEqual(start.Saved.Placement, v) {
		t.Errorf("%+v", start.Saved.Placement)
	}
	w := *v
	w.Revision = 8
	if err := s.Apply(context.Background(), nil, &w); err != nil {
		t.Fatal(err)
	}
	_, start = again(t, open, s)
	if !reflect.DeepEqual(start.Saved.Placement, &w) || !start.Saved.HasCopies {
		t.Errorf("%+v", start.Saved)
	}
}

// changes tests that random writes can be read back, both at once and after the store is reopened.
func changes(t *testing.T, open Open) {
	s, _ := open.Must(t)
	want := Model{}
	r := rand.New(rand.NewPCG(1, 1))
	for round := range uint64(60) {
		puts := want.RandomPuts(r, round+1)
		if round%5 >= 3 { // two in a row, in which some keys change twice
			puts = append(puts, want.RandomPuts(r, round+1)...)
		}
		puts[0].Seq = round + 1
		apply(t, s, puts...)
		if s.Written(0) != round+1 {
			t.Fatalf("got Written %d, want %d", s.Written(0), round+1)
		}
		if round%7 == 0 {
			s, _ = again(t, open, s)
		}
		if err := want.Diff(s); err != nil {
			t.Fatalf("after change %d: %v", round, err)
		}
	}
	if _, start := again(t, open, s); !start.Saved.HasCopies || start.Saved.Uptime < 59 {
		t.Errorf("got %+v, want copies and the uptime of the last change", start.Saved)
	}
}

// sizes tests that the store keeps extreme data intact: a batch of many keys, a page of 1 MiB, and
// names and data with any bytes.
func sizes(t *testing.T, open Open) {
	s, _ := open.Must(t)
	want := Model{}
	for round := range uint64(2) {
		var puts []protocol.Put
		for i := range 600 {
			puts = append(puts, want.Put(Copy(fmt.Sprint("key", i), fmt.Sprint(round, i), round+1)))
		}
		large := Copy(strings.Repeat("\x01", 512), strings.Repeat("\x00\xff'\\", 1<<18), round+1)
		large.Pages = append(large.Pages, Page(strings.Repeat("w", 200), "", large.Meta.Stamp))
		apply(t, s, append(puts, want.Put(large))...)
	}
	s, _ = again(t, open, s)
	if err := want.Diff(s); err != nil {
		t.Fatal(err)
	}
}

// Ingest adds new copies to a store with one shard as a bulk copy does, in parts of the given length.
func Ingest(s *store.Store, puts []protocol.Put, length int) error {
	if err := Spool(s, puts, length); err != nil {
		return err
	}
	return s.Ingest(context.Background(), []int{0})
}

// Spool is like Ingest, but ends when the spool is sealed.
func Spool(s *store.Store, puts []protocol.Put, length int) error {
	slices.SortStableFunc(puts, func(a, b protocol.Put) int { return cmp.Compare(a.Key.Token(), b.Key.Token()) })
	for part := range slices.Chunk(puts, length) {
		if _, err := s.Spool(context.Background(), 0, part, func() {}); err != nil {
			return err
		}
	}
	_, err := s.Seal(context.Background(), 0, func() {})
	return err
}

// spools tests that a small and a large spool have the same effect as writes, and none before their
// ingestion. Other writes go on meanwhile.
func spools(t *testing.T, open Open) {
	s, _ := open.Must(t)
	want := Model{}
	r := rand.New(rand.NewPCG(1, 2))
	for round, copies := range []int{3, 100} {
		spooled := Model{}
		var puts []protocol.Put
		for i := range copies {
			c := Copy(fmt.Sprint(round, "/", i), "", 1)
			c.Pages = randomPages(r, protocol.Pages{}, c.Meta.Stamp)
			puts = append(puts, spooled.Put(c))
		}
		if err := Spool(s, puts, 7); err != nil {
			t.Fatal(err)
		}
		apply(t, s, want.RandomPuts(r, uint64(round+1))...)
		if err := want.Diff(s); err != nil {
			t.Fatalf("with %d spooled copies: %v", copies, err)
		}
		maps.Copy(want, spooled)
		if err := cmp.Or(s.Ingest(context.Background(), []int{0}), want.Diff(s)); err != nil {
			t.Fatalf("with %d ingested copies: %v", copies, err)
		}
	}
	if err := Spool(s, []protocol.Put{Model{}.Put(Copy("unused", strings.Repeat("x", 300<<10), 1))}, 1); err != nil {
		t.Fatal(err)
	}
	s, _ = again(t, open, s)
	if err := want.Diff(s); err != nil {
		t.Fatalf("after a restart: %v", err)
	}
}

// archive tests, twice in a row, that an archived store reopens empty and as a new incarnation,
// and accepts writes again. It then deletes the archive.
func archive(t *testing.T, open Open) {
	s, start := open.Must(t)
	for i := range uint64(2) {
		apply(t, s, Model{}.Put(Copy("a", "x", 1)))
		if err := s.Bind(context.Background(), fmt.Sprint("cluster ", i)); err != nil {
			t.Fatal(err)
		}
		if err := s.Archive(context.Background()); err != nil {
			t.Fatal(err)
		}
		before := start
		s, start = open.Must(t)
		if start.Incarnation == before.Incarnation || start.Boot != 1 || len(start.Starts) != 1 ||
			start.Saved != (protocol.Saved{}) {
			t.Errorf("after %+v was put away there is %+v", before, start)
		}
	}
	if bytes, err := s.ArchiveBytes(t.Context()); bytes == 0 || err != nil {
		t.Errorf("got an archive of %d bytes and %v, want some bytes", bytes, err)
	}
	// The second deletion finds no archive, and must succeed too.
	for range 2 {
		err := s.DeleteArchive(t.Context())
		if bytes, sizeErr := s.ArchiveBytes(t.Context()); bytes != 0 || errors.Join(err, sizeErr) != nil {
			t.Errorf("got an archive of %d bytes after its deletion, and the errors %v and %v", bytes, err, sizeErr)
		}
	}
	// A store without copies must not take the place of an archive.
	if err := s.Archive(t.Context()); err != nil {
		t.Fatal(err)
	}
	s, next := open.Must(t)
	if bytes, err := s.ArchiveBytes(t.Context()); bytes != 0 || err != nil || next.Incarnation == start.Incarnation {
		t.Errorf("got an archive of %d bytes, %v and %+v, want no archive and a new incarnation", bytes, err, next)
	}
	// Neither must one that was declared lost, or it would be deleted.
	apply(t, s, Model{}.Put(Copy("a", "x", 1)))
	if err := errors.Join(s.MarkLost(t.Context()), s.Close()); err != nil {
		t.Fatal(err)
	}
	s, _ = open.Must(t)
	if err := s.Archive(t.Context()); err != nil {
		t.Fatal(err)
	}
	s, next = open.Must(t)
	if bytes, err := s.ArchiveBytes(t.Context()); bytes != 0 || err != nil || next.IsLost {
		t.Errorf("got an archive of %d bytes, %v and %+v, want no archive and a new store", bytes, err, next)
	}
	apply(t, s, Model{}.Put(Copy("a", "x", 1)))
}

// drained tests that only a drained store loses its copies, and that it stays retired.
func drained(t *testing.T, open Open) {
	s, first := open.Must(t)
	stored := Copy("a", "x", 1)
	apply(t, s, Model{}.Put(stored))
	for _, reason := range []store.Retirement{"", store.Removed, store.Replaced, store.Drained, store.Drained} {
		if err := errors.Join(s.Retire(t.Context(), reason), s.DeleteIfDrained(t.Context()), s.Close()); err != nil {
			t.Fatal(err)
		}
		var start store.Start
		s, start = open.Must(t)
		if start.Incarnation != first.Incarnation || start.Retired != reason {
			t.Errorf("got %+v, want incarnation %d, retired as %q", start.Identity, first.Incarnation, reason)
		}
		got, err := s.Get(stored.Key)
		wantDeleted := reason == store.Drained
		if isDeleted := got.Meta.Stamp.IsZero(); isDeleted != wantDeleted || err != nil {
			t.Errorf("retired as %q: got deleted %v, %v, want %v", reason, isDeleted, err, wantDeleted)
		}
	}
}

func closed(t *testing.T, open Open) {
	s, _ := open.Must(t)
	for range 2 {
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Apply(context.Background(), []protocol.Put{{Key: protocol.Key{Type: "kv", Name: "a"}}},
		nil); !errors.Is(err, store.ErrClosed) {
		t.Errorf("a closed store answers %v", err)
	}
	if _, err := s.Get(protocol.Key{Type: "kv", Name: "a"}); !errors.Is(err, store.ErrClosed) {
		t.Errorf("a closed store answers %v", err)
	}
	if err := s.Bind(context.Background(), "x"); !errors.Is(err, store.ErrClosed) {
		t.Errorf("a closed store answers %v", err)
	}
}
