package store

import (
	"bytes"
	"encoding/binary"
	stdfnv "hash/fnv"
	"testing"
)

// Files of earlier versions have tallies too, so the hash must never change.
func TestEntryHashIsFNV(t *testing.T) {
	sizes := []int{0, 1, 255, 256, 70_000}
	for _, keySize := range sizes {
		for _, valueSize := range sizes {
			k, v := bytes.Repeat([]byte("k"), keySize), bytes.Repeat([]byte{0xff}, valueSize)
			want := stdfnv.New64a()
			want.Write([]byte{kindCopy})
			for _, b := range [][]byte{k, v} {
				want.Write(binary.BigEndian.AppendUint64(nil, uint64(len(b))))
				want.Write(b)
			}
			if got := entryHash(kindCopy, k, v); got != want.Sum64() {
				t.Errorf("key of %d bytes, value of %d: hash %x, want %x", keySize, valueSize, got, want.Sum64())
			}
		}
	}
}
