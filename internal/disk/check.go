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

// LockTimeout is how long to wait for another process that has the file open. LockPoll is the time
// between two attempts.
const (
	LockTimeout = time.Second
	lockPoll    = 20 * time.Millisecond
)

// CheckBolt inspects a file while it holds bbolt's own lock, because a file that another process is
// writing would look damaged. If another process keeps the lock, the error is bbolt's ErrTimeout.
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

// lock takes the exclusive lock of a file. There is no call that waits for a lock with a time limit,
// so it tries repeatedly.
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

// readAhead brings a file into the system's cache until stop is called. The pages of a tree lie all over
// the file, and a disk reads them much faster in order. Errors are left to InspectBolt, which knows whether a
// page is in use.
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

// OpenBolt opens a checked file for writing. That takes seconds for a large file, because bbolt walks all
// pages to find the free ones. Meanwhile, OpenBolt calls read in another goroutine, with a database that
// is only for reading. OpenBolt closes that database before it returns.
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
	// The reader's lock is shared. If another process has it too, that process may write next.
	// There is only one attempt, because a failed one may lose the lock, and the file may then change.
	if err := lock(f, 0); err != nil {
		return nil, errors.Join(err, reader.Close())
	}
	done := make(chan error, 1)
	go func() { done <- read(reader) }()
	defer func() { // also after a panic over a damaged page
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

// Create creates a file that does not exist yet. fill writes it under a temporary name and closes
// it, so the file appears complete or not at all.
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
