package changes

import (
	"fmt"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/binenc"
)

// Cursor is where a watcher resumes polling: a position in one member's recent commits to the keys
// with one name prefix. The zero Cursor starts after the newest commit.
type Cursor struct{ Log, Seq uint64 }

// Append appends the encoding of c.
func (c Cursor) Append(dst []byte) []byte {
	return binenc.AppendNumber(binenc.AppendNumber(dst, c.Log), c.Seq)
}

// ReadCursor decodes a watcher's position that Cursor.Append has encoded.
func ReadCursor(r *binenc.Reader) Cursor { return Cursor{r.Number(), r.Number()} }

// Batch is the answer to a watcher's poll: the commits since its cursor, and the next cursor.
type Batch struct {
	Next    Cursor
	HasGap  bool // changes between the cursor of the poll and Next are missing
	Changes []Change
}

// Change tells a watcher that a write to a key has been committed, and has the key's new state.
type Change struct {
	Key   string
	Stamp protocol.Stamp
	Pages map[string][]byte // those that watchers see; empty after a delete; nil if the state is large
}

// maxStateBytes is the size of the largest state that is included in a notification for watchers.
// They read a larger one from its replicas, so that one key cannot push all others out of the
// buffer of recent commits.
const maxStateBytes = 64 << 10

func encode(c *protocol.Committed) []byte {
	count, size := 0, 0
	for _, p := range c.Pages {
		if kinds.IsWatchedPage(p.Name) {
			count = count + 1
			size = size + protocol.PageSize(p.Name, p.Data)
		}
	}
	const headBytes = 24 // an estimate, without the names
	b := make([]byte, 0, headBytes+len(c.Key.Name)+len(c.Stamp.Epoch.Member)+min(size, maxStateBytes))
	b = binenc.Append(b, c.Key.Name)
	for _, n := range [...]uint64{c.Stamp.Epoch.Version, c.Stamp.Epoch.Number, c.Stamp.Seq} {
		b = binenc.AppendNumber(b, n)
	}
	b = binenc.Append(b, c.Stamp.Epoch.Member)
	if !c.HasPages || size > maxStateBytes {
		// Without pages, the watcher reads the state from the replicas.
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

// Parse decodes the answer to a watcher's poll, as Hub.Poll returns it. The pages alias data.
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
