package disk

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// locked reports whether another process would have to wait to lock a file in some way.
func locked(t *testing.T, path string, how int) bool {
	f, err := os.Open(path)
	if err != nil {
		t.Error(err)
		return false
	}
	defer f.Close()
	return syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB) != nil
}

func fileWithBucket(t *testing.T, name string) (path string) {
	path = filepath.Join(t.TempDir(), "db")
	db, err := bbolt.Open(path, 0o600, BoltOptions())
	if err != nil {
		t.Fatal(err)
	}
	create := func(tx *bbolt.Tx) error { _, err := tx.CreateBucket([]byte(name)); return err }
	if err := errors.Join(db.Update(create), db.Close()); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestOpenKeepsTheLock checks that nobody else can open the file while OpenBolt reads, nor afterwards.
// Closing the reader must not release the lock.
func TestOpenKeepsTheLock(t *testing.T) {
	path := fileWithBucket(t, "b")
	db, err := OpenBolt(path, func(db *bbolt.DB) error {
		return db.View(func(tx *bbolt.Tx) error {
			if tx.Bucket([]byte("b")) == nil || !locked(t, path, syscall.LOCK_SH) {
				return errors.New("the reader lacks the bucket or the lock")
			}
			return nil
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	if !locked(t, path, syscall.LOCK_SH) {
		t.Error("the open file is not locked")
	}
	if err := errors.Join(db.Update(func(tx *bbolt.Tx) error { return tx.DeleteBucket([]byte("b")) }), db.Close()); err != nil {
		t.Error(err)
	}
	if locked(t, path, syscall.LOCK_EX) {
		t.Error("the closed file is locked")
	}
}

func TestOpenFailsWithItsReader(t *testing.T) {
	path, bad := fileWithBucket(t, "b"), errors.New("bad")
	if db, err := OpenBolt(path, func(*bbolt.DB) error { return bad }); db != nil || !errors.Is(err, bad) {
		t.Errorf("got %v and %v, want the reader's error", db, err)
	}
	if locked(t, path, syscall.LOCK_EX) {
		t.Error("the file is still locked")
	}
}

// TestOpenReadsOnlyAlone checks that OpenBolt does not read while another process has a shared lock. That
// process may be about to write.
func TestOpenReadsOnlyAlone(t *testing.T) {
	path := fileWithBucket(t, "b")
	other, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	_, err = OpenBolt(path, func(*bbolt.DB) error { t.Error("the file is read"); return nil })
	if !errors.Is(err, bolterrors.ErrTimeout) {
		t.Errorf("got %v, want ErrTimeout", err)
	}
}
