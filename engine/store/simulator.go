package store

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"slices"

	"chainmail/engine/core"
)

// Simulated is a Bolt for the simulator. It runs the same code on real files, but nothing happens in
// the background, and its power can fail. It trusts bbolt to write a transaction completely or not
// at all. It is not safe for concurrent use.
type Simulated struct {
	bolt  *Bolt
	rand  *rand.Rand
	disks [2]*cachedDisk
	watch func() // see cachedDisk.crash
}

// OpenSimulated opens or creates a store whose WAL rotates after a number of sectors. r decides
// what a crash leaves.
func OpenSimulated(path string, sectors int, r *rand.Rand) (*Simulated, *core.Saved, error) {
	b := newBolt(path, Owner{})
	start, err := b.open()
	if err != nil {
		return nil, nil, errors.Join(err, b.closeFiles())
	}
	b.db.NoSync, b.db.NoGrowSync, b.wal.maximum = true, true, int64(sectors)
	s := &Simulated{bolt: b, rand: r, watch: func() {}}
	for i, f := range b.wal.files {
		if s.disks[i], err = cache(f, func() { s.watch() }); err != nil {
			return nil, nil, errors.Join(err, b.closeFiles())
		}
	}
	return s, start.Saved, nil
}

// Apply is [Bolt.Apply]. It runs a checkpoint when the write would have to wait for one.
func (s *Simulated) Apply(puts []core.Put, placement *core.Placement) error {
	ctx, b := context.Background(), s.bolt
	record, err := b.encode(puts, placement)
	if err == nil && len(b.full) > 0 && (b.wal.full(len(record)) || b.throttle.ahead(b.wal.pos, b.wal.maximum)) {
		err = b.empty(ctx, <-b.full)
	}
	if err != nil {
		return err
	}
	return b.Apply(ctx, puts, placement)
}

// Crash lets the power fail, and closes the store. At that moment a checkpoint may be running, and
// unfinished is being written: at least one sector of it is lost.
func (s *Simulated) Crash(unfinished []core.Put) error {
	errs := []error{s.beginCheckpoint()}
	var left [2][]byte
	fail := func() {
		for i, d := range s.disks {
			left[i] = d.after(s.rand, 1)
		}
	}
	if len(unfinished) == 0 {
		fail()
	} else {
		s.watch = func() { // the WAL may have to grow or rotate first
			if len(s.disks[0].written)+len(s.disks[1].written) > 0 && (left[0] == nil || s.rand.IntN(2) == 0) {
				fail()
			}
		}
		errs = append(errs, s.Apply(unfinished, nil))
	}
	for i, d := range s.disks {
		_, err := d.device.WriteAt(left[i], 0)
		errs = append(errs, err)
	}
	return errors.Join(append(errs, s.Close())...)
}

// beginCheckpoint writes the first copies of a checkpoint, if one is due.
func (s *Simulated) beginCheckpoint() error {
	b := s.bolt
	if len(b.full) == 0 {
		return nil
	}
	from := <-b.full
	b.part = 1 // one copy in each transaction
	err := b.empty(fewParts{context.Background(), new(s.rand.IntN(8))}, from)
	if errors.Is(err, context.Canceled) {
		b.full <- from
		return nil
	}
	return err
}

// Close closes the files.
func (s *Simulated) Close() error { return s.bolt.closeFiles() }

// cachedDisk is a file whose writes reach the disk only with Sync, and before that in any part.
type cachedDisk struct {
	device
	synced  []byte
	written map[int64][]byte // sectors
	crash   func()           // called wherever the power may fail
}

// cache puts a cachedDisk below a file of the WAL.
func cache(f *walFile, crash func()) (*cachedDisk, error) {
	synced, err := os.ReadFile(f.path)
	d := &cachedDisk{device: f.device, synced: synced, written: map[int64][]byte{}, crash: crash}
	f.device = d
	return d, err
}

// WriteAt writes from the beginning of a sector on.
func (d *cachedDisk) WriteAt(b []byte, at int64) (int, error) {
	d.crash()
	for i := 0; i < len(b); i += sectorSize {
		sector := make([]byte, sectorSize)
		copy(sector, d.synced[min(len(d.synced), int(at)+i):])
		copy(sector, b[i:])
		d.written[at+int64(i)] = sector
	}
	d.crash()
	return d.device.WriteAt(b, at)
}

// Sync makes all writes survive a crash.
func (d *cachedDisk) Sync() error {
	d.crash()
	for at, sector := range d.written {
		d.synced = withSector(d.synced, at, sector)
	}
	clear(d.written)
	return nil
}

// after returns the content after a crash. Of the sectors that were not synced, a given number is
// lost, and about half of the others.
func (d *cachedDisk) after(r *rand.Rand, lost int) []byte {
	out, places := slices.Clone(d.synced), slices.Sorted(maps.Keys(d.written))
	for n, i := range r.Perm(len(places)) {
		if n >= lost && r.IntN(2) == 0 {
			out = withSector(out, places[i], d.written[places[i]])
		}
	}
	return out
}

func withSector(file []byte, at int64, sector []byte) []byte {
	file = append(file, make([]byte, max(0, int(at)+sectorSize-len(file)))...)
	copy(file[at:], sector)
	return file
}

// fewParts is a context that interrupts a checkpoint: it is canceled after left transactions.
type fewParts struct {
	context.Context
	left *int
}

// Err is called once before each transaction.
func (c fewParts) Err() error {
	if *c.left--; *c.left < 0 {
		return context.Canceled
	}
	return nil
}
