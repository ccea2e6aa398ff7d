package actor

import (
	"encoding/binary"
	"fmt"
	"io"

	"chainmail/internal/actors/host"
)

// Blob is a sequence of bytes in pages of 4 KiB. A write replicates only the pages that it
// touches. A Blob is an io.ReaderAt and an io.WriterAt. It is persisted if it is a field of an
// actor's state, and is in memory only otherwise. It is sparse: bytes that were never written read
// as zero and use no storage, but count towards the size. The size is limited to
// chainmail.Limits.State in a state, and to 1 GiB elsewhere.
type Blob struct{ container[host.BlobKey, byte] }

const blockSize = host.BlobBlockBytes

// maximum returns the size up to which the Blob may be written: the limit, or the current size if
// the Blob grew beyond that under an earlier, higher limit.
func (b *Blob) maximum() int64 { return max(b.pages().MaxBytes(), b.Size()) }

// writable returns the pages that store the blob, for modification. It panics if b is a by-value
// copy of a Blob in an actor's state.
func (b *Blob) writable() *host.Pages {
	host.Write(&b.container)
	return b.pages()
}

func (b *Blob) pages() *host.Pages {
	p := host.Read(&b.container)
	p.DecodeBlobHeader()
	return p
}

func (b *Blob) resize(n int64) {
	p := b.pages()
	p.Header = host.Header{Decoded: true, Size: n}
	p.Put("", binary.AppendUvarint(nil, uint64(n)))
}

// Size returns the number of bytes.
func (b *Blob) Size() int64 { return b.pages().Size }

// ReadAt reads bytes at an offset. It returns io.EOF if the Blob ends before dst is full.
func (b *Blob) ReadAt(dst []byte, off int64) (n int, err error) {
	p := b.pages()
	if off < 0 {
		return 0, fmt.Errorf("read at %d: the offset is negative", off)
	}
	for n < len(dst) && off < p.Size {
		block, _ := p.Get(indexName(uint64(off / blockSize)))
		in := int(off % blockSize)
		want := int(min(int64(len(dst)-n), int64(blockSize-in), p.Size-off))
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
	b.writable()
	switch {
	case off < 0:
		return 0, fmt.Errorf("write at %d: the offset is negative", off)
	case off > b.maximum()-int64(len(src)):
		return 0, fmt.Errorf("write of %d bytes at %d: a blob holds at most %d bytes", len(src), off, b.maximum())
	}
	return b.write(src, off), nil
}

func (b *Blob) write(src []byte, off int64) (n int) {
	p := b.pages()
	for n < len(src) {
		name, in := indexName(uint64(off/blockSize)), int(off%blockSize)
		want := min(len(src)-n, blockSize-in)
		old, _ := p.Get(name)
		block := make([]byte, max(len(old), in+want))
		copy(block, old)
		copy(block[in:], src[n:n+want])
		p.Put(name, block)
		n += want
		off += int64(want)
	}
	if len(src) > 0 && off > p.Size {
		b.resize(off)
	}
	return n
}

// Truncate sets the size. It removes bytes beyond the new end, or adds zeros.
func (b *Blob) Truncate(size int64) error {
	p := b.writable()
	switch {
	case size < 0:
		return fmt.Errorf("truncate to %d: the size is negative", size)
	case size > b.maximum():
		return fmt.Errorf("truncate to %d: a blob would be %[1]d bytes; at most %d are allowed", size, b.maximum())
	}
	if size < p.Size {
		if last := (size + blockSize - 1) / blockSize; last <= (p.Size-1)/blockSize {
			first := indexName(uint64(last)) // visit only existing blocks: most of a long blob may never have been written
			for name, ok := p.Names().From(first); ok; name, ok = p.Names().After(name) {
				p.Put(name, nil)
			}
		}
		// Otherwise the old bytes of the last block would come back when the Blob grows.
		if in := int(size % blockSize); in > 0 {
			name := indexName(uint64(size / blockSize))
			if block, ok := p.Get(name); ok && len(block) > in {
				p.Put(name, append([]byte{}, block[:in]...))
			}
		}
	}
	if size != p.Size {
		b.resize(size)
	}
	return nil
}

// Bytes returns the whole content. If the Blob is larger than allowed, because the limit was higher
// in the past, the handler fails.
func (b *Blob) Bytes() []byte {
	if maximum := b.pages().MaxBytes(); b.Size() > maximum {
		host.Fail("a blob is %d bytes, but Bytes returns at most %d; use ReadAt, or Truncate it", b.Size(), maximum)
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
