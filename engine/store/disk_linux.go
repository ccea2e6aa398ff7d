package store

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// openDisk opens a file for reads that go to the disk, and not to the system's cache.
func openDisk(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECT, 0)
}

// surelySame is a short cut for same. It returns false if it cannot tell. Unlike os.Stat, it leaves
// out the times of the file. Since Linux 6.13, asking for them slows down the next write.
func surelySame(path string, file os.FileInfo, size int64) bool {
	const wanted = unix.STATX_INO | unix.STATX_SIZE
	var is unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, wanted, &is) != nil || is.Mask&wanted != wanted {
		return false
	}
	was := file.Sys().(*syscall.Stat_t)
	return is.Ino == was.Ino && unix.Mkdev(is.Dev_major, is.Dev_minor) == uint64(was.Dev) && int64(is.Size) >= size
}

// synced is a file whose Sync leaves out what is not needed to read it back, such as its time.
type synced struct{ *os.File }

// Sync makes the content durable.
func (f synced) Sync() error {
	for {
		if err := syscall.Fdatasync(int(f.Fd())); err != syscall.EINTR {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}
