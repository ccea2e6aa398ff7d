package raftstore

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"runtime"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"chainmail/internal/disk"
	"chainmail/internal/watchdog"
)

// CheckedStore is a BoltStore that adds checksums to entries, terms and votes, because bbolt's
// data pages have none. The checksum of an entry is stored in its Extensions field, which Raft
// does not interpret. For all other values, the checksum is appended to the value.
type CheckedStore struct {
	*raftboltdb.BoltStore
	watch  *watchdog.Watch // detects writes that hang
	link   disk.Link       // detects writes to a deleted file
	broken chan error      // receives the error of a failed write
	halted chan struct{}   // closed when a failed write has ended Raft's main loop; see SetUint64
}

const logWrite = "a write to Raft's log"

const (
	sumSize    = 4 // CRC-32C, big endian
	numberSize = 8
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// logSum returns the checksum that is stored with a Raft log entry to detect corruption: the
// SHA-256 of its index (8 bytes), term (8), type (1) and data.
func logSum(l *raft.Log) []byte {
	h := sha256.New()
	head := binary.BigEndian.AppendUint64(nil, l.Index)
	h.Write(append(binary.BigEndian.AppendUint64(head, l.Term), byte(l.Type)))
	h.Write(l.Data)
	return h.Sum(nil)
}

// write runs the write f and reports a failure on s.broken, which stops the member. Raft would
// retry after some errors, but the state of the disk is unknown after a failed write.
func (s CheckedStore) write(f func() error) error {
	err := s.watch.Write("raft", logWrite, func() error { return errors.Join(f(), s.link.Check()) })
	if err != nil {
		select {
		case s.broken <- err:
		default: // one error is enough
		}
	}
	return err
}

func (s CheckedStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s CheckedStore) StoreLogs(ls []*raft.Log) error {
	out := make([]*raft.Log, len(ls))
	for i, l := range ls {
		c := *l
		c.Extensions = logSum(l)
		out[i] = &c
	}
	return s.write(func() error { return s.BoltStore.StoreLogs(out) })
}

func (s CheckedStore) DeleteRange(first, last uint64) error {
	return s.write(func() error { return s.BoltStore.DeleteRange(first, last) })
}

func (s CheckedStore) GetLog(i uint64, l *raft.Log) error {
	*l = raft.Log{} // cleared, because the decoder does not set fields that are missing in an entry
	if err := s.BoltStore.GetLog(i, l); err != nil {
		if errors.Is(err, raft.ErrLogNotFound) {
			return err
		}
		return fmt.Errorf("entry %d: %w: %w", i, disk.ErrDamaged, err)
	}
	if l.Index != i || !bytes.Equal(l.Extensions, logSum(l)) {
		return fmt.Errorf("entry %d, which says that it is entry %d of term %d, does not match its checksum: %w",
			i, l.Index, l.Term, disk.ErrDamaged)
	}
	l.Extensions = nil
	return nil
}

// withSum returns value followed by a checksum of key and value.
func withSum(key, value []byte) []byte {
	sum := crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
	return binary.BigEndian.AppendUint32(bytes.Clone(value), sum)
}

// valueOf verifies the checksum at the end of a stored value, and returns the value without it.
func valueOf(key, b []byte) ([]byte, error) {
	n := len(b) - sumSize
	if n < 0 || !bytes.Equal(withSum(key, b[:n]), b) {
		return nil, fmt.Errorf("%s does not match its checksum: %w", key, disk.ErrDamaged)
	}
	return b[:n], nil
}

func (s CheckedStore) Set(key, value []byte) error {
	return s.write(func() error { return s.BoltStore.Set(key, withSum(key, value)) })
}

func (s CheckedStore) Get(key []byte) ([]byte, error) {
	b, err := s.BoltStore.Get(key)
	if err != nil {
		return nil, err
	}
	return valueOf(key, b)
}

// SetUint64 stores a number, such as Raft's current term, with a checksum. If it cannot write the
// current term, it calls runtime.Goexit. Given an error, Raft would panic and crash the whole
// process. This way only the calling goroutine ends, which is Raft's main loop or the goroutine in
// startRaft.
func (s CheckedStore) SetUint64(key []byte, v uint64) error {
	err := s.Set(key, binary.BigEndian.AppendUint64(nil, v))
	if err != nil && string(key) == CurrentTerm {
		close(s.halted)
		runtime.Goexit()
	}
	return err
}

func (s CheckedStore) GetUint64(key []byte) (uint64, error) {
	b, err := s.Get(key)
	switch {
	case err != nil:
		return 0, err
	case len(b) != numberSize:
		return 0, fmt.Errorf("%s has %d bytes: %w", key, len(b), disk.ErrDamaged)
	}
	return binary.BigEndian.Uint64(b), nil
}

// CheckedSnapshots is a SnapshotStore that verifies a snapshot whenever it is opened, using the
// SHA-256 that membership.Snapshot appends.
type CheckedSnapshots struct{ raft.SnapshotStore }

func (s CheckedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	defer r.Close()
	b, err := io.ReadAll(r)
	if err != nil {
		return nil, nil, fmt.Errorf("read snapshot %s: %w", id, err)
	}
	if n := len(b) - sha256.Size; n < 0 || sha256.Sum256(b[:n]) != [sha256.Size]byte(b[n:]) {
		return nil, nil, fmt.Errorf("snapshot %s does not match its checksum: %w", id, disk.ErrDamaged)
	}
	return meta, io.NopCloser(bytes.NewReader(b)), nil
}
