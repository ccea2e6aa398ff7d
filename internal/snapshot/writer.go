package snapshot

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"hash"
	"io"
	"maps"
)

// blockBytes is the size of the encoded keys at which a block is complete.
const blockBytes = 1 << 20

// maxBlockKeys is the most keys that a block can have, because each takes at least 4 bytes.
const maxBlockKeys = blockBytes / 4

// Writer writes a snapshot file. Close must be called to write the trailer.
type Writer struct {
	w            io.Writer // also writes to sum
	sum          hash.Hash
	err          error  // of the first write that failed
	base         *Chain // nil for a full snapshot
	keys         int
	unwritten    []byte // the encoded keys of the next block
	fingerprints []byte // encoded
}

// NewWriter returns a Writer that writes a snapshot with the header h to w. base is the snapshot
// that h.Base names, or nil. The Writer reads all its keys, and so verifies it.
func NewWriter(w io.Writer, h Head, base *Chain) *Writer {
	sum := sha256.New()
	out := &Writer{w: io.MultiWriter(w, sum), sum: sum, base: base}
	out.write([]byte(h.firstLine()))
	out.writeJSON(headKind, h)
	return out
}

// Write adds the next page, as far as it differs from the base. It calls count for each key that
// the snapshot has in the range of the page, including the unchanged ones.
func (w *Writer) Write(p *Page, count func(Key)) error {
	w.fingerprints = AppendFingerprints(w.fingerprints, p.Fingerprints)
	for _, k := range p.Keys {
		count(k)
	}
	keys := p.Keys
	for w.base != nil {
		old, err := w.base.peek()
		if err != nil {
			return err
		}
		// A key of the base beyond this page is not deleted. A later page decides about it.
		if old == nil || p.More && Position(*old).Compare(PositionAt(p.Next)) > 0 {
			break
		}
		w.base.advance()
		for ; len(keys) > 0 && Compare(keys[0], *old) < 0; keys = keys[1:] {
			w.add(keys[0])
		}
		switch {
		case len(keys) > 0 && Compare(keys[0], *old) == 0:
			// A changed bucket is sent whole, so the base may have this key as it is.
			if !maps.EqualFunc(keys[0].Pages, old.Pages, bytes.Equal) {
				w.add(keys[0])
			}
			keys = keys[1:]
		case p.IsUnchanged(*old):
			// The member has skipped the bucket, so the key's absence is no delete.
			count(*old)
		default:
			// The key was deleted. Its absence shows that, because its tombstone may be gone.
			w.add(Key{Type: old.Type, Key: old.Key})
		}
	}
	for _, k := range keys {
		w.add(k)
	}
	return w.err
}

// Close writes the trailer, without which readers reject the file. Call it after the last page. It
// does not close the underlying writer.
func (w *Writer) Close() error {
	w.flush()
	w.writeBlock(fingerprintsKind, w.fingerprints)
	end := End{Keys: w.keys, SHA256: w.sum.Sum(nil)}
	if w.base != nil {
		end.BaseSHA256 = w.base.own.end.SHA256
	}
	w.writeJSON(endKind, end)
	return w.err
}

func (w *Writer) add(k Key) {
	w.keys++
	w.unwritten = appendKeys(w.unwritten, k)
	if len(w.unwritten) >= blockBytes {
		w.flush()
	}
}

func (w *Writer) flush() {
	if len(w.unwritten) > 0 {
		w.writeBlock(keysKind, compress(w.unwritten))
		w.unwritten = w.unwritten[:0]
	}
}

func (w *Writer) writeJSON(kind byte, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		w.err = err
	}
	w.writeBlock(kind, b)
}

func (w *Writer) writeBlock(kind byte, body []byte) {
	head := binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(body)))
	w.write(binary.BigEndian.AppendUint32(head, blockChecksum(head, body)))
	w.write(body)
}

func (w *Writer) write(b []byte) {
	if w.err == nil {
		_, w.err = w.w.Write(b)
	}
}
