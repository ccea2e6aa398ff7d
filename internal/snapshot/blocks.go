package snapshot

import (
	"encoding/binary"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"sync"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func blockChecksum(head, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, body)
}

// stableFile is a File whose blocks must be the same in each read. A verification and a restore read a file
// once each. If it was overwritten in between, the restore would store other keys before its end shows that.
type stableFile struct {
	File
	checksums sync.Map // of the blocks so far, by offset
}

// blocks reads the blocks of a file, from an offset on.
type blocks struct {
	from   io.Reader // the bytes from offset on
	offset int64
	size   int64       // of the file
	stable *stableFile // nil for other files

	sum       hash.Hash // gets all bytes that are read, unless it is nil
	sumBefore []byte    // of the bytes before the last block
}

func blocksAt(f File, offset int64) *blocks {
	stable, _ := f.(*stableFile)
	return &blocks{from: io.NewSectionReader(f, offset, f.Size()-offset), offset: offset, size: f.Size(), stable: stable}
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
	offset := r.offset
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
	checksum := blockChecksum(head[:5], body)
	if checksum != binary.BigEndian.Uint32(head[5:]) {
		return 0, nil, fmt.Errorf("%w: a block of kind %q does not match its checksum", ErrDamaged, kind)
	}
	if r.stable != nil {
		if first, _ := r.stable.checksums.LoadOrStore(offset, checksum); first != checksum {
			return 0, nil, fmt.Errorf("%w: the file has changed since it was first read", ErrDamaged)
		}
	}
	return kind, body, nil
}
