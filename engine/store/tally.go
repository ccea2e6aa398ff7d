package store

import "encoding/binary"

// tally is a digest of all entries of a file: their number and the sum of their hashes, which does
// not depend on their order. Each commit updates it. So a check finds entries that have vanished or
// were replaced by older ones.
type tally struct{ n, sum uint64 }

func (t *tally) add(kind byte, k, v []byte)    { t.n++; t.sum += entryHash(kind, k, v) }
func (t *tally) remove(kind byte, k, v []byte) { t.n--; t.sum -= entryHash(kind, k, v) }

func (t *tally) join(o tally) { t.n += o.n; t.sum += o.sum }

func (t tally) append(dst []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, t.n), t.sum)
}

func parseTally(b []byte) (t tally, ok bool) {
	if len(b) != 16 {
		return t, false
	}
	return tally{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}, true
}

// Kinds of entries.
const (
	kindMeta byte = iota + 1
	kindCopy
	kindPage
)

// entryHash returns the FNV-1a hash of an entry. Of a page's data it includes only the length and
// the checksum. Loading compares the checksum with the data.
func entryHash(kind byte, k, v []byte) uint64 {
	h := uint64(14695981039346656037)
	mix := func(b ...byte) {
		for _, c := range b {
			h = (h ^ uint64(c)) * 1099511628211
		}
	}
	mix(kind)
	var n [8]byte
	mix(binary.BigEndian.AppendUint64(n[:0], uint64(len(k)))...)
	mix(k...)
	mix(binary.BigEndian.AppendUint64(n[:0], uint64(len(v)))...)
	if kind == kindPage {
		v = v[:pageHead(v)]
	}
	mix(v...)
	return h
}

// pageHead returns how many bytes of a page's value come before its data.
func pageHead(v []byte) int {
	r := newReader(v, nil)
	r.Number() // the stamp, without a string for its member
	r.Number()
	r.Bytes()
	r.Number()
	return min(len(v), len(v)-len(r.Rest())+4)
}
