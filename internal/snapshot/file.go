package snapshot

import (
	"bufio"
	"bytes"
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

	"chainmail/internal/upgrade"
)

// Head is the header of a snapshot file.
type Head struct {
	ID         string    `json:"id"` // generated for each snapshot
	Began      time.Time `json:"began"`
	Cluster    string    `json:"cluster"`
	Version    uint64    `json:"version"` // of the placement
	Members    []string  `json:"members"`
	SavedTypes []string  `json:"saved_types"` // sorted; some may have no keys
	// Uncoordinated is set if the cluster had no leader. The keys may then disagree on which durable
	// messages have run, so a restore can lose or repeat some.
	Uncoordinated bool  `json:"uncoordinated,omitempty"`
	Base          *Base `json:"base,omitempty"` // nil for a full snapshot
	// ClusterVersion is that of the cluster while the keys were read, so no page needs a higher one.
	// Chainmail 0.1.0 did not record it; see PageVersion.
	ClusterVersion int `json:"cluster_version,omitempty"`
	// Chainmail is the version of the command that has saved the file. It is only for people.
	Chainmail string `json:"chainmail,omitempty"`
}

// PageVersion returns the cluster version that a cluster must have to store the snapshot's pages.
func (h Head) PageVersion() int { return max(h.ClusterVersion, 1) }

// firstLine returns the beginning of the file. Chainmail 0.1.0 ignores the fields of a Head that it
// does not know. So only another format keeps it from restoring pages that it cannot read.
func (h Head) firstLine() string {
	if h.PageVersion() == 1 {
		return magic + formatOfVersion1
	}
	return magic + formatOfLaterVersions
}

// Base names the earlier snapshot that an incremental one needs.
type Base struct {
	ID   string `json:"id"`
	File string `json:"file"` // in the same folder
}

// End is the trailer of a snapshot file.
type End struct {
	Keys       int    `json:"keys"`
	SHA256     []byte `json:"sha256"`                // of all bytes before the trailer block
	BaseSHA256 []byte `json:"base_sha256,omitempty"` // the SHA256 of the base file
}

const (
	magic = "chainmail snapshot "

	// The formats of files. The last two differ only in this number; see Head.firstLine.
	retiredFormat         = "1\n"
	formatOfVersion1      = "2\n"
	formatOfLaterVersions = "3\n"

	headKind         = 'h'
	keysKind         = 'k'
	fingerprintsKind = 'f'
	endKind          = 'e'

	blockHeaderSize = 1 + 4 + 4
	maxJSONBytes    = 1 << 20
)

var (
	// ErrVersion is the error for a file or for pages that this version cannot read.
	ErrVersion = errors.New("this version of Chainmail cannot read the snapshot")
	// ErrShort is the error for a file that ends too early.
	ErrShort = errors.New("the snapshot is not complete: its end is missing")

	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func blockChecksum(head, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, body)
}

// reader reads one snapshot file.
type reader struct {
	head  Head
	end   *End // nil until the whole file is verified
	r     *bufio.Reader
	sum   hash.Hash
	batch []Key // the keys of the current block that are not consumed yet
	keys  int   // in the blocks so far
	last  Key   // of the blocks so far
}

