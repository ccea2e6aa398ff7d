package snapshot

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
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
	// Origins is membership.Delivery.Origins of the cluster.
	Origins []string `json:"origins,omitempty"`
	// IsSelection is set if the saver was asked for certain types. Files of 0.6.1 and older lack it.
	IsSelection bool `json:"selection,omitempty"`
	// Replicas has the replica counts of the saved types, as in the placement. Older files lack it.
	Replicas map[string]int `json:"replicas,omitempty"`
	// Indexes has the builds of each type's indexes as the keys mark them, unless one is being rebuilt. Older files lack it.
	Indexes map[string]protocol.IndexSet `json:"indexes,omitempty"`
	// Uncoordinated is set if the cluster had no leader. The keys may then disagree on which durable
	// messages have run, so a restore can lose or repeat some.
	Uncoordinated bool  `json:"uncoordinated,omitempty"`
	Base          *Base `json:"base,omitempty"` // nil for a full snapshot
	// ClusterVersion is that of the cluster while the keys were read, so no page needs a higher one.
	// Chainmail 0.1.0 did not record it; see PageVersion.
	ClusterVersion int `json:"cluster_version,omitempty"`
	// Chainmail is the version of the command that has saved the file. It is only for people. Scheduled
	// backups have none.
	Chainmail string `json:"chainmail,omitempty"`
}

// PageVersion returns the cluster version that a cluster must have to store the snapshot's pages.
func (h Head) PageVersion() int { return max(h.ClusterVersion, 1) }

// IsWhole reports whether the snapshot has all types of its cluster. Each cluster has the built-in types, so a
// snapshot that lacks one is a selection, even if it is too old to say so.
func (h Head) IsWhole() bool {
	return !h.IsSelection && slices.Contains(h.SavedTypes, kinds.KV) && slices.Contains(h.SavedTypes, kinds.Counter)
}

// hasIndex reports whether the file has an index, and so replaces whole buckets of its base.
func (h Head) hasIndex() bool { return h.PageVersion() >= upgrade.BucketDigests }

// hasRuns reports whether the index also has runs, so that the file may keep parts of them.
func (h Head) hasRuns() bool { return h.PageVersion() >= upgrade.PartialBuckets }

// firstLine returns the beginning of the file. Chainmail 0.1.0 ignores the fields of a Head that it
// does not know. So only another format keeps it from restoring pages that it cannot read.
func (h Head) firstLine() string {
	switch {
	case h.hasRuns():
		return magic + formatWithRuns
	case h.hasIndex():
		return magic + formatWithIndex
	case h.PageVersion() == 1:
		return magic + formatOfVersion1
	}
	return magic + formatOfVersions2And3
}

// Base names the earlier snapshot that an incremental one needs.
type Base struct {
	ID   string `json:"id"`
	File string `json:"file"` // in the same folder
}

// End is the trailer of a snapshot file.
type End struct {
	Keys       int    `json:"keys"`                  // in this file; it comes first, see trailerPrefix
	SHA256     []byte `json:"sha256"`                // of all bytes before the trailer block
	BaseSHA256 []byte `json:"base_sha256,omitempty"` // the SHA256 of the base file
	// Ended is after the last key was read, so the snapshot has no later write. Older files lack it.
	Ended       time.Time `json:"ended,omitzero"`
	IndexOffset int64     `json:"index_offset,omitempty"` // where the block with the index begins
	// Restoring has the saved types that a restore was writing during the save, or AllTypes. Their keys may be
	// partly from before that restore, and partly from after it.
	Restoring []string `json:"restoring,omitempty"`
}

// AllTypes stands for all types in End.Restoring.
const AllTypes = "*"

// WasRestoring reports whether the snapshot may have half of a restore of typ, or with "" of any type.
func (e End) WasRestoring(typ string) bool {
	return slices.ContainsFunc(e.Restoring, func(t string) bool { return typ == "" || t == typ || t == AllTypes })
}

// Info is what a snapshot file says about itself.
type Info struct {
	Head
	End   End
	Bytes int64 // the size of the file
}

const (
	magic = "chainmail snapshot "

	// The formats of files. 2 and 3 differ only in this number; see Head.firstLine.
	retiredFormat         = "1\n"
	formatOfVersion1      = "2\n"
	formatOfVersions2And3 = "3\n"
	formatWithIndex       = "4\n"
	formatWithRuns        = "5\n"
	firstLineSize         = len(magic + formatWithIndex)

	headKind         = 'h'
	keysKind         = 'k'
	fingerprintsKind = 'f'
	indexKind        = 'i'
	runsKind         = 'r'
	endKind          = 'e'

	blockHeaderSize = 1 + 4 + 4
	maxJSONBytes    = 1 << 20

	// Stat finds the trailer by how its body begins, among the last bytes of a file. A trailer has about 200.
	trailerPrefix   = `{"keys":`
	maxTrailerBytes = 4 << 10
)

