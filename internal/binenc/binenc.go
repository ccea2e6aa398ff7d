// Package binenc writes and reads the parts of small binary formats. A number is an unsigned varint.
// A text or a byte string is its length and its bytes.
package binenc

import "encoding/binary"

// AppendNumber appends a number.
func AppendNumber(dst []byte, n uint64) []byte { return binary.AppendUvarint(dst, n) }

// Append appends a text or a byte string.
func Append[T string | []byte](dst []byte, s T) []byte {
	return append(AppendNumber(dst, uint64(len(s))), s...)
}

// Reader reads one part after the other. Once a part is cut off, nothing is left and all further
// parts are zero. So it is enough to call Bad at the end.
type Reader struct {
	data []byte
	at   int // the next byte; storing a shorter slice instead would need a write barrier
	bad  bool
}

// NewReader returns a Reader. The byte strings that it returns are parts of data.
func NewReader(data []byte) Reader { return Reader{data: data} }

// Bad reports whether a part could not be read.
func (r *Reader) Bad() bool { return r.bad }

// Whole reports whether all parts could be read, and nothing is left.
func (r *Reader) Whole() bool { return !r.bad && !r.More() }

// Fail makes the Reader bad.
func (r *Reader) Fail() { *r = Reader{bad: true} }

// More reports whether something is left.
func (r *Reader) More() bool { return r.at < len(r.data) }

// Rest returns what is left, without reading it.
func (r *Reader) Rest() []byte { return r.data[r.at:] }

// Take reads n bytes.
func (r *Reader) Take(n uint64) []byte {
	rest := r.Rest()
	if n > uint64(len(rest)) {
		r.Fail()
		return nil
	}
	r.at += int(n)
	return rest[:n:n]
}

// Byte reads one byte.
func (r *Reader) Byte() byte {
	if !r.More() {
		r.Fail()
		return 0
	}
	r.at++
	return r.data[r.at-1]
}

// Uint32 reads four bytes in big-endian order.
func (r *Reader) Uint32() uint32 {
	if b := r.Take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

// Number reads a number.
func (r *Reader) Number() uint64 {
	if i := r.at; uint(i) < uint(len(r.data)) && r.data[i] < 0x80 { // most numbers have one byte
		r.at++
		return uint64(r.data[i])
	}
	x, n := binary.Uvarint(r.Rest())
	if n <= 0 {
		r.Fail()
		return 0
	}
	r.at += n
	return x
}

// Bytes reads a byte string.
func (r *Reader) Bytes() []byte { return r.Take(r.Number()) }

// Text reads a text.
func (r *Reader) Text() string { return string(r.Bytes()) }

// Pages reads a number, and that many names with their data.
func (r *Reader) Pages() map[string][]byte {
	out := map[string][]byte{}
	for n := r.Number(); n > 0 && !r.bad; n-- {
		name := r.Text()
		out[name] = r.Bytes()
	}
	return out
}
