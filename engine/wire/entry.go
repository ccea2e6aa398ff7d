package wire

import (
	"encoding/binary"
	"math"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// Bits of the flags byte of an encoded page. They tell which of its parts are omitted or
// compressed.
const (
	pageStamp uint8 = 1 << iota // stamp omitted: it equals that of the enclosing commit or copy
	pageLike                    // prefix-compressed against the page at the same index in the previous copy
	pageBits  = 1<<iota - 1
)

const (
	minPageBytes = 7  // minimum encoded size of a page
	shortName    = 20 // maximum length of a page name that is interned
	// minCommonBytes is the minimum number of shared prefix bytes for which a page is
	// prefix-compressed. The two prefix lengths take one byte each, so fewer would save nothing.
	minCommonBytes = 3
	// maxCompareBytes is the maximum length of a name or of data that is considered for prefix
	// compression. Similar pages typically share a name prefix, and a count or timestamp at the
	// start of the data. The limit also bounds how much a message can expand when it is decoded.
	maxCompareBytes = 64
)

// pages encodes or decodes the pages of a commit or a copy. A page omits its stamp if that equals
// *around, the stamp of the commit or copy. The argument last holds the pages of the previous
// copy, if any, for prefix compression.
func (c *coder) pages(ps *[]protocol.Page, around *protocol.Stamp, last []protocol.Page) {
	n := c.size(len(*ps), minPageBytes)
	if c.dec && n > 0 {
		*ps = c.newPages(n, c.left())
	}
	for i := 0; i < n && c.err == nil; i++ {
		var like *protocol.Page
		if i < len(last) {
			like = &last[i]
		}
		if c.dec {
			c.readPage(&(*ps)[i], around, like)
		} else {
			c.writePage(&(*ps)[i], around, like)
		}
	}
}

func (c *coder) writePage(p *protocol.Page, around *protocol.Stamp, like *protocol.Page) {
	var f uint8
	if p.Stamp == *around {
		f = pageStamp
	}
	s := shared(p, like)
	alike := s != commonPrefix{}
	if alike {
		c.b = append(c.b, f|pageLike, uint8(s.name))
	} else {
		c.b = append(c.b, f)
	}
	c.b = binenc.Append(c.b, p.Name[s.name:])
	if f&pageStamp == 0 {
		c.stamp(&p.Stamp)
	}
	c.b = binary.BigEndian.AppendUint32(c.b, p.Sum)
	if alike {
		c.b = append(c.b, uint8(s.data))
	}
	c.b = binenc.Append(c.b, p.Data[s.data:])
}

func (c *coder) readPage(p *protocol.Page, around *protocol.Stamp, like *protocol.Page) {
	f := c.readByte()
	alike := f&pageLike != 0
	// like is the page that this one is prefix-compressed against, so it must exist.
	if f > pageBits || alike && like == nil {
		c.fail(ErrCorrupt)
		return
	}
	var name string // the prefixes that the page shares with like
	var data []byte
	if alike {
		name = like.Name[:c.readCommon(len(like.Name))]
	}
	p.Name = c.readPageName(name)
	if f&pageStamp == 0 {
		c.stamp(&p.Stamp)
	} else {
		p.Stamp = *around
	}
	if b := c.take(4); b != nil {
		p.Sum = binary.BigEndian.Uint32(b)
	}
	if alike {
		data = like.Data[:c.readCommon(len(like.Data))]
	}
	p.Data = c.keepData(data, c.readBytes(math.MaxInt), c.left())
	if s := shared(p, like); s != (commonPrefix{len(name), len(data)}) || alike && s == (commonPrefix{}) {
		c.fail(ErrCorrupt) // a page has only one valid encoding
	}
}

// readCommon decodes how many leading bytes a prefix-compressed page name or data shares with that
// of the previous copy. The result is at most length.
func (c *coder) readCommon(length int) int {
	n := int(c.readByte())
	if n > min(length, maxCompareBytes) {
		c.fail(ErrCorrupt)
		return 0
	}
	return n
}

// readPageName decodes a page name, given the prefix that it shares with the page of the previous
// copy. Most actors of a type use the same page names, so short names are interned.
func (c *coder) readPageName(begin string) string {
	switch b := c.readBytes(maxName - len(begin)); {
	case len(b) == 0:
		return begin
	case c.cut || begin != "":
		return c.cutText(begin, b, c.left())
	case len(b) > shortName:
		return string(b)
	default:
		return name(b)
	}
}

// commonPrefix holds the lengths of the common prefixes of two pages' names and data.
type commonPrefix struct{ name, data int }

// shared returns the lengths of the name and data prefixes that two pages have in common, for
// prefix compression. It returns zeros if the second page is nil or if they total less than
// minCommonBytes.
func shared(p, like *protocol.Page) (s commonPrefix) {
	if like == nil {
		return s
	}
	switch {
	case len(p.Name) > maxCompareBytes || len(like.Name) > maxCompareBytes:
	case p.Name == like.Name: // the usual case, and faster than common
		s.name = len(p.Name)
	default:
		s.name = common(p.Name, like.Name)
	}
	if len(p.Data) <= maxCompareBytes && len(like.Data) <= maxCompareBytes {
		s.data = common(p.Data, like.Data)
	}
	if s.name+s.data < minCommonBytes {
		return commonPrefix{}
	}
	return s
}

func common[T string | []byte](a, b T) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// pieces is an arena from which decoded strings, data and pages are allocated in blocks. It saves
// several allocations per copy. Any value that is retained keeps its whole block alive, so blocks
// are small. The methods also limit them by their argument left, the bytes of remaining input.
type pieces struct {
	// If cut is set (for the Bulk lane), all values are allocated from shared blocks. Otherwise
	// each byte slice gets its own allocation, because it may long outlive the rest of the frame
	// and must not keep that memory alive.
	cut     bool
	letters strings.Builder
	data    []byte
	cells   []protocol.Page
}

const (
	textPiece = 4 << 10
	// namePiece is the block size for strings in a frame with several messages. It is small,
	// because only the names of new keys are retained, and each keeps its block alive.
	namePiece = 256
	dataPiece = 16 << 10
	pagePiece = 64
)

// cutText returns the concatenation of a and b, allocated from the arena.
func (p *pieces) cutText(a string, b []byte, left int) string {
	n := len(a) + len(b)
	if p.letters.Cap()-p.letters.Len() < n {
		piece := namePiece
		if p.cut {
			piece = textPiece
		}
		p.letters.Reset()
		p.letters.Grow(max(n, min(piece, n+left)))
	}
	at := p.letters.Len()
	p.letters.WriteString(a)
	p.letters.Write(b)
	return p.letters.String()[at:]
}

// keepData copies decoded bytes out of the input buffer, which will be reused. It returns the
// concatenation of a and b, or nil if both are empty.
func (p *pieces) keepData(a, b []byte, left int) []byte {
	switch {
	case len(a)+len(b) == 0:
		return nil
	case p.cut || len(a) > 0:
		return p.cutData(a, b, left)
	}
	own := make([]byte, len(b)) // faster than bytes.Clone
	copy(own, b)
	return own
}

// cutData returns a copy of the decoded bytes a and b, concatenated. To save an allocation, it
// takes the memory from the arena if the result is smaller than protocol.LargeData.
func (p *pieces) cutData(a, b []byte, left int) []byte {
	n := len(a) + len(b)
	if n >= protocol.LargeData {
		return append(append([]byte(nil), a...), b...)
	}
	if cap(p.data)-len(p.data) < n {
		p.data = make([]byte, 0, min(dataPiece, n+left))
	}
	at := len(p.data)
	p.data = append(append(p.data, a...), b...)
	return p.data[at:len(p.data):len(p.data)]
}

// newPages returns a slice of n zero pages. Short slices in Bulk messages are allocated from the
// arena, because those messages carry many copies.
func (p *pieces) newPages(n, left int) []protocol.Page {
	if !p.cut || n > pagePiece/4 {
		return make([]protocol.Page, n)
	}
	if len(p.cells) < n {
		p.cells = make([]protocol.Page, min(pagePiece, n+left/minPageBytes))
	}
	out := p.cells[:n:n]
	p.cells = p.cells[n:]
	return out
}

// Bits of the flags byte of an encoded copy (an entry). They tell which of its fields are omitted
// or abbreviated.
const (
	entryPromised uint8 = 1 << iota // the promise is the stamp's epoch
	entryNoStamp                    // the key was never written: only the promise follows
	entryPages                      // pages follow
	entrySame                       // the epoch's version, member and boot number equal the previous entry's
	entryBits     = 1<<iota - 1
)

// entryFlags returns the flags that tell which fields of a copy are omitted or abbreviated on the
// wire. prev is the epoch of the previous copy in the list.
func entryFlags(e *protocol.SentCopy, prev *protocol.Epoch) uint8 {
	var f uint8
	first := &e.Meta.Stamp.Epoch
	if e.Meta.Stamp.IsZero() {
		f = entryNoStamp
		first = &e.Meta.Promised
	} else if e.Meta.Promised == *first {
		f = entryPromised
	}
	if e.Has {
		f |= entryPages
	}
	if first.Version == prev.Version && first.Member == prev.Member && protocol.BootOf(first.Number) == protocol.BootOf(prev.Number) {
		f |= entrySame
	}
	return f
}

// entry encodes or decodes one copy in a list of copies. Its epoch is abbreviated if only the
// counter differs from the previous copy's epoch. That is common, because most copies of a range
// were written by a few members under the same version.
func (c *coder) entry(e *protocol.SentCopy, last *before) {
	prev := &last.epoch
	c.key(&e.Key)
	var f uint8
	if !c.dec {
		f = entryFlags(e, prev)
	}
	c.u8(&f)
	first := &e.Meta.Stamp.Epoch
	if f&entryNoStamp != 0 {
		// A key that was never written has only a promise, which takes the place of the stamp's epoch.
		first = &e.Meta.Promised
	}
	if f&entrySame != 0 {
		count := protocol.CountOf(first.Number)
		c.uv(&count)
		if c.dec {
			*first = protocol.Epoch{Version: prev.Version,
				Number: protocol.EpochNumber(count, protocol.BootOf(prev.Number)), Member: prev.Member}
		}
	} else {
		c.epoch(first)
	}
	if f&entryNoStamp == 0 {
		c.uv(&e.Meta.Stamp.Seq)
	}
	switch {
	// The promise is encoded only if it differs from the first epoch.
	case f&entryNoStamp != 0:
	case f&entryPromised == 0:
		c.epoch(&e.Meta.Promised)
	case c.dec:
		e.Meta.Promised = e.Meta.Stamp.Epoch
	}
	if c.dec {
		e.Has = f&entryPages != 0
		if c.err == nil && (f > entryBits || f != entryFlags(e, prev)) {
			c.fail(ErrCorrupt) // an entry has only one valid encoding
		}
	}
	*prev = *first
	if e.Has {
		c.pages(&e.Pages, &e.Meta.Stamp, last.pages)
		last.pages = e.Pages
	}
}

// before holds what the next copy in a list is compressed against: the epoch of the previous copy,
// and the pages of the last copy that had pages.
type before struct {
	epoch protocol.Epoch
	pages []protocol.Page
}

// about estimates the encoded size of a list of copies in bytes, so that the buffer can be grown
// once. It tends to overestimate.
func about(es []protocol.SentCopy) (n int) {
	for i := range es {
		n += es[i].Size()
	}
	return n
}

// minEntryBytes is the minimum encoded size of one copy in a list. It lets the decoder reject a
// corrupt list length before it allocates.
const minEntryBytes = 4

func (c *coder) entries(es *[]protocol.SentCopy) {
	if !c.dec {
		c.b = slices.Grow(c.b, about(*es))
	}
	var last before
	list(c, es, minEntryBytes, unlimited, func(e *protocol.SentCopy) { c.entry(e, &last) })
}
