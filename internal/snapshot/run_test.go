package snapshot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

var sampleRun = savedRun{Run{RunID{5, "t@outcome"}, [16]byte{1}}, []part{
	{Span: Span{0, 3}, digest: protocol.Sum{1, 2}, expires: 9, records: 4, file: 1},
	{Span: Span{4, 1 << 63}, digest: protocol.Sum{3, 4}, records: 1},
}}

// busyModel is a Source whose actors have records. Pages end at any key, and any run may come with its bucket.
type busyModel struct {
	*model
	stored   map[protocol.Key]Key // it has expired records too
	now      uint64
	nextID   int
	maxParts int
	pageKeys int // the most that a page covers

	isFlaky    bool // some runs are not listed, and some digests and fingerprints are missing
	read, sent int  // records, for the last snapshot
}

func newBusyModel(t *testing.T, seed uint64) *busyModel {
	m := &busyModel{model: newModel(t, upgrade.PartialBuckets), stored: map[protocol.Key]Key{}, now: 1,
		maxParts: maxIndexParts, pageKeys: 4096}
	m.rand = rand.New(rand.NewPCG(seed, 0))
	return m
}

// store writes a key, or deletes one without pages.
func (m *busyModel) store(k Key) {
	m.stored[Position(k).Key] = k
	m.writes[BucketOf(Token(k))]++
}

// addBatch writes n records of an actor.
func (m *busyModel) addBatch(actor string, batch uint64, n int, expires uint64) {
	for range n {
		m.nextID++
		k := protocol.Key{Type: "t", Name: actor}.Record(fmt.Sprintf("%016x%06x", m.rand.Uint64(), m.nextID))
		m.store(Key{Type: k.Type, Key: k.Name, Pages: map[string][]byte{"outcome": fmt.Append(nil, m.nextID),
			"removals": binenc.AppendNumber(nil, batch), protocol.ExpiryPage: due.Wall(expires).Append(nil)}})
	}
}

func expiryOf(k Key) uint64 { return uint64(due.WallIn(k.Pages[protocol.ExpiryPage])) }

// keys returns what a snapshot must have now.
func (m *busyModel) keys() []Key {
	isGone := func(k Key) bool { return len(k.Pages) == 0 || expiryOf(k) != 0 && expiryOf(k) <= m.now }
	return slices.SortedFunc(slices.Values(slices.DeleteFunc(slices.Collect(maps.Values(m.stored)), isGone)), Compare)
}

func (m *busyModel) fails() bool { return m.isFlaky && m.rand.IntN(12) == 0 }

func cursorAt(p protocol.Position) raw.SnapshotCursor {
	return raw.SnapshotCursor{Token: p.At, Type: p.Key.Type, Key: p.Key.Name}
}

// readOf is the Source of one snapshot of a busyModel.
type readOf struct {
	*busyModel
	all []Key
}

func (m readOf) ReadChanges(_ context.Context, q Query) (Page, error) {
	after := PositionAt(q.From)
	i, found := slices.BinarySearchFunc(m.all, after, func(k Key, at protocol.Position) int { return Position(k).Compare(at) })
	if found {
		i++
	}
	read := m.readBuckets
	if q.IsRun {
		read = m.readRun
	}
	p := read(q, m.all[i:], m.pageKeys/2+m.rand.IntN(m.pageKeys/2))
	return ParsePage(p.Append(nil))
}

// runLength returns how many of the first keys are in a run.
func runLength(keys []Key, run RunID) (n int) {
	for n < len(keys) && Position(keys[n]).Compare(run.End()) < 0 {
		n++
	}
	return n
}

func (m readOf) readRun(q Query, keys []Key, limit int) (p Page) {
	n := runLength(keys, RunID{q.Last, q.From.Type})
	if p.More = n > limit; p.More {
		n = limit
		p.Next = cursorAt(Position(keys[n-1]))
	}
	digests := make([]protocol.Sum, len(q.Kept))
	for _, k := range keys[:n] {
		if i, isKept := FindSpan(q.Kept, k); isKept {
			digests[i] = digests[i].Xor(RecordDigest(k))
		} else {
			p.Keys = append(p.Keys, k)
		}
	}
	for i, digest := range digests {
		if !m.fails() {
			p.Digests = append(p.Digests, PartDigest{i, digest})
		}
	}
	m.read += n
	m.sent += len(p.Keys)
	return p
}

