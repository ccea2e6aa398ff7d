package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
)

const (
	// scratchMemoryBytes is the size at which a Scratch moves from memory to a temporary file.
	scratchMemoryBytes = 4 << 20
	// maxScratchMemoryBytes limits it if no such file can be created, as in a read-only container. The
	// container may be that of a member, which needs its memory.
	maxScratchMemoryBytes = 128 << 20
	// MaxReserveBytes is the most that other files leave free on a disk that may have a member's store. That is
	// more than the reserve of the store, below which the member refuses writes.
	MaxReserveBytes = 4 << 30
)

// ErrScratch means that the temporary file of a Scratch has failed.
var ErrScratch = errors.New("cannot keep the input in a temporary file")

// Scratch is temporary storage for input that must be read more than once. The zero value is ready for use.
// It is not safe for concurrent use.
type Scratch struct {
	memory       []byte // all bytes, while file is nil
	file         *os.File
	createErr    error // why there is no file, although one was wanted
	checkedBytes int64 // the size that file may reach before the free space is checked again
}

// WriteAt implements io.WriterAt.
func (s *Scratch) WriteAt(p []byte, offset int64) (int, error) {
	end := offset + int64(len(p))
	if end > scratchMemoryBytes && s.file == nil && s.createErr == nil {
		if err := s.moveToFile(); err != nil {
			return 0, scratchError(err)
		}
	}
	switch {
	case s.file != nil:
		if err := s.checkSpace(end); err != nil {
			return 0, scratchError(err)
		}
		n, err := s.file.WriteAt(p, offset)
		return n, scratchError(err)
	case end > maxScratchMemoryBytes:
		return 0, scratchError(s.createErr)
	}
	if int(end) > cap(s.memory) { // append alone would copy small writes five times over
		s.memory = append(make([]byte, 0, min(2*end, maxScratchMemoryBytes)), s.memory...)
	}
	s.memory = append(s.memory, make([]byte, max(int(end)-len(s.memory), 0))...)
	return copy(s.memory[offset:], p), nil
}

// ReadAt implements io.ReaderAt.
func (s *Scratch) ReadAt(p []byte, offset int64) (int, error) {
	if s.file == nil {
		return bytes.NewReader(s.memory).ReadAt(p, offset)
	}
	n, err := s.file.ReadAt(p, offset)
	return n, scratchError(err)
}

// Close frees the storage.
func (s *Scratch) Close() {
	if s.file != nil {
		s.file.Close()
	}
}

// moveToFile leaves the bytes in memory if it cannot create the file.
func (s *Scratch) moveToFile() error {
	s.file, s.createErr = os.CreateTemp("", "cluster-")
	if s.createErr != nil {
		return nil // it is an error only once the memory is full
	}
	os.Remove(s.file.Name()) // so that a killed process leaves no data
	_, err := s.file.Write(s.memory)
	s.memory = nil
	return err
}

// checkSpace fails if the disk has less free space than the file's new size, and less than MaxReserveBytes.
// So an endless input does not fill the disk of a member, and a small one fits on a disk that is almost full.
func (s *Scratch) checkSpace(size int64) error {
	if size <= s.checkedBytes {
		return nil
	}
	var space syscall.Statfs_t
	if err := syscall.Fstatfs(int(s.file.Fd()), &space); err != nil {
		return err
	}
	free, total := int64(space.Bavail)*int64(space.Bsize), int64(space.Blocks)*int64(space.Bsize)
	if free < min(size, MaxReserveBytes) || os.Getenv("KUBERNETES_SERVICE_HOST") != "" && causesEviction(size, free, total) {
		return fmt.Errorf("the file is %d MiB, and its disk has only %d MiB left", size>>20, free>>20)
	}
	s.checkedBytes = size + scratchMemoryBytes
	return nil
}

// causesEviction reports whether a file is about to take a disk below a tenth of free space, at which the kubelet
// evicts the pods of its node.
func causesEviction(size, free, total int64) bool {
	return free < total/10+min(size, total/100) && free+size > total/10
}

func scratchError(err error) error {
	if err == nil || errors.Is(err, io.EOF) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrScratch, err)
}
