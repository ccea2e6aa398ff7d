package server

import (
	"fmt"
	"io"
	"os"

	"chainmail/internal/backup/destination"
	"chainmail/internal/disk"
	"chainmail/internal/snapshot"
)

// savedInput has copies of snapshot files, from standard input or from a bucket, because a restore reads them
// several times. It is a snapshot.Dir. Its storage lasts until the command ends.
type savedInput struct {
	storage disk.Scratch
	bytes   int64
	files   map[string]*io.SectionReader // of storage
	last    string                       // the name that was added last
}

func (s *savedInput) add(name string, content io.Reader) error {
	n, err := io.Copy(io.NewOffsetWriter(&s.storage, s.bytes), content)
	if err != nil {
		return err
	}
	if s.files == nil {
		s.files = map[string]*io.SectionReader{}
	}
	s.files[name] = io.NewSectionReader(&s.storage, s.bytes, n)
	s.bytes += n
	s.last = name
	return nil
}

// Open implements snapshot.Dir.
func (s *savedInput) Open(name string) (snapshot.File, error) {
	if s.files[name] == nil {
		return nil, fmt.Errorf("%s: %w", name, os.ErrNotExist)
	}
	return savedFile{s.files[name]}, nil
}

// savedFile is a snapshot.File in a savedInput.
type savedFile struct{ *io.SectionReader }

func (savedFile) Close() error { return nil }

// openSnapshot opens what chooseSnapshot has returned. The base of a snapshot from standard input must be in the
// working directory.
func (c *cli) openSnapshot(path string) (*snapshot.Chain, error) {
	switch {
	case path == stdio:
		return snapshot.OpenFile(savedFile{c.saved.files[stdio]}, "standard input")
	case destination.IsURL(path):
		return snapshot.OpenIn(&c.saved, c.saved.last)
	}
	return snapshot.Open(path)
}

// saveSnapshotInput keeps standard input for openSnapshot, if path stands for it.
func (c *cli) saveSnapshotInput(path string) error {
	if path != stdio {
		return nil
	}
	if err := c.saved.add(stdio, c.stdin.Reader); err != nil {
		return badInput(fmt.Errorf("standard input: %w", err))
	}
	return nil
}
