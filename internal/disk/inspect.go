package disk

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"math/bits"
	"slices"
)

// InspectBolt reads a bbolt file without mmap, and verifies the structure that bbolt relies on.
// The package comment explains why. It returns the names of all buckets. It calls visit for each entry
// of each bucket, in order. Errors wrap ErrDamaged or ErrForeign.
//
// The file format is:
//
//	page    id (8)  flags (2)  count (2)  overflow (4)  elements  keys and values
//	branch  position (4)  key size (4)  page (8)
//	leaf    flags (4)  position (4)  key size (4)  value size (4)
//	bucket  root page (8, 0: the page follows)  sequence (8)
//	meta    magic (4)  version (4)  page size (4)  flags (4)  bucket (16)
//	        freelist (8)  pages in use (8)  txid (8)  FNV-1a of these (8)
//
// All numbers have the byte order of the machine. [go.etcd.io/bbolt: internal/common]
func InspectBolt(r io.ReaderAt, size int64, visit Visit) (buckets []string, err error) {
	m, err := readMetas(r, size)
	if err != nil {
		return nil, err
	}
	if m.freelist != noFreelist {
		// With BoltOptions, bbolt never writes a freelist.
		return nil, fmt.Errorf("it has a list of free pages: %w", ErrForeign)
	}
	w := walk{r: r, m: m, seen: make([]bool, m.pages)}
	w.seen[0], w.seen[1] = true, true // the meta pages
	var heads [][]byte
	err = w.tree(m.root, nil, nil, func(e *element) error {
		if e.flags != bucketFlag || len(e.value) < bucketSize {
			return fmt.Errorf("entry %q is not a bucket", e.key)
		}
		buckets = append(buckets, string(e.key))
		heads = append(heads, bytes.Clone(e.value)) // the walk reuses the page's buffer
		return nil
	})
	for i := 0; i < len(buckets) && err == nil; i++ {
		if err = w.bucket(buckets[i], heads[i], visit); err != nil {
			err = fmt.Errorf("bucket %q: %w", buckets[i], err)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return buckets, nil
}

const (
	boltMagic   = 0xED0CDAED
	boltVersion = 2
	noFreelist  = 1<<64 - 1

	pageHeader = 16
	elemSize   = 16
	bucketSize = 16
	metaSize   = 64

	branchFlag, leafFlag, metaFlag = 1, 2, 4
	bucketFlag                     = 1 // flag of a leaf's element

	minPageSize, maxPageSize = 1 << 10, 1 << 24
)

var order = binary.NativeEndian

// boltMeta is the content of a bbolt meta page, which locates the root of the file's B+tree.
type boltMeta struct {
	pageSize, root, freelist, pages, txid uint64
}

// readMetas returns the newer of the two meta pages, which commits write alternately. If one is
// invalid, bbolt would fall back to the other and silently lose the last commit. readMetas reports
// ErrDamaged instead, because a power failure does not tear a 64-byte write within one sector.
func readMetas(r io.ReaderAt, size int64) (boltMeta, error) {
	first, err := readMeta(r, 0)
	if err != nil {
		return boltMeta{}, fmt.Errorf("meta page 0 of %d bytes of file: %w: %w", size, ErrDamaged, err)
	}
	second, err := readMeta(r, int64(first.pageSize))
	if err != nil {
		return boltMeta{}, fmt.Errorf("meta page 1 of %d bytes of file, the last commit may be missing: %w: %w", size, ErrDamaged, err)
	}
	m, old := first, second
	if m.txid < old.txid {
		m, old = old, m
	}
	switch {
	case m.txid != old.txid+1 || first.txid%2 != 0 || first.pageSize != second.pageSize:
		return m, fmt.Errorf("meta pages are of commits %d and %d: %w", first.txid, second.txid, ErrDamaged)
	case m.pages > uint64(size)/m.pageSize:
		return m, fmt.Errorf("the file is %d bytes but needs %d pages of %d, so its end is missing: %w",
			size, m.pages, m.pageSize, ErrDamaged)
	}
	return m, nil
}

func readMeta(r io.ReaderAt, at int64) (boltMeta, error) {
	b := make([]byte, pageHeader+metaSize)
	if _, err := r.ReadAt(b, at); err != nil {
		return boltMeta{}, fmt.Errorf("read %d bytes at %d: %w", len(b), at, err)
	}
	flags, b := order.Uint16(b[8:]), b[pageHeader:]
	sum := fnv.New64a()
	sum.Write(b[:metaSize-8])
	m := boltMeta{pageSize: uint64(order.Uint32(b[8:])), root: order.Uint64(b[16:]),
		freelist: order.Uint64(b[32:]), pages: order.Uint64(b[40:]), txid: order.Uint64(b[48:])}
	switch {
	case order.Uint32(b) != boltMagic || flags != metaFlag:
		return m, fmt.Errorf("not a bbolt file")
	case order.Uint32(b[4:]) != boltVersion:
		return m, fmt.Errorf("bbolt version is %d, want %d", order.Uint32(b[4:]), boltVersion)
	case sum.Sum64() != order.Uint64(b[metaSize-8:]):
		return m, fmt.Errorf("its checksum does not match")
	case m.pageSize < minPageSize || m.pageSize > maxPageSize || bits.OnesCount64(m.pageSize) != 1:
		return m, fmt.Errorf("its page size is %d", m.pageSize)
	}
	return m, nil
}

// walk is a traversal of bbolt's B+trees. Each page may be reached only once.
type walk struct {
	r    io.ReaderAt
	m    boltMeta
	seen []bool
	free []*frame // reusable buffers
}

// frame holds the bytes and parsed elements of a bbolt page while it is being checked.
type frame struct {
	page []byte
	es   []element
}

type element struct {
	flags      uint32
	key, value []byte
	page       uint64 // child page, for an element of a branch page
}

// bucket checks the B+tree of a bbolt bucket, and calls visit for each entry. A small bucket is
// stored inline: its only page follows its header.
func (w *walk) bucket(name string, value []byte, visit Visit) error {
	entry := func(e *element) error {
		if e.flags != 0 {
			return fmt.Errorf("entry %x has flags %x", e.key, e.flags)
		}
		return visit(name, e.key, e.value)
	}
	if root := order.Uint64(value); root != 0 {
		return w.tree(root, nil, nil, entry)
	}
	page := value[bucketSize:]
	if len(page) < pageHeader || order.Uint16(page[8:]) != leafFlag {
		return fmt.Errorf("its page is missing")
	}
	es, err := elements(page, nil)
	for i := range es {
		if err == nil {
			err = entry(&es[i])
		}
	}
	return err
}

// tree checks a bbolt page and all pages below it, and calls the function leaf for each entry.
// Their keys must be at least lo and below hi. nil means no limit.
func (w *walk) tree(id uint64, lo, hi []byte, leaf func(*element) error) error {
	// Each level of the recursion needs its own buffer, because lo and hi point into those above.
	f := new(frame)
	if n := len(w.free); n > 0 {
		f = w.free[n-1]
		w.free = w.free[:n-1]
	}
	defer func() { w.free = append(w.free, f) }()
	err := w.page(id, f)
	if err != nil {
		return err
	}
	page := f.page
	f.es, err = elements(page, f.es[:0])
	if err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	es := f.es
	// bbolt searches by the keys of the branch pages, so it would not find a key outside the limits.
	if n := len(es); n > 0 && (bytes.Compare(es[0].key, lo) < 0 || hi != nil && bytes.Compare(es[n-1].key, hi) >= 0) {
		return fmt.Errorf("page %d holds keys of another page", id)
	}
	if order.Uint16(page[8:]) == leafFlag {
		for i := range es {
			if err := leaf(&es[i]); err != nil {
				return fmt.Errorf("page %d: %w", id, err)
			}
		}
		return nil
	}
	if len(es) == 0 {
		return fmt.Errorf("page %d is empty", id)
	}
	return w.children(es, hi, leaf)
}

// children checks the subtrees below the elements of a bbolt branch page.
func (w *walk) children(es []element, hi []byte, leaf func(*element) error) error {
	for i := range es {
		end := hi
		if i+1 < len(es) {
			end = es[i+1].key
		}
		if err := w.tree(es[i].page, es[i].key, end, leaf); err != nil {
			return err
		}
	}
	return nil
}

// page reads a bbolt page and its overflow pages into f, and validates its header.
func (w *walk) page(id uint64, f *frame) error {
	if id >= w.m.pages {
		return fmt.Errorf("page %d is beyond the end", id)
	}
	size := int(w.m.pageSize)
	f.page = slices.Grow(f.page[:0], size)[:size]
	if _, err := w.r.ReadAt(f.page, int64(id*w.m.pageSize)); err != nil {
		return fmt.Errorf("read page %d: %w", id, err)
	}
	head := f.page
	flags, n := order.Uint16(head[8:]), uint64(order.Uint32(head[12:]))+1
	switch {
	case order.Uint64(head) != id || flags != branchFlag && flags != leafFlag:
		return fmt.Errorf("page %d claims to be page %d of kind %x", id, order.Uint64(head), flags)
	case n > w.m.pages-id:
		return fmt.Errorf("page %d and its next %d go beyond the end", id, n-1)
	}
	// This also ends the walk if corrupt branch pages form a cycle.
	for i := range n {
		if w.seen[id+i] {
			return fmt.Errorf("page %d is used twice", id)
		}
		w.seen[id+i] = true
	}
	if n == 1 {
		return nil
	}
	f.page = slices.Grow(f.page, int(n-1)*size)[:int(n)*size]
	if _, err := w.r.ReadAt(f.page[size:], int64((id+1)*w.m.pageSize)); err != nil {
		return fmt.Errorf("read %d pages after page %d: %w", n-1, id, err)
	}
	return nil
}

// elements parses the elements of a bbolt page into es, which must be empty, and returns it. The
// keys must be ascending and the data contiguous, as bbolt writes them. This is checked because
// bbolt has no page checksums, so a corrupt count or size would silently hide elements.
func elements(page []byte, es []element) ([]element, error) {
	branch, count := order.Uint16(page[8:]) == branchFlag, int(order.Uint16(page[10:]))
	if count > (len(page)-pageHeader)/elemSize {
		return nil, fmt.Errorf("%d elements do not fit into the page", count)
	}
	es = slices.Grow(es, count)[:count]
	next := uint64(pageHeader + count*elemSize)
	for i := range es {
		at := pageHeader + i*elemSize
		b, e := page[at:], &es[i]
		pos, ksize, vsize := uint64(order.Uint32(b[4:])), uint64(order.Uint32(b[8:])), uint64(order.Uint32(b[12:]))
		e.flags = order.Uint32(b)
		if branch {
			pos = uint64(order.Uint32(b))
			ksize = uint64(order.Uint32(b[4:]))
			vsize = 0
			e.flags, e.page = 0, order.Uint64(b[8:])
		}
		if uint64(at)+pos != next || pos+ksize+vsize > uint64(len(b)) {
			return nil, fmt.Errorf("element %d does not fit into the page", i)
		}
		next += ksize + vsize
		e.key = b[pos : pos+ksize : pos+ksize]
		e.value = b[pos+ksize : pos+ksize+vsize]
		if i > 0 && bytes.Compare(es[i-1].key, e.key) >= 0 {
			return nil, fmt.Errorf("element %d is out of order", i)
		}
	}
	return es, nil
}
