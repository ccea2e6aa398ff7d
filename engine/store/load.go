package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"chainmail/engine/core"
)

// load reads everything and checks that nothing is missing. It also returns which sectors of the
// journal belong to a record that is not complete.
func (b *Bolt) load(tx *bbolt.Tx) (start Start, torn []int64, err error) {
	start = Start{Saved: &core.Saved{}}
	m := tx.Bucket(bMeta)
	f := m.Get(kFormat)
	switch {
	case f == nil:
		return start, nil, fmt.Errorf("the file has no format number: %w", ErrForeign)
	case len(f) != 1 || f[0] != format && f[0] != formatAlone:
		return start, nil, fmt.Errorf("the file has format %x, but this version can read only %d and %d: %w", f, formatAlone, format, ErrFormat)
	case tx.Bucket(bCopies) == nil || tx.Bucket(bPages) == nil:
		return start, nil, fmt.Errorf("a bucket is missing: %w", ErrDamaged)
	}
	if err := b.loadMeta(m, &start); err != nil {
		return start, nil, err
	}
	placement := m.Get(kPlacement)
	var all changes
	if f[0] != formatAlone {
		if all, torn, err = b.loadJournal(m.Get(kJournal), start.Incarnation); err != nil {
			return start, nil, err
		}
		if len(all.placement) > 0 {
			placement = all.placement
		}
	}
	if start.Saved.Copies, err = b.loadCopies(tx, len(all.puts)); err != nil {
		return start, nil, err
	}
	if err := b.catchUp(start.Saved, all); err != nil {
		return start, nil, err
	}
	if placement != nil {
		start.Saved.Placement = new(core.Placement)
		if err := json.Unmarshal(placement, start.Saved.Placement); err != nil {
			return start, nil, fmt.Errorf("placement: %w: %w", ErrDamaged, err)
		}
	}
	return start, torn, nil
}

// loadMeta reads whose file it is, and its earlier starts.
func (b *Bolt) loadMeta(m *bbolt.Bucket, start *Start) error {
	if o := (Owner{string(m.Get(kClusterName)), string(m.Get(kMember))}); o != b.owner {
		return fmt.Errorf("the file belongs to %s, not to %s: %w", o, b.owner, ErrIdentity)
	}
	inc, boot := m.Get(kIncarnation), m.Get(kBoot)
	if len(inc) != 8 || len(boot) != 8 { // counting boots from 0 again would use epochs twice
		return fmt.Errorf("incarnation %x, boot %x: %w", inc, boot, ErrDamaged)
	}
	start.Incarnation, start.Boot = binary.BigEndian.Uint64(inc), binary.BigEndian.Uint64(boot)
	var err error
	start.Starts, err = ParseStarts(m.Get(kStarts))
	return err
}

// loadJournal opens the journal and reads what the file lacks.
func (b *Bolt) loadJournal(at []byte, incarnation uint64) (all changes, torn []int64, err error) {
	from, err := parsePosition(at)
	if err != nil {
		return all, nil, err
	}
	if b.journal, err = openJournal(b.path, incarnation); err != nil {
		return all, nil, err
	}
	parts, err := b.replay(from)
	if err != nil {
		return all, nil, err
	}
	var records [][]byte
	for _, c := range parts {
		records, torn = append(records, c.records...), c.torn
	}
	all, err = gather(records)
	return all, torn, err
}

// replay finds the end of the journal. If both of its files hold records that the bbolt file lacks,
// the first one has to wait for its checkpoint.
func (b *Bolt) replay(from position) ([]contents, error) {
	parts, err := b.journal.find(from)
	if err != nil {
		return nil, err
	}
	if b.first = from.next; len(parts) > 1 {
		b.first = parts[0].next
		b.pace.set(1, 1)
		b.full <- from
	} else {
		b.free <- struct{}{}
	}
	return parts, nil
}

// catchUp applies the changes of the journal to copies that are sorted by key.
func (b *Bolt) catchUp(saved *core.Saved, all changes) error {
	var buf []byte
	var dropped []int
	at, sorted := 0, len(saved.Copies)
	for len(all.puts) > 0 {
		c, err := all.next()
		if err != nil {
			return err
		}
		b.heads[0][c.Key] = headAfter(&c.Put) // stays until two turns later, so longer than needed
		n, found := slices.BinarySearchFunc(saved.Copies[at:sorted], c.key, func(r core.StoredCopy, key []byte) int {
			buf = appendKey(buf[:0], r.Key)
			return bytes.Compare(buf, key)
		})
		at += n
		switch {
		case found && c.Drop:
			dropped = append(dropped, at)
		case found:
			saved.Copies[at] = changed(saved.Copies[at], &c.Put)
		case !c.Drop:
			saved.Copies = append(saved.Copies, changed(core.StoredCopy{}, &c.Put))
		}
	}
	for _, i := range slices.Backward(dropped) {
		last := len(saved.Copies) - 1
		saved.Copies[i] = saved.Copies[last]
		saved.Copies[last] = core.StoredCopy{}
		saved.Copies = saved.Copies[:last]
	}
	return nil
}