var (
	// ErrVersion is the error for a file or for pages that this version cannot read.
	ErrVersion = errors.New("this version of Chainmail cannot read the snapshot")
	// ErrShort is the error for a file that ends too early.
	ErrShort = errors.New("the snapshot is not complete: its end is missing")
)

// File is the content of a snapshot file.
type File interface {
	io.ReaderAt
	io.Closer
	Size() int64
}

// Dir has the files of a chain. An error for a missing file matches fs.ErrNotExist.
type Dir interface {
	Open(name string) (File, error)
}

// LocalDir is the Dir at a path.
type LocalDir string

// Open opens the regular file with the given name.
func (d LocalDir) Open(name string) (File, error) {
	f, err := os.OpenFile(filepath.Join(string(d), name), os.O_RDONLY|syscall.O_NONBLOCK, 0) // a FIFO would wait for a writer
	if err != nil {
		return nil, err
	}
	s, err := f.Stat()
	if err == nil && !s.Mode().IsRegular() {
		err = fmt.Errorf("%s is not a regular file; name one, or - for standard input", f.Name())
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return localFile{f, s.Size()}, nil
}

type localFile struct {
	*os.File
	size int64
}

func (f localFile) Size() int64 { return f.size }

// Stat reads the header and the trailer of a file, and no key. So it notices if the file is not
// complete, but not if it is damaged in between.
func Stat(f File) (Info, error) {
	head, err := readHead(blocksAt(f, 0))
	if err != nil {
		return Info{}, err
	}
	end, err := findEnd(f)
	return Info{Head: head, End: end, Bytes: f.Size()}, err
}

// readHead reads the first line and the first block of a file.
func readHead(in *blocks) (h Head, _ error) {
	b, err := in.read(min(int64(firstLineSize), in.size))
	line := string(b)
	format, hasMagic := strings.CutPrefix(line, magic)
	switch {
	case err != nil:
		return h, err
	case !hasMagic && !strings.HasPrefix(magic, line):
		return h, fmt.Errorf("%w: it does not begin like one", ErrDamaged)
	case len(line) < firstLineSize:
		return h, ErrShort
	case format == retiredFormat:
		return h, fmt.Errorf("%w: it has file format 1, which is older than commit 3b686522; "+
			"restore it with the binary that saved it, and copy the data through your program", ErrVersion)
	case !slices.Contains([]string{formatOfVersion1, formatOfVersions2And3, formatWithIndex, formatWithRuns}, format):
		return h, fmt.Errorf("%w: it has file format %q; use the version that saved it, or a later one",
			ErrVersion, strings.TrimSpace(format))
	}
	kind, b, err := in.next()
	switch {
	case err != nil:
		return h, err
	case kind != headKind || json.Unmarshal(b, &h) != nil:
		return h, fmt.Errorf("%w: it has no header", ErrDamaged)
	case line != h.firstLine():
		return h, fmt.Errorf("%w: its format does not match cluster version %d", ErrDamaged, h.PageVersion())
	case h.PageVersion() > upgrade.Supported().Newest:
		return h, fmt.Errorf("%w: it contains pages of cluster version %d, but this binary supports %s; "+
			"use Chainmail %s or later", ErrVersion, h.PageVersion(), upgrade.Supported(), cmp.Or(h.Chainmail, "of the members"))
	}
	return h, nil
}

// findEnd returns the trailer of a file.
func findEnd(f File) (End, error) {
	size := min(f.Size(), maxTrailerBytes)
	tail, err := blocksAt(f, f.Size()-size).read(size)
	if err != nil {
		return End{}, err
	}
	at := bytes.LastIndex(tail, []byte(trailerPrefix)) - blockHeaderSize
	if at < 0 || tail[at] != endKind {
		return End{}, ErrShort
	}
	in := &blocks{from: bytes.NewReader(tail[at:]), size: int64(len(tail) - at)}
	_, b, err := in.next()
	if err != nil {
		return End{}, err
	}
	return parseEnd(b, in)
}

// parseEnd decodes and verifies the trailer b, which in has just read.
func parseEnd(b []byte, in *blocks) (e End, _ error) {
	if json.Unmarshal(b, &e) != nil || e.IndexOffset < 0 {
		return e, fmt.Errorf("%w: its trailer cannot be read", ErrDamaged)
	}
	if in.sum != nil && !bytes.Equal(e.SHA256, in.sumBefore) {
		return e, fmt.Errorf("%w: the trailer does not match the content (checksum)", ErrDamaged)
	}
	if in.offset != in.size {
		return e, fmt.Errorf("%w: there is more data after its end", ErrDamaged)
	}
	return e, nil
}
