package restore

import (
	"context"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/logs"
	"chainmail/internal/scan"
	"chainmail/internal/snapshot"
)

// redactErased removes from saved keys, in place, what they have of other keys that were erased since: the results
// in records, and the states in the events of feeds. An erased key itself refuses its restore.
//
// An erasure that begins after this call waits for the pause of the restore, and then finds what was written.
func (m Member) redactErased(ctx context.Context, keys []snapshot.Key) (err error) {
	p, marks := m.self.Coordinator.Placement(), map[string]map[string]dedup.Mark{}
	markOf := func(k protocol.Key) dedup.Mark {
		if marks[k.Type] == nil && err == nil {
			marks[k.Type], err = m.self.Scanner.Marks(ctx, k.Type)
		}
		return marks[k.Type][k.Name]
	}
	for _, saved := range keys {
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
