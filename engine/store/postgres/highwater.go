package postgres

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"chainmail/engine/store"
	"chainmail/internal/disk"
)

const (
	// markBytes is the size of a high-water file: the number of a transaction (8), and its CRC-32 (4).
	markBytes = 12
	// markSyncInterval is how far a high-water file may be behind after a power failure. A sync in each
	// write would add the latency of a second disk to it.
	markSyncInterval = time.Second
)

// wentBackError means that a schema lacks transactions that its member has acknowledged.
type wentBackError struct{ applied, acknowledged int64 }

func (e *wentBackError) Error() string {
	return fmt.Sprintf("it is at write %d, this member at %d: an older state was restored, or a standby that was behind "+
		"has taken over: %v", e.applied, e.acknowledged, e.Unwrap())
}

func (*wentBackError) Unwrap() error { return store.ErrDamaged }

// highWater keeps the number of the latest transaction in a file, where the database cannot take it
// back. It records nothing before open.
type highWater struct {
	mu      sync.Mutex
	file    *os.File
	link    disk.Link
	isDirty bool  // file has changed since the last sync began
	syncErr error // of a sync that has failed
}

// open opens or creates the file of an incarnation in dir, and returns its number. The files of
// other incarnations stay, because their schemas may come back.
func (h *highWater) open(dir string, incarnation uint64) (latest int64, err error) {
	path := filepath.Join(dir, fmt.Sprintf("high-water-%x", incarnation))
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		content = encodeMark(0)
		err = disk.WriteFile(path, content)
	}
	if err != nil {
		return 0, err
	}
	if len(content) != markBytes || binary.BigEndian.Uint32(content[8:]) != crc32.ChecksumIEEE(content[:8]) {
		return 0, fmt.Errorf("the file %s is damaged; delete it, and rename the schema if the database may have lost writes", path)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.file, err = os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return 0, err
	}
	h.link, err = disk.NewLink(path)
	return int64(binary.BigEndian.Uint64(content)), err
}

func encodeMark(number int64) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, markBytes), uint64(number))
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
}

// raise records the number of a committed transaction. From then on, it outlives the process.
func (h *highWater) raise(number int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.file == nil {
		return nil
	}
	h.isDirty = true
	_, err := h.file.WriteAt(encodeMark(number), 0)
	return errors.Join(err, h.syncErr, h.link.Check())
}

// sync makes the file durable if it has changed. The next raise returns its error.
func (h *highWater) sync() {
	h.mu.Lock()
	isDirty := h.isDirty
	h.isDirty = false
	h.mu.Unlock()
	if !isDirty {
		return
	}
	if err := h.file.Sync(); err != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.syncErr = err
	}
}

// close syncs and closes the file. No sync may be running. It may be called more than once.
func (h *highWater) close() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.file == nil {
		return nil
	}
	err := errors.Join(h.file.Sync(), h.file.Close())
	h.file = nil
	return err
}
