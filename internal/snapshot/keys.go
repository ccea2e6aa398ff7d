package snapshot

import (
	"bytes"
	"cmp"
	"compress/flate"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
	"chainmail/internal/budget"
	"chainmail/internal/raw"
	"chainmail/ring"
)

// Key is one key of a snapshot.
type Key = raw.SavedKey

// Token returns the token of a key.
func Token(k Key) ring.Token { return protocol.Key{Type: k.Type, Name: k.Key}.Token() }

// Position returns the position of a key in protocol.ByToken.
func Position(k Key) protocol.Position {
	return PositionAt(raw.SnapshotCursor{Token: uint64(Token(k)), Type: k.Type, Key: k.Key})
}

// PositionAt returns the position in protocol.ByToken that a cursor follows.
func PositionAt(c raw.SnapshotCursor) protocol.Position {
	return protocol.Position{At: c.Token, Key: protocol.Key{Type: c.Type, Name: c.Key}}
}

// Compare orders the keys of a snapshot: by token, as the stores do, then by type and name.
func Compare(a, b Key) int { return Position(a).Compare(Position(b)) }

// Size returns the bytes of the names and the data of a key's pages.
func Size(k Key) (n int) {
	for name, data := range k.Pages {
		n += len(name) + len(data)
	}
	return n
}

// These limit keys before compression: a block of a file, and a batch of a request, which has 1 MiB of
// small keys or one large key.
const (
	maxUnpackedBytes = 64 << 20
	maxBatchBytes    = protocol.MaxKeyBytes + 1<<20
)

// maxUnpackedPages is the maximum number of pages in a batch, or in a key of a file. No key has room for more.
var maxUnpackedPages = protocol.MaxKeyBytes / protocol.PageSize("", nil)

// ErrDamaged is the error for snapshot data that is corrupt or cannot be decoded.
var ErrDamaged = errors.New("the snapshot is damaged")

// Pack encodes a batch of keys, and compresses it with DEFLATE:
//
//	key    type (text), name (text), pages
//	pages  number (varint), then name (text) and data (text) of each, sorted by name
//
// A text is its length (varint) and its bytes.
func Pack(keys []Key) []byte { return compress(appendKeys(nil, keys...)) }

// Unpack returns the keys that Pack has encoded. It fails if there are more than maxKeys, because
// a small input can inflate to millions. It asks reserve for memory as the keys grow, and returns its error.
func Unpack(b []byte, maxKeys int, reserve func(bytes int) error) ([]Key, error) {
	raw, err := decompress(b, maxBatchBytes, reserve)
	if err != nil {
		return nil, err
	}
	return parseKeys(raw, maxKeys, maxUnpackedPages, reserve)
}

// unmetered is the argument reserve of a caller without an account.
func unmetered(int) error { return nil }

// compressors has values of *flate.Writer. Each takes more memory than most blocks.
var compressors = sync.Pool{New: func() any {
	w, _ := flate.NewWriter(nil, flate.BestSpeed) // the level is valid
	return w
}}

func compress(b []byte) []byte {
	out := bytes.NewBuffer(make([]byte, 0, len(b)))
	w := compressors.Get().(*flate.Writer)
	defer compressors.Put(w)
	w.Reset(out)
	w.Write(b) // a Buffer never fails
	w.Close()
	return out.Bytes()
}

func decompress(b []byte, maxBytes int, reserve func(bytes int) error) ([]byte, error) {
	packed := bytes.NewReader(b)
	content := meteredReader{Reader: flate.NewReader(packed), reserve: reserve}
	raw, err := io.ReadAll(io.LimitReader(&content, int64(maxBytes)+1))
	if content.refusal != nil {
		return nil, content.refusal
	}
	if err != nil || len(raw) > maxBytes || packed.Len() > 0 {
		return nil, fmt.Errorf("%w: a batch of %d bytes cannot be decompressed", ErrDamaged, len(b))
	}
	return raw, nil
}

// meteredReader reserves twice what it reads, because io.ReadAll ends with a copy.
type meteredReader struct {
	io.Reader
	reserve func(bytes int) error
	refusal error
}

func (m *meteredReader) Read(p []byte) (int, error) {
	n, err := m.Reader.Read(p)
	m.refusal = m.reserve(2 * n)
	return n, cmp.Or(m.refusal, err)
}

func appendKeys(dst []byte, keys ...Key) []byte {
	for _, k := range keys {
		dst = binenc.Append(binenc.Append(dst, k.Type), k.Key)
		dst = binenc.AppendNumber(dst, uint64(len(k.Pages)))
		for _, name := range slices.Sorted(maps.Keys(k.Pages)) {
			dst = binenc.Append(binenc.Append(dst, name), k.Pages[name])
		}
	}
	return dst
}

func parseKeys(b []byte, maxKeys, maxPages int, reserve func(bytes int) error) (keys []Key, err error) {
	pagesLeft := uint64(maxPages)
	for r := binenc.NewReader(b); r.More(); {
		if len(keys) == maxKeys {
			return nil, fmt.Errorf("%w: a batch contains more than %d keys", ErrDamaged, maxKeys)
		}
		k, err := parseKey(&r, &pagesLeft, reserve)
		if err != nil {
			return nil, fmt.Errorf("key %d of a batch: %w", len(keys)+1, err)
		}
		keys = append(keys, k)
	}
	return keys, nil
}

// parseKey reads one key, and subtracts its pages from pagesLeft.
func parseKey(r *binenc.Reader, pagesLeft *uint64, reserve func(bytes int) error) (Key, error) {
	k := Key{Type: r.Text(), Key: r.Text()}
	ahead := *r // a copy, to check the number of pages before they are allocated
	pages := ahead.Number()
	if pages > *pagesLeft {
		return Key{}, fmt.Errorf("%w: a key has %d pages; at most %d are possible", ErrDamaged, pages, *pagesLeft)
	}
	*pagesLeft -= pages
	if err := reserve(int(pages) * budget.PageBytes); err != nil {
		return Key{}, err
	}
	k.Pages = r.Pages()
	if r.Bad() || k.Type == "" {
		return Key{}, fmt.Errorf("%w: a key cannot be read", ErrDamaged)
	}
	return k, nil
}
