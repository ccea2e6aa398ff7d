package storetest

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
)

// Model holds the copies that a store under test is expected to have. It is a plain map, so that
// it is easy to verify.
type Model map[protocol.Key]protocol.StoredCopy

func summaryOf(c protocol.StoredCopy) protocol.Summary {
	return protocol.Summarize(c.Meta, c.Changed, protocol.NewPages(c.Pages))
}

func samePage(a, b protocol.Page) bool {
	return a.Name == b.Name && a.Stamp == b.Stamp && a.Sum == b.Sum && bytes.Equal(a.Data, b.Data)
}

// Put stores c in the model, and returns the Put that does the same in a store. A zero c.Meta removes
// the copy.
func (m Model) Put(c protocol.StoredCopy) protocol.Put {
	old := m[c.Key]
	p := protocol.Put{Key: c.Key, Meta: c.Meta, Pages: c.Pages, Before: summaryOf(old), After: summaryOf(c)}
	p.Full = !p.Before.Large || !p.After.Large
	if !p.Full {
		p.Pages = slices.DeleteFunc(slices.Clone(c.Pages), func(now protocol.Page) bool {
			return slices.ContainsFunc(old.Pages, func(was protocol.Page) bool { return samePage(was, now) })
		})
	}
	for _, was := range old.Pages {
		if _, stays := protocol.NewPages(c.Pages).Get(was.Name); p.Before.Large && (p.Full || !stays) {
			p.Removed = append(p.Removed, was.Name)
		}
	}
	m[c.Key] = c
	if !p.After.Exists {
		delete(m, c.Key)
	}
	return p
}

// RandomPuts makes one to four random changes to the model, and returns the puts that make the
// same changes to a store. The argument round must increase with each call.
func (m Model) RandomPuts(r *rand.Rand, round uint64) (puts []protocol.Put) {
	for n := range 1 + r.Uint64N(4) {
		// Names that are prefixes of each other, and types that run into names, must not be mixed up.
		typ, name := []string{"k", "kv", "k\x00"}, []string{"a", "ab", "va", "", "\x00", "\x01", "a\x00b", "\xff"}
		c := protocol.StoredCopy{Key: protocol.Key{Type: typ[r.IntN(len(typ))], Name: name[r.IntN(len(name))]}}
		if r.IntN(8) > 0 { // otherwise the copy is dropped
			c.Meta = protocol.CopyMeta{Promised: Epoch(round, n+r.Uint64N(2)), Stamp: protocol.Stamp{Epoch: Epoch(round, n), Seq: 1}}
			c.Changed = protocol.Uptime(round)
			c.Pages = randomPages(r, protocol.NewPages(m[c.Key].Pages), c.Meta.Stamp)
		}
		puts = append(puts, m.Put(c))
	}
	return puts
}

func randomPages(r *rand.Rand, old protocol.Pages, at protocol.Stamp) (pages []protocol.Page) {
	for _, name := range []string{"", "\x00", protocol.ActivePage, protocol.DuePage, protocol.RequestPrefix, "p", "pq", "\xff"} {
		switch was, ok := old.Get(name); r.IntN(4) {
		case 0:
			data := strings.Repeat(fmt.Sprintf("%8d", r.IntN(3)), []int{0, 1, 1, 1, 1000}[r.IntN(5)])
			pages = append(pages, Page(name, data, at))
		case 1:
			if ok {
				pages = append(pages, was)
			}
		}
	}
	return pages
}

