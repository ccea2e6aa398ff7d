package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// Errors of CheckBolt and InspectBolt. ErrForeign means that another program wrote the file. ErrDamaged
// means that bytes are missing or wrong.
var (
	ErrForeign = errors.New("not a store of this program")
	ErrDamaged = errors.New("store is damaged")
)

// Visit is a callback with which the check of a bbolt file validates each entry of a bucket. It
// must not keep key and value. If it returns an error, the file counts as damaged.
type Visit func(bucket string, key, value []byte) error

// LockTimeout is how long to wait for another process to release the file lock. lockPoll is the
// interval between attempts.
const (
	LockTimeout = time.Second
	lockPoll    = 20 * time.Millisecond
)

// CheckBolt checks a bbolt file for corruption; see InspectBolt. It holds bbolt's file lock
// meanwhile, because a file that another process is writing would look damaged. If it cannot get
// the lock within LockTimeout, it returns bbolt's ErrTimeout.
func CheckBolt(path string, visit Visit) (info os.FileInfo, buckets []string, err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	if err := lock(f); err != nil {
		return nil, nil, err
	}
	if info, err = f.Stat(); err != nil {
		return nil, nil, err
	}
	buckets, err = InspectBolt(f, info.Size(), visit)
	return info, buckets, err
}

// lock takes an exclusive flock on f, waiting at most LockTimeout. It polls, because flock has
// no timeout.
func lock(f *os.File) error {
	for end := time.Now().Add(LockTimeout); ; time.Sleep(lockPoll) {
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

// BoltOptions returns the options with which to open a bbolt file, so that it stays in the format
// that CheckBolt accepts. Each caller gets its own copy.
func BoltOptions() *bbolt.Options {
	return &bbolt.Options{Timeout: LockTimeout, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType}
}

// Create atomically creates or replaces a file. fill must write and close the file at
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
	return Rename(fresh, path)
}

// WriteFile atomically and durably creates or replaces a small file.
func WriteFile(path string, content []byte) error {
	return Create(path, func(fresh string) error {
		f, err := os.OpenFile(fresh, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		_, err = f.Write(content)
		return errors.Join(err, f.Sync(), f.Close())
	})
}
