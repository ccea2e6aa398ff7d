package scan

import (
	"context"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/raw"
	"chainmail/internal/upgrade"
)

// Marks returns the marks of the erased keys of a type, by the names of these keys. Like List, it fails rather
// than return an incomplete result.
func (r *Scanner) Marks(ctx context.Context, typ string) (map[string]dedup.Mark, error) {
	marks := map[string]dedup.Mark{}
	if r.Log.Placement().Cluster() < upgrade.ErasureMarks { // there are none, and members may lack the index
		return marks, nil
	}
	for q := (raw.ListQuery{Type: typ, Limit: calls.MaxListItems, Backup: true}); ; {
		page, err := r.list(ctx, listQuery{ListQuery: q, index: protocol.Erased})
		for _, x := range page.Items {
			marks[x.Key] = x.Pages[protocol.ErasedPage]
			q.After = x.Key
		}
		if err != nil || !page.More {
			return marks, err
		}
	}
}
