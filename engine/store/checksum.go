package store

import "encoding/binary"

// checksum is a digest of all entries of a file: their number and the sum of their hashes, which does
// not depend on their order. Each commit updates it. So a check finds entries that have vanished or
// were replaced by older ones.
type checksum struct{ n, sum uint64 }

func (t *checksum) add(kind byte, k, v []byte)    { t.n++; t.sum += entryHash(kind, k, v) }
func (t *checksum) remove(kind byte, k, v []byte) { t.n--; t.sum -= entryHash(kind, k, v) }

func (t *checksum) join(o checksum) { t.n += o.n; t.sum += o.sum }

func (t checksum) append(dst []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, t.n), t.sum)
}

func parseChecksum(b []byte) (t checksum, ok bool) {
	if len(b) != 16 {
		return t, false
	}
	return checksum{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}, true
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
	if kind == kindPage {
		return hashOfHead(kind, k, v, pageHead(v))
	}
	return hashOfHead(kind, k, v, len(v))
}

// hashOfHead is entryHash for a caller that knows how many bytes of the value count.
func hashOfHead(kind byte, k, v []byte, head int) uint64 {
	return uint64(fnv(fnvOffset).byte(kind).length(len(k)).bytes(k).length(len(v)).bytes(v[:head]))
}

// fnv is an FNV-1a hash. A start computes millions of them, and package hash/fnv is slower.
type fnv uint64

const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
)

func (h fnv) byte(b byte) fnv { return (h ^ fnv(b)) * fnvPrime }

func (h fnv) bytes(b []byte) fnv {
	for _, c := range b {
		h = h.byte(c)
	}
	return h
}

// length adds a number as 8 bytes, big-endian. A zero byte only multiplies the hash by the prime.
func (h fnv) length(n int) fnv {
	const sevenZeros = fnvPrime * fnvPrime * fnvPrime * fnvPrime * fnvPrime * fnvPrime * fnvPrime % (1 << 64)
	if n < 256 {
		return (h * sevenZeros).byte(byte(n))
	}
	return h.bytes(binary.BigEndian.AppendUint64(make([]byte, 0, 8), uint64(n)))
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