// newReader reads the Head of a snapshot.
func newReader(r io.Reader) (*reader, error) {
	in := &reader{r: bufio.NewReaderSize(r, 1<<16), sum: sha256.New()}
	b, err := in.read(len(magic + formatOfVersion1))
	line := string(b)
	format, hasMagic := strings.CutPrefix(line, magic)
	switch {
	case !hasMagic && !strings.HasPrefix(magic, line):
		return nil, fmt.Errorf("%w: it does not begin like one", ErrDamaged)
	case err != nil:
		return nil, err
	case format == retiredFormat:
		return nil, fmt.Errorf("%w: it has file format 1, which is older than commit 3b686522; "+
			"restore it with the binary that has saved it, and copy the data through your program", ErrVersion)
	case format != formatOfVersion1 && format != formatOfLaterVersions:
		return nil, fmt.Errorf("%w: it has file format %q; use the version that has saved it, or a later one",
			ErrVersion, strings.TrimSpace(format))
	}
	kind, b, err := in.block()
	switch h := &in.head; {
	case err != nil:
		return nil, err
	case kind != headKind || json.Unmarshal(b, h) != nil:
		return nil, fmt.Errorf("%w: it has no head", ErrDamaged)
	case line != h.firstLine():
		return nil, fmt.Errorf("%w: its format does not fit cluster version %d", ErrDamaged, h.PageVersion())
	case h.PageVersion() > upgrade.Supported().Newest:
		return nil, fmt.Errorf("%w: it has pages of cluster version %d, and this binary supports %s; "+
			"use Chainmail %s or later", ErrVersion, h.PageVersion(), upgrade.Supported(), h.Chainmail)
	}
	return in, nil
}

// read returns the next n bytes. It allocates only as data arrives, so a corrupt length cannot
// cause a large allocation.
func (r *reader) read(n int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r.r, int64(n)))
	r.sum.Write(b)
	if err == nil && len(b) < n {
		err = ErrShort
	}
	return b, err
}

func (r *reader) block() (kind byte, body []byte, err error) {
	head, err := r.read(blockHeaderSize)
	if err != nil {
		return 0, nil, err
	}
	kind, maximum := head[0], uint32(maxJSONBytes)
	if kind == keysKind || kind == fingerprintsKind {
		maximum = maxUnpackedBytes + maxUnpackedBytes/8 // incompressible data grows slightly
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

// peek returns the next key without consuming it. After the last one it verifies the trailer, and
// returns nil.
func (r *reader) peek() (*Key, error) {
	for len(r.batch) == 0 {
		if r.end != nil {
			return nil, nil
		}
		if err := r.readBlock(); err != nil {
			return nil, err
		}
	}
	return &r.batch[0], nil
}

// advance consumes the key that peek has returned.
func (r *reader) advance() { r.batch = r.batch[1:] }

func (r *reader) readBlock() error {
	sum := r.sum.Sum(nil)
	kind, b, err := r.block()
	switch {
	case err != nil:
		return err
	case kind == keysKind:
		return r.readKeys(b)
	case kind == fingerprintsKind:
		return nil
	case kind == endKind:
		return r.readEnd(b, sum)
	}
	return fmt.Errorf("%w: a block has the unknown kind %q", ErrDamaged, kind)
}

func (r *reader) readKeys(b []byte) error {
	batch, err := Unpack(b, maxBlockKeys)
	for _, k := range batch {
		if r.keys > 0 && Compare(r.last, k) >= 0 {
			return fmt.Errorf("%w: key %s/%s is not in order", ErrDamaged, k.Type, k.Key)
		}
		r.keys++
		r.last = k
	}
	r.batch = batch
	return err
}

// readEnd verifies the trailer b against sum, the hash of the bytes before it.
func (r *reader) readEnd(b, sum []byte) error {
	var e End
	if json.Unmarshal(b, &e) != nil || !bytes.Equal(e.SHA256, sum) || e.Keys != r.keys {
		return fmt.Errorf("%w: the trailer does not match the content (checksum or key count)", ErrDamaged)
	}
	if _, err := r.r.ReadByte(); err != io.EOF {
		return fmt.Errorf("%w: there are more data after its end", ErrDamaged)
	}
	r.end = &e
	return nil
}

// readFingerprints returns the fingerprints of a file. It skips the keys without decoding them.
func readFingerprints(file io.Reader) ([]Fingerprint, error) {
	r, err := newReader(file)
	if err != nil {
		return nil, err
	}
	for {
		kind, b, err := r.block()
		if err != nil {
			return nil, err
		}
		if kind == fingerprintsKind {
			return ParseFingerprints(b)
		}
	}
}