func (m readOf) readBuckets(q Query, keys []Key, limit int) (p Page) {
	after, known := PositionAt(q.From), map[Bucket]Fingerprint{}
	for _, f := range q.Known {
		if f.Hash == m.fingerprint(f.Bucket).Hash && (f.Expires == 0 || f.Expires > m.now) {
			p.Unchanged = append(p.Unchanged, f.Bucket)
			known[f.Bucket] = f
		}
	}
	expires, last := map[Bucket]uint64{}, after
	for ; len(keys) > 0 && limit > 0; limit-- {
		k, n := keys[0], 1
		b := BucketOf(Token(k))
		_, isUnchanged := known[b]
		run, isRecord := RunOf(Position(k).Key)
		previous, _ := RunOf(last.Key)
		last = Position(k)
		if isRecord && run != previous && (isUnchanged || !m.fails()) {
			n = runLength(keys, run)
			last = run.End()
			if !isUnchanged {
				p.Runs = append(p.Runs, Run{RunID: run})
				if !m.fails() {
					p.Runs[len(p.Runs)-1].Fingerprint = m.fingerprint(b).Hash
				}
			}
		} else if !isUnchanged {
			p.Keys = append(p.Keys, k)
			expires[b] = firstExpiry(expires[b], expiryOf(k))
		}
		keys = keys[n:]
	}
	p.More = len(keys) > 0
	p.Next = cursorAt(last)
	p.Now = m.now
	for _, b := range slices.Sorted(maps.Keys(m.writes)) {
		if isWhole := after.Compare(b.Start()) <= 0 && (!p.More || uint64(b.Tokens().Last) < last.At); isWhole && !m.fails() {
			p.Fingerprints = append(p.Fingerprints, Fingerprint{b, m.fingerprint(b).Hash, firstExpiry(expires[b], known[b].Expires)})
		}
	}
	return p
}

// save saves a snapshot that is based on the newest one, if any, and checks its keys and its index.
func (m *busyModel) save(name string) *Index {
	m.t.Helper()
	o := SaveOptions{ID: name, BaseFile: m.last}
	if m.last != "" {
		o.Base = m.index()
	}
	p, _ := m.CurrentPlacement(m.t.Context())
	s, err := NewSaver(p, o)
	if err != nil {
		m.t.Fatal(err)
	}
	s.maxParts = m.maxParts
	m.read = 0
	m.sent = 0
	var b bytes.Buffer
	want := m.keys()
	x, err := s.Save(m.t.Context(), readOf{m, want}, 1, &b)
	if err != nil {
		m.t.Fatal(err)
	}
	m.files[name] = b.Bytes()
	m.last = name
	m.check(want)
	if got := m.index(); !bytes.Equal(appendRuns(nil, got.runs...), appendRuns(nil, x.runs...)) || got.file != x.file {
		m.t.Fatalf("file %s: got the runs %v from the chain, want those of Save, %v", name, got.runs, x.runs)
	}
	return x
}

func (m *busyModel) check(want []Key) {
	m.t.Helper()
	if got, err := readChain(m, m.last); err != nil || !reflect.DeepEqual(got, want) {
		m.t.Fatalf("file %s: got %d keys, %v, want %d others", m.last, len(got), err, len(want))
	}
}

// Each file of a chain has the keys of its moment, whatever has happened to the records, and however they were read.
func TestChainOfRuns(t *testing.T) {
	actors := crowdedNames()[:8]
	seed := testenv.Seed(t)
	for i := range uint64(testenv.ByTier(2, 6, testenv.Size(12, 60))) {
		m := newBusyModel(t, seed+i)
		m.isFlaky = true
		m.pageKeys = 4 << m.rand.IntN(6)
		m.maxParts = []int{maxIndexParts, 30}[i%2]
		batches := map[string]uint64{}
		for n := range 40 {
			for range m.rand.IntN(6) {
				actor, keys := actors[m.rand.IntN(len(actors))], m.keys()
				switch m.rand.IntN(10) {
				case 0:
					m.now++
				case 1:
					batches[actor] = 0 // a restore has begun another branch
				case 2:
					m.store(valueKey(actor, fmt.Sprint(n)))
				case 3:
					m.store(Key{Type: "t", Key: actor})
				case 4, 5: // an erasure, or a loss
					if len(keys) > 0 {
						k := keys[m.rand.IntN(len(keys))]
						k.Pages = []map[string][]byte{nil, maps.Clone(k.Pages)}[m.rand.IntN(2)]
						delete(k.Pages, "outcome")
						m.store(k)
					}
				default:
					batches[actor] += m.rand.Uint64N(3)
					m.addBatch(actor, batches[actor], 1+m.rand.IntN(4), m.now+1+m.rand.Uint64N(6))
				}
			}
			size := 0
			for _, run := range m.save(fmt.Sprint(n)).runs {
				size += run.size()
			}
			if size > m.maxParts {
				t.Fatalf("file %d: got an index of %d parts, want at most %d", n, size, m.maxParts)
			}
		}
	}
}

