package store

import (
	"encoding/binary"
	"fmt"
	"slices"

	"chainmail/engine/core"
)

func appendText(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

func appendKey(dst []byte, k core.Key) []byte { return appendText(appendText(dst, k.Type), k.Name) }

func appendEpoch(dst []byte, e core.Epoch) []byte {
	dst = binary.AppendUvarint(dst, e.Version)
	dst = binary.AppendUvarint(dst, e.Number)
	return appendText(dst, e.Member)
}

func appendStamp(dst []byte, s core.Stamp) []byte {
	return binary.AppendUvarint(appendEpoch(dst, s.Epoch), s.Seq)
}

// reader reads the output of the functions above. After the first field that is cut off, bad is
// true and all further fields are zero.
type reader struct {
	b     []byte
	bad   bool
	names names
}

// names has one string for each name that many copies use, such as types, members and pages. A nil
// map makes a new string each time.
type names map[string]string

// mostNames bounds names.
const mostNames = 1 << 10

func (n names) of(b []byte) string {
	if s, ok := n[string(b)]; ok {
		return s
	}
	s := string(b)
	if len(n) >= mostNames {
		clear(n)
	}
	if n != nil {
		n[s] = s
	}
	return s
}

func (r *reader) num() uint64 {
	x, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad = true
		return 0
	}
	r.b = r.b[n:]
	return x
}

func (r *reader) text() string { return string(r.bytes()) }

// name is text that other copies have too.
func (r *reader) name() string { return r.names.of(r.bytes()) }

func (r *reader) key() core.Key { return core.Key{Type: r.name(), Name: r.text()} }

func (r *reader) bytes() []byte {
	n := r.num()
	if n > uint64(len(r.b)) {
		r.bad = true
		return nil
	}
	b := r.b[:n:n]
	r.b = r.b[n:]
	return b
}

func (r *reader) epoch() core.Epoch {
	return core.Epoch{Version: r.num(), Number: r.num(), Member: r.name()}
}

func (r *reader) stamp() core.Stamp { return core.Stamp{Epoch: r.epoch(), Seq: r.num()} }

func readCopy(k, v []byte, n names) (core.StoredCopy, error) {
	rk, rv := reader{b: k, names: n}, reader{b: v, names: n}
	r := core.StoredCopy{Key: rk.key()}
	r.Meta.Promised, r.Meta.Stamp = rv.epoch(), rv.stamp()
	if rk.bad || rv.bad || len(rk.b)+len(rv.b) > 0 {
		return r, fmt.Errorf("key %s: %w", r.Key.Hashed(), ErrDamaged)
	}
	return r, nil
}

var errSum = fmt.Errorf("a page does not match its checksum: %w", ErrDamaged)

// readPage decodes a page and compares it with its checksum. Its data stay where they are.
func readPage(name, v []byte, n names) (core.Page, error) {
	r := reader{b: v, names: n}
	p := core.Page{Name: n.of(name), Stamp: r.stamp()}
	if r.bad || len(r.b) < 4 {
		return p, fmt.Errorf("a page: %w", ErrDamaged)
	}
	p.Sum = binary.BigEndian.Uint32(r.b)
	p.Data = r.b[4:]
	if p.Sum != core.PageSum(p.Name, p.Data) {
		return p, errSum
	}
	return p, nil
}

// Flags of a put.
const (
	putFull = 1 << iota
	putDrop
	putOwn // the copy is promised to the epoch of its stamp
)

// appendRecord encodes one call of Apply for the journal: the length and the JSON of the placement,
// then the puts. What is usually the same is written once, so that a small change takes few bytes.
//
//	put   key  length of the rest  flags (1)  stamp  promised epoch (without putOwn)  removed names  pages
//	page  name  0, or 1 and a stamp that is not the put's  CRC-32C (4)  data
//
// A dropped copy has only a key and flags.
func appendRecord(dst []byte, puts []core.Put, placement []byte) []byte {
	dst = append(binary.AppendUvarint(dst, uint64(len(placement))), placement...)
	for i := range puts {
		dst = appendKey(dst, puts[i].Key)
		start := len(dst)
		dst = appendPut(dst, &puts[i])
		var length [binary.MaxVarintLen64]byte
		dst = slices.Insert(dst, start, binary.AppendUvarint(length[:0], uint64(len(dst)-start))...)
	}
	return dst
}

