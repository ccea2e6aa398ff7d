package protocol

import (
	"bytes"
	"hash/crc32"
	"iter"
	"maps"
	"slices"
	"strings"
	"unsafe"
)

// Pages holds the pages of a key, sorted by name. A small list (up to MaxBlockPages pages) is a
// single immutable slice, so it can be shared, and a commit allocates a new one. A large list is
// split into blocks that are modified in place and never shared, because copying all pages would
// take longer than the commit itself.
type Pages struct {
	one  []Page      // all pages, if they fit into one block
	many *pageBlocks // otherwise
}

type pageBlocks struct {
	n      int      // pages in all blocks
	bytes  int      // size of their names and data
	blocks [][]Page // none is empty
}

const (
	// MaxBlockPages is the maximum number of pages in a block. It also bounds how many pages a
	// commit copies for a small list.
	MaxBlockPages = 64
	// A block with at most blockFew pages is joined with the block before it, if together they have
	// at most blockFill pages. That leaves room to grow.
	blockFew  = MaxBlockPages / 4
	blockFill = MaxBlockPages * 3 / 4
	// editFew is the maximum number of changes to a block that are applied one by one, in place.
	// With more changes, the block is rebuilt.
	editFew = 8
)

// NewPages returns a Pages that holds ps, which must be sorted by name. The caller must not modify
// ps afterwards.
func NewPages(ps []Page) Pages {
	if len(ps) <= MaxBlockPages {
		return Pages{one: ps}
	}
	return Pages{many: &pageBlocks{len(ps), pageBytes(ps), split(nil, ps)}}
}

// PagesFrom returns a Pages that holds data by page name. Its pages have no stamps and checksums.
func PagesFrom(data map[string][]byte) Pages {
	var ps []Page
	for _, name := range slices.Sorted(maps.Keys(data)) {
		ps = append(ps, Page{Name: name, Data: data[name]})
	}
	return NewPages(ps)
}

// split copies ps into new blocks of about equal size and appends the blocks to out.
func split(out [][]Page, ps []Page) [][]Page {
	parts := (len(ps) + blockFill - 1) / blockFill
	for i := range parts {
		lo, hi := i*len(ps)/parts, (i+1)*len(ps)/parts
		out = append(out, append(make([]Page, 0, MaxBlockPages), ps[lo:hi]...))
	}
	return out
}

// Len returns the number of pages.
func (l Pages) Len() int {
	if l.many != nil {
		return l.many.n
	}
	return len(l.one)
}

// IsSmall reports whether the list is a single immutable slice, which may be shared.
func (l Pages) IsSmall() bool { return l.many == nil }

// HasState reports whether the key exists, that is, whether it has a page of the actor's state.
func (l Pages) HasState() bool { return l.has(IsStatePage) }

// IsPlain reports whether the list is small, and has no internal page except those of the dedup table.
// Most keys are like that, and need no search for special pages.
func (l Pages) IsPlain() bool {
	for i := range l.one {
		if name := l.one[i].Name; IsInternal(name) && !IsDedupPage(name) {
			return false
		}
	}
	return l.IsSmall()
}

// HasPrefix reports whether the name of some page begins with prefix.
func (l Pages) HasPrefix(prefix string) bool {
	for range l.Under(prefix, "") {
		return true
	}
	return false
}

// Last returns the last page whose name begins with prefix, or nil. The names under prefix must be ASCII.
func (l Pages) Last(prefix string) *Page {
	end := prefix + "\xff"
	ps := l.one
	if l.many != nil {
		ps = l.many.blocks[l.many.blockOf(end)]
	}
	if i, _ := searchPages(ps, end); i > 0 && strings.HasPrefix(ps[i-1].Name, prefix) {
		return &ps[i-1]
	}
	return nil
}

func (l Pages) has(match func(page string) bool) bool {
	last := l.one
	if l.many != nil {
		last = l.many.blocks[len(l.many.blocks)-1]
	}
	if len(last) > 0 && match(last[len(last)-1].Name) { // fast path: avoids scanning a long dedup table
		return true
	}
	for p := range l.Each() {
		if match(p.Name) {
			return true
		}
	}
	return false
}

// Bytes returns the total size of all page names and data.
func (l Pages) Bytes() int {
	if l.many != nil {
		return l.many.bytes
	}
	return pageBytes(l.one)
}

func pageBytes(ps []Page) (n int) {
	for i := range ps {
		n += len(ps[i].Name) + len(ps[i].Data)
	}
	return n
}

// All returns the pages as one slice. The caller must not change it, and later changes to the list
// do not affect it.
func (l Pages) All() []Page {
	if l.many != nil {
		return slices.Concat(l.many.blocks...)
	}
	return l.one
}

