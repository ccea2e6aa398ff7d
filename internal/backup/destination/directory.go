package destination

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail/internal/disk"
)

// uploadSuffix ends the name of a file until it is complete.
const uploadSuffix = ".part"

var errReserve = errors.New(`the rest of this disk is reserved for "data_dir"; enlarge it, or back up to another one`)

// directory is a Store in a file system. Only their owner can read its files.
type directory struct {
	root    string
	dataDir string // of the member; may be ""
}

func (d directory) path(name string) string { return filepath.Join(d.root, name) }

func (d directory) List(_ context.Context, dir string) ([]Entry, error) {
	all, err := os.ReadDir(d.path(dir))
	if err != nil {
		return nil, unlessMissing(err)
	}
	var entries []Entry
	for _, e := range all {
		info, err := os.Stat(filepath.Join(d.path(dir), e.Name())) // follows a link
		if unlessMissing(err) != nil && e.Type().IsRegular() {
			return nil, err
		}
		if err == nil && !strings.HasSuffix(e.Name(), uploadSuffix) {
			tag := strconv.FormatInt(info.ModTime().UnixNano(), 10)
			entries = append(entries, Entry{Name: e.Name(), Bytes: info.Size(), Tag: tag, IsDir: info.IsDir()})
		}
	}
	return entries, nil
}

func (d directory) ReadAt(_ context.Context, name string, p []byte, offset int64) error {
	f, err := os.Open(d.path(name))
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.ReadAt(p, offset)
	return err
}

func (d directory) Create(_ context.Context, name string) (Upload, error) {
	path := d.path(name)
	if err := disk.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path+uploadSuffix, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	return fileUpload{f, d.dataDir}, nil
}

func (d directory) Delete(_ context.Context, name string) error {
	return unlessMissing(os.Remove(d.path(name)))
}

func (d directory) DeleteUploads(ctx context.Context, dir string, matches func(name string) bool) error {
	all, err := os.ReadDir(d.path(dir))
	err = unlessMissing(err)
	for _, e := range all {
		if name, isUpload := strings.CutSuffix(e.Name(), uploadSuffix); isUpload && matches(name) {
			err = errors.Join(err, d.Delete(ctx, filepath.Join(dir, e.Name())))
		}
	}
	return err
}

func (directory) Close() {}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// fileUpload is an Upload to a directory.
type fileUpload struct {
	file    *os.File
	dataDir string
}

func (u fileUpload) Append(_ context.Context, part []byte) error {
	// Both fail for a file system that does not tell its size, which leaves nothing to protect.
	own, _ := vfs.Default.GetDiskUsage(u.file.Name())
	data, _ := vfs.Default.GetDiskUsage(u.dataDir)
	if takesReserve(own, data, len(part)) {
		return errReserve
	}
	if _, err := u.file.Write(part); err != nil {
		return err
	}
	return u.file.Sync() // one sync of the whole file would stall the member's own, and time out
}

// takesReserve reports whether a write to the file system own leaves too little for that of the
// member's data. Two of the same size count as one, which also covers subvolumes and bind mounts.
func takesReserve(own, data vfs.DiskUsage, bytes int) bool {
	isShared := own.TotalBytes > 0 && own.TotalBytes == data.TotalBytes
	return isShared && own.AvailBytes < min(own.TotalBytes/3, disk.MaxReserveBytes)+uint64(bytes)
}

func (u fileUpload) Commit(context.Context) error {
	if err := u.file.Close(); err != nil {
		return err
	}
	return disk.Rename(u.file.Name(), strings.TrimSuffix(u.file.Name(), uploadSuffix))
}

func (u fileUpload) Abort(context.Context) error {
	u.file.Close()
	return os.Remove(u.file.Name())
}
