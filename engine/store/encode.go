package store

import (
	"bytes"
	"encoding/binary"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// The first byte of a key tells the kind of its record. The package comment describes them.
const (
	markRecord  = 1
	pageRecord  = 2
	indexRecord = 16 // plus the protocol.Index
)

var (
	identityKey  = []byte("\x00identity")
	migrationKey = []byte("\x00migration")
	placementKey = []byte("\x00placement")
	totalsKey    = []byte("\x00totals")
)

// Span identifies a range of keys that holds one kind of record of one shard. A bulk copy fills the
// spans of copies and pages in ascending order. Spans are ordered like their keys.
type Span uint16

// firstIndexKey is above the records of all copies and pages, and below those of the other indexes.
var firstIndexKey = []byte{indexRecord + byte(protocol.ByToken) + 1}

// SpanOf returns the span of a key.
func SpanOf(key []byte) Span {
	if key[0] < pageRecord {
		return pageRecord<<8 - 1 // the few records that belong to no shard
	}
	return Span(binary.BigEndian.Uint16(key))
}

// End returns the lowest key above the span.
func (s Span) End() []byte { return binary.BigEndian.AppendUint16(nil, uint16(s)+1) }

// Flags in the stored record of a copy: its promise equals the epoch of its stamp, or its pages
// are stored as separate records.
const (
	promisedOwnEpoch = 1 << iota
	largeCopy
)

// address holds what is needed to build the backend keys of a copy's records: the actor's key, its
// shard and its token.
type address struct {
	protocol.Key
	shard int
	token uint64
}

func (s *Store) addressOf(k protocol.Key) address {
	token := k.Token()
	return address{k, protocol.ShardOfToken(token, s.shards), uint64(token)}
}

// appendCopyKey appends the key of the record that holds the copy.
func (a *address) appendCopyKey(dst []byte) []byte {
	if a.Type == protocol.MarkType {
		return append(append(dst, markRecord), a.Name...)
	}
	return appendIndexKey(dst, protocol.ByToken, a.shard, protocol.Position{At: a.token, Key: a.Key})
}

// appendPageKey appends the backend key of one page of a large copy, whose pages are stored as
// separate records.
func (a *address) appendPageKey(dst []byte, page string) []byte {
	dst = binary.BigEndian.AppendUint64(append(dst, pageRecord, byte(a.shard)), a.token)
	return append(binenc.Append(binenc.Append(dst, a.Type), a.Name), page...)
}

// In the key of an index entry, typeEnd follows the type, and escapedZero stands for a zero byte in the
// type. So these keys sort by type first, whatever bytes the types and names contain.
const (
	typeEnd     = "\x00\x01"
	escapedZero = "\x00\xff"
)

// indexPrefixBytes is the length of the fixed part with which the key of an index entry begins:
// index, shard and position. The type and the name follow.
const indexPrefixBytes = 10

func appendIndexKey(dst []byte, x protocol.Index, shard int, p protocol.Position) []byte {
	dst = binary.BigEndian.AppendUint64(append(dst, indexRecord+byte(x), byte(shard)), p.At)
	dst = append(dst, strings.ReplaceAll(p.Key.Type, "\x00", escapedZero)...)
	return append(append(dst, typeEnd...), p.Key.Name...)
}

func parseIndexKey(key []byte) (p protocol.Position, ok bool) {
	if len(key) < indexPrefixBytes {
		return p, false
	}
	typ, name, ok := bytes.Cut(key[indexPrefixBytes:], []byte(typeEnd))
	p.At = binary.BigEndian.Uint64(key[2:])
	p.Key = protocol.Key{Type: strings.ReplaceAll(string(typ), escapedZero, "\x00"), Name: string(name)}
	return p, ok
}

// prefixEnd returns the lowest key above all keys that begin with prefix. The first byte of prefix must
// not be 255.
func prefixEnd(prefix []byte) []byte {
	n := len(prefix)
	for prefix[n-1] == 0xff {
		n--
	}
	return append(bytes.Clone(prefix[:n-1]), prefix[n-1]+1)
}

// encode adds to a batch the sets and deletes that update one stored copy, its pages and its index
// entries.
func (s *Store) encode(b *Batch, p *protocol.Put) {
	a := s.addressOf(p.Key)
	for _, name := range p.Removed {
		b.set(b.keep(a.appendPageKey(b.buf, name)), nil)
	}
	if p.After.Large {
		for i := range p.Pages {
			key := b.keep(a.appendPageKey(b.buf, p.Pages[i].Name))
			b.set(key, b.keep(appendPage(b.buf, &p.Pages[i], protocol.Stamp{})))
		}
	}
	if key := b.keep(a.appendCopyKey(b.buf)); p.After.Exists {
		b.set(key, b.keep(appendCopy(b.buf, p)))
	} else {
		b.set(key, nil)
	}
	if p.Key.Type != protocol.MarkType {
		b.updateIndexes(&a, p)
	}
	b.HasErasure = b.HasErasure || p.Before.Exists && !p.Before.WasErased && p.After.WasErased
}

// updateIndexes adds to the batch the sets and deletes that keep the indexes in step with an
// update of one copy. It skips the index by token, whose entry is the copy itself.
func (b *Batch) updateIndexes(a *address, p *protocol.Put) {
	for _, term := range p.RemovedTerms {
		b.set(b.keep(appendIndexKey(b.buf, protocol.ByTerm, a.shard, protocol.TermPosition(p.Key, term))), nil)
	}
	for _, term := range p.AddedTerms {
		b.set(b.keep(appendIndexKey(b.buf, protocol.ByTerm, a.shard, protocol.TermPosition(p.Key, term))), []byte{})
	}
	for x := protocol.ByToken + 1; x < protocol.Indexes; x++ {
		old, was := p.Before.At(x, a.token)
		now, is := p.After.At(x, a.token)
		if was && (!is || old != now) {
			b.set(b.keep(appendIndexKey(b.buf, x, a.shard, protocol.Position{At: old, Key: p.Key})), nil)
		}
		if is && (!was || old != now) {
			b.set(b.keep(appendIndexKey(b.buf, x, a.shard, protocol.Position{At: now, Key: p.Key})), []byte{})
		}
	}
}

func appendCopy(dst []byte, p *protocol.Put) []byte {
	var flags byte
	if p.Meta.Promised == p.Meta.Stamp.Epoch {
		flags |= promisedOwnEpoch
	}
	if p.After.Large {
		flags |= largeCopy
	}
	dst = appendStamp(append(dst, flags), p.Meta.Stamp)
	if flags&promisedOwnEpoch == 0 {
		dst = appendEpoch(dst, p.Meta.Promised)
	}
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(p.After.Changed)), uint64(p.After.Pages))
	if !p.After.Large {
		for i := range p.Pages {
			dst = appendPage(binenc.Append(dst, p.Pages[i].Name), &p.Pages[i], p.Meta.Stamp)
		}
	}
	return dst
}

