package store

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// record is a stored copy as it was read from the backend. Its metadata is decoded, and its pages
// are decoded only on demand.
type record struct {
	store *Store
	protocol.StoredCopy
	large  bool
	pages  uint64 // their number
	inline []byte // the encoded pages, unless the copy is large
}

func (r *record) parse(k protocol.Key, value []byte) error {
	in := reader{binenc.NewReader(value)}
	flags := in.Byte()
	r.Key, r.large, r.Meta.Stamp = k, flags&largeCopy != 0, in.stamp()
	r.Meta.Promised = r.Meta.Stamp.Epoch
	if flags&promisedOwnEpoch == 0 {
		r.Meta.Promised = in.epoch()
	}
	r.Changed, r.pages, r.inline = protocol.Uptime(in.Number()), in.Number(), in.Rest()
	if in.Bad() {
		return r.damaged("its record cannot be decoded")
	}
	return nil
}

func (r *record) damaged(format string, args ...any) error {
	return fmt.Errorf("key %s: %s: %w", r.Key.Hashed(), fmt.Sprintf(format, args...), ErrDamaged)
}

// ReadPages reads and verifies the pages of the copy that a scan is visiting. They remain valid
// after the scan has moved on.
func (r *record) ReadPages() ([]protocol.Page, error) {
	pages, err := r.readPages(bytes.Clone(r.inline))
	return pages, r.store.explain("read", err)
}

// readPages returns the pages of the copy, and verifies that they are complete and intact. The
// argument must be r.inline, the encoded pages of a small copy, or a clone of it. The result
// refers to that memory.
func (r *record) readPages(inline []byte) (pages []protocol.Page, err error) {
	if r.large {
		pages, err = r.readPageRecords()
	}
	pages = slices.Grow(pages, int(min(r.pages, uint64(len(inline))))) // a damaged count must not allocate more
	in := reader{binenc.NewReader(inline)}
	for in.More() {
		pages = append(pages, in.page(in.Text(), r.Meta.Stamp))
	}
	switch {
	case err != nil:
		return nil, err
	case in.Bad() || uint64(len(pages)) != r.pages:
		return nil, r.damaged("%d pages were found, but %d were written", len(pages), r.pages)
	case !protocol.SoundPages(pages):
		return nil, r.damaged("a page does not match its checksum")
	}
	return pages, nil
}

// readPageRecords reads the pages of a large copy, up to the first one that cannot be decoded.
func (r *record) readPageRecords() (pages []protocol.Page, err error) {
	a := r.store.addressOf(r.Key)
	prefix := a.appendPageKey(nil, "")
	err = r.store.backend.Scan(prefix, prefixEnd(prefix), func(key, value []byte) bool {
		in := reader{binenc.NewReader(bytes.Clone(value))}
		page := in.page(string(key[len(prefix):]), protocol.Stamp{})
		if in.Whole() {
			pages = append(pages, page)
		}
		return in.Whole()
	})
	return pages, err
}

// Get reads the stored copy of a key. If there is none, only the Key of the result is set. Get
// returns ErrDamaged if the copy is incomplete or corrupt. The result is undefined while a change
// of the same key is being applied.
func (s *Store) Get(k protocol.Key) (protocol.StoredCopy, error) {
	a, r := s.addressOf(k), record{store: s, StoredCopy: protocol.StoredCopy{Key: k}}
	value, err := s.backend.Get(a.appendCopyKey(nil))
	if err == nil && value != nil {
		if err = r.parse(k, value); err == nil {
			r.Pages, err = r.readPages(r.inline)
		}
	}
	if err != nil {
		return protocol.StoredCopy{Key: k}, s.explain("read", err)
	}
	return r.StoredCopy, nil
}

// Scan calls visit for the entries of one index of a shard, in order, until visit returns false.
// It covers the positions in [from, to]. An entry is valid only during the call of visit.
func (s *Store) Scan(shard int, x protocol.Index, from protocol.Position, to uint64, visit func(*protocol.Entry) bool) error {
	end := prefixEnd(appendIndexKey(nil, x, shard, protocol.Position{At: to})[:indexPrefixBytes])
	var e protocol.Entry
	var damage error
	r := &record{store: s}
	err := s.backend.Scan(appendIndexKey(nil, x, shard, from), end, func(key, value []byte) bool {
		var ok bool
		e.Position, ok = parseIndexKey(key)
		if !ok {
			damage = fmt.Errorf("an entry of index %d cannot be decoded: %w", x, ErrDamaged)
		} else if x == protocol.ByToken {
			damage = r.parse(e.Key, value)
			e.Meta = r.Meta
			e.Changed = r.Changed
			e.Large = r.large
			e.Copy = r
		}
		return damage == nil && visit(&e)
	})
	return s.explain("scan", cmp.Or(err, damage))
}

// ScanBackward calls visit for the positions in [from, before) of one index of a shard, in
// descending order, until visit returns false.
func (s *Store) ScanBackward(shard int, x protocol.Index, from, before protocol.Position,
	visit func(protocol.Position) bool) error {
	var damage error
	start, end := appendIndexKey(nil, x, shard, from), appendIndexKey(nil, x, shard, before)
	err := s.backend.ScanBackward(start, end, func(key, _ []byte) bool {
		p, ok := parseIndexKey(key)
		if !ok {
			damage = fmt.Errorf("an entry of index %d cannot be decoded: %w", x, ErrDamaged)
		}
		return ok && visit(p)
	})
	return s.explain("scan", cmp.Or(err, damage))
}
