package store

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/engine/core"
)

// checkpointPart bounds the changes of one transaction, in bytes. A commit of a larger one would
// keep the disk busy for longer than a write can wait. changeCost is added for each changed copy,
// because bbolt writes whole pages.
//
// If a transaction takes longer than checkpointTime, the next ones are smaller, down to a
// minDivisor of the usual size. Close waits for the one that is being written.
const (
	checkpointPart = 1 << 20
	changeCost     = 1 << 10
	checkpointTime = 100 * time.Millisecond
	minDivisor     = 16
)

// change is what records of the WAL do to one copy, as one put.
type change struct {
	key []byte // as in the file
	core.Put
}

func (c *change) size() int {
	n := changeCost + len(c.key)
	for i := range c.Pages {
		n += len(c.Pages[i].Data)
	}
	return n
}

// changes are the content of records of the WAL.
type changes struct {
	puts      []entry // sorted by key, those of one copy in the order of the records
	placement []byte  // empty: no record has one
	names     *names
	decoded   []core.Put // reused
}

// usualPut is about how many bytes a put of a small value takes in a record.
const usualPut = 256

// gather sorts the puts of records.
func gather(records [][]byte) (changes, error) {
	size := 0
	for _, b := range records {
		size += len(b)
	}
	all := changes{names: new(names), puts: make([]entry, 0, size/usualPut)}
	for _, b := range records {
		puts, placement, err := readRecord(b, all.puts)
		if err != nil {
			return all, err
		}
		if all.puts = puts; len(placement) > 0 {
			all.placement = placement
		}
	}
	all.puts = byKey(all.puts)
	return all, nil
}

// byKey returns puts sorted by key. Those of one copy keep their order. A copy often has many puts,
// so only the different keys are sorted.
func byKey(puts []entry) []entry {
	type chain struct {
		key         string
		first, last int32
	}
	var chains []chain
	known := map[string]int32{}
	then := make([]int32, len(puts)) // the next put of the same copy; 0: none
	for i := range int32(len(puts)) {
		if at, ok := known[string(puts[i].k)]; ok {
			c := &chains[at]
			then[c.last], c.last = i, i
			continue
		}
		key := string(puts[i].k)
		known[key] = int32(len(chains))
		chains = append(chains, chain{key, i, i})
	}
	slices.SortFunc(chains, func(a, b chain) int { return strings.Compare(a.key, b.key) })
	out := make([]entry, 0, len(puts))
	for _, c := range chains {
		out = append(out, puts[c.first])
		for i := then[c.first]; i != 0; i = then[i] {
			out = append(out, entry{puts[c.first].k, puts[i].v})
		}
	}
	return out
}

// next takes the puts of the next copy, and combines them, so that the copy is written once. The
// lists in the result are valid until the next call.
func (all *changes) next() (change, error) {
	k := all.puts[0].k
	r := newReader(k, all.names)
	key, n := r.key(), 0 // readRecord has checked it
	for ; len(all.puts) > 0 && bytes.Equal(all.puts[0].k, k); all.puts, n = all.puts[1:], n+1 {
		if n == len(all.decoded) {
			all.decoded = append(all.decoded, core.Put{})
		}
		p := &all.decoded[n]
		*p = core.Put{Key: key, Pages: p.Pages[:0]}
		if err := readPut(p, all.puts[0].v, all.names); err != nil {
			return change{}, fmt.Errorf("key %s: %w", key.Hashed(), err)
		}
	}
	c := change{k, combine(all.decoded[:n])}
	if !core.SoundPages(c.Pages) {
		return change{}, fmt.Errorf("key %s: %w", key.Hashed(), errSum)
	}
	return c, nil
}

// combine returns one put that does the same to a copy as several ones. It does the same also if
// the copy has some of their changes already.
func combine(puts []core.Put) core.Put {
	last := len(puts) - 1
	first := last // the last put that replaces everything
	for first > 0 && !puts[first].Full && !puts[first].Drop {
		first--
	}
	if first == last {
		return puts[last]
	}
	out := core.Put{Key: puts[last].Key, Meta: puts[last].Meta, Full: puts[first].Full || puts[first].Drop}
	done := map[string]bool{}
	for _, p := range slices.Backward(puts[first:]) {
		for _, pg := range p.Pages {
			if !done[pg.Name] {
				done[pg.Name] = true
				out.Pages = append(out.Pages, pg)
			}
		}
		for _, name := range p.Removed {
			if !done[name] && !out.Full {
				out.Removed = append(out.Removed, name)
			}
			done[name] = true
		}
	}
	return out
}

