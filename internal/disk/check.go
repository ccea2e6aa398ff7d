package disk

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"
)

// Errors of CheckBolt and InspectBolt. ErrForeign means that another program wrote the file. ErrDamaged
// means that bytes are missing or wrong.
var (
	ErrForeign = errors.New("not a store of this program")
	ErrDamaged = errors.New("store is damaged")
)

// Visit is called with each entry of a bucket. It must not keep key and value. If it returns an
// error, the file counts as damaged.
type Visit func(bucket string, key, value []byte) error

// LockTimeout is how long to wait for another process to release the file lock. lockPoll is the
// interval between attempts.
const (
	LockTimeout = time.Second
	lockPoll    = 20 * time.Millisecond
)

// CheckBolt runs InspectBolt on a file while holding bbolt's file lock, because a file that
// another process is writing would look damaged. If the lock is not released within LockTimeout,
// it returns bbolt's ErrTimeout.
func CheckBolt(path string, visit Visit, only ...string) (info os.FileInfo, buckets []string, err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	if err := lock(f, LockTimeout); err != nil {
		return nil, nil, err
	}
	if info, err = f.Stat(); err != nil {
		return nil, nil, err
	}
	defer readAhead(f)()
	buckets, err = InspectBolt(f, info.Size(), visit, only...)
	return info, buckets, err
}

// lock takes an exclusive flock on f, waiting at most wait. It polls, because flock has no
// timeout.
func lock(f *os.File, wait time.Duration) error {
	for end := time.Now().Add(wait); ; time.Sleep(lockPoll) {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		switch {
		case err == nil:
			return nil
		case !errors.Is(err, syscall.EWOULDBLOCK):
			return fmt.Errorf("lock: %w", err)
		case !time.Now().Before(end):
			return bolterrors.ErrTimeout
		}
	}
}

// readAhead reads f sequentially in the background to warm the OS page cache, until stop is
// called. The pages of a B+tree are scattered over the file, and sequential reads are much faster.
// Read errors are left to InspectBolt, which knows whether the page is in use.
func readAhead(f *os.File) (stop func()) {
	var stopped atomic.Bool
	var reader sync.WaitGroup
	reader.Go(func() {
		piece := make([]byte, 256<<10)
		for err := error(nil); err == nil && !stopped.Load(); {
			_, err = f.Read(piece)
		}
	})
	return func() {
		stopped.Store(true)
		reader.Wait()
	}
}

// BoltOptions returns the options for opening a checked file. Each caller gets its own copy.
func BoltOptions() *bbolt.Options {
	return &bbolt.Options{Timeout: LockTimeout, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType}
}

// OpenBolt opens a file for writing that has passed CheckBolt. That takes seconds for a large
// file, because bbolt walks all pages to rebuild its freelist. Meanwhile, OpenBolt calls read in
// another goroutine with a read-only database. It waits for read and closes that database before
// it returns.
func OpenBolt(path string, read func(*bbolt.DB) error) (db *bbolt.DB, err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	reader, err := openAgain(f, true)
	if err != nil {
		return nil, err
	}
	// Upgrade the reader's shared lock to an exclusive one. Another process that also holds the
	// shared lock might otherwise be the next to write. Try only once: a failed upgrade may
	// release the lock, and the file could then change.
	if err := lock(f, 0); err != nil {
		return nil, errors.Join(err, reader.Close())
	}
	done := make(chan error, 1)
	go func() { done <- read(reader) }()
	defer func() { // also runs if bbolt panics on a damaged page
		if err = cmp.Or(err, errors.Join(<-done, reader.Close())); err != nil && db != nil {
			db, err = nil, errors.Join(err, db.Close())
		}
	}()
	return openAgain(f, false)
}

// openAgain opens a database on a duplicate of a file's descriptor. Duplicates share one lock, so the
// writer does not wait for the reader.
func openAgain(f *os.File, readOnly bool) (*bbolt.DB, error) {
	o := BoltOptions()
	o.ReadOnly = readOnly
	o.OpenFile = func(string, int, os.FileMode) (*os.File, error) {
		fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("duplicate the descriptor of %s: %w", f.Name(), err)
		}
		return os.NewFile(uintptr(fd), f.Name()), nil
	}
	return bbolt.Open(f.Name(), 0, o)
}

// Create atomically creates a file that does not exist yet. fill must write and close the file at
// the temporary path that it is given. Create then renames it and syncs the directory.
func Create(path string, fill func(path string) error) error {
	dir := filepath.Dir(path)
	if err := MkdirAll(dir, 0o700); err != nil {
		return err
	}
	fresh := path + ".new"
	if err := os.Remove(fresh); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := fill(fresh); err != nil {
		return err
	}
	if err := os.Rename(fresh, path); err != nil {
		return err
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
