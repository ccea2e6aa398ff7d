package core

import (
	"encoding/binary"
	"slices"
	"strings"

	"chainmail/internal/binenc"
)

// words are strings that many copies have in common: the names of pages and members. Packed copies
// refer to them by number.
type words struct {
	list    []string
	numbers map[string]int // index in list, plus 1
}

const (
	// maxWords is the maximum number of words that a shard keeps, and maxWordBytes the length of
	// the longest one. Keys may have any names for their pages, and most of these belong to one
	// key alone.
	maxWords     = 1024
	maxWordBytes = 32
	// wordsFirst is how many words are compared before the map is asked. Most members have few.
	wordsFirst = 4
)

// number returns the number of a word, or 0 if it is not kept. The pages of a history are numbered,
// so their names would soon fill the list.
func (w *words) number(word string) int {
	if i := slices.Index(w.list[:min(len(w.list), wordsFirst)], word); i >= 0 {
		return i + 1
	}
	n := w.numbers[word]
	if n == 0 && len(w.list) < maxWords && len(word) <= maxWordBytes && !strings.HasPrefix(word, HistoryPrefix) {
		if w.numbers == nil {
			w.numbers = map[string]int{}
		}
		word = strings.Clone(word) // it may be a part of a larger string
		w.list = append(w.list, word)
		n = len(w.list)
		w.numbers[word] = n
	}
	return n
}

// How a packed page tells its stamp.
const (
	stampOfCopy = iota // it is that of the copy
	stampBefore        // it is that of the page before
	stampOwn           // it follows
	stampKinds
)

// pack appends pages in the format in which packed copies keep them. It begins with the number of
// pages. Each page has:
//
//	name         a word; its number is multiplied by stampKinds, and the kind of the stamp added
//	stamp        only with stampOwn: version, number, member as a word, sequence number
//	sum          4 bytes
//	data         its length, then the data
//
// Numbers are varints. Word 0 is not kept in words. Its length and its letters follow.
func (w *words) pack(b []byte, copied Stamp, ps []Page) []byte {
	b = binary.AppendUvarint(b, uint64(len(ps)))
	var before Stamp
	for i := range ps {
		p := &ps[i]
		switch p.Stamp {
		case copied:
			b = w.appendWord(b, p.Name, stampOfCopy, stampKinds)
		case before:
			b = w.appendWord(b, p.Name, stampBefore, stampKinds)
		default:
			b = w.appendWord(b, p.Name, stampOwn, stampKinds)
			b = binary.AppendUvarint(b, p.Stamp.Epoch.Version)
			b = binary.AppendUvarint(b, p.Stamp.Epoch.Number)
			b = w.appendWord(b, p.Stamp.Epoch.Member, 0, 1)
			b = binary.AppendUvarint(b, p.Stamp.Seq)
		}
		before = p.Stamp
		b = binary.BigEndian.AppendUint32(b, p.Sum)
		b = binenc.Append(b, p.Data)
	}
	return b
}

func (w *words) appendWord(b []byte, word string, kind, kinds int) []byte {
	n := w.number(word)
	b = binary.AppendUvarint(b, uint64(n*kinds+kind))
	if n == 0 {
		b = binenc.Append(b, word)
	}
	return b
}

// damaged stands for the pages of a packed copy that cannot be read. Its checksum is wrong, so that
// whoever checks the pages finds the damage.
var damaged = Page{Sum: PageSum("", nil) + 1}

// unpack appends the pages that pack has written to b. Their data is a part of b.
func (w *words) unpack(ps []Page, copied Stamp, b []byte) []Page {
	r := unpacker{w, binenc.NewReader(b)}
	n := r.Number()
	if n > uint64(len(b)) {
		return append(ps, damaged)
	}
	if ps == nil {
		ps = make([]Page, 0, n)
	}
	first := len(ps)
	var before Stamp
	for range n {
		var p Page
		var kind int
		p.Name, kind = r.word(stampKinds)
		switch kind {
		case stampOfCopy:
			p.Stamp = copied
		case stampBefore:
			p.Stamp = before
		default:
			p.Stamp.Epoch.Version, p.Stamp.Epoch.Number = r.Number(), r.Number()
			p.Stamp.Epoch.Member, _ = r.word(1)
			p.Stamp.Seq = r.Number()
		}
		before = p.Stamp
		p.Sum, p.Data = r.Uint32(), r.Bytes()
		ps = append(ps, p)
	}
	if !r.Whole() {
		return append(ps[:first], damaged)
	}
	return ps
}

// unpacker reads packed pages. After a failure, it returns only zero values.
type unpacker struct {
	*words
	binenc.Reader
}

func (r *unpacker) word(kinds uint64) (word string, kind int) {
	x := r.Number()
	n := x / kinds
	switch {
	case n == 0:
		word = r.Text()
	case n > uint64(len(r.list)):
		r.Fail()
	default:
		word = r.list[n-1]
	}
	return word, int(x % kinds)
}
