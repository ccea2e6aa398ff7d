package simtest

import (
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"chainmail/engine/core"
	"chainmail/engine/store"
)

// files runs the production store, with its WAL and checkpoints, alongside the simulated disk. If
// Disk.WAL is set, every sync and crash of the member is applied to it too. After a restart, its
// content must equal that of the simulated disk.
type files struct {
	dir   string
	store *store.Simulated // nil while the member is down

	// Changes applied to the simulated disk since the last WAL record:
	puts      []core.Put
	placement *core.Placement
}

// openFiles opens the store of a member that starts. A disk that was replaced gets new files.
func (h *host) openFiles() {
	if h.s.o.Disk.WAL == 0 || !h.s.o.Cluster.Durable {
		return
	}
	f, d := &h.files, &h.disk
	var err error
	if !d.inFiles {
		h.removeFiles()
		if f.dir, err = os.MkdirTemp("", "simtest"); !h.filesWork(err) {
			return
		}
	}
	var saved *core.Saved
	f.store, saved, err = store.OpenSimulated(filepath.Join(f.dir, "copies.db"), h.s.o.Disk.WAL, rand.New(rand.NewPCG(h.s.o.Seed, h.s.seq)))
	if !h.filesWork(err) {
		return
	}
	if d.inFiles {
		h.compareFiles(saved)
		return
	}
	d.inFiles = true
	for _, k := range slices.SortedFunc(maps.Keys(d.records), compareKeys) {
		f.add(core.Put{Key: k, Meta: d.records[k].Meta, Full: true, Pages: d.records[k].Pages})
	}
	f.placement = d.placement
	h.syncFiles()
}

// compareFiles checks that the data recovered from the store equals that of the simulated disk.
func (h *host) compareFiles(saved *core.Saved) {
	h.s.reach("wal-read")
	all := saved.All()
	slices.SortFunc(all, func(a, b core.StoredCopy) int { return compareKeys(a.Key, b.Key) })
	for _, has := range all {
		if want := h.disk.records[has.Key]; has.Meta != want.Meta || digest(has.Pages) != digest(want.Pages) {
			h.s.fail("the files of %s hold %s of %s with %d pages, want %s with %d",
				h.id, has.Meta, has.Key, len(has.Pages), want.Meta, len(want.Pages))
		}
	}
	if len(all) != len(h.disk.records) {
		h.s.fail("the files of %s hold %d copies, want %d", h.id, len(all), len(h.disk.records))
	}
	if has, want := revisionOf(saved.Placement), revisionOf(h.disk.placement); has != want {
		h.s.fail("the files of %s hold revision %d of the placement, want %d", h.id, has, want)
	}
}

func revisionOf(v *core.Placement) uint64 {
	if v == nil {
		return 0
	}
	return v.Revision
}

func (f *files) add(p core.Put) {
	if f.store != nil {
		f.puts = append(f.puts, p)
	}
}

// syncFiles writes the pending changes to the store as one WAL record.
func (h *host) syncFiles() {
	f := &h.files
	if f.store != nil && (len(f.puts) > 0 || f.placement != nil) {
		h.filesWork(f.store.Apply(f.puts, f.placement))
	}
	f.puts, f.placement = f.puts[:0], nil
}

// crashFiles simulates a power failure while the store is writing lost, the changes that did not
// reach the simulated disk.
func (h *host) crashFiles(lost []*core.Persist) {
	if h.files.store == nil {
		return
	}
	h.syncFiles()
	var unfinished []core.Put
	for _, p := range lost {
		unfinished = append(unfinished, p.Puts...)
	}
	if len(unfinished) > 0 {
		h.s.fault("torn-record")
	}
	h.filesWork(h.files.store.Crash(unfinished))
	h.files.store = nil
}

func (h *host) removeFiles() {
	if h.files.store != nil {
		h.files.store.Close()
	}
	os.RemoveAll(h.files.dir)
	h.files = files{}
}

// filesWork reports whether err is nil, and fails the run otherwise. It strips the temporary
// directory from the message to keep the trace deterministic.
func (h *host) filesWork(err error) bool {
	if err != nil {
		h.s.fail("the files of %s: %s", h.id, strings.ReplaceAll(err.Error(), h.files.dir, ""))
	}
	return err == nil
}
