package store

import "sync/atomic"

// countingBackend counts the records that the reads of a backend yield.
type countingBackend struct {
	Backend
	records atomic.Uint64
}

func (b *countingBackend) Get(key []byte) ([]byte, error) {
	value, err := b.Backend.Get(key)
	if value != nil {
		b.records.Add(1)
	}
	return value, err
}

func (b *countingBackend) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return b.Backend.Scan(from, to, b.counted(visit))
}

func (b *countingBackend) ScanBackward(from, to []byte, visit func(key, value []byte) bool) error {
	return b.Backend.ScanBackward(from, to, b.counted(visit))
}

func (b *countingBackend) counted(visit func(key, value []byte) bool) func(key, value []byte) bool {
	return func(key, value []byte) bool {
		b.records.Add(1)
		return visit(key, value)
	}
}
