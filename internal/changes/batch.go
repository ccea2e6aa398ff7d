package changes

import (
	"fmt"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/binenc"
)

// Cursor is a position in the changes of one prefix on one member. The zero Cursor starts at their end.
type Cursor struct{ log, seq uint64 }

// Append appends the encoding of c.
func (c Cursor) Append(dst []byte) []byte {
	return binenc.AppendNumber(binenc.AppendNumber(dst, c.log), c.seq)
}

// ReadCursor decodes the output of Append.
func ReadCursor(r *binenc.Reader) Cursor { return Cursor{r.Number(), r.Number()} }

// Batch is the answer to a poll.
type Batch struct {
	Next    Cursor
	HasGap  bool // changes between the cursor of the poll and Next are missing
	Changes []Change
}

// Change is a committed state of a key.
type Change struct {
	Key   string
	Stamp core.Stamp
	Pages map[string][]byte // those that watchers see; empty after a delete; nil if the state is large
}

// maxStateBytes is the size above which a change has no pages. Watchers read such a state from its
// replicas, so that one key cannot push all others out of a log.
const maxStateBytes = 64 << 10

func encode(c *core.Committed) []byte {
	count, size := 0, 0
	for _, p := range c.Pages {
		if kinds.IsWatchedPage(p.Name) {
			count, size = count+1, size+core.PageSize(p.Name, p.Data)
		}
	}
	const headBytes = 24 // an estimate, without the names
	b := make([]byte, 0, headBytes+len(c.Key.Name)+len(c.Stamp.Epoch.Member)+min(size, maxStateBytes))
	b = binenc.Append(b, c.Key.Name)
	for _, n := range [...]uint64{c.Stamp.Epoch.Version, c.Stamp.Epoch.Number, c.Stamp.Seq} {
		b = binenc.AppendNumber(b, n)
	}
	if b = binenc.Append(b, c.Stamp.Epoch.Member); !c.HasPages || size > maxStateBytes {
		return append(b, 0)
	}
	b = binenc.AppendNumber(append(b, 1), uint64(count))
	for _, p := range c.Pages {
		if kinds.IsWatchedPage(p.Name) {
			b = binenc.Append(binenc.Append(b, p.Name), p.Data)
		}
	}
	return b
}

// Parse decodes the result of Hub.Poll. The pages refer to data.
func Parse(data []byte) (Batch, error) {
	r := binenc.NewReader(data)
	b := Batch{Next: ReadCursor(&r), HasGap: r.Byte() == 1}
	for r.More() {
		c := Change{Key: r.Text()}
		c.Stamp.Epoch.Version, c.Stamp.Epoch.Number, c.Stamp.Seq, c.Stamp.Epoch.Member = r.Number(), r.Number(), r.Number(), r.Text()
		if r.Byte() == 1 {
			c.Pages = r.Pages()
		}
		b.Changes = append(b.Changes, c)
	}
	if r.Bad() {
		return Batch{}, fmt.Errorf("cannot decode %d bytes as changes; do the members run the same version?", len(data))
	}
	return b, nil
}