// Each returns an iterator over the pages in name order.
func (l Pages) Each() iter.Seq[*Page] {
	return func(yield func(*Page) bool) {
		if l.many == nil {
			eachOf(l.one, yield)
			return
		}
		for _, b := range l.many.blocks {
			if !eachOf(b, yield) {
				return
			}
		}
	}
}

// Under returns an iterator, in name order, over the pages whose names begin with prefix and are
// greater than after.
func (l Pages) Under(prefix, after string) iter.Seq[*Page] {
	return func(yield func(*Page) bool) {
		from := max(prefix, after)
		b := 0
		if l.many != nil {
			b = l.many.blockOf(from)
		}
		for more := true; more; b++ {
			var ps []Page
			ps, more = l.blockAt(b)
			for i, _ := searchPages(ps, from); i < len(ps); i++ {
				p := &ps[i]
				if !strings.HasPrefix(p.Name, prefix) {
					return // names are sorted, so no later one has the prefix
				}
				if p.Name != after && !yield(p) {
					return
				}
			}
		}
	}
}

func eachOf(ps []Page, yield func(*Page) bool) bool {
	for i := range ps {
		if !yield(&ps[i]) {
			return false
		}
	}
	return true
}

// blockAt returns the pages of block i, and whether more blocks follow.
func (l Pages) blockAt(i int) (ps []Page, more bool) {
	switch {
	case l.many == nil:
		return l.one, false
	case i >= len(l.many.blocks):
		return nil, false
	}
	return l.many.blocks[i], i+1 < len(l.many.blocks)
}

// Get returns the page with the given name, and whether it exists.
func (l Pages) Get(name string) (Page, bool) {
	if p := l.find(name); p != nil {
		return *p, true
	}
	return Page{}, false
}

// Data returns the data of the page with the given name, and whether the page exists.
func (l Pages) Data(name string) ([]byte, bool) {
	if p := l.find(name); p != nil {
		return p.Data, true
	}
	return nil, false
}

func (l Pages) find(name string) *Page {
	ps := l.one
	if l.many != nil {
		ps = l.many.blocks[l.many.blockOf(name)]
	}
	if i, ok := searchPages(ps, name); ok {
		return &ps[i]
	}
	return nil
}

// searchPages does a binary search for name in ps. It returns the index of the page, or the index
// at which it would be inserted. slices.BinarySearchFunc would copy each page that it compares.
func searchPages(ps []Page, name string) (at int, found bool) {
	for end := len(ps); at < end; {
		switch i := (at + end) / 2; strings.Compare(name, ps[i].Name) {
		case 0:
			return i, true
		case 1:
			at = i + 1
		default:
			end = i
		}
	}
	return at, false
}

// blockOf returns the index of the block that name belongs to: the last block whose first name is
// not greater than name, or else block 0.
func (m *pageBlocks) blockOf(name string) int {
	i, ok := slices.BinarySearchFunc(m.blocks, name, func(b []Page, n string) int { return strings.Compare(b[0].Name, n) })
	if !ok && i > 0 {
		i--
	}
	return i
}

// Merge returns the list with the pages in changed added or replaced, and the pages named in
// removed deleted. changed must be sorted by name. Afterwards, l must not be used, and changed must not
// be modified.
func (l Pages) Merge(changed []Page, removed []string) Pages {
	if !slices.IsSorted(removed) {
		removed = slices.Sorted(slices.Values(removed))
	}
	if l.many == nil && len(removed) == 0 && sameNames(l.one, changed) {
		return NewPages(changed) // every page is replaced
	}
	if l.many == nil {
		return NewPages(mergePages(l.one, changed, removed))
	}
	for len(changed)+len(removed) > 0 {
		b := l.many.blockOf(firstName(changed, removed))
		c, r := len(changed), len(removed)
		if next := b + 1; next < len(l.many.blocks) { // names before the next block belong to this one
			c, _ = searchPages(changed, l.many.blocks[next][0].Name)
			r, _ = slices.BinarySearch(removed, l.many.blocks[next][0].Name)
		}
		l.many.mergeBlock(b, changed[:c], removed[:r])
		changed = changed[c:]
		removed = removed[r:]
	}
	if l.many.n <= MaxBlockPages {
		return Pages{one: l.All()}
	}
	return l
}

// sameNames reports whether a and b have the same page names in the same order. This is a common
// case: a write to a small key often changes all its pages.
func sameNames(a, b []Page) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if a[i].Name != b[i].Name {
			return false
		}
	}
	return true
}

