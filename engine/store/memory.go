package store

import (
	"bytes"
	"context"
	"fmt"
	"sync"

	"github.com/google/btree"
)

// Memory is a Backend in memory, for members without a disk and for the simulator. Unlike Pebble on a
// file system in memory, it has no background work, so it is deterministic.
type Memory struct {
	mu   sync.RWMutex
	tree *btree.BTreeG[Op] // nil after Close
}

// NewMemory returns an empty Memory.
func NewMemory() *Memory {
	const degree = 16
	return &Memory{tree: btree.NewG(degree, func(a, b Op) bool { return bytes.Compare(a.Key, b.Key) < 0 })}
}

// Clone returns an independent Memory with the same records, in constant time.
func (m *Memory) Clone() *Memory {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &Memory{tree: m.tree.Clone()}
}

// Get implements Backend.
func (m *Memory) Get(key []byte) ([]byte, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.tree == nil {
		return nil, ErrClosed
	}
	found, _ := m.tree.Get(Op{Key: key})
	return found.Value, nil
}

// Scan implements Backend.
func (m *Memory) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return ScanInParts(from, visit, func(from []byte, limit int) (part []Op, err error) {
		m.mu.RLock()
		defer m.mu.RUnlock()
		if m.tree == nil {
			return nil, ErrClosed
		}
		m.tree.AscendRange(Op{Key: from}, Op{Key: to}, func(found Op) bool {
			part = append(part, found)
			return len(part) < limit
		})
		return part, nil
	})
}

// ScanInParts implements Backend.Scan for a backend that cannot call visit while it reads. read returns
// the next records at or after from: limit of them, or fewer at the end. The parts begin small, because
// many scans end early.
func ScanInParts(from []byte, visit func(key, value []byte) bool, read func(from []byte, limit int) ([]Op, error)) error {
	const firstLimit, maxLimit = 8, 256
	for limit := firstLimit; ; limit = min(4*limit, maxLimit) {
		part, err := read(from, limit)
		if err != nil {
			return err
		}
		for _, found := range part {
			if !visit(found.Key, found.Value) {
				return nil
			}
		}
		if len(part) < limit {
			return nil
		}
		from = append(bytes.Clone(part[len(part)-1].Key), 0)
	}
}

// Write implements Backend.
func (m *Memory) Write(_ context.Context, b *Batch) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tree == nil {
		return ErrClosed
	}
	for _, op := range b.Ops {
		if op.Value == nil {
			m.tree.Delete(op)
			continue
		}
		n := len(op.Key)
		both := append(append(make([]byte, 0, n+len(op.Value)), op.Key...), op.Value...)
		m.tree.ReplaceOrInsert(Op{both[:n:n], both[n:]})
	}
	return nil
}

// Usage implements Backend.
func (*Memory) Usage() Usage { return Usage{} }

// Space implements Backend.
func (*Memory) Space() Space { return Space{} }

// Explain implements Backend.
func (*Memory) Explain(verb string, err error) error {
	return fmt.Errorf("%s store in memory: %w", verb, err)
}

// Archive implements Backend. It discards the records.
func (m *Memory) Archive(context.Context) error { return m.Close() }

// Close implements Backend. It discards the records.
func (m *Memory) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tree = nil
	return nil
}
