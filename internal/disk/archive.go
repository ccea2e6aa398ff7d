package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The names of subdirectories with an archive begin with archivePrefix. One that is still being
// filled ends with partialSuffix.
const (
	archivePrefix = "archive."
	partialSuffix = ".partial"
)

// Dir is a directory whose content can be set aside under a name. The archive is either beside it, as
// PATH.NAME, or inside, as PATH/archive.NAME. Nothing may have its files open meanwhile.
type Dir struct {
	FS   FS
	Path string
	Keep []string // names of the files that are never archived
}

// Content returns the names in the directory, without archives and the files in Keep.
func (d Dir) Content() ([]string, error) {
	names, err := d.list()
	return slices.DeleteFunc(names, func(name string) bool {
		return isArchive(name) || name == "lost+found" || slices.Contains(d.Keep, name)
	}), err
}

// ArchivePaths returns the two places at which an archive may be.
func (d Dir) ArchivePaths(name string) (beside, inside string) {
	return d.Path + "." + name, filepath.Join(d.Path, archivePrefix+name)
}

// Archive sets the content aside, and replaces any archive with that name. After a crash, Recover
// leaves either all of the content in the directory or none.
func (d Dir) Archive(name string) error {
	beside, inside := d.ArchivePaths(name)
	if err := d.DeleteArchive(name); err != nil {
		return err
	}
	names, err := d.list()
	if err != nil {
		return err
	}
	// Renaming a link would leave the content on its disk, and put the next content on another one.
	_, err = os.Readlink(d.Path)
	mustStay := err == nil || len(d.Keep) > 0 || slices.ContainsFunc(names, isArchive)
	if !mustStay && d.FS.Rename(d.Path, beside) == nil { // this fails for a mount point
		return d.FS.SyncDir(filepath.Dir(d.Path))
	}
	// Once this directory exists, the content counts as archived.
	if err := errors.Join(d.FS.MkdirAll(inside+partialSuffix, 0o700), d.FS.SyncDir(d.Path)); err != nil {
		return err
	}
	return d.Recover()
}

// Recover completes an Archive that was interrupted. Call it before the content is read.
func (d Dir) Recover() error {
	names, err := d.list()
	at := slices.IndexFunc(names, func(name string) bool { return isArchive(name) && strings.HasSuffix(name, partialSuffix) })
	if at < 0 || err != nil {
		return err
	}
	partial := filepath.Join(d.Path, names[at])
	content, err := d.Content()
	if err != nil {
		return err
	}
	for _, name := range content {
		if err := d.FS.Rename(filepath.Join(d.Path, name), filepath.Join(partial, name)); err != nil {
			return err
		}
	}
	// Otherwise a power failure could bring back a part of the content, beside a complete archive.
	if err := errors.Join(d.FS.SyncDir(partial), d.FS.SyncDir(d.Path)); err != nil {
		return err
	}
	if err := d.FS.Rename(partial, strings.TrimSuffix(partial, partialSuffix)); err != nil {
		return err
	}
	return d.FS.SyncDir(d.Path)
}

// DeleteArchive deletes the archive with a name, if there is one.
func (d Dir) DeleteArchive(name string) error {
	beside, inside := d.ArchivePaths(name)
	return errors.Join(d.FS.RemoveAll(beside), d.FS.RemoveAll(inside))
}

// list returns all names in the directory. One that does not exist has none.
func (d Dir) list() ([]string, error) {
	names, err := d.FS.List(d.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

func isArchive(name string) bool { return strings.HasPrefix(name, archivePrefix) }
