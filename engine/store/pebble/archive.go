package pebble

import (
	"context"
	"errors"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail/engine/store"
	"chainmail/internal/disk"
)

// dirFS makes a file system of Pebble a disk.FS.
type dirFS struct{ vfs.FS }

func (f dirFS) SyncDir(path string) error {
	if f.FS == vfs.Default {
		return disk.SyncDir(path) // which tolerates a parent that the member may not read
	}
	dir, err := f.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// dirOf returns the directory of a database.
func dirOf(files vfs.FS, path string) disk.Dir { return disk.Dir{FS: dirFS{files}, Path: path} }

// Archive closes the database and sets it aside for inspection, so that the next Open creates an
// empty one. disk.Dir says where.
func (b *Backend) Archive(_ context.Context, name string) error {
	if err := b.Close(); err != nil {
		return err
	}
	return dirOf(b.cfg.FS, b.cfg.Dir).Archive(name)
}

// ArchiveBytes returns the size of the files in the archive.
func (b *Backend) ArchiveBytes(context.Context) (bytes int64, err error) {
	files := b.cfg.FS
	beside, inside := dirOf(files, b.cfg.Dir).ArchivePaths(store.ArchiveName)
	for _, dir := range []string{beside, inside} {
		names, err := files.List(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return 0, err
		}
		for _, name := range names {
			info, err := files.Stat(files.PathJoin(dir, name))
			if err != nil {
				return 0, err
			}
			bytes += info.Size()
		}
	}
	return bytes, nil
}

// DeleteArchive deletes the directory of the archive.
func (b *Backend) DeleteArchive(context.Context) error {
	return dirOf(b.cfg.FS, b.cfg.Dir).DeleteArchive(store.ArchiveName)
}
