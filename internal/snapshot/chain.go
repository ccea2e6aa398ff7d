package snapshot

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// Chain reads a snapshot file together with its base files, if it is incremental. It returns the
// keys in order, each with its pages.
type Chain struct {
	*Reader
	path string
	file *os.File
	part *Part // the current part; part.Keys[at:] have not been returned yet
	at   int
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
	c := &Chain{path: path, file: f}
	c.Reader, err = NewReader(f)
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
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

// Next returns the next key and its actor type. After the last key it returns io.EOF, if all files
// are intact.
func (c *Chain) Next() (typ string, k Key, err error) {
	if typ, k, err = c.next(); err == nil && k.Pages == nil {
		k.Pages, err = c.pagesFromBase(typ, &k)
	}
	if err == io.EOF && c.base != nil { // verify the rest of the base files too
		for err = nil; err == nil; {
			_, _, err = c.base.Next()
		}
	}
	return typ, k, err
}

// next returns the next key of this file alone. Its Pages are nil if they are in a base file.
func (c *Chain) next() (string, Key, error) {
	for c.part == nil || c.at == len(c.part.Keys) {
		p, err := c.Reader.Next()
		if err != nil {
			if err != io.EOF {
				err = fmt.Errorf("%s: %w", c.path, err)
			}
			return "", Key{}, err
		}
		c.part = p
		c.at = 0
	}
	c.at++
	return c.part.Type, c.part.Keys[c.at-1], nil
}

// pagesFromBase finds the pages of a key that an incremental snapshot omits as unchanged, in the
// earlier snapshots that it is based on.
func (c *Chain) pagesFromBase(typ string, k *Key) (map[string][]byte, error) {
	for c.base != nil {
		t, old, err := c.base.next()
		switch {
		case errors.Is(err, io.EOF) || err == nil && (t > typ || t == typ && old.Name > k.Name):
			return nil, fmt.Errorf("%s: %w: %s lacks the key %s/%s", c.path, ErrDamaged, c.base.path, typ, k.Name)
		case err != nil:
			return nil, err
		case t != typ || old.Name != k.Name:
			continue
		case old.Sum != k.Sum:
			return nil, fmt.Errorf("%s: %w: %s has another state of %s/%s", c.path, ErrDamaged, c.base.path, typ, k.Name)
		case old.Pages != nil:
			return old.Pages, nil
		}
		return c.base.pagesFromBase(typ, k)
	}
	return nil, fmt.Errorf("%s: %w: %s/%s has no state", c.path, ErrDamaged, typ, k.Name)
}
