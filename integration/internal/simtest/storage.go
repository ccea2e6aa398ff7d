package simtest

import (
	"context"
	"errors"
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
)

// storage is the store of one process, through which its cores read. It is the production store on the
// records of the simulated disk, but its reads may fail.
type storage struct {
	*store.Store
	h        *host
	stepping bool                            // a core is being stepped; the reads of the checks never fail
	unsaved  []protocol.Put                  // without a durable disk: changes that are written at the next tick
	spooled  [protocol.Shards][]protocol.Put // see spool.go
}

var errRead = errors.New("injected read error")

// openStorage opens the store for a new process.
func (h *host) openStorage() (*storage, protocol.Saved) {
	opened, start, err := store.Open(context.Background(), h.disk.backend, store.Owner{}, h.disk.shards)
	if err != nil {
		panic(err)
	}
	start.Saved.Placement = h.disk.placement
	return &storage{Store: opened, h: h}, start.Saved
}

// fails reports whether the next read fails. It is called for each read and for each entry of a scan.
func (st *storage) fails() bool {
	s := st.h.s
	if !st.stepping || s.calm || !s.o.Cluster.Durable || !s.chance(s.o.Disk.ReadErrors) {
		return false
	}
	s.fault("read-error")
	return true
}

// Get implements protocol.Storage.
func (st *storage) Get(k protocol.Key) (protocol.StoredCopy, error) {
	if st.fails() {
		return protocol.StoredCopy{Key: k}, errRead
	}
	return st.Store.Get(k)
}

// Scan implements protocol.Storage. It may fail after any entry.
func (st *storage) Scan(shard int, x protocol.Index, from protocol.Position, to uint64, visit func(*protocol.Entry) bool) error {
	var failure error
	err := st.Store.Scan(shard, x, from, to, func(e *protocol.Entry) bool {
		if st.fails() {
			failure = errRead
		}
		return failure == nil && visit(e)
	})
	return errors.Join(err, failure)
}

// write writes puts to the store. The cores of a member without a durable disk do not wait for that, so
// its store lags until the next tick.
func (st *storage) write(puts []protocol.Put) {
	st.unsaved = append(st.unsaved, puts...)
	if st.h.s.o.Cluster.Durable {
		st.flush()
	}
}

func (st *storage) flush() {
	if len(st.unsaved) == 0 {
		return
	}
	if err := st.Apply(context.Background(), st.unsaved, nil); err != nil {
		panic(err)
	}
	st.unsaved = st.unsaved[:0]
}

// load carries out a Load. The read and the delivery of its result each take a while, so other inputs
// come before and between them.
func (h *host) load(e *core.Load) {
	s := h.s
	s.reach("load")
	delay := func() time.Duration { return s.between(0, s.o.Disk.Fsync/2) }
	h.later(delay(), func() {
		in := &core.Loaded{}
		h.storage.stepping = true
		in.Copy, in.Err = h.storage.Get(e.Key)
		h.storage.stepping = false
		h.later(delay(), func() { h.step(in) })
	})
}

// readFailed ends the process after a failed read, as the engine does. It is restarted later.
func (h *host) readFailed(e *core.ReadFailed) {
	if !errors.Is(e.Err, errRead) {
		h.s.fail("%s cannot read %s: %v", h.id, e.Key, e.Err)
	}
	h.s.inject.crashFor(h, false, h.s.inject.backAfter)
}

// indexed checks that the indexes and the totals of a member's store match its copies.
func (c *checks) indexed(h *host) {
	h.storage.flush()
	var want, got [protocol.Indexes][]protocol.Position
	for k := range h.disk.records {
		if k.Type == protocol.MarkType {
			continue
		}
		stored, _ := h.storage.Get(k)
		summary := protocol.Summarize(stored.Meta, stored.Changed, protocol.NewPages(stored.Pages))
		for x := range protocol.Indexes {
			if at, ok := summary.At(x, uint64(k.Token())); ok {
				want[x] = append(want[x], protocol.Position{At: at, Key: k})
			}
		}
	}
	for x := range protocol.Indexes {
		for shard := range h.cores {
			h.storage.Scan(shard, x, protocol.Position{}, ^uint64(0), func(e *protocol.Entry) bool {
				got[x] = append(got[x], e.Position)
				return true
			})
		}
		slices.SortFunc(got[x], protocol.Position.Compare)
		slices.SortFunc(want[x], protocol.Position.Compare)
		if !slices.Equal(got[x], want[x]) {
			c.s.fail("index %d of %s has %v, want %v", x, h.id, got[x], want[x])
		}
	}
	if got, want := h.storage.Totals().Copies, len(want[protocol.ByToken]); got != want {
		c.s.fail("the store of %s counts %d copies, want %d", h.id, got, want)
	}
}
