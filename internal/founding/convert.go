package founding

import (
	"errors"
	"hash/crc32"
	"math"
	"slices"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/snapshot"
)

// converter makes the pages that the restore of a key into an empty cluster would store.
type converter struct {
	stamp     protocol.Stamp
	now       due.Wall
	cluster   int
	indexSets map[string]renamedSet // by type; only of those whose entries are kept
	schemas   map[string]int        // the highest version that a type may have; without one, any
}

// renamedSet has the marks of a wholly indexed key in the saved cluster, and in the new one.
type renamedSet struct{ saved, founded protocol.IndexSet }

func newConverter(p *membership.Placement, plan *membership.FoundingPlan, h snapshot.Head) *converter {
	// No owner has an epoch of version 0. The number keeps the stamps of two clusters from one snapshot apart.
	epoch := protocol.Epoch{Number: uint64(crc32.ChecksumIEEE([]byte(p.ClusterID))), Member: "snapshot"}
	c := &converter{stamp: protocol.Stamp{Epoch: epoch, Seq: 1}, now: due.Wall(plan.At), cluster: p.Cluster(),
		indexSets: map[string]renamedSet{}}
	for _, typ := range plan.Indexed {
		c.indexSets[typ] = renamedSet{saved: h.Indexes[typ], founded: inFirstBuilds(h.Indexes[typ])}
	}
	return c
}

// inFirstBuilds removes the numbers of builds from marks, because a new cluster begins to count again.
func inFirstBuilds(set protocol.IndexSet) protocol.IndexSet {
	marks := strings.Split(string(set), "/")
	for i, mark := range marks {
		if name, _, _ := strings.Cut(mark, membership.MarkSeparator); name != "" {
			marks[i] = name
		}
	}
	return protocol.IndexSet(strings.Join(marks, "/"))
}

// keepsEntries reports whether a saved key keeps its index pages, and returns its new marks.
func (c *converter) keepsEntries(k snapshot.Key) (protocol.IndexSet, bool) {
	set, isKept := c.indexSets[k.Type]
	if isKept {
		_, isKept = k.Pages[string(set.saved)]
	}
	return set.founded, isKept
}

// convertKey returns the sorted pages of any key but a segment.
func (c *converter) convertKey(saved snapshot.Key) ([]protocol.Page, error) {
	k := protocol.Key{Type: saved.Type, Name: saved.Key}
	pages := make([]protocol.Page, 0, len(saved.Pages))
	var entries []protocol.Page
	set, keepsEntries := c.keepsEntries(saved)
	for name, data := range saved.Pages {
		switch {
		case !kinds.IsIndexPage(name):
			pages = append(pages, protocol.Page{Name: name, Data: data})
		case keepsEntries && strings.HasPrefix(name, protocol.TermPrefix):
			entries = append(entries, protocol.Page{Name: name, Data: data})
		}
	}
	sortPages(pages)
	// A restore stores the pages of the application as they are.
	if all := protocol.NewPages(pages); !all.IsPlain() || logs.MayHaveSegments(k, all) {
		changes, err := c.restore(k, pages)
		if err != nil {
			return nil, err
		}
		pages = pagesOf(changes)
	}
	if keepsEntries {
		pages = append(append(pages, entries...), protocol.Page{Name: string(set)})
		sortPages(pages)
	}
	return pages, nil
}

// restore returns the changes that host.Host makes to an empty key. No feed is told, because the snapshot has the
// feeds too.
func (c *converter) restore(k protocol.Key, pages []protocol.Page) ([]protocol.Change, error) {
	e := c.execute(k)
	r := kinds.RestoreTo(e, pages, kinds.RestoreOptions{}, c.now)
	r.MaxSchema = math.MaxInt
	if version, isLimited := c.schemas[k.Type]; isLimited {
		r.MaxSchema = version
	}
	x := r.Run()
	if x.AppCode != 0 {
		return nil, errors.New(x.Text)
	}
	changes, sent := logs.Maintain(e, x.Changes, func() due.Wall { return c.now })
	if len(sent) > 0 {
		changes = messages.AppendSent(e, messages.Env{Now: c.now}, changes, sent)
	}
	return changes, nil
}

// convertSegment returns the sorted pages of a segment, or none if its key does not list it.
func (c *converter) convertSegment(saved snapshot.Key, listings logs.Listings) ([]protocol.Page, error) {
	e := c.execute(protocol.Key{Type: saved.Type, Name: saved.Key})
	e.Body = kinds.AppendRestore(nil, saved.Pages, kinds.RestoreOptions{})
	x, err := logs.RunSegment(e, nil, listings)
	return pagesOf(x.Changes), err
}

func (c *converter) execute(k protocol.Key) *protocol.Execute {
	return &protocol.Execute{Request: protocol.Request{Key: k, Method: protocol.RestoreMethod}, Seq: 1, First: true,
		Next: c.stamp, Cluster: c.cluster, Delivery: new(protocol.Delivery), MaxStateBytes: protocol.MaxStateBytes}
}

// pagesOf returns the sorted pages of an empty key after changes, of which only the first may delete the state.
func pagesOf(changes []protocol.Change) []protocol.Page {
	slices.SortStableFunc(changes, func(a, b protocol.Change) int { return strings.Compare(a.Name, b.Name) })
	pages := make([]protocol.Page, 0, len(changes))
	for i, ch := range changes {
		if isLast := i+1 == len(changes) || changes[i+1].Name != ch.Name; isLast && !ch.Delete {
			pages = append(pages, protocol.Page{Name: ch.Name, Data: ch.Data})
		}
	}
	return pages
}

func sortPages(pages []protocol.Page) {
	slices.SortFunc(pages, func(a, b protocol.Page) int { return strings.Compare(a.Name, b.Name) })
}
