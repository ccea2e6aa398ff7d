package restore

import (
	"context"
	"slices"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/logs"
	"chainmail/internal/scan"
)

// markCacheTTL is how long the marks of a restore take memory, whether it has ended or not.
const markCacheTTL = 5 * time.Minute

// MarkCache lets the batches of a restore share one listing of the marks of a type. The zero value is empty.
type MarkCache struct {
	listings sync.Map // by the ID of the pause and the type
}

// marks returns the marks of a type, as they were at some time during a pause. Without one, it lists them now.
func (m Member) marks(ctx context.Context, pause, typ string) (map[string]dedup.Mark, error) {
	id := [...]string{pause, typ}
	if cached, exists := m.Marks.listings.Load(id); exists {
		return cached.(map[string]dedup.Mark), nil
	}
	marks, err := m.self.Scanner.Marks(ctx, typ)
	if err == nil && pause != "" {
		m.Marks.listings.Store(id, marks)
		time.AfterFunc(markCacheTTL, func() { m.Marks.listings.Delete(id) })
	}
	return marks, err
}

// redactErased removes from saved keys, in place, what they have of other keys that were erased since: the results
// in records, and the states in the events of feeds. An erased key itself refuses its restore.
//
// An erasure that begins during the pause of the restore waits for its end, and then finds what was written.
func (m Member) redactErased(ctx context.Context, b Batch) (err error) {
	p, marks := m.self.Coordinator.Placement(), map[string]map[string]dedup.Mark{}
	markOf := func(k protocol.Key) dedup.Mark {
		if marks[k.Type] == nil && err == nil {
			marks[k.Type], err = m.marks(ctx, b.Pause, k.Type)
		}
		return marks[k.Type][k.Name]
	}
	for _, saved := range b.Keys {
		k := keyOf(saved)
		if k.Actor() != k {
			dedup.EraseSavedRecord(saved.Pages, markOf(k.Actor()))
			continue
		}
		sources := []string{p.SourceOf(k.Type)}
		if sources[0] == membership.KindNoSource || !logs.IsOfTopic(k, saved.Pages) {
			continue
		}
		if sources[0] == "" { // no program of this cluster has had the feed
			sources = scan.StoredTypes(p)
		}
		logs.RedactSavedEvents(k, saved.Pages, func(name string, state map[string][]byte) bool {
			return slices.ContainsFunc(sources, func(typ string) bool {
				return markOf(protocol.Key{Type: typ, Name: name}).Forbids(state[protocol.ErasedPage])
			})
		})
	}
	return err
}
