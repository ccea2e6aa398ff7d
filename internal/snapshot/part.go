package snapshot

import (
	"bytes"
	"compress/flate"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"chainmail/internal/binenc"
)

// Part is a batch of keys of one actor type, sorted by key, that a snapshot file stores as one
// block.
type Part struct {
	Type string
	More bool // another part of the same type follows
	Keys []Key
}

// Key is one key of a snapshot.
type Key struct {
	Name  string
	Stamp string            // of the state, for information
	Sum   Sum               // of the pages
	Pages map[string][]byte // nil: unchanged since the base snapshot
}

// Sum is a fingerprint of the pages of a key, with which an incremental snapshot identifies a
// state that has not changed.
type Sum [16]byte

// SumOf returns the fingerprint of pages.
func SumOf(pages map[string][]byte) (sum Sum) {
	h := sha256.New()
	h.Write(appendPages(nil, pages))
	copy(sum[:], h.Sum(nil))
	return sum
}

// MaxPartBytes is the maximum size of an encoded Part before compression.
const MaxPartBytes = 64 << 20

// ErrDamaged is the error for snapshot data that is corrupt or cannot be decoded.
var ErrDamaged = errors.New("the snapshot is damaged")

// Append encodes and compresses a part:
//
//	type   text
//	more   1 byte
//	keys   name (text), stamp (text), and either 1 and the pages, or 0 and their Sum
//	pages  number (varint), then name (text) and data (text) of each, sorted by name
//
// A text is its length (varint) and its bytes.
func (p *Part) Append(dst []byte) ([]byte, error) {
	b := binenc.Append(nil, p.Type)
	b = append(b, 0)
	if p.More {
		b[len(b)-1] = 1
	}
	for _, k := range p.Keys {
		b = binenc.Append(binenc.Append(b, k.Name), k.Stamp)
		if k.Pages != nil {
			b = appendPages(append(b, 1), k.Pages)
		} else {
			b = append(append(b, 0), k.Sum[:]...)
		}
	}
	if len(b) > MaxPartBytes {
		return nil, fmt.Errorf("keys of type %s take %d bytes in a snapshot; at most %d are allowed together", p.Type, len(b), MaxPartBytes)
	}
	out := bytes.NewBuffer(dst)
	w, err := flate.NewWriter(out, flate.BestSpeed)
	if err != nil {
		return nil, err
	}
	if _, err = w.Write(b); err == nil {
		err = w.Close()
	}
	return out.Bytes(), err
}

func appendPages(dst []byte, pages map[string][]byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(pages)))
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		dst = binenc.Append(binenc.Append(dst, name), pages[name])
	}
	return dst
}

// ParsePart decompresses and decodes a batch of a snapshot's keys that Part.Append has encoded.
func ParsePart(b []byte) (*Part, error) {
	packed := bytes.NewReader(b)
	raw, err := io.ReadAll(io.LimitReader(flate.NewReader(packed), MaxPartBytes+1))
	if err != nil || len(raw) > MaxPartBytes || packed.Len() > 0 {
		return nil, fmt.Errorf("%w: a part of %d bytes cannot be decompressed", ErrDamaged, len(b))
	}
	r := binenc.NewReader(raw)
	p := &Part{Type: r.Text(), More: r.Byte() == 1}
	for r.More() {
		k := Key{Name: r.Text(), Stamp: r.Text()}
		switch r.Byte() {
		case 1:
			k.Pages = r.Pages()
			k.Sum = SumOf(k.Pages)
		case 0:
			copy(k.Sum[:], r.Take(uint64(len(k.Sum))))
		default:
			r.Fail()
		}
		if n := len(p.Keys); n > 0 && k.Name <= p.Keys[n-1].Name {
			r.Fail()
		}
		if r.Bad() {
			return nil, fmt.Errorf("%w: key %d of a part of type %q cannot be read", ErrDamaged, len(p.Keys)+1, p.Type)
		}
		p.Keys = append(p.Keys, k)
	}
	if r.Bad() || p.Type == "" {
		return nil, fmt.Errorf("%w: a part has no type", ErrDamaged)
	}
	return p, nil
}
