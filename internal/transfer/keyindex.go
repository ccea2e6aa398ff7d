package transfer

import (
	"encoding/binary"
	"hash/maphash"

	"chainmail/internal/disk"
)

const (
	partitions = 256 // one of them must fit into memory: 4,000 keys for each million
	entryBytes = 16  // hash of the key (8 bytes) | offset of its row (8)
	blockBytes = 256 * entryBytes
)

// keyIndex finds the rows that have the same key. It partitions the keys by their hashes, as a hash join on
// disk does. One large hash table would cost two system calls and a seek for each row.
type keyIndex struct {
	seed    maphash.Seed
	storage disk.Scratch // full blocks of entries
	bytes   int64        // in storage
	parts   [partitions]struct {
		blocks []int64 // their offsets in storage
		last   []byte  // the entries that fill no block yet
	}
}

// add notes that the row at offset has key.
func (x *keyIndex) add(key string, offset int64) error {
	hash := maphash.String(x.seed, key)
	p := &x.parts[hash%partitions]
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

// eachRepeat calls compare with the offsets of two rows whose keys have the same hash, until it reports that
// the keys are equal. first is the first row with its key.
func (x *keyIndex) eachRepeat(compare func(first, later int64) (isSameKey bool, err error)) error {
	firsts := map[uint64]int64{} // by hash; another key with the same hash takes the next free one
	visit := func(entries []byte) error {
		for ; len(entries) > 0; entries = entries[entryBytes:] {
			offset := int64(binary.BigEndian.Uint64(entries[8:]))
			for hash := binary.BigEndian.Uint64(entries); ; hash++ {
				first, isTaken := firsts[hash]
				if !isTaken {
					firsts[hash] = offset
					break
				}
				if isSameKey, err := compare(first, offset); err != nil {
					return err
				} else if isSameKey {
					break
				}
			}
		}
		return nil
	}
	block := make([]byte, blockBytes)
	for i := range x.parts {
		clear(firsts)
		for _, at := range x.parts[i].blocks {
			if _, err := x.storage.ReadAt(block, at); err != nil {
				return err
			}
			if err := visit(block); err != nil {
				return err
			}
		}
		if err := visit(x.parts[i].last); err != nil {
			return err
		}
	}
	return nil
}
