package pebble

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail/engine/store"
	"chainmail/internal/disk"
)

// Name and size of the file with which lost writes are detected. It has the number of the latest
// write (8 bytes), 1 if a corrupt block was found or else 0 (1 byte), and the CRC-32 of both (4
// bytes). It is the first file of a new directory. The time of the next purge may follow; see purge.go.
const (
	highWaterFile  = "HIGH-WATER"
	highWaterBytes = 13
)

// highWater detects writes that the database has lost, by keeping the number of the latest write
// in a separate file. See the package comment.
type highWater struct {
	file vfs.File

	mu      sync.Mutex
	begun   uint64 // number of the latest write that has begun
	latest  uint64 // number of the latest write that is durable
	synced  uint64 // the value of latest that is durable in file
	damaged bool
	open    bool // the database has been opened for writing, so that file may be changed
}

// openHighWater opens the file in dir that records the number of the latest write. It creates the
// directory and the file if there is no database yet.
func openHighWater(files vfs.FS, dir string) (*highWater, error) {
	names, err := dirOf(files, dir).Content()
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == highWaterFile+".new" })
	switch {
	case slices.Contains(names, highWaterFile):
	case slices.Contains(names, "LOCK"):
		return nil, fmt.Errorf("the file %s is missing: %w", highWaterFile, store.ErrDamaged)
	case len(names) > 0:
		return nil, fmt.Errorf("the directory contains other files, such as %s: %w", names[0], store.ErrForeign)
	default:
		if err := createHighWater(files, dir); err != nil {
			return nil, err
		}
	}
	file, err := files.OpenReadWrite(files.PathJoin(dir, highWaterFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	return &highWater{file: file}, nil
}

// createHighWater creates dir and, in it, the file that records the number of the latest write. It
// writes the file under another name first, so that it is never incomplete.
func createHighWater(files vfs.FS, dir string) error {
	dirs := dirFS{files}
	if err := disk.MkdirAllIn(dirs, dir, 0o700); err != nil {
		return err
	}
	path := files.PathJoin(dir, highWaterFile)
	file, err := files.Create(path+".new", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if err := errors.Join((&highWater{file: file}).write(), file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := files.Rename(path+".new", path); err != nil {
		return err
	}
	// Whoever has created dir before may not have synced its parent.
	return errors.Join(dirs.SyncDir(dir), dirs.SyncDir(files.PathDir(dir)))
}

func (h *highWater) read() error {
	var b [highWaterBytes]byte
	n, err := h.file.ReadAt(b[:], 0)
	switch {
	case err != nil && err != io.EOF:
		return err
	case n < len(b) || binary.BigEndian.Uint32(b[9:]) != crc32.ChecksumIEEE(b[:9]):
		return fmt.Errorf("the file %s does not match its checksum: %w", highWaterFile, store.ErrDamaged)
	case b[8] != 0:
		return fmt.Errorf("an earlier process has found a corrupt block: %w", store.ErrDamaged)
	}
	h.latest = binary.BigEndian.Uint64(b[:])
	return nil
}

// write writes the number of the latest write and the damage flag to the high-water file, without
// syncing it. The caller holds mu.
func (h *highWater) write() error {
	b := append(binary.BigEndian.AppendUint64(make([]byte, 0, highWaterBytes), h.latest), 0)
	if h.damaged {
		b[8] = 1
	}
	_, err := h.file.WriteAt(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)), 0)
	return err
}

// isSet reports whether the high-water file records at least one write. Otherwise the database may
// not exist yet.
func (h *highWater) isSet() bool { return h.latest > 0 }

// check returns store.ErrDamaged if db lacks a write.
func (h *highWater) check(db *pebble.DB) error {
	c, err := readWriteCount(db)
	switch {
	case err != nil:
		return err
	case c.latest < h.latest:
		return fmt.Errorf("it ends with write %d, but write %d was durable: %w", c.latest, h.latest, store.ErrDamaged)
	case c.count != c.latest:
		return fmt.Errorf("it contains only %d of its %d writes: %w", c.count, c.latest, store.ErrDamaged)
	}
	return nil
}

// allowChanges permits updates of the high-water file, which must stay untouched while the
// database is verified. It is called before the database is opened for writing.
func (h *highWater) allowChanges() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.open = true
}

