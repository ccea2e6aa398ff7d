package simtest

import (
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
)

// disk is what a member has stored. In memory mode it lives only as long as the process.
type disk struct {
	placement *protocol.Placement
	backend   *store.Memory                        // what the member reads
	records   map[protocol.Key]protocol.StoredCopy // the same copies for the checks, kept by disk.put
	starts    []uint64
	shards    int // number of shards
}

func (d *disk) clone() disk {
	return disk{d.placement, d.backend.Clone(), maps.Clone(d.records), d.starts, d.shards}
}

func newDisk(shards int) disk {
	return disk{backend: store.NewMemory(), records: map[protocol.Key]protocol.StoredCopy{}, shards: shards}
}

// damaged reports whether a page does not match its checksum. A store with such a page is not
// opened.
func (d *disk) damaged() bool {
	for _, r := range d.records {
		if spoiled(r.Pages) {
			return true
		}
	}
	return false
}

// spoiled reports whether one of the pages does not match its checksum.
func spoiled(ps []protocol.Page) bool {
	return slices.ContainsFunc(ps, func(p protocol.Page) bool { return protocol.PageSum(p.Name, p.Data) != p.Sum })
}

// flip corrupts one bit of a random page on the disk, if any page has data.
func (h *host) flip() {
	var keys []protocol.Key
	for k, r := range h.disk.records {
		if slices.ContainsFunc(r.Pages, hasData) {
			keys = append(keys, k)
		}
	}
	if len(keys) == 0 {
		return
	}
	slices.SortFunc(keys, compareKeys)
	r := h.disk.records[keys[h.s.rand.IntN(len(keys))]]
	r.Pages = h.s.flipped(r.Pages)
	h.disk.records[r.Key] = r
	h.inc = 0
	h.bent = true
	h.s.fault("flip-disk")
	h.s.trace.add(h.s.now, "the disk of %s has another byte of %s", h.id, r.Key)
}

func hasData(p protocol.Page) bool { return len(p.Data) > 0 }

// flipped returns a copy of pages with one bit changed in the data of one page. At least one page
// must have data.
func (s *Sim) flipped(ps []protocol.Page) []protocol.Page {
	ps = slices.Clone(ps)
	n := s.rand.IntN(len(ps))
	for !hasData(ps[n]) {
		n = (n + 1) % len(ps)
	}
	p := &ps[n]
	p.Data = slices.Clone(p.Data)
	p.Data[s.rand.IntN(len(p.Data))] ^= 1 << s.rand.IntN(8)
	return ps
}

// open opens the disk of a host as production opens a store. A damaged disk is refused, and an
// operator replaces it by an empty one.
func (h *host) open() {
	bad := h.disk.damaged()
	if bad != h.bent {
		h.s.fail("%s opens its disk: damaged %v, want %v", h.id, bad, h.bent)
	}
	if bad {
		h.disk = newDisk(h.s.o.Cluster.Shards)
		h.bent = false
	}
}

// backup is a copy of a disk, made while the member was down.
type backup struct {
	disk      disk
	inc, boot uint64
}

// maxBackups is how many backups are kept for each member.
const maxBackups = 4

func (h *host) backUp() {
	if !h.s.o.Cluster.Durable || h.s.o.Disk.Older == 0 || h.inc == 0 {
		return
	}
	h.older = append(h.older, backup{h.disk.clone(), h.inc, h.boot})
	h.older = h.older[max(0, len(h.older)-maxBackups):]
}

// putBack restores a member's disk from a backup taken before an earlier start. The Raft log has
// recorded the latest start, so it will reject the next registration. Until then, the member must
// not count toward any quorum.
func (h *host) putBack() {
	b := h.older[h.s.rand.IntN(len(h.older))]
	h.disk = b.disk.clone()
	h.inc = b.inc
	h.boot = b.boot
	h.stale = true
	h.must = h.s.checks.answeredStamps()
	h.s.fault("put-back")
	h.s.trace.add(h.s.now, "%s has its disk of start %d of incarnation %x again", h.id, h.boot, h.inc)
}

