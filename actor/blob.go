package actor

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"reflect"
	"strings"
)

// Blob is a sequence of bytes in pages of 4 KiB. A write replicates only the pages that it
// touches. A Blob is an io.ReaderAt and an io.WriterAt. It is persisted if it is a field of an
// actor's state, and is in memory only otherwise. It is sparse: bytes that were never written read
// as zero and use no storage, but count towards the size. The size is limited to
// chainmail.Limits.State in a state, and to 1 GiB elsewhere.
type Blob struct{ p *pages }

// blockSize is a trade-off. Smaller blocks have more per-page overhead (name and stamp). Larger
// blocks replicate more bytes for a small change.
const blockSize = 4 << 10

// maxBlob is the maximum size of a Blob outside a state. It bounds what Bytes allocates.
const maxBlob = 1 << 30

// maximum returns the size up to which the Blob may be written: the limit, or the current size if
// the Blob grew beyond that under an earlier, higher limit.
func (b *Blob) maximum() int64 {
	if b.p.maximum > 0 {
		return max(b.p.maximum, b.p.size)
	}
	return max(maxBlob, b.p.size)
}

func (b *Blob) tooLong(what string, size int64) error {
	return fmt.Errorf("%s: a blob would have %d bytes; at most %d are allowed", what, size, b.maximum())
}

func (b *Blob) at() *pages { return b.p }

func (b *Blob) on(p *pages) {
	p.head = head{}
	if b.p == nil {
		b.p, p.owner = p, b
		return
	}
	old, size := b.p, b.Size()
	if next := (&Blob{p}); size > next.maximum() {
		panic(&Error{CodeFailed, next.tooLong("field "+strings.TrimSuffix(p.prefix, "/"), size).Error()})
	}
	for _, name := range old.list().all() {
		if block, ok := old.get(name); ok && name != "" {
			p.put(name, block)
		}
	}
	b.p, p.owner = p, b
	b.resize(size)
}

func (b *Blob) elem() reflect.Type { return nil }

func (b *Blob) layout() string { return "blob" }

// to returns the pages for writing. It panics if b is a copy of a state's container.
func (b *Blob) to() *pages {
	b.pages().mine(b)
	return b.p
}

func (b *Blob) pages() *pages {
	if b.p == nil {
		b.p = empty(b.elem())
	}
	if !b.p.decoded {
		b.p.head = head{decoded: true}
		if h, ok := b.p.get(""); ok {
			n, k := binary.Uvarint(h)
			if k <= 0 || n > math.MaxInt64 {
				panic(&Error{CodeFailed, fmt.Sprintf("page %s does not contain the size of a blob", b.p.prefix)})
			}
			b.p.size = int64(n)
		}
	}
	return b.p
}

func (b *Blob) resize(n int64) {
	b.p.head = head{decoded: true, size: n}
	b.p.put("", binary.AppendUvarint(nil, uint64(n)))
}

// Size returns the number of bytes.
func (b *Blob) Size() int64 { b.pages(); return b.p.size }

// ReadAt reads bytes at an offset. It returns io.EOF if the Blob ends before dst is full.
func (b *Blob) ReadAt(dst []byte, off int64) (n int, err error) {
	p := b.pages()
	if off < 0 {
		return 0, fmt.Errorf("read at %d: the offset is negative", off)
	}
	for n < len(dst) && off < b.p.size {
		block, _ := p.get(number(uint64(off / blockSize)))
		in := int(off % blockSize)
		want := int(min(int64(len(dst)-n), int64(blockSize-in), b.p.size-off))
		clear(dst[n : n+want]) // bytes that were never written are zero
		if in < len(block) {
			copy(dst[n:n+want], block[in:])
		}
		n += want
		off += int64(want)
	}
	if n < len(dst) {
		err = io.EOF
	}
	return n, err
}

// WriteAt writes bytes at an offset. The offset may be beyond the end: the bytes in between are
// zero.
func (b *Blob) WriteAt(src []byte, off int64) (n int, err error) {
	b.to()
	switch {
	case off < 0:
		return 0, fmt.Errorf("write at %d: the offset is negative", off)
	case off > b.maximum()-int64(len(src)):
		return 0, fmt.Errorf("write of %d bytes at %d: a blob has at most %d bytes", len(src), off, b.maximum())
	}
	return b.write(src, off), nil
}

func (b *Blob) write(src []byte, off int64) (n int) {
	p := b.p
	for n < len(src) {
		name, in := number(uint64(off/blockSize)), int(off%blockSize)
		want := min(len(src)-n, blockSize-in)
		old, _ := p.get(name)
		block := make([]byte, max(len(old), in+want))
		copy(block, old)
		copy(block[in:], src[n:n+want])
		p.put(name, block)
		n += want
		off += int64(want)
	}
	if len(src) > 0 && off > b.p.size {
		b.resize(off)
	}
	return n
}

// Truncate sets the size. It removes bytes beyond the new end, or adds zeros.
func (b *Blob) Truncate(size int64) error {
	p := b.to()
	switch {
	case size < 0:
		return fmt.Errorf("truncate to %d: the size is negative", size)
	case size > b.maximum():
		return b.tooLong(fmt.Sprintf("truncate to %d", size), size)
	}
	if size < b.p.size {
		if last := (size + blockSize - 1) / blockSize; last <= (b.p.size-1)/blockSize {
			first := number(uint64(last)) // visit only existing blocks: most of a long blob may never have been written
			for name, ok := p.list().from(first, false); ok; name, ok = p.list().from(name, true) {
				p.put(name, nil)
			}
		}
		if in := int(size % blockSize); in > 0 {
			name := number(uint64(size / blockSize))
			if block, ok := p.get(name); ok && len(block) > in {
				p.put(name, append([]byte{}, block[:in]...))
			}
		}
	}
	if size != b.p.size {
		b.resize(size)
	}
	return nil
}

// Bytes returns the whole content. If the Blob is larger than allowed, because the limit was higher
// in the past, the handler fails.
func (b *Blob) Bytes() []byte {
	b.pages()
	if maximum := cmp.Or(b.p.maximum, maxBlob); b.p.size > maximum {
		panic(&Error{CodeFailed, fmt.Sprintf("a blob has %d bytes, and Bytes returns at most %d; use ReadAt, or Truncate it", b.p.size, maximum)})
	}
	out := make([]byte, b.Size())
	b.ReadAt(out, 0)
	return out
}

// Set replaces the whole content. If the state then exceeds its size limit, the message is
// rejected after the handler returns.
func (b *Blob) Set(data []byte) {
	b.Truncate(0)
	b.write(data, 0)
}
