package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
)

const (
	// scratchMemoryBytes is the size at which a Scratch moves from memory to a temporary file.
	scratchMemoryBytes = 4 << 20
	// maxScratchMemoryBytes limits it if no such file can be created, as in a read-only container. The
	// container may be that of a member, which needs its memory.
	maxScratchMemoryBytes = 128 << 20
)

// ErrScratch means that the temporary file of a Scratch has failed.
var ErrScratch = errors.New("cannot keep the input in a temporary file")

// Scratch is temporary storage for input that must be read more than once. The zero value is ready for use.
// It is not safe for concurrent use.
type Scratch struct {
	memory    []byte // all bytes, while file is nil
	file      *os.File
	createErr error // why there is no file, although one was wanted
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
		n, err := s.file.WriteAt(p, offset)
		return n, scratchError(err)
	case end > maxScratchMemoryBytes:
		return 0, scratchError(s.createErr)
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
		os.Remove(s.file.Name())
	}
}

// moveToFile leaves the bytes in memory if it cannot create the file.
func (s *Scratch) moveToFile() error {
	s.file, s.createErr = os.CreateTemp("", "cluster-")
	if s.createErr != nil {
		return nil //nolint:nilerr // it is an error only once the memory is full
	}
	os.Remove(s.file.Name()) // so that a killed process leaves no data; on Windows, Close removes it
	_, err := s.file.Write(s.memory)
	s.memory = nil
	return err
}

func scratchError(err error) error {
	if err == nil || errors.Is(err, io.EOF) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrScratch, err)
}