// catchUp raises the high-water mark to the latest write in db, so that no write number is used
// twice. After a crash, db may be ahead of the file.
func (h *highWater) catchUp(db *pebble.DB) error {
	c, err := readWriteCount(db)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.latest = max(h.latest, c.latest)
	return err
}

// next returns what the next write must merge into the database's count of writes, so that its loss
// can be detected.
func (h *highWater) next() writeCount {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.begun = max(h.begun, h.latest) + 1
	return writeCount{count: 1, latest: h.begun}
}

// raise advances the high-water mark to the number of a write that has become durable. It syncs
// the file only for the first write of a process.
func (h *highWater) raise(number uint64) error {
	h.mu.Lock()
	h.latest = max(h.latest, number) // a later write may have shared the sync, and come first
	err, first := h.write(), h.synced == 0
	h.mu.Unlock()
	if err == nil && first {
		return h.sync()
	}
	return err
}

// sync makes the high-water file durable if it has changed.
func (h *highWater) sync() error {
	h.mu.Lock()
	changed := h.open && h.synced != h.latest
	h.synced = h.latest
	h.mu.Unlock()
	if !changed {
		return nil
	}
	return h.file.SyncData()
}

// setDamaged records in the high-water file that the database has a corrupt block, so that it is
// not opened again. If that fails, the next process finds the block again.
func (h *highWater) setDamaged() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.open && !h.damaged {
		h.damaged = true
		h.write()
		h.file.SyncData()
	}
}

func (h *highWater) close() error { return errors.Join(h.sync(), h.file.Close()) }

// writeCountKey is the key of the record that counts the writes. No key of package store begins with 255.
var writeCountKey = []byte("\xffwrites")

// writeCount holds how many writes the database has, and the highest write number among them. If
// the two differ, a write was lost. It implements pebble.ValueMerger.
type writeCount struct {
	count  uint64
	latest uint64 // highest number
}

var writeCountMerger = &pebble.Merger{Name: "chainmail.writes", Merge: func(_, value []byte) (pebble.ValueMerger, error) {
	c := &writeCount{}
	return c, c.MergeNewer(value)
}}

func readWriteCount(db *pebble.DB) (c writeCount, err error) {
	value, err := readRecord(db, writeCountKey)
	if value != nil {
		err = c.MergeNewer(value)
	}
	return c, err
}

// readRecord is like Backend.Get, for a database that is still being opened.
func readRecord(db *pebble.DB, key []byte) ([]byte, error) {
	value, closer, err := db.Get(key)
	switch {
	case errors.Is(err, pebble.ErrNotFound):
		return nil, nil
	case pebble.IsCorruptionError(err):
		return nil, fmt.Errorf("%w: %w", store.ErrDamaged, err)
	case err != nil:
		return nil, err
	}
	return append([]byte{}, value...), closer.Close()
}

func (c writeCount) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 0, 16), c.count), c.latest)
}

func (c *writeCount) MergeNewer(value []byte) error {
	if len(value) != 16 {
		return fmt.Errorf("the write count is %d bytes, want 16: %w", len(value), store.ErrDamaged)
	}
	c.count, c.latest = c.count+binary.BigEndian.Uint64(value), max(c.latest, binary.BigEndian.Uint64(value[8:]))
	return nil
}

func (c *writeCount) MergeOlder(value []byte) error { return c.MergeNewer(value) }

func (c *writeCount) Finish(bool) ([]byte, io.Closer, error) { return c.encode(), nil, nil }
