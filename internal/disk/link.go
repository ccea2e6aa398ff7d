package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// ErrUnlinked means that a file in use is no longer at its path.
var ErrUnlinked = errors.New("deleted, moved or replaced while in use")

// Link detects that an open file, or a directory above it, was deleted, moved or replaced. Writes
// to such a file still succeed, but the next process does not find them. The zero Link detects
// nothing. A Link is safe for concurrent use.
type Link struct {
	path string
	file fs.FileInfo
}

// NewLink records which file is at path. The caller must keep the file open, so that no other file
// gets its inode number.
func NewLink(path string) (Link, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return Link{}, err
	}
	file, err := os.Stat(path)
	return Link{path, file}, err
}

// Check returns ErrUnlinked if the path no longer leads to the file. Call it after a sync, before
// the write is acknowledged. It costs one stat system call.
func (l Link) Check() error {
	if l.file == nil {
		return nil
	}
	now, err := os.Stat(l.path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(now, l.file) {
		return fmt.Errorf("%s was %w", l.path, ErrUnlinked)
	}
	return err
}
