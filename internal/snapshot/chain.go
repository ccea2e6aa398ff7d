package snapshot

import (
	"bytes"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"path/filepath"
	"slices"
)

// Chain reads a snapshot file together with its base files, if it is incremental. It returns the
// keys in order, each with its pages.
type Chain struct {
	Head
	path string
	file File
	own  *reader
	next *Key   // the result of peek, until advance
	base *Chain // nil for a full snapshot
}

// Open opens a snapshot file for reading and, if it is incremental, the earlier files that it is
// based on.
func Open(path string) (*Chain, error) { return open(path, "") }

// open opens a snapshot file and its base files. The snapshot must have the given ID, unless that
// is "". It checks the ID before it opens the base, because a renamed file may name itself as its
// base.
func open(path, id string) (*Chain, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	return openFile(f, path, id)
}

// File is the content of a snapshot file.
type File interface {
	io.Reader
	io.ReaderAt
	io.Closer
}

// OpenFile is like Open, but reads f instead of the file at path, and closes it.
func OpenFile(f File, path string) (*Chain, error) { return openFile(f, path, "") }

func openFile(f File, path, id string) (_ *Chain, err error) {
	c := &Chain{path: path, file: f}
	c.own, err = newReader(f)
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	c.Head = c.own.head
	if id != "" && c.ID != id {
		f.Close()
		return nil, fmt.Errorf("%s is the snapshot %s, and %s is needed; put the right file there", path, c.ID, id)
	}
	if b := c.Base; b != nil {
		c.base, err = open(filepath.Join(filepath.Dir(path), filepath.Base(b.File)), b.ID)
		if err != nil {
			f.Close()
			return nil, fmt.Errorf("%s has only what changed since %s: %w", path, b.File, err)
		}
	}
	return c, nil
}

// Reads reports whether the snapshot or one of its base files has the given file name, without
// directory.
func (c *Chain) Reads(file string) bool {
	return filepath.Base(c.path) == file || c.base != nil && c.base.Reads(file)
}

// Close closes the snapshot file and its base files.
func (c *Chain) Close() {
	c.file.Close()
	if c.base != nil {
		c.base.Close()
	}
}

// Fingerprints returns the fingerprints that a later snapshot with the header h can use. There are
// none if that is of another cluster or of other types.
func (c *Chain) Fingerprints(h Head) ([]Fingerprint, error) {
	// A sum also covers the copies of types that were not saved, so it does not show that they are
	// in the file.
	if h.Cluster != c.Cluster || !slices.Equal(h.SavedTypes, c.SavedTypes) {
		return nil, nil
	}
	all, err := readFingerprints(io.NewSectionReader(c.file, 0, math.MaxInt64))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.path, err)
	}
	return all, nil
}

// Keys returns an iterator over the remaining keys. It ends with an error unless all files are
// intact.
func (c *Chain) Keys() iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		for {
			k, err := c.peek()
			if err != nil {
				yield(Key{}, err)
				return
			}
			c.advance()
			if k == nil || !yield(*k, nil) {
				return
			}
		}
	}
}

// peek returns the next key without consuming it, or nil after the last one.
func (c *Chain) peek() (*Key, error) {
	for c.next == nil {
		k, err := c.merge()
		if k == nil {
			return nil, err
		}
		if len(k.Pages) > 0 { // otherwise it was deleted
			c.next = k
		}
	}
	return c.next, nil
}

// advance consumes the key that peek has returned.
func (c *Chain) advance() { c.next = nil }

// merge consumes and returns the next key of this file or of its base. This file takes precedence.
func (c *Chain) merge() (*Key, error) {
	own, err := c.own.peek()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.path, err)
	}
	var old *Key
	if c.base != nil {
		if old, err = c.base.peek(); err != nil {
			return nil, err
		}
	}
	switch {
	case own == nil && old == nil:
		// The hashes are in the trailers, so they can be compared only now that both files have ended.
		if c.base != nil && !bytes.Equal(c.own.end.BaseSHA256, c.base.own.end.SHA256) {
			return nil, fmt.Errorf("%s: %w: %s is not the file that it was based on", c.path, ErrDamaged, c.base.path)
		}
		return nil, nil
	case own == nil || old != nil && Compare(*old, *own) < 0:
		c.base.advance()
		return old, nil
	case old != nil && Compare(*old, *own) == 0:
		// This file replaces the key, or deletes it.
		c.base.advance()
	}
	c.own.advance()
	return own, nil
}
