package store

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"chainmail/engine/core"
)

// partSize is how many copies are loaded together. The parts of a file are independent, so all
// processors can load them.
const partSize = 1024

// index tells where the parts of a file begin.
type index struct {
	cuts   [][]byte // the first key of each part, except the first part
	copies int
}

// visit takes the next entry of the bucket of copies.
func (x *index) visit(_ string, k, _ []byte) error {
	if x.copies > 0 && x.copies%partSize == 0 {
		x.cuts = append(x.cuts, bytes.Clone(k))
	}
	x.copies++
	return nil
}

// part is a range of keys, with the puts that the WAL has for them.
type part struct {
	from, end []byte // nil: no limit
	puts      []entry
}

// divide returns the parts of the file and the WAL. puts must be sorted by key.
func (x *index) divide(puts []entry) (parts []part) {
	cuts := slices.Clone(x.cuts)
	for i := partSize; i < len(puts); i += partSize {
		cuts = append(cuts, puts[i].k)
	}
	slices.SortFunc(cuts, bytes.Compare)
	var from []byte
	for _, end := range cuts {
		n, _ := slices.BinarySearchFunc(puts, end, func(e entry, k []byte) int { return bytes.Compare(e.k, k) })
		parts = append(parts, part{from, end, puts[:n]})
		from, puts = end, puts[n:]
	}
	return append(parts, part{from, nil, puts})
}

// loading is what the loaders of a file share.
type loading struct {
	parts  []part
	taken  atomic.Int64
	locks  [core.Shards]sync.Mutex // one for each stock
	stocks [core.Shards]core.Stock
}

// loader loads one part after the other.
type loader struct {
	*loading
	names    *names
	checksum checksum // of all that it has read in the file
	heads    heads    // of the copies that the WAL has changed
	err      error

	// Of the present part. The data of the pages are still in the file or in the WAL.
	copies [core.Shards][]core.StoredCopy
	pages  []core.Page
}

func (l *loader) run(tx *bbolt.Tx) error {
	for i := int(l.taken.Add(1)); i <= len(l.parts); i = int(l.taken.Add(1)) {
		if err := l.read(tx, l.parts[i-1]); err != nil {
			return err
		}
		for shard := range l.copies {
			l.stock(i-1, shard)
		}
		l.pages = l.pages[:0]
	}
	return nil
}

// read reads the copies of a part and their pages, by merging the two buckets in key order. It skips
// pages that belong to no copy, so the checksum of such a file does not match.
func (l *loader) read(tx *bbolt.Tx, p part) error {
	pages, copies := tx.Bucket(bPages).Cursor(), tx.Bucket(bCopies).Cursor()
	wal := &changes{puts: p.puts, names: l.names}
	pk, pv := pages.Seek(p.from)
	for k, v := copies.Seek(p.from); k != nil && (p.end == nil || bytes.Compare(k, p.end) < 0); k, v = copies.Next() {
		r, err := readCopy(k, v, l.names)
		if err != nil {
			return err
		}
		l.checksum.add(kindCopy, k, v)
		first := len(l.pages)
		for ; bytes.HasPrefix(pk, k); pk, pv = pages.Next() {
			page, err := readPage(pk[len(k):], pv, l.names)
			if err != nil {
				return fmt.Errorf("key %s: %w", r.Key.Hashed(), err)
			}
			l.checksum.join(checksum{1, hashOfHead(kindPage, pk, pv, len(pv)-len(page.Data))})
			l.pages = append(l.pages, page)
		}
		r.Pages = slices.Clip(l.pages[first:])
		if err := l.createBefore(wal, k); err != nil {
			return err
		}
		if len(wal.puts) == 0 || !bytes.Equal(wal.puts[0].k, k) {
			l.keep(r)
		} else if err := l.change(wal, r); err != nil {
			return err
		}
	}
	return l.createBefore(wal, nil)
}

// createBefore keeps the copies that only the WAL has, up to a key. nil means all.
func (l *loader) createBefore(wal *changes, key []byte) (err error) {
	for err == nil && len(wal.puts) > 0 && (key == nil || bytes.Compare(wal.puts[0].k, key) < 0) {
		err = l.change(wal, core.StoredCopy{})
	}
	return err
}

// change keeps a copy as it is after the next change of the WAL.
func (l *loader) change(wal *changes, r core.StoredCopy) error {
	c, err := wal.next()
	if err != nil {
		return err
	}
	head := headAfter(&c.Put)
	if l.heads[c.Key] = &head; !c.Drop {
		l.keep(changed(r, &c.Put))
	}
	return nil
}

func (l *loader) keep(r core.StoredCopy) {
	shard := core.ShardOf(r.Key, core.Shards)
	l.copies[shard] = append(l.copies[shard], r)
}

func (l *loader) stock(part, shard int) {
	l.locks[shard].Lock()
	defer l.locks[shard].Unlock()
	for _, r := range l.copies[shard] {
		l.stocks[shard].Add(part, r)
	}
	l.copies[shard] = l.copies[shard][:0]
}
