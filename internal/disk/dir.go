package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// syncFile fsyncs an open directory. It is a variable so that tests can observe the calls.
var syncFile = (*os.File).Sync

// SyncDir fsyncs a directory, which makes its entries durable. It does nothing if the file system
// cannot sync directories, like some network file systems, or if the directory is writable but not
// readable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if errors.Is(err, fs.ErrPermission) {
		return nil
	}
	if err != nil {
		return err
	}
	defer d.Close()
	err = syncFile(d)
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// Rename is like os.Rename within one directory, and also syncs that directory.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

// MkdirAll is like os.MkdirAll, and also syncs the parent of each directory that it creates.
func MkdirAll(dir string, mode os.FileMode) error { return MkdirAllIn(OS{}, dir, mode) }

// MkdirAllIn is MkdirAll in any file system.
func MkdirAllIn(files FS, dir string, mode os.FileMode) error {
	var parents []string
	for d := filepath.Clean(dir); d != filepath.Dir(d); d = filepath.Dir(d) {
		if _, err := files.List(d); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		if target, err := os.Readlink(d); err == nil {
			return fmt.Errorf("%s is a link to %s, which does not exist; mount its disk, or create that directory", d, target)
		}
		parents = append(parents, filepath.Dir(d))
	}
	if err := files.MkdirAll(dir, mode); err != nil {
		return err
	}
	for _, parent := range parents {
		if err := files.SyncDir(parent); err != nil {
			return err
		}
	}
	return nil
}

// FS has the operations on directories, so that they can run on a simulated disk.
type FS interface {
	List(dir string) ([]string, error)
	MkdirAll(dir string, mode os.FileMode) error
	Rename(from, to string) error
	RemoveAll(path string) error
	SyncDir(dir string) error
}

// OS is the file system of the operating system.
type OS struct{}

// List returns the names in a directory.
func (OS) List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

// MkdirAll calls os.MkdirAll.
func (OS) MkdirAll(dir string, mode os.FileMode) error { return os.MkdirAll(dir, mode) }

// Rename calls os.Rename.
func (OS) Rename(from, to string) error { return os.Rename(from, to) }

// RemoveAll calls os.RemoveAll.
func (OS) RemoveAll(path string) error { return os.RemoveAll(path) }

// SyncDir calls the function SyncDir.
func (OS) SyncDir(dir string) error { return SyncDir(dir) }