func appendPut(dst []byte, p *core.Put) []byte {
	flags := byte(0)
	if p.Full {
		flags |= putFull
	}
	if p.Drop {
		return append(dst, flags|putDrop)
	}
	if p.Meta.Promised == p.Meta.Stamp.Epoch {
		flags |= putOwn
	}
	dst = appendStamp(append(dst, flags), p.Meta.Stamp)
	if flags&putOwn == 0 {
		dst = appendEpoch(dst, p.Meta.Promised)
	}
	dst = binary.AppendUvarint(dst, uint64(len(p.Removed)))
	for _, name := range p.Removed {
		dst = appendText(dst, name)
	}
	dst = binary.AppendUvarint(dst, uint64(len(p.Pages)))
	for i := range p.Pages {
		pg := &p.Pages[i]
		if dst = appendText(dst, pg.Name); pg.Stamp == p.Meta.Stamp {
			dst = append(dst, 0)
		} else {
			dst = appendStamp(append(dst, 1), pg.Stamp)
		}
		dst = binary.BigEndian.AppendUint32(dst, pg.Sum)
		dst = append(binary.AppendUvarint(dst, uint64(len(pg.Data))), pg.Data...)
	}
	return dst
}

// readRecord finds the puts in the output of appendRecord, and appends them to those given. They
// stay encoded, and where they are in b.
func readRecord(b []byte, puts []entry) (all []entry, placement []byte, err error) {
	r := reader{b: b}
	placement = r.bytes()
	for len(r.b) > 0 && !r.bad {
		rest := r.b
		r.bytes()
		r.bytes()
		key := rest[:len(rest)-len(r.b)]
		puts = append(puts, entry{key, r.bytes()})
	}
	if r.bad {
		return nil, nil, errRecord
	}
	return puts, placement, nil
}

var errRecord = fmt.Errorf("a record of the journal cannot be decoded: %w", ErrDamaged)

// readPut decodes a put of a record. Data of pages stays where it is.
func readPut(e entry, n names) (core.Put, error) {
	rk, r := reader{b: e.k, names: n}, reader{b: e.v, names: n}
	p := core.Put{Key: rk.key()}
	r.put(&p)
	if rk.bad || r.bad || len(r.b) > 0 {
		return p, fmt.Errorf("key %s: %w", p.Key.Hashed(), errRecord)
	}
	for i := range p.Pages {
		if pg := &p.Pages[i]; pg.Sum != core.PageSum(pg.Name, pg.Data) {
			return p, fmt.Errorf("key %s: %w", p.Key.Hashed(), errSum)
		}
	}
	return p, nil
}

func (r *reader) put(p *core.Put) {
	flags := r.byte()
	if p.Full, p.Drop = flags&putFull != 0, flags&putDrop != 0; p.Drop {
		return
	}
	p.Meta.Stamp = r.stamp()
	if p.Meta.Promised = p.Meta.Stamp.Epoch; flags&putOwn == 0 {
		p.Meta.Promised = r.epoch()
	}
	for range r.count() {
		p.Removed = append(p.Removed, r.name())
	}
	for range r.count() {
		pg := core.Page{Name: r.name(), Stamp: p.Meta.Stamp}
		if r.byte() != 0 {
			pg.Stamp = r.stamp()
		}
		if len(r.b) < 4 {
			r.bad = true
			return
		}
		pg.Sum, r.b = binary.BigEndian.Uint32(r.b), r.b[4:]
		pg.Data = r.bytes()
		p.Pages = append(p.Pages, pg)
	}
}

// count reads a number of elements, of which each takes at least one byte.
func (r *reader) count() uint64 {
	n := r.num()
	if n > uint64(len(r.b)) {
		r.bad = true
		return 0
	}
	return n
}

func (r *reader) byte() byte {
	if len(r.b) == 0 {
		r.bad = true
		return 0
	}
	c := r.b[0]
	r.b = r.b[1:]
	return c
}
