package snapshot

import (
	"bytes"
	"container/heap"
	"fmt"
	"iter"
	"path/filepath"
	"slices"

	"chainmail/ring"
)

// Chain is a snapshot file together with its base files, if it is incremental.
type Chain struct {
	Info         // of the newest file
	files []link // newest first
}

// link is one file of a Chain.
type link struct {
	Info
	name string
	file File
}

// Open opens a snapshot file and, if it is incremental, the earlier files that it is based on. It checks
// that they are complete and belong together, but reads no key.
func Open(path string) (*Chain, error) {
	return OpenIn(LocalDir(filepath.Dir(path)), filepath.Base(path))
}

// OpenIn is like Open for a file in dir.
func OpenIn(dir Dir, name string) (*Chain, error) {
	f, err := dir.Open(name)
	if err != nil {
		return nil, err
	}
	return openChain(f, name, dir)
}

// OpenFile is like Open, but reads f instead of the file at path, and closes it.
func OpenFile(f File, path string) (*Chain, error) {
	return openChain(f, filepath.Base(path), LocalDir(filepath.Dir(path)))
}

func openChain(f File, name string, dir Dir) (*Chain, error) {
	c := new(Chain)
	err := c.add(f, name)
	for err == nil && c.oldest().Base != nil {
		later := c.oldest()
		if err = c.addBase(later, dir); err != nil {
			err = fmt.Errorf("%s contains only what changed since %s: %w", later.name, later.Base.File, err)
		}
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	c.Info = c.files[0].Info
	return c, nil
}

// Files returns the names of the files, without directory, newest first.
func (c *Chain) Files() (names []string) {
	for _, f := range c.files {
		names = append(names, f.name)
	}
	return names
}

// Close closes the snapshot file and its base files.
func (c *Chain) Close() {
	for _, f := range c.files {
		f.file.Close()
	}
}

// Check verifies that each file has the SHA-256 with which it was opened. It decodes no key. Afterwards, Keys yields
// only keys of that content, even if a file is overwritten.
func (c *Chain) Check() error {
	for _, f := range c.files {
		info, err := check(blocksAt(f.file, 0))
		if err == nil && !bytes.Equal(info.End.SHA256, f.End.SHA256) {
			err = fmt.Errorf("%w: the file has changed since it was opened", ErrDamaged)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	return nil
}

// Keys returns an iterator over the keys of the snapshot, in the order of Compare. It ends with an error
// unless all files are intact. It reads each file once, and holds one block of each.
func (c *Chain) Keys() iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		m, err := c.merge()
		for ; err == nil && m.key != nil; err = m.advance() {
			if !yield(*m.key, nil) {
				return
			}
		}
		if err != nil {
			yield(Key{}, err)
		}
	}
}

func (c *Chain) oldest() link { return c.files[len(c.files)-1] }

// add appends a file, even if that fails, so that Close closes it.
func (c *Chain) add(f File, name string) error {
	f = &stableFile{File: f}
	info, err := Stat(f)
	c.files = append(c.files, link{info, name, f})
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func (c *Chain) addBase(later link, dir Dir) error {
	name := filepath.Base(later.Base.File)
	isRepeated := slices.ContainsFunc(c.files, func(f link) bool { return f.name == name })
	f, err := dir.Open(name)
	if err == nil {
		err = c.add(f, name)
	}
	switch base := c.oldest(); {
	case err != nil:
		return err
	case base.ID != later.Base.ID:
		return fmt.Errorf("%s is the snapshot %s, and %s is needed; put the right file there", name, base.ID, later.Base.ID)
	case isRepeated || !bytes.Equal(base.End.SHA256, later.End.BaseSHA256):
		return fmt.Errorf("%w: %s is not the file that it was based on", ErrDamaged, name)
	}
	return nil
}

// merger merges the keys of a chain's files. The age of a file is its index in Chain.files.
type merger struct {
	key *Key // the current one; nil after the last

	files   []link
	readers readerHeap // of the files that have not ended
	// replacedAt has, for each bucket that an incremental file has whole, the least age of such a file. The
	// keys that older files have in that bucket were deleted or are stale.
	replacedAt map[Bucket]int32
	runs       []savedRun // of the whole chain. A part names the file with its records, whatever holds for their bucket.
}

// merge returns a merger at the first key.
func (c *Chain) merge() (*merger, error) {
	m := &merger{files: c.files, replacedAt: map[Bucket]int32{}}
	for age, f := range slices.Backward(c.files) {
		if err := m.add(f, int32(age)); err != nil {
			return nil, fmt.Errorf("%s: %w", f.name, err)
		}
	}
	return m, m.advance()
}

// add adds a file that is newer than all others.
func (m *merger) add(f link, age int32) error {
	if f.hasIndex() && f.Base != nil || f.hasRuns() && age > 0 {
		own, err := f.readIndex()
		if err != nil {
			return err
		}
		m.runs = overlayRuns(own.runs, m.runs)
		for _, d := range own.digests {
			if d.Hash != patchedDigest && f.Base != nil {
				m.replacedAt[d.Bucket] = age
			}
		}
	}
	r, err := newReader(f.file)
	if err == nil && !r.isDone {
		heap.Push(&m.readers, agedReader{r, age})
	}
	return err
}

// advance moves to the next key that exists.
func (m *merger) advance() error {
	m.key = nil
	for m.key == nil && len(m.readers) > 0 {
		newest := m.readers[0]
		k, position := newest.key, newest.position
		for len(m.readers) > 0 && m.readers[0].position == position {
			if err := m.advanceFirstReader(); err != nil {
				return err
			}
		}
		isDeleted := len(k.Pages) == 0 // only in a file without an index
		if !isDeleted && !m.isStale(k, ring.Token(position.At), newest.age) {
			m.key = &k
		}
	}
	return nil
}

// isStale reports whether a newer file replaces a key of the file with the given age.
func (m *merger) isStale(k Key, t ring.Token, age int32) bool {
	if parts := findRun(m.runs, RunID{t, k.Type}).parts; len(parts) > 0 {
		if i, found := FindSpan(parts, k); found {
			return parts[i].file != int32(len(m.files))-1-age
		}
	}
	newest, isReplaced := m.replacedAt[BucketOf(t)]
	return isReplaced && newest < age
}

func (m *merger) advanceFirstReader() error {
	r := m.readers[0]
	if err := r.advance(); err != nil {
		return fmt.Errorf("%s: %w", m.files[r.age].name, err)
	}
	if r.isDone {
		heap.Pop(&m.readers)
	} else {
		heap.Fix(&m.readers, 0)
	}
	return nil
}

type agedReader struct {
	*reader
	age int32
}

// readerHeap is a heap.Interface. Its first reader has the lowest key, and is the newest with that key.
type readerHeap []agedReader

func (h readerHeap) Len() int      { return len(h) }
func (h readerHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *readerHeap) Push(r any)   { *h = append(*h, r.(agedReader)) }

func (h readerHeap) Less(i, j int) bool {
	order := h[i].position.Compare(h[j].position)
	return order < 0 || order == 0 && h[i].age < h[j].age
}

func (h *readerHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
