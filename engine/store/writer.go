package store

import (
	"bytes"
	"context"
	"encoding/binary"

	"go.etcd.io/bbolt"
)

type entry struct{ k, v []byte }

// writer changes entries and keeps the checksum up to date.
type writer struct {
	buckets  [3]*bbolt.Bucket // by kind
	checksum checksum
}

func (w *writer) put(kind byte, k, v []byte) error {
	b := w.buckets[kind-kindMeta]
	if old := b.Get(k); old != nil {
		w.checksum.remove(kind, k, old)
	}
	w.checksum.add(kind, k, v)
	return b.Put(k, v)
}

func (w *writer) putMeta(es []entry) error {
	for _, e := range es {
		if err := w.put(kindMeta, e.k, e.v); err != nil {
			return err
		}
	}
	return nil
}

// putPosition notes where the WAL continues. The number that it has reached never goes back.
func (w *writer) putPosition(p position) error {
	if old, err := parsePosition(w.buckets[0].Get(kWAL)); err == nil {
		p.reached = max(p.reached, old.reached)
	}
	return w.put(kindMeta, kWAL, p.append(nil))
}

func (w *writer) delete(kind byte, k []byte) error {
	b := w.buckets[kind-kindMeta]
	old := b.Get(k)
	if old == nil {
		return nil
	}
	w.checksum.remove(kind, k, old)
	return b.Delete(k)
}

const (
	// bbolt leaves new pages half empty, for keys that come between theirs. Few will come between
	// keys that were added in a run, such as ids that count up. So those pages are filled to runFill.
	// The file is then smaller, and a start takes less time.
	runFill = 0.9
	// minRunKeys is how many new keys make a run, if no stored key lies between them.
	minRunKeys = 64
)

// applySome applies changes until they have a number of bytes. It returns an error if ctx ends
// first. On a busy disk it may take seconds to read what is replaced.
func (w *writer) applySome(ctx context.Context, all *changes, maximum int) error {
	if len(all.puts) == 0 {
		return nil
	}
	stored, _ := w.buckets[1].Cursor().Seek(all.puts[0].k) // the first copy that is not before the changes
	var last []byte
	run := 0
	for size := 0; len(all.puts) > 0 && size < maximum; {
		if err := ctx.Err(); err != nil {
			return err
		}
		c, err := all.next()
		if err != nil {
			return err
		}
		if err := w.apply(&c); err != nil {
			return err
		}
		size += c.size()
		run, last = run+1, c.key
	}
	if run >= minRunKeys && (stored == nil || bytes.Compare(last, stored) < 0) {
		w.buckets[1].FillPercent, w.buckets[2].FillPercent = runFill, runFill
	}
	return nil
}

func (w *writer) apply(p *change) error {
	k := p.key
	if p.Full || p.Drop {
		if err := w.deletePages(k); err != nil {
			return err
		}
	}
	if p.Drop {
		return w.delete(kindCopy, k)
	}
	if err := w.put(kindCopy, k, appendStamp(appendEpoch(nil, p.Meta.Promised), p.Meta.Stamp)); err != nil {
		return err
	}
	for _, name := range p.Removed {
		if err := w.delete(kindPage, append(k[:len(k):len(k)], name...)); err != nil {
			return err
		}
	}
	for _, pg := range p.Pages {
		v := binary.BigEndian.AppendUint32(appendStamp(nil, pg.Stamp), pg.Sum)
		if err := w.put(kindPage, append(k[:len(k):len(k)], pg.Name...), append(v, pg.Data...)); err != nil {
			return err
		}
	}
	return nil
}

func (w *writer) deletePages(key []byte) error {
	var old [][]byte
	c := w.buckets[2].Cursor()
	for pk, _ := c.Seek(key); pk != nil && bytes.HasPrefix(pk, key); pk, _ = c.Next() {
		old = append(old, append([]byte(nil), pk...))
	}
	for _, pk := range old {
		if err := w.delete(kindPage, pk); err != nil {
			return err
		}
	}
	return nil
}
