package core

import (
	"hash/crc32"
	"iter"
	"slices"
	"strings"
	"unsafe"
)

// Pages holds the pages of a key, sorted by name. A small list is one slice that does not change
// while others have it: a commit then makes a new slice. A large list is split into blocks that are
// changed in place and not shared, because copying all pages would take longer than the commit.
type Pages struct {
	one  []Page      // all pages, if they fit into one block
	many *pageBlocks // otherwise
}

type pageBlocks struct {
	n      int      // pages in all blocks
	blocks [][]Page // none is empty
}

const (
	// maxBlockPages is the most pages in a block. It also bounds how many pages a commit of a small
	// state copies.
	maxBlockPages = 64
	// A block with at most blockFew pages is joined with the block before it, if together they have
	// at most blockFill pages. That leaves room to grow.
	blockFew  = maxBlockPages / 4
	blockFill = maxBlockPages * 3 / 4
	// editFew is the largest number of changes to a block that are made one by one, in place.
	editFew = 8
)

// NewPages makes a list of sorted pages. The caller must not change the slice afterwards.
func NewPages(ps []Page) Pages {
	if len(ps) <= maxBlockPages {
		return Pages{one: ps}
	}
	return Pages{many: &pageBlocks{len(ps), split(nil, ps)}}
}

// split appends copies of pages as blocks of about the same size.
func split(out [][]Page, ps []Page) [][]Page {
	parts := (len(ps) + blockFill - 1) / blockFill
	for i := range parts {
		lo, hi := i*len(ps)/parts, (i+1)*len(ps)/parts
		out = append(out, append(make([]Page, 0, maxBlockPages), ps[lo:hi]...))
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

// HasState reports whether the key exists: it has a page that is not kept beside the state.
func (l Pages) HasState() bool {
	last := l.one
	if l.many != nil {
		last = l.many.blocks[len(l.many.blocks)-1]
	}
	if len(last) > 0 && !Beside(last[len(last)-1].Name) { // skips a long history in the usual case
		return true
	}
	for p := range l.Each() {
		if !Beside(p.Name) {
			return true
		}
	}
	return false
}

// exceeds reports whether the names and data of all pages have more than some bytes.
func (l Pages) exceeds(bytes int) bool {
	for p := range l.Each() {
		if bytes -= len(p.Name) + len(p.Data); bytes < 0 {
			return true
		}
	}
	return false
}

// All returns the pages as one slice. The caller must not change it, and later changes to the list
// do not affect it.
func (l Pages) All() []Page {
	if l.many != nil {
		return slices.Concat(l.many.blocks...)
	}
	return l.one
}

// Each returns the pages in order.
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

// Under returns the pages whose names begin with a prefix and come after a name, in order.
func (l Pages) Under(prefix, after string) iter.Seq[*Page] {
	return func(yield func(*Page) bool) {
		b, from := 0, max(prefix, after)
		if l.many != nil {
			b = l.many.blockOf(from)
		}
		for more := true; more; b++ {
			var ps []Page
			ps, more = l.blockAt(b)
			for i, _ := searchPages(ps, from); i < len(ps); i++ {
				if p := &ps[i]; !strings.HasPrefix(p.Name, prefix) || p.Name != after && !yield(p) {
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

// blockAt returns a block of pages, and whether there are more behind it.
func (l Pages) blockAt(i int) (ps []Page, more bool) {
	switch {
	case l.many == nil:
		return l.one, false
	case i >= len(l.many.blocks):
		return nil, false
	}
	return l.many.blocks[i], i+1 < len(l.many.blocks)
}

// Get returns the page with a name.
func (l Pages) Get(name string) (Page, bool) {
	if p := l.find(name); p != nil {
		return *p, true
	}
	return Page{}, false
}

// Data returns the data of the page with a name.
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

// searchPages returns where a page is in sorted pages, or where it would be. slices.BinarySearchFunc
// would copy each page that it looks at.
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

// blockOf returns the index of the block that a name belongs to. That is the last block whose first
// name is not above it.
func (m *pageBlocks) blockOf(name string) int {
	i, ok := slices.BinarySearchFunc(m.blocks, name, func(b []Page, n string) int { return strings.Compare(b[0].Name, n) })
	if !ok && i > 0 {
		i--
	}
	return i
}

// merge returns the list with the pages of changed put in and the names of removed taken out.
// changed must be sorted. The old list must not be used afterwards.
func (l Pages) merge(changed []Page, removed []string) Pages {
	if !slices.IsSorted(removed) {
		removed = slices.Sorted(slices.Values(removed))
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
		changed, removed = changed[c:], removed[r:]
	}
	if l.many.n <= maxBlockPages {
		return Pages{one: l.All()}
	}
	return l
}

// overwrite changes a small list in place, which nobody else may have. If it has no page of some
// name in changed, it stays as it is, and overwrite returns false.
func (l Pages) overwrite(changed []Page) bool {
	if sameNames(l.one, changed) {
		copy(l.one, changed)
		return true
	}
	for i := range changed {
		if _, ok := searchPages(l.one, changed[i].Name); !ok {
			return false
		}
	}
	editPages(l.one, changed, nil)
	return true
}

// sameNames reports whether two lists have the same names. A small key often changes all its pages.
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

// mergeBlock merges changes into one block.
func (m *pageBlocks) mergeBlock(b int, changed []Page, removed []string) {
	block := m.blocks[b]
	n := len(block)
	if len(changed)+len(removed) <= editFew {
		block = editPages(block, changed, removed)
	} else {
		block = mergePages(block, changed, removed)
	}
	m.n += len(block) - n
	switch {
	case len(block) > maxBlockPages:
		m.blocks = slices.Replace(m.blocks, b, b+1, split(nil, block)...)
	case len(block) == 0 && len(m.blocks) > 1:
		m.blocks = slices.Delete(m.blocks, b, b+1)
	case len(block) <= blockFew && b > 0 && len(m.blocks[b-1])+len(block) <= blockFill:
		m.blocks[b-1] = append(m.blocks[b-1], block...)
		m.blocks = slices.Delete(m.blocks, b, b+1)
	default:
		m.blocks[b] = block
	}
}

// editPages is mergePages for few changes. It changes the old slice.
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

// mergePages returns old with changed put in and removed taken out. All three must be sorted by
// name. The old slice does not change.
func mergePages(old, changed []Page, removed []string) []Page {
	if len(removed) == 0 && sameNames(old, changed) {
		return append(make([]Page, 0, len(changed)), changed...)
	}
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
		if old = old[i:]; found {
			old = old[1:]
		}
		if len(removed) > 0 && removed[0] == name {
			removed = removed[1:]
		}
		if len(changed) > 0 && changed[0].Name == name {
			out, changed = append(out, changed[0]), changed[1:]
		}
	}
	return append(out, old...)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// PageSum returns the checksum that a Page carries from its writer to every reader: CRC-32C over
// name and data.
func PageSum(name string, data []byte) uint32 {
	return crc32.Update(nameSum(name), castagnoli, data)
}

var firstRequestsSum = crc32.Checksum([]byte(FirstRequestPage), castagnoli)

// nameSum returns the CRC-32C of a name. Package crc32 needs a hundred instructions even for one
// byte, and most names are short or FirstRequestPage.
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

// SoundPages reports whether pages match the checksums that their writers gave them.
func SoundPages(ps []Page) bool {
	for i := range ps {
		if p := &ps[i]; PageSum(p.Name, p.Data) != p.Sum {
			return false
		}
	}
	return true
}
