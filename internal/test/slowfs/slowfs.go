// Package slowfs has a file system for Pebble on which syncs take time.
package slowfs

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS delays each sync of a file or directory of another file system. Concurrent syncs overlap.
type FS struct {
	vfs.FS
	delay atomic.Int64
}

// SetDelay sets how long a sync takes. In virtual time, it must be 0 while a database is opened:
// Pebble then syncs under a mutex, and waiting for that stops the clock.
func (f *FS) SetDelay(d time.Duration) { f.delay.Store(int64(d)) }

// Create implements vfs.FS.
func (f *FS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return f.wrap(f.FS.Create(name, c))
}

// ReuseForWrite implements vfs.FS.
func (f *FS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return f.wrap(f.FS.ReuseForWrite(old, name, c))
}

// OpenDir implements vfs.FS.
func (f *FS) OpenDir(name string) (vfs.File, error) { return f.wrap(f.FS.OpenDir(name)) }

func (f *FS) wrap(opened vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return file{opened, f}, nil
}

type file struct {
	vfs.File
	fs *FS
}

func (f file) SyncData() error { return f.Sync() }

func (f file) Sync() error {
	time.Sleep(time.Duration(f.fs.delay.Load()))
	return f.File.Sync()
}
