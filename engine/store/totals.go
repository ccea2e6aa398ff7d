package store

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// Totals counts what a store holds. It is updated with each write, so that counting needs no scan.
type Totals struct {
	Uptime      protocol.Uptime // of the latest change
	Copies      int             // keys with a state or a promise
	Pending     int             // keys with undelivered messages or cursors
	DeadLetters int
	Bytes       int64                // estimated size of all records
	Types       map[string]TypeCount // keys with a state, by type
	indexSets   map[indexSetKey]int  // keys with an actor's state
	writes      uint64               // since Open; it orders the Totals, and is not stored
}

type indexSetKey struct {
	typ string
	set protocol.IndexSet
}

// TypeCount holds the number of keys of one type that have a state, and the size of their pages.
type TypeCount struct {
	Keys  int   `json:"keys"`
	Bytes int64 `json:"bytes"`
}

// Estimates of the bytes that each copy and each page take in the store, in addition to names and
// data. They are used to compute Totals.Bytes.
const (
	copyOverhead = 64
	pageOverhead = 12
)

func newTotals() *Totals {
	return &Totals{Types: map[string]TypeCount{}, indexSets: map[indexSetKey]int{}}
}

// clone returns the totals with which the next write begins.
func (t *Totals) clone() *Totals {
	c := *t
	c.writes++
	c.Types = maps.Clone(t.Types)
	c.indexSets = maps.Clone(t.indexSets)
	return &c
}

func (t *Totals) add(p *protocol.Put) {
	if p.Key.Type != protocol.MarkType {
		t.Uptime = max(t.Uptime, p.After.Changed)
		if !p.IsRewrite() {
			t.count(p.Key, &p.Before, -1)
			t.count(p.Key, &p.After, 1)
		}
	}
	if p.Before.IndexSet != p.After.IndexSet {
		t.countIndexSet(indexSetKey{p.Key.Type, p.Before.IndexSet}, -1)
		t.countIndexSet(indexSetKey{p.Key.Type, p.After.IndexSet}, 1)
	}
}

// addAll adds the totals of new copies.
func (t *Totals) addAll(o *Totals) {
	t.Uptime = max(t.Uptime, o.Uptime)
	t.Copies += o.Copies
	t.Pending += o.Pending
	t.DeadLetters += o.DeadLetters
	t.Bytes += o.Bytes
	for typ, n := range o.Types {
		t.Types[typ] = TypeCount{t.Types[typ].Keys + n.Keys, t.Types[typ].Bytes + n.Bytes}
	}
	for k, n := range o.indexSets {
		t.countIndexSet(k, n)
	}
}

func (t *Totals) countIndexSet(k indexSetKey, n int) {
	if k.set == "" {
		return // it has no state
	}
	t.indexSets[k] += n
	if t.indexSets[k] == 0 {
		delete(t.indexSets, k)
	}
}

// Indexed returns how many stored keys of a type are in the named secondary index, and how many
// are not in it yet. It counts only keys with a state.
func (t *Totals) Indexed(typ, index string) (indexed, unindexed int) {
	for k, n := range t.indexSets {
		switch {
		case k.typ != typ:
		case k.set.IsMissing(index):
			unindexed += n
		default:
			indexed += n
		}
	}
	return indexed, unindexed
}

// States returns the number of copies of a type that have a state.
func (t *Totals) States(typ string) int {
	indexed, unindexed := t.Indexed(typ, "")
	return indexed + unindexed
}

// count adds a copy to the totals if sign is 1, and subtracts it if sign is -1.
func (t *Totals) count(k protocol.Key, s *protocol.Summary, sign int) {
	if !s.Exists {
		return
	}
	t.Copies += sign
	t.DeadLetters += sign * int(s.DeadLetters)
	if s.Pending {
		t.Pending += sign
	}
	t.Bytes += int64(sign * (copyOverhead + 2*(len(k.Type)+len(k.Name)) + s.Pages*pageOverhead + s.Bytes)) // a key is in two indexes
	if s.IsListed {
		n := t.Types[k.Type]
		t.Types[k.Type] = (TypeCount{n.Keys + sign, n.Bytes + int64(sign*s.Bytes)})
		if n.Keys+sign == 0 {
			delete(t.Types, k.Type)
		}
	}
}

func (t *Totals) append(dst []byte) []byte {
	for _, n := range [...]int64{int64(t.Uptime), int64(t.Copies), t.Bytes, int64(t.Pending), int64(t.DeadLetters), int64(len(t.Types))} {
		dst = binary.AppendUvarint(dst, uint64(n))
	}
	for _, typ := range slices.Sorted(maps.Keys(t.Types)) {
		n := t.Types[typ]
		dst = binary.AppendUvarint(binary.AppendUvarint(binenc.Append(dst, typ), uint64(n.Keys)), uint64(n.Bytes))
	}
	dst = binary.AppendUvarint(dst, uint64(len(t.indexSets)))
	for _, k := range slices.SortedFunc(maps.Keys(t.indexSets), func(a, b indexSetKey) int {
		return cmp.Or(cmp.Compare(a.typ, b.typ), cmp.Compare(a.set, b.set))
	}) {
		dst = binary.AppendUvarint(binenc.Append(binenc.Append(dst, k.typ), string(k.set)), uint64(t.indexSets[k]))
	}
	return dst
}

func (s *Store) readTotals() (*Totals, error) {
	t := newTotals()
	value, err := s.backend.Get(totalsKey)
	if err != nil || value == nil {
		return t, err
	}
	r := binenc.NewReader(value)
	t.Uptime, t.Copies, t.Bytes = protocol.Uptime(r.Number()), int(r.Number()), int64(r.Number())
	t.Pending, t.DeadLetters = int(r.Number()), int(r.Number())
	for n := r.Number(); n > 0 && !r.Bad(); n-- {
		typ := r.Text()
		t.Types[typ] = TypeCount{int(r.Number()), int64(r.Number())}
	}
	for n := r.Number(); n > 0 && !r.Bad(); n-- {
		k := indexSetKey{r.Text(), protocol.IndexSet(r.Text())}
		t.indexSets[k] = int(r.Number())
	}
	if !r.Whole() {
		return nil, fmt.Errorf("record %q: %w", totalsKey[1:], ErrDamaged)
	}
	return t, nil
}
