package snapshot

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"hash"
	"io"
)

// The size of the encoded keys at which a block is complete. A reader holds one block of each file of a
// chain, so those of incremental files are small.
const (
	fullBlockBytes        = 1 << 20
	incrementalBlockBytes = 64 << 10
)

// Writer writes a snapshot file. Close must be called to write the trailer.
type Writer struct {
	w     io.Writer // also writes to sum
	sum   hash.Hash
	bytes int64 // written so far
	err   error // of the first write that failed

	head         Head
	end          End
	file         int32 // see part.file
	diff         differ
	count        func(Key) // see Saver.Count
	blockBytes   int
	unwritten    []byte // the encoded keys of the next block
	fingerprints []Fingerprint
	index        *Index // of the file, after Close
}

// differ decides which keys of the pages a file needs, given its base.
type differ interface {
	// write adds those keys to the Writer, but may hold some back.
	write(p *Page) error
	// finish writes the rest and the fingerprints of all pages. It returns the changes of the whole chain.
	finish(fingerprints []Fingerprint) bucketHashes
}

// NewWriter returns a Writer that writes a snapshot with the header h to w. base is the index of the snapshot
// that h.Base names, or nil. It must be of the same cluster version.
func NewWriter(w io.Writer, h Head, base *Index) *Writer {
	sum := sha256.New()
	out := &Writer{w: io.MultiWriter(w, sum), sum: sum, head: h, blockBytes: incrementalBlockBytes}
	if base == nil {
		base = new(Index)
		out.blockBytes = fullBlockBytes
	} else {
		out.file = base.file + 1
	}
	out.fingerprints = make([]Fingerprint, 0, len(base.fingerprints))
	out.end.BaseSHA256 = base.End.SHA256
	if h.hasIndex() {
		out.diff = newBucketDiff(out, base.bucketHashes)
	} else {
		out.diff = &keyDiff{out: out, base: base.chain}
	}
	out.write([]byte(h.firstLine()))
	out.writeJSON(headKind, h)
	return out
}

// Write adds the next page, as far as it differs from the base.
func (w *Writer) Write(p *Page) error {
	w.fingerprints = append(w.fingerprints, p.Fingerprints...)
	if err := w.diff.write(p); err != nil {
		return err
	}
	return w.err
}

// Close writes the trailer, without which readers reject the file. Call it after the last page. It
// does not close the underlying writer.
func (w *Writer) Close() error {
	all := w.diff.finish(w.fingerprints)
	w.end.SHA256 = w.sum.Sum(nil)
	w.writeJSON(endKind, w.end)
	w.index = newIndex(Info{Head: w.head, End: w.end, Bytes: w.bytes}, w.file, all)
	return w.err
}

// add appends a key, given also in its encoding, to the current block.
func (w *Writer) add(k Key, encoded []byte) {
	if w.count != nil && len(k.Pages) > 0 {
		w.count(k)
	}
	w.end.Keys++
	w.unwritten = append(w.unwritten, encoded...)
	if len(w.unwritten) >= w.blockBytes {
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
		w.bytes += int64(len(b))
	}
}
