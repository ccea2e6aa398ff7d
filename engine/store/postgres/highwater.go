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
	"syscall"

	"chainmail/engine/store"
	"chainmail/internal/disk"
)

// markBytes is the size of a high-water file: the number of a transaction (8), and its CRC-32 (4).
const markBytes = 12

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
	mu   sync.Mutex
	file *os.File // with O_DSYNC: its size never changes, so a write needs no commit of metadata
	link disk.Link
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
	h.file, err = os.OpenFile(path, os.O_WRONLY|syscall.O_DSYNC, 0)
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

// raise records the number of a committed transaction. It waits for the disk, because the power failure
// that makes a standby take over may hit this machine too.
func (h *highWater) raise(number int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.file == nil {
		return nil
	}
	_, err := h.file.WriteAt(encodeMark(number), 0)
	return errors.Join(err, h.link.Check())
}

// close closes the file. It may be called more than once.
func (h *highWater) close() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.file == nil {
		return nil
	}
	err := h.file.Close()
	h.file = nil
	return err
}
