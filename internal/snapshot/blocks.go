package snapshot

import (
	"encoding/binary"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func blockChecksum(head, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, body)
}

// blocks reads the blocks of a file, from an offset on.
type blocks struct {
	from   io.Reader // the bytes from offset on
	offset int64
	size   int64 // of the file

	sum       hash.Hash // gets all bytes that are read, unless it is nil
	sumBefore []byte    // of the bytes before the last block
}

func blocksAt(f File, offset int64) *blocks {
	return &blocks{from: io.NewSectionReader(f, offset, f.Size()-offset), offset: offset, size: f.Size()}
}

// read returns the next n bytes. A corrupt length cannot make it allocate more than the file has.
func (r *blocks) read(n int64) ([]byte, error) {
	if n > r.size-r.offset {
		return nil, ErrShort
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r.from, b); err != nil {
		return nil, err
	}
	r.offset += n
	if r.sum != nil {
		r.sum.Write(b)
	}
	return b, nil
}

func (r *blocks) next() (kind byte, body []byte, err error) {
	if r.sum != nil {
		r.sumBefore = r.sum.Sum(r.sumBefore[:0])
	}
	head, err := r.read(blockHeaderSize)
	if err != nil {
		return 0, nil, err
	}
	kind, maximum := head[0], uint32(maxJSONBytes)
	if kind == keysKind || kind == fingerprintsKind || kind == indexKind || kind == runsKind {
		maximum = maxUnpackedBytes + maxUnpackedBytes/8 // incompressible data grows slightly
	}
	n := binary.BigEndian.Uint32(head[1:])
	if n > maximum {
		return 0, nil, fmt.Errorf("%w: a block of kind %q is %d bytes; at most %d are possible",
			ErrDamaged, kind, n, maximum)
	}
	if body, err = r.read(int64(n)); err != nil {
		return 0, nil, err
	}
	if blockChecksum(head[:5], body) != binary.BigEndian.Uint32(head[5:]) {
		return 0, nil, fmt.Errorf("%w: a block of kind %q does not match its checksum", ErrDamaged, kind)
	}
	return kind, body, nil
}