// Diff returns a difference between the model and the copies, indexes or totals of a store, or the
// error of a read. It returns nil if there is none.
func (m Model) Diff(s *store.Store) error {
	var want [protocol.Indexes][]protocol.Position
	types := map[string]store.TypeCount{}
	for k, c := range m {
		got, err := s.Get(k)
		if err != nil {
			return err
		}
		if got.Meta != c.Meta || got.Changed != c.Changed || !slices.EqualFunc(got.Pages, c.Pages, samePage) {
			return fmt.Errorf("%q: got %.200v, want %.200v", k, fmt.Sprint(got), fmt.Sprint(c))
		}
		summary := summaryOf(c)
		for x := range protocol.Indexes {
			if at, ok := summary.At(x, uint64(k.Token())); ok {
				want[x] = append(want[x], protocol.Position{At: at, Key: k})
			}
		}
		if n := types[k.Type]; summary.IsListed {
			types[k.Type] = store.TypeCount{Keys: n.Keys + 1, Bytes: n.Bytes + int64(summary.Bytes)}
		}
	}
	for x := range protocol.Indexes {
		slices.SortFunc(want[x], protocol.Position.Compare)
		if err := m.diffIndex(s, x, want[x]); err != nil {
			return err
		}
	}
	if s.Totals().Copies != len(m) || !maps.Equal(s.Totals().Types, types) {
		return fmt.Errorf("got the totals %v, want %d copies and %v", s.Totals(), len(m), types)
	}
	return nil
}

// diffIndex returns an error unless a scan of the store's index x finds the expected positions. It
// scans the whole index, and then a range in its middle. The store must have one shard.
func (m Model) diffIndex(s *store.Store, x protocol.Index, want []protocol.Position) error {
	from, to := protocol.Position{}, uint64(math.MaxUint64)
	for range 2 {
		var got []protocol.Position
		var wrong error
		err := s.Scan(0, x, from, to, func(e *protocol.Entry) bool {
			got = append(got, e.Position)
			if x == protocol.ByToken {
				pages, err := e.Copy.ReadPages()
				wrong = err
				if err == nil && (e.Meta != m[e.Key].Meta || !slices.EqualFunc(pages, m[e.Key].Pages, samePage)) {
					wrong = fmt.Errorf("a scan has another copy of %q than Get", e.Key)
				}
			}
			return wrong == nil
		})
		switch {
		case err != nil:
			return err
		case wrong != nil:
			return wrong
		case !slices.Equal(got, want):
			return fmt.Errorf("index %d from %v to %d: got %d entries %.200q, want %d %.200q",
				x, from, to, len(got), fmt.Sprint(got), len(want), fmt.Sprint(want))
		case len(want) == 0:
			return nil
		}
		if err := diffBackward(s, x, want); err != nil {
			return err
		}
		from = want[len(want)/3]
		to = want[len(want)*2/3].At
		want = slices.DeleteFunc(want[len(want)/3:], func(p protocol.Position) bool { return p.At > to })
	}
	return nil
}

// diffBackward returns an error unless a backward scan between the first and the last of some
// adjacent positions finds all of them but the last.
func diffBackward(s *store.Store, x protocol.Index, all []protocol.Position) error {
	var got []protocol.Position
	last := len(all) - 1
	err := s.ScanBackward(0, x, all[0], all[last], func(p protocol.Position) bool {
		got = append(got, p)
		return true
	})
	slices.Reverse(got)
	if err == nil && !slices.Equal(got, all[:last]) {
		return fmt.Errorf("index %d backward: got %.200q, want %.200q", x, fmt.Sprint(got), fmt.Sprint(all[:last]))
	}
	return err
}

// Epoch returns an epoch for tests, with placement version v, number n and the member "a".
func Epoch(v, n uint64) protocol.Epoch { return protocol.Epoch{Version: v, Number: n, Member: "a"} }

// Page returns a page with its checksum.
func Page(name, data string, s protocol.Stamp) protocol.Page {
	return protocol.Page{Name: name, Stamp: s, Sum: protocol.PageSum(name, []byte(data)), Data: []byte(data)}
}

// Copy returns test data: the stored copy of a kv key with the given name and one page. The
// argument round is the sequence number of its stamp.
func Copy(name, data string, round uint64) protocol.StoredCopy {
	at := protocol.Stamp{Epoch: Epoch(1, 1), Seq: round}
	meta := protocol.CopyMeta{Promised: at.Epoch, Stamp: at}
	return protocol.StoredCopy{Key: protocol.Key{Type: "kv", Name: name}, Meta: meta, Pages: []protocol.Page{Page("v", data, at)}}
}