// changed returns a copy after a put.
func changed(r core.StoredCopy, p *core.Put) core.StoredCopy {
	var pages []core.Page
	if !p.Full && len(r.Pages) > 0 {
		gone := map[string]bool{}
		for _, name := range p.Removed {
			gone[name] = true
		}
		for _, pg := range p.Pages {
			gone[pg.Name] = true
		}
		pages = slices.DeleteFunc(r.Pages, func(pg core.Page) bool { return gone[pg.Name] })
	}
	pages = append(pages, p.Pages...)
	slices.SortFunc(pages, func(a, b core.Page) int { return strings.Compare(a.Name, b.Name) })
	return core.StoredCopy{Key: p.Key, Meta: p.Meta, Pages: pages}
}

// checkpoints copies each file of the WAL that is full to the bbolt file, until ctx ends.
func (b *Bolt) checkpoints(ctx context.Context) {
	for {
		select {
		case from := <-b.full:
			if err := b.empty(ctx, from); err != nil {
				b.fail(err)
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// empty makes a full file of the WAL free.
func (b *Bolt) empty(ctx context.Context, from position) error {
	if err := contain(func() error { return b.checkpoint(ctx, from) }); err != nil {
		return err
	}
	b.throttle.set(0, 1)
	b.free <- struct{}{}
	return nil
}

// checkpoint copies the records of a full file of the WAL to the bbolt file. If it is
// interrupted, it can be repeated.
func (b *Bolt) checkpoint(ctx context.Context, from position) error {
	f := b.wal.files[from.file]
	c, err := f.read(from.next)
	if err == nil && !c.turned {
		err = fmt.Errorf("WAL %s ends with record %d: %w", f.path, c.next-1, ErrDamaged)
	}
	if err != nil {
		return err
	}
	all, err := gather(c.records)
	if err != nil {
		return fmt.Errorf("WAL %s: %w", f.path, err)
	}
	for part, total := b.part, len(all.puts); len(all.puts) > 0; {
		began := time.Now()
		if err := b.update(func(w *writer) error { return w.applySome(ctx, &all, part) }); err != nil {
			return err
		}
		b.throttle.set(len(all.puts), total)
		if time.Since(began) > checkpointTime {
			part = max(part/2, b.part/minDivisor, 1)
		} else {
			part = min(part*2, b.part)
		}
	}
	return b.update(func(w *writer) error {
		if len(all.placement) > 0 {
			if err := w.put(kindMeta, kPlacement, all.placement); err != nil {
				return err
			}
		}
		return w.putPosition(position{c.next, 1 - from.file, c.next})
	})
}

// settle moves everything that the WAL holds now to the bbolt file.
func (b *Bolt) settle(ctx context.Context) error {
	if err := b.idle(ctx); err != nil {
		return err
	}
	b.mu.Lock()
	var err error
	select {
	case <-b.free:
		if b.wal.pos == 1 {
			b.free <- struct{}{}
		} else {
			err = b.turn()
		}
	default: // a write has rotated the WAL since
	}
	b.mu.Unlock()
	if err != nil {
		b.fail(err)
		return err
	}
	return b.idle(ctx)
}

// idle waits until no checkpoint is running.
func (b *Bolt) idle(ctx context.Context) error {
	err := b.wait(ctx)
	if err == nil {
		b.free <- struct{}{}
	}
	return err
}

// wait waits until one file of the WAL is free. The caller then owns that file.
func (b *Bolt) wait(ctx context.Context) error {
	select {
	case <-b.free:
		return nil
	case <-b.failed:
		return b.failure
	case <-ctx.Done():
		return ctx.Err()
	}
}

// turn rotates the WAL to its free file. The caller holds mu and owns that file.
func (b *Bolt) turn() error {
	full := position{next: b.first, file: byte(b.wal.at)}
	if err := b.wal.turn(); err != nil {
		return err
	}
	b.first = b.wal.next
	b.heads = [2]heads{{}, b.heads[0]}
	b.throttle.set(1, 1)
	b.full <- full
	return nil
}