// mergeBlock adds, replaces and removes pages in block b. It splits the block if it grows too
// large, and joins it with the previous one if it gets small.
func (m *pageBlocks) mergeBlock(b int, changed []Page, removed []string) {
	block := m.blocks[b]
	oldLen := len(block)
	oldBytes := pageBytes(block)
	if len(changed)+len(removed) <= editFew {
		block = editPages(block, changed, removed)
	} else {
		block = mergePages(block, changed, removed)
	}
	m.n += len(block) - oldLen
	m.bytes += pageBytes(block) - oldBytes
	switch {
	case len(block) > MaxBlockPages:
		m.blocks = slices.Replace(m.blocks, b, b+1, split(nil, block)...)
	case len(block) == 0 && len(m.blocks) > 1:
		// blockOf reads the first page of each block.
		m.blocks = slices.Delete(m.blocks, b, b+1)
	case len(block) <= blockFew && b > 0 && len(m.blocks[b-1])+len(block) <= blockFill:
		m.blocks[b-1] = append(m.blocks[b-1], block...)
		m.blocks = slices.Delete(m.blocks, b, b+1)
	default:
		m.blocks[b] = block
	}
}

// editPages adds, replaces and removes pages in the sorted slice ps, in place, and returns the
// result. It is used instead of mergePages when there are few changes.
func editPages(ps, changed []Page, removed []string) []Page {
	for _, name := range removed {
		if i, ok := searchPages(ps, name); ok {
			ps = slices.Delete(ps, i, i+1)
		}
	}
	for _, p := range changed {
		if i, ok := searchPages(ps, p.Name); ok {
			ps[i] = p
		} else {
			ps = slices.Insert(ps, i, p)
		}
	}
	return ps
}

func firstName(changed []Page, removed []string) string {
	if len(removed) == 0 || len(changed) > 0 && changed[0].Name < removed[0] {
		return changed[0].Name
	}
	return removed[0]
}

// mergePages returns a new slice: old with the pages in changed added or replaced, and the pages
// named in removed deleted. All three must be sorted by name. old is not modified.
func mergePages(old, changed []Page, removed []string) []Page {
	// Count the new names first, so that the result takes one allocation.
	n := len(old)
	for i := range changed {
		if _, found := searchPages(old, changed[i].Name); !found {
			n++
		}
	}
	out := make([]Page, 0, n)
	for len(changed)+len(removed) > 0 {
		name := firstName(changed, removed)
		i, found := searchPages(old, name)
		out = append(out, old[:i]...)
		old = old[i:]
		if found {
			old = old[1:] // the page is replaced or removed
		}
		if len(removed) > 0 && removed[0] == name {
			removed = removed[1:]
		}
		if len(changed) > 0 && changed[0].Name == name {
			out = append(out, changed[0])
			changed = changed[1:]
		}
	}
	return append(out, old...)
}

// LargeData is the size in bytes from which the data of a decoded page has its own allocation.
// Smaller pages of one message share blocks of memory.
const LargeData = 4 << 10

// ClonePages copies pages that were decoded from a message, so that keeping them does not keep the
// memory of the whole message alive.
func ClonePages(ps []Page) []Page {
	ps = slices.Clone(ps)
	for i := range ps {
		if len(ps[i].Data) < LargeData {
			ps[i].Data = bytes.Clone(ps[i].Data)
		}
	}
	return ps
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// PageSum returns the checksum for Page.Sum: the CRC-32C of the name followed by the data. It is
// an end-to-end checksum, computed once when the page is written.
func PageSum(name string, data []byte) uint32 {
	return crc32.Update(nameSum(name), castagnoli, data)
}

var firstRequestsSum = crc32.Checksum([]byte(FirstRequestPage), castagnoli)

// nameSum returns the CRC-32C of a page name. It has fast paths for short names and for
// FirstRequestPage, which are the common cases, because package crc32 needs a hundred instructions
// even for one byte.
func nameSum(name string) uint32 {
	switch {
	case name == FirstRequestPage:
		return firstRequestsSum
	case len(name) > 8:
		return crc32.Checksum(unsafe.Slice(unsafe.StringData(name), len(name)), castagnoli) // a conversion would allocate
	}
	sum := ^uint32(0)
	for i := range len(name) {
		sum = castagnoli[byte(sum)^name[i]] ^ sum>>8
	}
	return ^sum
}

// SoundPages reports whether every page in ps matches its checksum, Page.Sum.
func SoundPages(ps []Page) bool {
	for i := range ps {
		if p := &ps[i]; PageSum(p.Name, p.Data) != p.Sum {
			return false
		}
	}
	return true
}
