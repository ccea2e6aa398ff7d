package transfer

import (
	"encoding/binary"

	"chainmail/internal/disk"
)

const (
	partitionBits = 8  // one partition must fit into memory: 4,000 rows for each million
	entryBytes    = 16 // hash (8 bytes) | offset of its row (8)
	blockBytes    = 256 * entryBytes
)

// offsets holds the offsets of rows with a hash of each. It partitions them by their hashes, as a hash join on
// disk does. One large table would cost two system calls and a seek for each row.
type offsets struct {
	storage disk.Scratch // full blocks of entries
	bytes   int64        // in storage
	parts   [1 << partitionBits]struct {
		blocks []int64 // their offsets in storage
		last   []byte  // the entries that fill no block yet
	}
}

// hashedOffset is an entry of offsets.
type hashedOffset struct {
	hash   uint64
	offset int64
}

func (x *offsets) add(hash uint64, offset int64) error {
	p := &x.parts[hash>>(64-partitionBits)]
	p.last = binary.BigEndian.AppendUint64(p.last, hash)
	p.last = binary.BigEndian.AppendUint64(p.last, uint64(offset))
	if len(p.last) < blockBytes {
		return nil
	}
	_, err := x.storage.WriteAt(p.last, x.bytes)
	p.blocks = append(p.blocks, x.bytes)
	p.last = p.last[:0]
	x.bytes += blockBytes
	return err
}

// eachPartition passes the partitions to visit, with the lowest hashes first. Within one, the entries are in the
// order in which they were added. visit may modify them, but must not retain them.
func (x *offsets) eachPartition(visit func([]hashedOffset) error) error {
	var entries []hashedOffset
	decode := func(b []byte) {
		for ; len(b) > 0; b = b[entryBytes:] {
			entries = append(entries, hashedOffset{binary.BigEndian.Uint64(b), int64(binary.BigEndian.Uint64(b[8:]))})
		}
	}
	block := make([]byte, blockBytes)
	for i := range x.parts {
		entries = entries[:0]
		for _, at := range x.parts[i].blocks {
			if _, err := x.storage.ReadAt(block, at); err != nil {
				return err
			}
			decode(block)
		}
		decode(x.parts[i].last)
		if err := visit(entries); err != nil {
			return err
		}
	}
	return nil
}

// eachRepeat calls compare with the offsets of two rows that have the same hash, until it reports that
// their keys are equal. first is the first row with its key.
func (x *offsets) eachRepeat(compare func(first, later int64) (isSameKey bool, err error)) error {
	firsts := map[uint64]int64{} // by hash; another key with the same hash takes the next free one
	return x.eachPartition(func(entries []hashedOffset) error {
		clear(firsts)
		for _, e := range entries {
			for hash := e.hash; ; hash++ {
				first, isTaken := firsts[hash]
				if !isTaken {
					firsts[hash] = e.offset
					break
				}
				if isSameKey, err := compare(first, e.offset); err != nil {
					return err
				} else if isSameKey {
					break
				}
			}
		}
		return nil
	})
}
