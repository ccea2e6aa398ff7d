package store

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

// Totals counts what a store holds. It is updated with each write, so that counting needs no scan.
type Totals struct {
	Uptime      core.Uptime // of the latest change
	Copies      int         // keys with a state or a promise
	Pending     int         // keys with undelivered messages or cursors
	DeadLetters int
	Bytes       int64                // estimated size of all records
	Types       map[string]TypeCount // keys with a state, by type
}

// TypeCount holds the number of keys of one type that have a state, and the size of their pages.
type TypeCount struct {
	Keys  int   `json:"keys"`
	Bytes int64 `json:"bytes"`
}

// Estimates of the bytes that are stored in addition to names and data.
const (
	copyOverhead = 64
	pageOverhead = 12
)

func (t *Totals) clone() *Totals {
	c := *t
	c.Types = maps.Clone(t.Types)
	return &c
}

func (t *Totals) add(p *core.Put) {
	if p.Key.Type != core.MarkType {
		t.Uptime = max(t.Uptime, p.After.Changed)
		t.count(p.Key, &p.Before, -1)
		t.count(p.Key, &p.After, 1)
	}
}

// count adds a copy to the totals if sign is 1, and subtracts it if sign is -1.
func (t *Totals) count(k core.Key, s *core.Summary, sign int) {
	if !s.Exists {
		return
	}
	t.Copies += sign
	t.DeadLetters += sign * int(s.DeadLetters)
	if s.Pending {
		t.Pending += sign
	}
	t.Bytes += int64(sign * (copyOverhead + 2*(len(k.Type)+len(k.Name)) + s.Pages*pageOverhead + s.Bytes)) // a key is in two indexes
	if s.HasState {
		n := t.Types[k.Type]
		if t.Types[k.Type] = (TypeCount{n.Keys + sign, n.Bytes + int64(sign*s.Bytes)}); n.Keys+sign == 0 {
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
	return dst
}

func (s *Store) readTotals() (*Totals, error) {
	t := &Totals{Types: map[string]TypeCount{}}
	value, err := s.backend.Get(totalsKey)
	if err != nil || value == nil {
		return t, err
	}
	r := binenc.NewReader(value)
	t.Uptime, t.Copies, t.Bytes = core.Uptime(r.Number()), int(r.Number()), int64(r.Number())
	t.Pending, t.DeadLetters = int(r.Number()), int(r.Number())
	types := r.Number()
	for r.More() {
		typ := r.Text()
		t.Types[typ] = TypeCount{int(r.Number()), int64(r.Number())}
	}
	if r.Bad() || uint64(len(t.Types)) != types {
		return nil, fmt.Errorf("record %q: %w", totalsKey[1:], ErrDamaged)
	}
	return t, nil
}
