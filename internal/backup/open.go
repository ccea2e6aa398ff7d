package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"chainmail/internal/backup/destination"
	"chainmail/internal/disk"
	"chainmail/internal/snapshot"
)

// OpenOptions are the options of Open.
type OpenOptions struct {
	// AsOf chooses the newest backup of a destination that had ended by then. Zero chooses the newest of all.
	AsOf time.Time
	// Progress is called before each file is downloaded from a bucket, unless it is nil.
	Progress func(file, files int)
}

// Snapshot is an open snapshot, which can be read any number of times. Retention spares it until Close.
type Snapshot struct {
	*snapshot.Chain
	Path   string // of its newest file, in the form that Open accepts
	Backup Backup // zero unless it was found in a destination

	copies  scratchDir
	release func() // ends the lease; nil without one
}

// Open opens a snapshot file, or a scheduled backup. from is the path of a file, a destination, or the URL of a
// file in a bucket. Open checks that the chain is complete, but reads no key.
//
// The errors of the choice are declared in choice.go. See also IsUnusable and disk.ErrScratch.
func Open(ctx context.Context, from string, o OpenOptions) (*Snapshot, error) {
	if from == "" {
		return nil, fmt.Errorf("%w: it is empty", ErrLocation)
	}
	s := &Snapshot{Path: from}
	open := s.openFile
	if IsDestination(from) {
		open = s.openBackup
	}
	if err := open(ctx, o); err != nil {
		s.Close()
		return nil, err
	}
	// Before the trailer had this mark, only the name had it.
	if b, ok := ParseName(s.Files()[0]); ok && b.IsDuringRestore && !s.End.WasRestoring("") {
		s.End.Restoring = []string{snapshot.AllTypes}
	}
	return s, nil
}

// Read opens the snapshot in a stream. Its base, if it has one, must be in the working directory.
func Read(r io.Reader) (*Snapshot, error) {
	s := &Snapshot{Path: "standard input"}
	f, err := s.copies.add(s.Path, r)
	if err == nil {
		s.Chain, err = snapshot.OpenFile(f, s.Path)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// IsDestination reports whether from is a URL or a directory.
func IsDestination(from string) bool {
	if destination.IsURL(from) {
		return true
	}
	info, err := os.Stat(from)
	return err == nil && info.IsDir()
}

// Close frees the files, and ends the lease.
func (s *Snapshot) Close() {
	if s.Chain != nil {
		s.Chain.Close()
	}
	s.copies.storage.Close()
	if s.release != nil {
		s.release()
	}
}

func (s *Snapshot) openFile(ctx context.Context, o OpenOptions) (err error) {
	if !o.AsOf.IsZero() {
		return fmt.Errorf("%w, but %s is not a directory", ErrOneFile, s.Path)
	}
	_, err = os.Stat(s.Path) // a lease would create the directory of a mistyped path
	if b, ok := ParseName(filepath.Base(s.Path)); ok && err == nil {
		s.release = lease(ctx, destination.Location{Path: filepath.Dir(s.Path)}, b)
	}
	s.Chain, err = snapshot.Open(s.Path)
	return err
}

func (s *Snapshot) openBackup(ctx context.Context, o OpenOptions) error {
	location, err := destination.Parse(s.Path)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrLocation, err)
	}
	dir, name := path.Split(location.Path)
	switch {
	case !isBackup(name):
		name = ""
	case !o.AsOf.IsZero():
		return fmt.Errorf("%w, but %s is one of them", ErrOneFile, location)
	default:
		location.Path = strings.TrimSuffix(dir, "/")
	}
	dest, err := destination.Open(location, "")
	if err != nil {
		return fmt.Errorf("%w: %w", ErrLocation, err)
	}
	defer dest.Close()
	c, b, err := choose(ctx, dest, name, o.AsOf)
	if err != nil {
		return err
	}
	s.Backup = b
	s.Path = c.Location().Join(b.Name()).String()
	s.release = lease(ctx, c.Location(), b)
	if location.Bucket == "" {
		s.Chain, err = snapshot.Open(s.Path)
		return err
	}
	return s.download(ctx, c, o.Progress)
}

// download opens a copy of the chain, because a restore reads it several times.
func (s *Snapshot) download(ctx context.Context, c *Catalog, progress func(file, files int)) error {
	chain, err := c.Chain(s.Backup)
	if err != nil {
		return err
	}
	for i, b := range chain {
		if progress != nil {
			progress(i+1, len(chain))
		}
		if _, err := s.copies.add(b.Name(), c.File(ctx, b).Stream()); err != nil {
			return err
		}
	}
	s.Chain, err = snapshot.OpenIn(&s.copies, s.Backup.Name())
	return err
}

// IsUnusable reports whether err is about a backup itself, not about the way to its destination.
func IsUnusable(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, snapshot.ErrShort) ||
		errors.Is(err, snapshot.ErrDamaged) || errors.Is(err, snapshot.ErrVersion)
}

// scratchDir is a snapshot.Dir with copies of files.
type scratchDir struct {
	storage disk.Scratch
	bytes   int64
	files   map[string]scratchFile
}

func (d *scratchDir) add(name string, content io.Reader) (snapshot.File, error) {
	n, err := io.Copy(io.NewOffsetWriter(&d.storage, d.bytes), content)
	if err != nil {
		return nil, err
	}
	if d.files == nil {
		d.files = map[string]scratchFile{}
	}
	d.files[name] = scratchFile{io.NewSectionReader(&d.storage, d.bytes, n)}
	d.bytes += n
	return d.files[name], nil
}

func (d *scratchDir) Open(name string) (snapshot.File, error) {
	f, ok := d.files[name]
	if !ok {
		return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return f, nil
}

// scratchFile is a snapshot.File in a scratchDir.
type scratchFile struct{ *io.SectionReader }

func (scratchFile) Close() error { return nil }
