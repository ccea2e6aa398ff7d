package store

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"runtime"
	"slices"

	"go.etcd.io/bbolt"

	"chainmail/engine/core"
	"chainmail/internal/syncx"
)

// load reads everything and checks that nothing is missing. It also returns which sectors of the
// WAL belong to a record that is not complete.
func (b *Bolt) load(tx *bbolt.Tx) (start Start, torn []int64, err error) {
	start = Start{Saved: &core.Saved{}}
	m := tx.Bucket(bMeta)
	f := m.Get(kFormat)
	switch {
	case f == nil:
		return start, nil, fmt.Errorf("the file has no format number: %w", ErrForeign)
	case len(f) != 1 || f[0] != format && f[0] != formatAlone:
		return start, nil, fmt.Errorf("the file has format %x, but this version can read only %d and %d: %w",
			f, formatAlone, format, ErrFormat)
	case tx.Bucket(bCopies) == nil || tx.Bucket(bPages) == nil:
		return start, nil, fmt.Errorf("a bucket is missing: %w", ErrDamaged)
	}
	if err := b.loadMeta(m, &start); err != nil {
		return start, nil, err
	}
	placement := m.Get(kPlacement)
	var all changes
	if f[0] != formatAlone {
		if all, torn, err = b.loadWAL(m.Get(kWAL), start.Incarnation); err != nil {
			return start, nil, err
		}
		if len(all.placement) > 0 {
			placement = all.placement
		}
	}
	if start.Saved.Stocks, err = b.loadCopies(tx, all.puts); err != nil {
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
	start.ClusterID = string(m.Get(kCluster))
	var err error
	start.Starts, err = ParseStarts(m.Get(kStarts))
	return err
}

// loadWAL opens the WAL and reads what the file lacks.
func (b *Bolt) loadWAL(at []byte, incarnation uint64) (all changes, torn []int64, err error) {
	from, err := parsePosition(at)
	if err != nil {
		return all, nil, err
	}
	if b.wal, err = openWAL(b.path, incarnation); err != nil {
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

// replay finds the end of the WAL. If both of its files hold records that the bbolt file lacks,
// the first one has to wait for its checkpoint.
func (b *Bolt) replay(from position) ([]contents, error) {
	parts, err := b.wal.find(from)
	if err != nil {
		return nil, err
	}
	if b.first = from.next; len(parts) > 1 {
		b.first = parts[0].next
		b.throttle.set(1, 1)
		b.full <- from
	} else {
		b.free <- struct{}{}
	}
	return parts, nil
}

// loadCopies returns all copies, with the changes that puts of the WAL make. It checks that no entry
// is missing.
func (b *Bolt) loadCopies(tx *bbolt.Tx, puts []entry) ([]core.Stock, error) {
	var have checksum
	err := tx.Bucket(bMeta).ForEach(func(k, v []byte) error {
		if string(k) != string(kChecksum) {
			have.add(kindMeta, k, v)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	all := &loading{parts: b.index.divide(puts)}
	b.index = index{}
	loaders := make([]*loader, min(runtime.GOMAXPROCS(0), len(all.parts)))
	syncx.ParallelFor(len(loaders), func(i int) {
		l := &loader{loading: all, names: new(names), heads: heads{}}
		loaders[i] = l
		l.err = view(tx.DB(), l.run)
	})
	for _, l := range loaders {
		if l.err != nil {
			return nil, l.err
		}
		have.join(l.checksum)
		maps.Copy(b.heads[0], l.heads) // they stay for two WAL rotations, so longer than needed
	}
	return slices.Clone(all.stocks[:]), verifyChecksum(tx, have)
}

func verifyChecksum(tx *bbolt.Tx, have checksum) error {
	want, ok := parseChecksum(tx.Bucket(bMeta).Get(kChecksum))
	switch {
	case !ok || have.n != want.n:
		return fmt.Errorf("the file has %d entries, but %d were written: %w", have.n, want.n, ErrDamaged)
	case have != want:
		return fmt.Errorf("the file's %d entries do not match their digest: %w", have.n, ErrDamaged)
	}
	return nil
}