func compareKeys(a, b protocol.Key) int {
	if c := strings.Compare(a.Type, b.Type); c != 0 {
		return c
	}
	return strings.Compare(a.Name, b.Name)
}

// mark returns the epoch in the internal record with the given name, for the shard of key
// k.
func (d *disk) mark(name string, k protocol.Key) protocol.Epoch {
	return d.records[core.MarkOf(protocol.Key{Type: protocol.MarkType, Name: name}, protocol.ShardOf(k, d.shards))].Meta.Promised
}

// floored reports whether the disk has an epoch floor, which is a promise for all keys of a shard.
func (d *disk) floored() bool {
	for k := range d.records {
		if k.Type == protocol.MarkType && strings.HasPrefix(k.Name, "floor") {
			return true
		}
	}
	return false
}

// promise returns the effective promised epoch of key k on this disk. Keys without a record use
// the single promise that their shard keeps for garbage-collected keys. The shard's floor is a
// lower bound.
func (d *disk) promise(k protocol.Key) protocol.Epoch {
	e := d.records[k].Meta.Promised
	if _, ok := d.records[k]; !ok {
		e = d.mark("forgotten", k)
	}
	if f := d.mark("floor", k); e.Less(f) {
		return f
	}
	return e
}

// put applies one change of a copy and returns the copy before and after the change.
func (d *disk) put(p *protocol.Put) (before, after protocol.StoredCopy) {
	before = d.records[p.Key]
	if !p.After.Exists {
		delete(d.records, p.Key)
		return before, protocol.StoredCopy{Key: p.Key}
	}
	var pages []protocol.Page
	if !p.Full {
		pages = before.Pages
	}
	if len(p.Pages)+len(p.Removed) > 0 { // copy on write: backups share the old slice
		pages = append(make([]protocol.Page, 0, len(pages)+len(p.Pages)), pages...)
	}
	find := func(name string) (int, bool) {
		return sort.Find(len(pages), func(i int) int { return strings.Compare(name, pages[i].Name) })
	}
	for _, name := range p.Removed {
		if i, ok := find(name); ok {
			pages = slices.Delete(pages, i, i+1)
		}
	}
	for _, pg := range p.Pages {
		if i, ok := find(pg.Name); ok {
			pages[i] = pg
		} else {
			pages = slices.Insert(pages, i, pg)
		}
	}
	after = protocol.StoredCopy{Key: p.Key, Meta: p.Meta, Pages: pages}
	d.records[p.Key] = after
	return before, after
}

// origin is the view of a core when it emitted a Persist. The checks use it instead of the core,
// which may have a later placement by the time that the disk has synced.
type origin struct {
	placement *protocol.Placement
	drops     map[protocol.Key]core.Explanation // for each copy that the Persist removes
}

// originOf returns the origin of p, which the core of the given shard has just emitted.
func (h *host) originOf(shard int, p *core.Persist) origin {
	o := origin{h.cores[shard].Placement(), map[protocol.Key]core.Explanation{}}
	for i := range p.Puts {
		if put := &p.Puts[i]; !put.After.Exists {
			o.drops[put.Key] = h.cores[shard].Explain(put.Key)
		}
	}
	return o
}

// persist applies a Persist effect to the disk, and checks each change of a copy.
func (h *host) persist(p *core.Persist) {
	by := h.by[p]
	delete(h.by, p)
	if p.Placement != nil && h.joint.Passes(p) {
		h.s.checks.placement(h, p.Placement)
		h.disk.placement = p.Placement
	}
	h.storage.write(p.Puts)
	for i := range p.Puts {
		before, after := h.disk.put(&p.Puts[i])
		h.s.checks.put(h, &p.Puts[i], by, before, after)
	}
}

