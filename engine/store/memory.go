package store

import (
	"bytes"
	"context"
	"fmt"
	"sync"

	"chainmail/engine/protocol"

	"github.com/google/btree"
)

// Memory is a Backend in memory, for members without a disk and for the simulator. Unlike Pebble on a
// file system in memory, it has no background work, so it is deterministic.
type Memory struct {
	mu     sync.RWMutex
	tree   *btree.BTreeG[string] // the keys, for scans; nil after Close
	values map[string]*[]byte    // a pointer, so that a change of a value needs no new key
}

// NewMemory returns an empty Memory.
func NewMemory() *Memory {
	const degree = 16
	return &Memory{tree: btree.NewOrderedG[string](degree), values: map[string]*[]byte{}}
}

// Clone returns an independent Memory with the same records.
func (m *Memory) Clone() *Memory {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &Memory{tree: m.tree.Clone(), values: make(map[string]*[]byte, len(m.values))}
	for key, value := range m.values {
		c.values[key] = new(*value)
	}
	return c
}

// Get returns the value of a key, or nil if there is none.
func (m *Memory) Get(key []byte) ([]byte, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.tree == nil {
		return nil, ErrClosed
	}
	if value := m.values[string(key)]; value != nil {
		return *value, nil
	}
	return nil, nil
}

// Scan calls visit for the records in the key range [from, to), in order, until visit returns
// false.
func (m *Memory) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return ScanInParts(protocol.Forward, from, to, visit, m.read)
}

// ScanBackward is like Scan, but visits the records in descending order.
func (m *Memory) ScanBackward(from, to []byte, visit func(key, value []byte) bool) error {
	return ScanInParts(protocol.Backward, from, to, visit, m.read)
}

// read returns up to limit records from the key range [from, to).
func (m *Memory) read(d protocol.Direction, from, to []byte, limit int) (part []Op, err error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.tree == nil {
		return nil, ErrClosed
	}
	add := func(key string) bool {
		part = append(part, Op{[]byte(key), *m.values[key]})
		return len(part) < limit
	}
	if d == protocol.Forward {
		m.tree.AscendRange(string(from), string(to), add)
		return part, nil
	}
	// DescendRange would include to and exclude from.
	m.tree.DescendLessOrEqual(string(to), func(key string) bool {
		if key == string(to) {
			return true
		}
		return key >= string(from) && add(key)
	})
	return part, nil
}

// ScanInParts scans a key range by reading records in batches and calling visit between the reads.
// It is for backends that cannot call visit while they read. The function read returns the first
// records of a range in a direction: limit of them, or fewer at the end. The batches begin small,
// because many scans end early.
func ScanInParts(d protocol.Direction, from, to []byte, visit func(key, value []byte) bool,
	read func(d protocol.Direction, from, to []byte, limit int) ([]Op, error)) error {
	const firstLimit, maxLimit = 8, 256
	for limit := firstLimit; ; limit = min(4*limit, maxLimit) {
		part, err := read(d, from, to, limit)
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
		if last := part[len(part)-1].Key; d == protocol.Backward {
			to = last
		} else {
			from = append(bytes.Clone(last), 0)
		}
	}
}

// Write applies the sets and deletes of a batch atomically.
func (m *Memory) Write(_ context.Context, b *Batch) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tree == nil {
		return ErrClosed
	}
	for _, op := range b.Ops {
		switch value := m.values[string(op.Key)]; {
		case op.Value == nil:
			m.tree.Delete(string(op.Key))
			delete(m.values, string(op.Key))
		case value != nil:
			*value = bytes.Clone(op.Value)
		default:
			key := string(op.Key)
			m.tree.ReplaceOrInsert(key)
			m.values[key] = new(bytes.Clone(op.Value))
		}
	}
	return nil
}

// Usage returns zeros, because a store in memory has no files, compactions or cache to report on.
func (*Memory) Usage() Usage { return Usage{} }

// Space returns zeros, because a store in memory has no disk whose free space could run out.
func (*Memory) Space() Space { return Space{} }

// Explain adds to an error which operation has failed, and that the store is in memory.
func (*Memory) Explain(verb string, err error) error {
	return fmt.Errorf("%s store in memory: %w", verb, err)
}

// Truncate deletes all keys that are not less than from.
func (m *Memory) Truncate(_ context.Context, from []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tree == nil {
		return ErrClosed
	}
	kept := NewMemory()
	m.tree.AscendLessThan(string(from), func(key string) bool {
		kept.tree.ReplaceOrInsert(key)
		kept.values[key] = m.values[key]
		return true
	})
	m.tree, m.values = kept.tree, kept.values
	return nil
}

// Archive closes the store and discards its records, because there is no place to keep them for
// inspection.
func (m *Memory) Archive(context.Context, string) error { return m.Close() }

// ArchiveBytes returns 0.
func (m *Memory) ArchiveBytes(context.Context) (int64, error) { return 0, nil }

// DeleteArchive does nothing.
func (m *Memory) DeleteArchive(context.Context) error { return nil }

// Close discards the records. Later reads and writes return ErrClosed.
func (m *Memory) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tree, m.values = nil, nil
	return nil
}
