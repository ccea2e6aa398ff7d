package snapshot

import (
	"crypto/sha256"
	"fmt"
	"io"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// Check verifies all checksums of one file with the given size. It needs no base, and decodes no key.
func Check(file io.Reader, size int64) (Info, error) { return check(&blocks{from: file, size: size}) }

func check(in *blocks) (info Info, err error) {
	in.sum = sha256.New()
	info.Bytes = in.size
	info.Head, err = readHead(in)
	for kind := byte(headKind); err == nil && kind != endKind; {
		var b []byte
		if kind, b, err = in.next(); kind == endKind {
			info.End, err = parseEnd(b, in)
		}
	}
	return info, err
}

// reader reads the keys of one file in order, and verifies the file. It holds one block, and decodes one key
// at a time, because all files of a chain are read at once.
type reader struct {
	key      Key // the current one
	position protocol.Position
	isDone   bool // the whole file is verified, and there is no current key

	in          *blocks
	batch       binenc.Reader // the rest of the current block
	keys        int           // so far
	indexOffset int64
}

// newReader returns a reader at the first key of a file.
func newReader(f File) (*reader, error) {
	r := &reader{in: blocksAt(f, 0)}
	r.in.sum = sha256.New()
	if _, err := readHead(r.in); err != nil {
		return nil, err
	}
	return r, r.advance()
}

// advance moves to the next key. After the last one it verifies the trailer, and sets isDone.
func (r *reader) advance() error {
	for !r.batch.More() {
		if err := r.readBlock(); err != nil || r.isDone {
			return err
		}
	}
	pagesLeft := uint64(maxUnpackedPages)
	k, err := parseKey(&r.batch, &pagesLeft, unmetered)
	if err != nil {
		return err
	}
	position := Position(k)
	if r.keys > 0 && r.position.Compare(position) >= 0 {
		return fmt.Errorf("%w: key %.64q of type %.64q is not in order", ErrDamaged, k.Key, k.Type)
	}
	r.key = k
	r.position = position
	r.keys++
	return nil
}

func (r *reader) readBlock() error {
	offset := r.in.offset
	kind, b, err := r.in.next()
	if err != nil {
		return err
	}
	switch kind {
	case keysKind:
		b, err = decompress(b, maxUnpackedBytes, unmetered)
		r.batch = binenc.NewReader(b)
	case indexKind:
		r.indexOffset = offset
	case fingerprintsKind, runsKind:
	case endKind:
		err = r.readEnd(b)
	default:
		err = fmt.Errorf("%w: a block has the unknown kind %q", ErrDamaged, kind)
	}
	return err
}

// readEnd verifies the trailer b.
func (r *reader) readEnd(b []byte) error {
	e, err := parseEnd(b, r.in)
	if err != nil {
		return err
	}
	if e.Keys != r.keys || e.IndexOffset != r.indexOffset {
		return fmt.Errorf("%w: the trailer does not match the content (key count or index)", ErrDamaged)
	}
	r.isDone = true
	return nil
}