// appendPage appends the stored form of a page: its stamp, checksum and data, but not its name. To
// save space, it omits a stamp that equals the argument implied.
func appendPage(dst []byte, p *protocol.Page, implied protocol.Stamp) []byte {
	if p.Stamp == implied {
		dst = append(dst, 0)
	} else {
		dst = appendStamp(append(dst, 1), p.Stamp)
	}
	return binenc.Append(binary.BigEndian.AppendUint32(dst, p.Sum), p.Data)
}

func appendEpoch(dst []byte, e protocol.Epoch) []byte {
	return binenc.Append(binary.AppendUvarint(binary.AppendUvarint(dst, e.Version), e.Number), e.Member)
}

func appendStamp(dst []byte, s protocol.Stamp) []byte {
	return binary.AppendUvarint(appendEpoch(dst, s.Epoch), s.Seq)
}

// reader decodes the epochs, stamps and pages in stored records.
type reader struct{ binenc.Reader }

func (r *reader) epoch() protocol.Epoch {
	return protocol.Epoch{Version: r.Number(), Number: r.Number(), Member: r.Text()}
}

func (r *reader) stamp() protocol.Stamp { return protocol.Stamp{Epoch: r.epoch(), Seq: r.Number()} }

// page reads a page, whose data remains a part of the input.
func (r *reader) page(name string, implied protocol.Stamp) protocol.Page {
	p := protocol.Page{Name: name, Stamp: implied}
	if r.Byte() != 0 {
		p.Stamp = r.stamp()
	}
	p.Sum, p.Data = r.Uint32(), r.Bytes()
	return p
}
