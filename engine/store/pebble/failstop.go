package pebble

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail/internal/disk"
)

// failStopFS wraps Pebble's file system so that a write error fails the store instead of crashing
// the process. If Pebble meets an error while it rotates its WAL, it ends the process with a fatal
// error of the runtime, which nothing can recover. So errors are reported to the Backend instead,
// and Pebble gets only those of SSTables, which it handles.
//
// After the first error no file changes any more, as after a crash. Whatever Pebble reports from then on is
// meaningless, so its callers must check Err.
type failStopFS struct {
	vfs.FS
	fail context.CancelCauseFunc
	err  atomic.Pointer[error]
	link disk.Link // of the high-water file, which stands for the directory

	writtenBytes atomic.Uint64 // to all files: the WAL, tables and the manifest
	avoidsReuse  atomic.Bool   // a recycled WAL is replaced by an empty file; see renewFiles
}

// Err returns the first error of an operation that changed a file, or nil. That error may have
// been hidden from Pebble.
func (f *failStopFS) Err() error {
	if err := f.err.Load(); err != nil {
		return *err
	}
	return nil
}

// change runs op, which modifies the named file, and fails the store if op fails. After any
// earlier error, it skips op. It hides errors from Pebble unless the file is an SSTable.
func (f *failStopFS) change(name string, op func() error) error {
	if f.Err() == nil {
		if err := op(); err != nil {
			f.err.CompareAndSwap(nil, &err)
			f.fail(err)
		}
	}
	if strings.HasSuffix(name, ".sst") {
		return f.Err()
	}
	return nil
}

// changeByPath is like change, for an operation that finds its file by the path. That must still lead
// into the store. Otherwise the open MANIFEST would list a table that is in another directory.
func (f *failStopFS) changeByPath(name string, op func() error) error {
	return f.change(name, func() error {
		if err := f.link.Check(); err != nil {
			return err
		}
		err := op()
		return cmp.Or(f.link.Check(), err)
	})
}

// create runs op to open a file for writing, and handles errors as the change method does. If an
// error is hidden from Pebble, create returns a dummy file in memory.
func (f *failStopFS) create(name string, op func() (vfs.File, error)) (vfs.File, error) {
	var file vfs.File
	err := f.changeByPath(name, func() error {
		opened, err := op()
		if err == nil {
			file = opened
		}
		return err
	})
	if file == nil && err == nil {
		file, err = vfs.NewMem().Create("unused", vfs.WriteCategoryUnspecified)
	}
	if file == nil {
		return nil, err
	}
	return failStopFile{file, f, name}, nil
}

func (f *failStopFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.create(name, func() (vfs.File, error) { return f.FS.Create(name, c) })
	// Pebble syncs the directory only once for a new manifest and for the marker that names it. A power
	// failure could keep the marker alone, and the database would not open again.
	if err == nil && strings.HasPrefix(f.PathBase(name), "MANIFEST-") {
		err = f.change(name, func() error { return dirFS{f.FS}.SyncDir(f.PathDir(name)) })
	}
	return file, err
}

func (f *failStopFS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if f.avoidsReuse.Load() {
		f.changeByPath(old, func() error { return f.FS.Remove(old) }) // it hides the errors of a WAL
		return f.Create(name, c)
	}
	return f.create(name, func() (vfs.File, error) { return f.FS.ReuseForWrite(old, name, c) })
}

func (f *failStopFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return failStopFile{dir, f, name}, nil
}

func (f *failStopFS) Rename(old, name string) error {
	return f.changeByPath(name, func() error { return f.FS.Rename(old, name) })
}

// Link creates the hard link to an ingested table, unless the store has failed. Its own failure does not
// fail the store, because Pebble then copies the table.
func (f *failStopFS) Link(old, name string) error {
	if err := f.Err(); err != nil {
		return err
	}
	err := f.FS.Link(old, name)
	if errors.Is(err, syscall.EPERM) {
		return errors.ErrUnsupported // the file system has no hard links; after EPERM Pebble would not copy
	}
	return err
}

// Remove deletes a file, unless the store has failed or was moved. It returns its errors to Pebble,
// which tolerates them.
func (f *failStopFS) Remove(name string) error {
	if isUnusable := f.Err() != nil || f.link.Check() != nil; isUnusable {
		return nil
	}
	return f.FS.Remove(name)
}

// failStopFile wraps an open file or directory, so that its write and sync errors fail the store
// instead of crashing Pebble.
type failStopFile struct {
	vfs.File
	fs   *failStopFS
	name string
}

func (f failStopFile) Write(p []byte) (int, error) {
	f.fs.writtenBytes.Add(uint64(len(p)))
	return len(p), f.fs.change(f.name, func() error { _, err := f.File.Write(p); return err })
}

func (f failStopFile) Sync() error     { return f.fs.change(f.name, f.File.Sync) }
func (f failStopFile) SyncData() error { return f.fs.change(f.name, f.File.SyncData) }

func (f failStopFile) SyncTo(length int64) (isFull bool, err error) {
	err = f.fs.change(f.name, func() (err error) { isFull, err = f.File.SyncTo(length); return err })
	return isFull, err
}

func (f failStopFile) Close() error {
	err := f.File.Close()
	return f.fs.change(f.name, func() error { return err })
}
