package disk

import (
	"errors"
	"fmt"
	"io"
	"os"
)

// scratchMemoryBytes is how much of a Scratch is in memory. Small inputs then need no writable
// directory, which containers often lack.
const scratchMemoryBytes = 4 << 20

// ErrScratch means that the temporary file of a Scratch has failed.
var ErrScratch = errors.New("cannot keep the input in a temporary file")

// Scratch is temporary storage for input that must be read more than once. It has no end: bytes that
// were not written are zero. The zero value is ready for use. It is not safe for concurrent use.
type Scratch struct {
	memory []byte   // the first bytes
	file   *os.File // the others; nil until one is written
}

// WriteAt implements io.WriterAt.
func (s *Scratch) WriteAt(p []byte, offset int64) (int, error) {
	n := copy(s.memoryFrom(offset), p)
	if n == len(p) {
		return n, nil
	}
	if s.file == nil {
		f, err := os.CreateTemp("", "cluster-")
		if err != nil {
			return n, fmt.Errorf("%w: %w", ErrScratch, err)
		}
		os.Remove(f.Name()) // so that a killed process leaves no data; on Windows, Close removes it
		s.file = f
	}
	if _, err := s.file.WriteAt(p[n:], offset+int64(n)-scratchMemoryBytes); err != nil {
		return n, fmt.Errorf("%w: %w", ErrScratch, err)
	}
	return len(p), nil
}

// ReadAt implements io.ReaderAt.
func (s *Scratch) ReadAt(p []byte, offset int64) (int, error) {
	n := copy(p, s.memoryFrom(offset))
	if n < len(p) && s.file != nil {
		more, err := s.file.ReadAt(p[n:], offset+int64(n)-scratchMemoryBytes)
		if err != nil && !errors.Is(err, io.EOF) {
			return n, fmt.Errorf("%w: %w", ErrScratch, err)
		}
		n += more
	}
	clear(p[n:])
	return len(p), nil
}

// Close frees the storage.
func (s *Scratch) Close() {
	if s.file != nil {
		s.file.Close()
		os.Remove(s.file.Name())
	}
}

func (s *Scratch) memoryFrom(offset int64) []byte {
	if s.memory == nil {
		s.memory = make([]byte, scratchMemoryBytes)
	}
	return s.memory[min(offset, scratchMemoryBytes):]
}
