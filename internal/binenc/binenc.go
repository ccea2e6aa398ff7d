// Package binenc encodes and decodes the fields of small binary formats. A number is an unsigned
// varint. A string or byte slice is prefixed with its length.
package binenc

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// AppendNumber appends n as an unsigned varint.
func AppendNumber(dst []byte, n uint64) []byte { return binary.AppendUvarint(dst, n) }

// AppendBool appends one byte: 1 for true, 0 for false.
func AppendBool(dst []byte, v bool) []byte {
	if v {
		return append(dst, 1)
	}
	return append(dst, 0)
}

// Append appends a length-prefixed string or byte slice.
func Append[T string | []byte](dst []byte, s T) []byte {
	return append(AppendNumber(dst, uint64(len(s))), s...)
}

// Reader decodes fields in sequence. Errors are sticky: after a truncated field, the rest of the
// input is dropped and all further reads return zero values. So it is enough to call Bad at the
// end.
type Reader struct {
	data []byte
	at   int // read offset; reslicing data instead would need a GC write barrier
	bad  bool
}

// NewReader returns a Reader for data. The byte slices that the Reader returns alias data.
func NewReader(data []byte) Reader { return Reader{data: data} }

// Bad reports whether a read has failed or Fail was called.
func (r *Reader) Bad() bool { return r.bad }

// Whole reports whether the input was consumed completely and without error.
func (r *Reader) Whole() bool { return !r.bad && !r.More() }

// Fail puts the Reader into the error state and drops the remaining input.
func (r *Reader) Fail() { *r = Reader{bad: true} }

// More reports whether unread input remains.
func (r *Reader) More() bool { return r.at < len(r.data) }

// Rest returns the unread input without consuming it.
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

// Number reads an unsigned varint.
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

// Bytes reads a length-prefixed byte slice.
func (r *Reader) Bytes() []byte { return r.Take(r.Number()) }

// Text reads a length-prefixed string.
func (r *Reader) Text() string { return string(r.Bytes()) }

// Pages reads a count, followed by that many pairs of page name and data.
func (r *Reader) Pages() map[string][]byte {
	out := map[string][]byte{}
	for n := r.Number(); n > 0 && !r.bad; n-- {
		name := r.Text()
		out[name] = r.Bytes()
	}
	return out
}

// Names converts the values of an enumeration to and from text. Element i is the name of value i.
type Names []string

// Name returns the name of the value i.
func (n Names) Name(i uint8) string {
	if int(i) < len(n) {
		return n[i]
	}
	return fmt.Sprintf("unknown(%d)", i)
}

// Parse sets *to to the value with the given name.
func (n Names) Parse(name []byte, to *uint8) error {
	i := slices.Index(n, string(name))
	if i < 0 {
		return fmt.Errorf("unknown value %q; the known ones are %s", name, strings.Join(n, ", "))
	}
	*to = uint8(i)
	return nil
}