// partSize is how many copies are loaded at once. The parts of a file are independent, so all
// processors can load them.
const partSize = 4096

// index tells where the parts of a file begin.
type index struct {
	parts  [][]byte // the first key of each part
	copies int
}

func (x *index) visit(bucket string, k, _ []byte) error {
	if bucket == string(bCopies) {
		if x.copies%partSize == 0 {
			x.parts = append(x.parts, bytes.Clone(k))
		}
		x.copies++
	}
	return nil
}

// loadCopies returns all copies in the order of their keys, with room for more. It checks that no
// entry is missing.
func (b *Bolt) loadCopies(tx *bbolt.Tx, more int) ([]core.StoredCopy, error) {
	var have tally
	err := tx.Bucket(bMeta).ForEach(func(k, v []byte) error {
		if string(k) != string(kTally) {
			have.add(kindMeta, k, v)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	x := b.index
	b.index = index{}
	copies := make([]core.StoredCopy, x.copies, x.copies+more)
	var next atomic.Int64
	var mu sync.Mutex // guards have and err
	var wg sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), len(x.parts)) {
		wg.Go(func() {
			failed := contain(func() error {
				return b.db.View(func(tx *bbolt.Tx) error {
					l := loader{tx: tx, names: names{}}
					for i := int(next.Add(1)) - 1; i < len(x.parts); i = int(next.Add(1)) - 1 {
						var end []byte
						if i+1 < len(x.parts) {
							end = x.parts[i+1]
						}
						if err := l.load(x.parts[i], end, copies[i*partSize:min((i+1)*partSize, len(copies))]); err != nil {
							return err
						}
					}
					mu.Lock()
					defer mu.Unlock()
					have.join(l.tally)
					return nil
				})
			})
			mu.Lock()
			defer mu.Unlock()
			err = cmp.Or(err, failed)
		})
	}
	wg.Wait()
	if err != nil {
		return nil, err
	}
	return copies, checkTally(tx, have)
}

func checkTally(tx *bbolt.Tx, have tally) error {
	want, ok := parseTally(tx.Bucket(bMeta).Get(kTally))
	switch {
	case !ok || have.n != want.n:
		return fmt.Errorf("the file has %d entries, but %d were written: %w", have.n, want.n, ErrDamaged)
	case have != want:
		return fmt.Errorf("the file's %d entries do not match their digest: %w", have.n, ErrDamaged)
	}
	return nil
}

// loader loads parts of a file.
type loader struct {
	tx    *bbolt.Tx
	names names
	tally tally       // of all that was loaded
	pages []core.Page // of the copy that is being loaded
}

// load reads the copies from one key to before another one, and their pages. Both buckets are
// sorted by key. Pages that belong to no copy are missing in the tally.
func (l *loader) load(from, end []byte, copies []core.StoredCopy) error {
	pages, c := l.tx.Bucket(bPages).Cursor(), l.tx.Bucket(bCopies).Cursor()
	pk, pv := pages.Seek(from)
	k, v := c.Seek(from)
	for i := range copies {
		if k == nil || end != nil && bytes.Compare(k, end) >= 0 {
			return fmt.Errorf("copies are missing: %w", ErrDamaged)
		}
		r, err := readCopy(k, v, l.names)
		if err != nil {
			return err
		}
		l.tally.add(kindCopy, k, v)
		l.pages = l.pages[:0]
		for ; pk != nil && hasPrefix(pk, k); pk, pv = pages.Next() {
			p, err := readPage(pk[len(k):], pv, l.names)
			if err != nil {
				return fmt.Errorf("key %s: %w", r.Key.Hashed(), err)
			}
			l.tally.add(kindPage, pk, pv)
			l.pages = append(l.pages, p)
		}
		if len(l.pages) > 0 {
			r.Pages = slices.Clone(l.pages)
		}
		copies[i] = r
		k, v = c.Next()
	}
	return nil
}

func hasPrefix(b, prefix []byte) bool {
	return len(b) >= len(prefix) && string(b[:len(prefix)]) == string(prefix)
}