// In each interval, 1% of the records are new, and 1% expire. The batches are so small that parts have many.
func TestStreamOfRecordsCostsWhatHasChanged(t *testing.T) {
	const intervals, batchesPerInterval = 100, 8
	perBatch := testenv.ByTier(2, 4, testenv.Size(4, 12))
	total, batch := intervals*batchesPerInterval*perBatch, uint64(0)
	m := newBusyModel(t, testenv.Seed(t))
	advance := func() {
		m.now++
		for range batchesPerInterval {
			batch++
			m.addBatch("busy", batch, perBatch, m.now+intervals)
		}
	}
	for range intervals {
		advance()
	}
	if got := len(m.save("full").runs[0].parts); got < partsPerRun || got > 2*partsPerRun {
		t.Errorf("got %d parts, want %d to twice as many", got, partsPerRun)
	}
	if got := m.save("nothing"); got.End.Keys != 0 || m.read != 0 || got.Bytes > 1000 {
		t.Errorf("got %d keys in %d bytes from %d records, want none", got.End.Keys, got.Bytes, m.read)
	}
	for i := range testenv.ByTier(2, 4, testenv.Size(12, 120)) {
		advance()
		if got := m.save(fmt.Sprint(i)).End.Keys; got > total*4/100 || m.sent != got || m.read != total {
			t.Errorf("file %d: got %d records of %d sent and %d read, want at most 4%% of %d, each read once", i, got, m.sent, m.read, total)
		}
	}
}

// A chain of any length keeps its queries small.
func TestRunWithTooManyPartsIsWrittenAnew(t *testing.T) {
	m := newBusyModel(t, 1)
	for batch := range uint64(MaxKeptParts + 1) {
		m.addBatch("busy", batch, 1, 9)
	}
	keys := m.keys()
	id, _ := RunOf(Position(keys[0]).Key)
	old := savedRun{Run: Run{RunID: id}}
	for batch := range uint64(len(keys)) {
		old.parts = append(old.parts, part{Span: Span{batch, batch}})
	}
	out := NewWriter(new(bytes.Buffer), Head{ClusterVersion: m.version}, new(Index))
	parts, err := new(Saver).newRunDiff(readOf{m, keys}, 1, out).copyRun(t.Context(), old.Run, old, m.now)
	if err != nil || len(parts) > 2*partsPerRun || m.read != len(keys) {
		t.Errorf("got %d parts from %d records, %v, want at most %d from one read", len(parts), m.read, err, 2*partsPerRun)
	}
}

// The files of format 5 have a kept, a rewritten, a dropped and a new part. All later versions read them, and
// take them as a base.
func TestGoldenChainOfRuns(t *testing.T) {
	m := newBusyModel(t, 1)
	m.store(valueKey("busy", "1"))
	for batch, expires := range []uint64{2, 2, 9} {
		m.addBatch("busy", uint64(batch), 2, expires)
	}
	m.addBatch("busy", 1, 1, 9)
	m.save("version5-full.snap")
	m.now = 2
	m.addBatch("busy", 3, 2, 9)
	m.save("version5-incremental.snap")
	for name, b := range m.files {
		path := filepath.Join("testdata", name)
		if *update {
			if err := os.WriteFile(path, b, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		golden, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		m.files[name] = golden
	}
	m.check(m.keys())
	m.store(valueKey("busy", "2"))
	if got := m.save("next").End.Keys; got != 1 {
		t.Errorf("got %d keys in the next file, want only the actor", got)
	}
	for name, whole := range maps.Clone(m.files) {
		testDamage(t, whole, func(b []byte) error {
			m.files[name] = b
			defer func() { m.files[name] = whole }()
			_, err := readChain(m, m.last)
			return err
		})
	}
}

func TestTruncatedRunIsRefused(t *testing.T) {
	b := appendRuns(nil, sampleRun)
	if got, err := parseRuns(b); err != nil || !reflect.DeepEqual(got, []savedRun{sampleRun}) {
		t.Errorf("got %v, %v, want %v", got, err, sampleRun)
	}
	for n := 1; n < len(b); n++ {
		if _, err := parseRuns(b[:n]); !errors.Is(err, ErrDamaged) {
			t.Errorf("with %d of %d bytes: got %v, want ErrDamaged", n, len(b), err)
		}
	}
}

func FuzzRuns(f *testing.F) {
	f.Add(appendRuns(nil, sampleRun))
	f.Fuzz(func(t *testing.T, b []byte) {
		if runs, err := parseRuns(b); err == nil {
			if again, err := parseRuns(appendRuns(nil, runs...)); err != nil || !reflect.DeepEqual(runs, again) {
				t.Errorf("%v is read as %v, %v", runs, again, err)
			}
		}
	})
}
