package raftstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/internal/disk"
	"chainmail/internal/test/testenv"
)

// persistentState is what a Raft node must not forget.
type persistentState struct {
	term, vote uint64
	candidate  string
	logs       []raft.Log
}

func readKept(t *testing.T, s *Stores) (k persistentState) {
	t.Helper()
	var err error
	must := func() {
		if err != nil {
			t.Fatal(err)
		}
	}
	k.term, err = s.Stable.GetUint64([]byte("CurrentTerm"))
	must()
	k.vote, err = s.Stable.GetUint64([]byte("LastVoteTerm"))
	must()
	c, err := s.Stable.Get([]byte("LastVoteCand"))
	must()
	k.candidate = string(c)
	first, err := s.Log.FirstIndex()
	must()
	last, err := s.Log.LastIndex()
	must()
	for i := first; i <= last; i++ {
		var l raft.Log
		err = s.Log.GetLog(i, &l)
		must()
		k.logs = append(k.logs, l)
	}
	return k
}

// wholeLog returns the bytes of a closed log, and its content.
func wholeLog(t *testing.T) ([]byte, persistentState) {
	t.Helper()
	dir := t.TempDir()
	s, err := Open(dir, "a", hclog.NewNullLogger(), nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= 200; i++ {
		b, err := command.Encode(membership.Command{Limits: &membership.LimitsCommand{Limits: membership.Limits{Rate: int64(i)}}})
		if err != nil {
			t.Fatal(err)
		}
		err = errors.Join(s.Stable.SetUint64([]byte("CurrentTerm"), 1+i/10),
			s.Stable.SetUint64([]byte("LastVoteTerm"), 1+i/10), s.Stable.Set([]byte("LastVoteCand"), []byte("b:1")),
			s.Log.StoreLog(&raft.Log{Index: i, Term: 1 + i/10, Type: raft.LogCommand, Data: b}))
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Log.DeleteRange(181, 200); err != nil { // pages that are free
		t.Fatal(err)
	}
	k := readKept(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(filepath.Join(dir, File))
	if err != nil {
		t.Fatal(err)
	}
	return raw, k
}

// tryLog opens a log that may be damaged. It must either be refused and left unchanged, or have its
// full content.
func tryLog(t *testing.T, what string, raw []byte, want persistentState) (refused bool) {
	t.Helper()
	dir := t.TempDir()
	path := filepath.Join(dir, File)
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := Open(dir, "a", hclog.NewNullLogger(), nil, nil)
	if err == nil {
		defer s.Close()
		if have := readKept(t, s); !reflect.DeepEqual(have, want) {
			t.Errorf("%s: opened with term %d, vote %d and %d entries, or others; it held %d, %d and %d",
				what, have.term, have.vote, len(have.logs), want.term, want.vote, len(want.logs))
		}
		return false
	}
	for _, word := range []string{"store is damaged", path, "member a", "leave the other files"} {
		if !strings.Contains(err.Error(), word) && !errors.Is(err, membership.ErrVersion) {
			t.Errorf("%s: the error does not say %q: %v", what, word, err)
		}
	}
	if have, _ := os.ReadFile(path); !bytes.Equal(have, raw) && errors.Is(err, disk.ErrDamaged) && !strings.Contains(err.Error(), "entry") {
		t.Errorf("%s: the file was changed", what)
	}
	return true
}

// A log that was cut short, overwritten or emptied must be refused, because it may have forgotten a
// vote or an entry.
func TestDamagedLog(t *testing.T) {
	raw, want := wholeLog(t)
	if tryLog(t, "whole", raw, want) {
		t.Error("a whole log is refused")
	}
	page := os.Getpagesize()
	r := rand.New(rand.NewPCG(1, 2))
	garbage := slices.Clone(raw)
	for i := range page {
		garbage[i] = byte(r.Uint32())
	}
	second := slices.Clone(raw)
	clear(second[page : 2*page])
	for what, b := range map[string][]byte{
		"half": raw[:len(raw)/2], "first page": raw[:page], "empty": {},
		"head is zeros": append(make([]byte, page), raw[page:]...), "head is garbage": garbage,
		"second meta page is zeros": second, "zeros": make([]byte, len(raw)),
	} {
		if !tryLog(t, what, b, want) {
			t.Errorf("%s: it is not refused", what)
		}
	}
	for at := 0; at < len(raw); at += page { // whatever is cut off
		tryLog(t, fmt.Sprintf("cut to %d of %d", at, len(raw)), raw[:at], want)
	}
}

// A bit that is flipped anywhere in the file must be detected, unless that part is unused. Pointers
// to pages are left out. A wrong pointer may lead to an older tree, which is complete and has valid
// checksums.
func TestFlippedLog(t *testing.T) {
	testenv.SkipIfShort(t)
	raw, want := wholeLog(t)
	r := rand.New(rand.NewPCG(1, 3))
	page := os.Getpagesize()
	var parts [3][]int // bytes of meta pages, of the heads and elements of pages, and all others that are not zero
	for at, b := range raw {
		switch p := raw[at/page*page : (at/page+1)*page]; {
		case isPointer(p, at%page):
		case at < 2*page && at%page < 128:
			parts[0] = append(parts[0], at)
		case at%page < 16+16*int(binary.NativeEndian.Uint16(p[10:])):
			parts[1] = append(parts[1], at)
		case b != 0:
			parts[2] = append(parts[2], at)
		}
	}
	for i, part := range parts {
		refused := 0
		flips := testenv.ByTier(100, 100, 300)
		for range flips {
			at := part[r.IntN(len(part))]
			b := slices.Clone(raw)
			b[at] ^= 1 << r.IntN(8)
			if tryLog(t, fmt.Sprintf("byte %d of page %d is %x, was %x", at%page, at/page, b[at], raw[at]), b, want) {
				refused++
			}
		}
		if refused < flips/20 {
			t.Errorf("part %d: %d of %d flips were refused", i, refused, flips)
		}
	}
}

// The checksum of an entry detects a change that a CRC-32C would miss.
func TestChecksumsOfEntries(t *testing.T) {
	path := filepath.Join(t.TempDir(), File)
	s, err := OpenBolt(path)
	if err != nil {
		t.Fatal(err)
	}
	data := bytes.Repeat([]byte("entry "), 20)
	if err := s.StoreLog(&raft.Log{Index: 2, Term: 1, Type: raft.LogCommand, Data: data}); err != nil {
		t.Fatal(err)
	}
	var l raft.Log
	if err := s.GetLog(2, &l); err != nil || !bytes.Equal(l.Data, data) || l.Extensions != nil {
		t.Errorf("got entry %+v, %v; want data %q", l, err, data)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	db, err := bbolt.Open(path, 0o600, disk.BoltOptions())
	if err != nil {
		t.Fatal(err)
	}
	other := bytes.Clone(data)
	for i, b := range binary.LittleEndian.AppendUint64(nil, crc32.Castagnoli<<1|1) { // the polynomial itself changes no CRC
		other[50+i] ^= b
	}
	swap := func(b []byte) []byte { return bytes.Replace(b, data, other, 1) }
	if err := errors.Join(edited(db, bucketLogs, 2, swap), db.Close()); err != nil {
		t.Fatal(err)
	}
	if s, err = OpenBolt(path); err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if crc32.Checksum(data, castagnoli) != crc32.Checksum(other, castagnoli) {
		t.Error("a CRC-32C finds the change, so it tests nothing")
	}
	if err := s.GetLog(2, &l); !errors.Is(err, disk.ErrDamaged) {
		t.Errorf("a changed entry is read: %v", err)
	}
}

// isPointer reports whether a byte of a page belongs to a page number: in a branch's elements, and
// in the roots of buckets.
func isPointer(page []byte, at int) bool {
	order := binary.NativeEndian
	for i := range int(order.Uint16(page[10:])) {
		e := 16 + 16*i
		from := e + 8
		if leaf := order.Uint16(page[8:]) == 2; leaf && order.Uint32(page[e:]) == 1 {
			from = e + int(order.Uint32(page[e+4:])) + int(order.Uint32(page[e+8:]))
		} else if leaf {
			continue
		}
		if at >= from && at < from+8 {
			return true
		}
	}
	return false
}

// Missing entries, entries of an older program and invalid entries must be reported.
func TestWrongEntries(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, x := range map[string]struct {
		edit func(db *bbolt.DB) error
		want string
	}{
		"one is missing": {func(db *bbolt.DB) error { return edited(db, "logs", 100, func([]byte) []byte { return nil }) },
			"entry 101 follows entry 99"},
		"one is another's": {func(db *bbolt.DB) error {
			return edited(db, "logs", 100, func(b []byte) []byte { return bytes.Replace(b, []byte("rate"), []byte("Rate"), 1) })
		}, "entry 100"},
		"one is no entry": {func(db *bbolt.DB) error { return edited(db, "logs", 100, func([]byte) []byte { return []byte("x") }) },
			"entry 100"},
		"the term is lower": {func(db *bbolt.DB) error {
			return edited(db, "conf", 0, func([]byte) []byte { return withSum([]byte(CurrentTerm), make([]byte, 8)) })
		}, "in term 0"},
		"a bucket is gone": {func(db *bbolt.DB) error {
			return db.Update(func(tx *bbolt.Tx) error { return tx.DeleteBucket([]byte("conf")) })
		}, `only the buckets ["logs"]`},
	} {
		raw, want := wholeLog(t)
		path := filepath.Join(t.TempDir(), File)
		if err := os.WriteFile(path, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		db, err := bbolt.Open(path, 0o600, disk.BoltOptions())
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(x.edit(db), db.Close()); err != nil {
			t.Fatal(err)
		}
		if raw, err = os.ReadFile(path); err != nil {
			t.Fatal(err)
		}
		if !tryLog(t, name, raw, want) {
			t.Errorf("%s: it is not refused", name)
		}
		if _, err := Open(filepath.Dir(path), "a", hclog.NewNullLogger(), nil, nil); err == nil ||
			!strings.Contains(err.Error(), x.want) {
			t.Errorf("%s: the error does not say %q: %v", name, x.want, err)
		}
	}
}

// edited changes an entry of the log, or the term. nil deletes it.
func edited(db *bbolt.DB, bucket string, index uint64, change func([]byte) []byte) error {
	key := []byte(CurrentTerm)
	if bucket == bucketLogs {
		key = binary.BigEndian.AppendUint64(nil, index)
	}
	return db.Update(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte(bucket))
		if v := change(b.Get(key)); v != nil {
			return b.Put(key, v)
		}
		return b.Delete(key)
	})
}

// The error must mention another process only if that process really has the log open.
func TestOtherLogs(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(dir, "a", hclog.NewNullLogger(), nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	const stop = "another process has it open"
	if _, err := Open(dir, "a", hclog.NewNullLogger(), nil, nil); err == nil ||
		!strings.Contains(err.Error(), stop) || errors.Is(err, disk.ErrDamaged) {
		t.Errorf("opened twice: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	foreign := t.TempDir()
	db, err := bbolt.Open(filepath.Join(foreign, File), 0o600, &bbolt.Options{NoFreelistSync: true})
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error { _, err := tx.CreateBucket([]byte("other")); return err })
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(foreign, "a", hclog.NewNullLogger(), nil, nil); err == nil ||
		strings.Contains(err.Error(), stop) || !strings.Contains(err.Error(), "not a store of this program") {
		t.Errorf("a foreign file: %v", err)
	}
	half := t.TempDir() // what a start that was killed left of a new file does no harm
	if err := os.WriteFile(filepath.Join(half, File+".new"), []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}
	if s, err := Open(half, "a", hclog.NewNullLogger(), nil, nil); err != nil {
		t.Error(err)
	} else if err := s.Close(); err != nil {
		t.Error(err)
	}
	if _, err := Open(filepath.Join(dir, File), "a", hclog.NewNullLogger(), nil, nil); err == nil ||
		strings.Contains(err.Error(), stop) {
		t.Errorf("a directory that is a file: %v", err)
	}
}

func TestRepairLogUnits(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		from, to uint64 // entries of the log
		term     uint64 // of all entries
		snap     uint64 // index of the snapshot of term 2; 0: none
		left     uint64 // last index after the repair
	}{
		"no snapshot":               {1, 9, 2, 0, 9},
		"agrees":                    {1, 9, 2, 5, 9},
		"other term":                {1, 9, 3, 5, 0},
		"other term at the end":     {1, 5, 1, 5, 0},
		"log begins after":          {6, 9, 3, 5, 9},
		"log ends before":           {1, 4, 1, 5, 0},
		"empty":                     {1, 0, 0, 5, 0},
		"other term, cut beginning": {4, 9, 3, 5, 0},
	} {
		log, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		for i := x.from; i <= x.to; i++ {
			if err := log.StoreLog(&raft.Log{Index: i, Term: x.term}); err != nil {
				t.Fatal(err)
			}
		}
		if x.snap > 0 {
			sink, err := snaps.Create(1, x.snap, 2, raft.Configuration{}, 1, nil)
			if err != nil {
				t.Fatal(err)
			}
			sink.Close()
		}
		if err := repairLog(log, listed{snaps, x.snap > 0}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if last, err := log.LastIndex(); err != nil || last != x.left {
			t.Errorf("%s: the log ends at %d, not %d; %v", name, last, x.left, err)
		}
	}
}

// TestLogCannotBeWritten has a disk that refuses a write. Raft itself would try again later.
func TestLogCannotBeWritten(t *testing.T) {
	db, err := OpenBolt(filepath.Join(t.TempDir(), File))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(db.StoreLog(&raft.Log{Index: 1, Term: 1}), db.Close()); err != nil || len(db.broken) > 0 {
		t.Fatal(err, len(db.broken))
	}
	for what, err := range map[string]error{"an entry": db.StoreLog(&raft.Log{Index: 2, Term: 1}),
		"a delete": db.DeleteRange(1, 1), "a vote": db.Set([]byte("k"), nil)} {
		if err == nil {
			t.Errorf("%s was written to a closed file", what)
		}
	}
	if len(db.broken) != 1 {
		t.Fatal("nobody is told that writes fail")
	}
}

// listed is a snapshot store that may have none: the one in memory always lists one.
type listed struct {
	raft.SnapshotStore
	any bool
}

func (l listed) List() ([]*raft.SnapshotMeta, error) {
	if !l.any {
		return nil, nil
	}
	return l.SnapshotStore.List()
}
