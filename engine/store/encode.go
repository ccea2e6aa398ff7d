package store

import (
	"encoding/binary"
	"fmt"
	"slices"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

func appendKey(dst []byte, k core.Key) []byte {
	return binenc.Append(binenc.Append(dst, k.Type), k.Name)
}

func appendEpoch(dst []byte, e core.Epoch) []byte {
	dst = binary.AppendUvarint(dst, e.Version)
	dst = binary.AppendUvarint(dst, e.Number)
	return binenc.Append(dst, e.Member)
}

func appendStamp(dst []byte, s core.Stamp) []byte {
	return binary.AppendUvarint(appendEpoch(dst, s.Epoch), s.Seq)
}

// reader reads the output of the functions above.
type reader struct {
	binenc.Reader
	names *names
}

func newReader(data []byte, n *names) reader { return reader{binenc.NewReader(data), n} }

// names has one string for each name that many copies use, such as types, members and pages. Each
// place has the name that was seen last of those with its hash. nil makes a new string each time.
type names [1 << 10]string

func (n *names) of(b []byte) string {
	if n == nil {
		return string(b)
	}
	var hash uint
	for _, c := range b {
		hash = hash*31 + uint(c)
	}
	last := &n[hash%uint(len(n))]
	if *last != string(b) {
		*last = string(b)
	}
	return *last
}

// name is text that other copies have too.
func (r *reader) name() string { return r.names.of(r.Bytes()) }

func (r *reader) key() core.Key { return core.Key{Type: r.name(), Name: r.Text()} }

func (r *reader) epoch() core.Epoch {
	return core.Epoch{Version: r.Number(), Number: r.Number(), Member: r.name()}
}

func (r *reader) stamp() core.Stamp { return core.Stamp{Epoch: r.epoch(), Seq: r.Number()} }

func readCopy(k, v []byte, n *names) (core.StoredCopy, error) {
	rk, rv := newReader(k, n), newReader(v, n)
	r := core.StoredCopy{Key: rk.key()}
	r.Meta.Promised, r.Meta.Stamp = rv.epoch(), rv.stamp()
	if !rk.Whole() || !rv.Whole() {
		return r, fmt.Errorf("key %s: %w", r.Key.Hashed(), ErrDamaged)
	}
	return r, nil
}

var errSum = fmt.Errorf("a page does not match its checksum: %w", ErrDamaged)

// readPage decodes a page and compares it with its checksum. Its data stay where they are.
func readPage(name, v []byte, n *names) (core.Page, error) {
	r := newReader(v, n)
	p := core.Page{Name: n.of(name), Stamp: r.stamp(), Sum: r.Uint32(), Data: r.Rest()}
	if r.Bad() {
		return p, fmt.Errorf("a page: %w", ErrDamaged)
	}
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

// appendRecord encodes one call of Apply for the WAL: the length and the JSON of the placement,
// then the puts. What is usually the same is written once, so that a small change takes few bytes.
//
//	put   key  length of the rest  flags (1)  stamp  promised epoch (without putOwn)  removed names  pages
//	page  name  0, or 1 and a stamp that is not the put's  CRC-32C (4)  data
//
// A dropped copy has only a key and flags.
func appendRecord(dst []byte, puts []core.Put, placement []byte) []byte {
	dst = binenc.Append(dst, placement)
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
		dst = binenc.Append(dst, name)
	}
	dst = binary.AppendUvarint(dst, uint64(len(p.Pages)))
	for i := range p.Pages {
		pg := &p.Pages[i]
		if dst = binenc.Append(dst, pg.Name); pg.Stamp == p.Meta.Stamp {
			dst = append(dst, 0)
		} else {
			dst = appendStamp(append(dst, 1), pg.Stamp)
		}
		dst = binary.BigEndian.AppendUint32(dst, pg.Sum)
		dst = binenc.Append(dst, pg.Data)
	}
	return dst
}

// readRecord finds the puts in the output of appendRecord, and appends them to those given. They
// stay encoded, and where they are in b.
func readRecord(b []byte, puts []entry) (all []entry, placement []byte, err error) {
	r := newReader(b, nil)
	placement = r.Bytes()
	for r.More() {
		rest := r.Rest()
		r.Bytes()
		r.Bytes()
		key := rest[:len(rest)-len(r.Rest())]
		puts = append(puts, entry{key, r.Bytes()})
	}
	if r.Bad() {
		return nil, nil, errRecord
	}
	return puts, placement, nil
}

var errRecord = fmt.Errorf("a record of the WAL cannot be decoded: %w", ErrDamaged)

// readPut decodes a put of a record, without its key. Data of pages stays where it is, and is not
// compared with its checksum.
func readPut(p *core.Put, b []byte, n *names) error {
	r := newReader(b, n)
	if r.put(p); !r.Whole() {
		return errRecord
	}
	return nil
}

func (r *reader) put(p *core.Put) {
	flags := r.Byte()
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
		if r.Byte() != 0 {
			pg.Stamp = r.stamp()
		}
		pg.Sum = r.Uint32()
		pg.Data = r.Bytes()
		p.Pages = append(p.Pages, pg)
	}
}

// count reads a number of elements, of which each takes at least one byte.
func (r *reader) count() uint64 {
	n := r.Number()
	if n > uint64(len(r.Rest())) {
		r.Fail()
		return 0
	}
	return n
}
