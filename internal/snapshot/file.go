package snapshot

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"strings"
	"time"
)

// Head is the header of a snapshot file. It is informational, except that Base links an
// incremental snapshot to the ID of an earlier one.
type Head struct {
	ID      string    `json:"id"` // generated for each snapshot
	Began   time.Time `json:"began"`
	Cluster string    `json:"cluster"`
	Version uint64    `json:"version"` // of the placement
	Members []string  `json:"members"`
	// Uncoordinated is set if the cluster had no leader. The keys may then disagree on which durable
	// messages have run, so a restore can lose or repeat some.
	Uncoordinated bool  `json:"uncoordinated,omitempty"`
	Base          *Base `json:"base,omitempty"` // nil for a full snapshot
}

// Base names the earlier snapshot that an incremental one needs.
type Base struct {
	ID   string `json:"id"`
	File string `json:"file"` // in the same folder
}

// End is the trailer of a snapshot file.
type End struct {
	Keys   int    `json:"keys"`
	SHA256 []byte `json:"sha256"` // of all bytes before the trailer block
}

const (
	magic   = "chainmail snapshot "
	version = "1\n"

	headKind = 'h'
	keysKind = 'k'
	endKind  = 'e'

	blockHeaderSize = 1 + 4 + 4
	maxJSONBytes    = 1 << 20
)

var (
	// ErrVersion is the error for a file of a later version.
	ErrVersion = errors.New("the snapshot has a format that this version does not know")
	// ErrShort is the error for a file that ends too early.
	ErrShort = errors.New("the snapshot is not complete: its end is missing")

	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// Writer writes a snapshot file. Close must be called to write the trailer.
type Writer struct {
	w    io.Writer // also writes to sum
	sum  hash.Hash
	keys int
}

// NewWriter writes the magic string and the header h to w, and returns a Writer for the keys.
func NewWriter(w io.Writer, h Head) (*Writer, error) {
	sum := sha256.New()
	out := &Writer{w: io.MultiWriter(w, sum), sum: sum}
	if _, err := io.WriteString(out.w, magic+version); err != nil {
		return nil, err
	}
	return out, out.json(headKind, h)
}

func (w *Writer) json(kind byte, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return w.block(kind, b)
}

func (w *Writer) block(kind byte, body []byte) error {
	b := make([]byte, 0, blockHeaderSize)
	b = binary.BigEndian.AppendUint32(append(b, kind), uint32(len(body)))
	b = binary.BigEndian.AppendUint32(b, blockChecksum(b, body))
	if _, err := w.w.Write(b); err != nil {
		return err
	}
	_, err := w.w.Write(body)
	return err
}

func blockChecksum(head, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, body)
}

// Write appends a batch of keys to the snapshot file. They must sort after all keys that were
// written before.
func (w *Writer) Write(p *Part) error {
	b, err := p.Append(nil)
	if err != nil {
		return err
	}
	w.keys += len(p.Keys)
	return w.block(keysKind, b)
}

// Close writes the trailer, without which readers reject the file. It does not close the
// underlying writer.
func (w *Writer) Close() error {
	return w.json(endKind, End{w.keys, w.sum.Sum(nil)})
}

// Reader reads a snapshot.
type Reader struct {
	Head
	r    *bufio.Reader
	sum  hash.Hash
	keys int
	last *Part // the previous part, or nil
}

// NewReader reads the Head of a snapshot.
func NewReader(r io.Reader) (*Reader, error) {
	in := &Reader{r: bufio.NewReaderSize(r, 1<<16), sum: sha256.New()}
	b, err := in.read(len(magic + version))
	switch text := string(b); {
	case err != nil && !strings.HasPrefix(magic+version, text):
		return nil, fmt.Errorf("%w: it does not begin like one", ErrDamaged)
	case err != nil:
		return nil, err
	case !strings.HasPrefix(text, magic):
		return nil, fmt.Errorf("%w: it does not begin like one", ErrDamaged)
	case text != magic+version:
		return nil, fmt.Errorf("%w: %q", ErrVersion, text[len(magic):])
	}
	kind, b, err := in.block()
	if err == nil && (kind != headKind || json.Unmarshal(b, &in.Head) != nil) {
		err = fmt.Errorf("%w: it has no head", ErrDamaged)
	}
	return in, err
}

// read returns the next n bytes. It allocates only as data arrives, so a corrupt length cannot
// cause a large allocation.
func (r *Reader) read(n int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r.r, int64(n)))
	r.sum.Write(b)
	if err == nil && len(b) < n {
		err = ErrShort
	}
	return b, err
}

func (r *Reader) block() (kind byte, body []byte, err error) {
	head, err := r.read(blockHeaderSize)
	if err != nil {
		return 0, nil, err
	}
	kind, maximum := head[0], uint32(maxJSONBytes)
	if kind == keysKind {
		maximum = MaxPartBytes + MaxPartBytes/8 // incompressible data grows slightly
	}
	n := binary.BigEndian.Uint32(head[1:])
	if n > maximum {
		return 0, nil, fmt.Errorf("%w: a block of kind %q has %d bytes; at most %d are possible", ErrDamaged, kind, n, maximum)
	}
	if body, err = r.read(int(n)); err != nil {
		return 0, nil, err
	}
	if blockChecksum(head[:5], body) != binary.BigEndian.Uint32(head[5:]) {
		return 0, nil, fmt.Errorf("%w: a block of kind %q does not match its checksum", ErrDamaged, kind)
	}
	return kind, body, nil
}

// Next returns the next batch of keys in the snapshot file. After the last one it verifies the
// trailer, and returns io.EOF if the whole file is intact.
func (r *Reader) Next() (*Part, error) {
	sum := r.sum.Sum(nil)
	kind, b, err := r.block()
	if err != nil {
		return nil, err
	}
	if kind == endKind {
		return nil, r.end(b, sum)
	}
	if kind != keysKind {
		return nil, fmt.Errorf("%w: a block has the unknown kind %q", ErrDamaged, kind)
	}
	p, err := ParsePart(b)
	if err != nil {
		return nil, err
	}
	if r.last != nil && !mayFollow(r.last, p) {
		return nil, fmt.Errorf("%w: keys of type %s are missing or not in order", ErrDamaged, p.Type)
	}
	r.keys += len(p.Keys)
	r.last = p
	return p, nil
}

// mayFollow reports whether two consecutive batches of keys in a snapshot file are in order. The
// second must continue the keys of the same type if prev.More is set, and begin a later type
// otherwise.
func mayFollow(prev, next *Part) bool {
	if !prev.More {
		return prev.Type < next.Type
	}
	n := len(prev.Keys)
	return prev.Type == next.Type && (n == 0 || len(next.Keys) == 0 || prev.Keys[n-1].Name < next.Keys[0].Name)
}

// end verifies the trailer b against sum, the hash of the bytes before it. It returns io.EOF if the
// file is intact.
func (r *Reader) end(b, sum []byte) error {
	var e End
	if json.Unmarshal(b, &e) != nil || string(e.SHA256) != string(sum) || e.Keys != r.keys || r.last != nil && r.last.More {
		return fmt.Errorf("%w: the trailer does not match the content (checksum or key count)", ErrDamaged)
	}
	if _, err := r.r.ReadByte(); err != io.EOF {
		return fmt.Errorf("%w: there are more data after its end", ErrDamaged)
	}
	return io.EOF
}