// runEarlyEffects executes those effects in h.out[n:] that need not wait for the disk (core.Early).
func (h *host) runEarlyEffects(n int) {
	if !h.s.o.Cluster.Durable {
		return
	}
	early := slices.Clone(h.out[n:])
	early = slices.DeleteFunc(early, func(e core.Effect) bool { return !core.Early(e) })
	h.out = slices.DeleteFunc(h.out, core.Early)
	h.doAll(early)
}

// drain executes the pending effects in order. Those before the first Persist run immediately, and
// the others after the disk has synced. Effects that accumulate during a sync form the next batch
// (group commit).
func (h *host) drain() {
	if h.syncing {
		return
	}
	batch := h.out
	h.out = nil
	first := slices.IndexFunc(batch, isPersist)
	if !h.s.o.Cluster.Durable || first < 0 {
		h.doAll(batch)
		return
	}
	h.syncing = true
	h.doAll(batch[:first])
	h.syncing = h.up()
	if !h.syncing {
		return
	}
	batch = batch[first:]
	h.unsynced = batch
	d := h.s.between(h.s.o.Disk.Fsync/4, h.s.o.Disk.Fsync)
	d = max(d, timeLeft(h.s.now, h.stalled))
	h.synced = h.s.now.Add(d)
	h.torn(d)
	run := h.run
	h.s.after(d, func() {
		if h.run != run || !h.up() {
			return
		}
		h.syncing = false
		h.unsynced = nil
		h.doAll(batch)
		h.drain()
	})
}

func isPersist(e core.Effect) bool { _, ok := e.(*core.Persist); return ok }

// torn may crash the member during the current sync, which takes d. The probability grows with the
// number of changes, because large syncs are rare.
func (h *host) torn(d time.Duration) {
	n := 0
	for _, e := range h.unsynced {
		if p, ok := e.(*core.Persist); ok {
			n += len(p.Puts)
		}
	}
	if s := h.s; !s.calm && s.chance(s.o.Disk.Torn*float64(min(n, 8))) {
		h.later(s.between(0, d), func() {
			if !s.calm {
				s.inject.crashFor(h, false, s.inject.backAfter)
			}
		})
	}
}

// tear decides which unsynced changes survive a crash, and persists them. A
// store persists all of them or none (store.Store). The core requires only that earlier changes
// become durable before later ones, so with Disk.Pieces any prefix may survive.
func (h *host) tear() {
	var puts []*core.Persist // with one change each
	for _, e := range h.unsynced {
		p, ok := e.(*core.Persist)
		if !ok {
			continue
		}
		if p.Placement != nil {
			puts = append(puts, h.part(p, &core.Persist{Placement: p.Placement}))
		}
		for i := range p.Puts {
			puts = append(puts, h.part(p, &core.Persist{Puts: p.Puts[i : i+1]}))
		}
	}
	if len(puts) == 0 {
		return
	}
	n := len(puts) * h.s.rand.IntN(2)
	if h.s.o.Disk.Pieces {
		n = h.s.rand.IntN(len(puts) + 1)
	}
	h.s.fault("unsynced")
	if n > 0 && n < len(puts) {
		h.s.fault("torn")
	}
	h.s.trace.add(h.s.now, "the disk of %s has %d of %d changes", h.id, n, len(puts))
	for _, p := range puts[:n] {
		h.persist(p)
	}
}

// part records that p, which was split off from the Persist of, was created under the same
// placement. It returns p.
func (h *host) part(of, p *core.Persist) *core.Persist {
	h.by[p] = h.by[of]
	return p
}

// doAll makes the Persists of a batch durable, and then executes the other effects. Each outgoing
// message is checked against the disk as of its position in the batch, because a later Persist may
// drop the copy that it refers to.
func (h *host) doAll(batch []core.Effect) {
	for _, e := range batch {
		switch e := e.(type) {
		case *core.Persist:
			h.persist(e)
		case *core.Send:
			h.s.checks.sent(h, e.Msg)
		}
	}
	run := h.run
	for _, e := range batch {
		if h.run == run { // an earlier effect may have ended the process
			h.do(e)
		}
	}
}
