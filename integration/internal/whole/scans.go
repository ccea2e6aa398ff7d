package whole

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	internalmember "chainmail/internal/member"
)

// compareScans returns an error unless a scan by token finds the same keys as a list, for each type.
func (w *world) compareScans(ctx context.Context) error {
	self := internalmember.Of(w.newest())
	types := []string{kinds.KV, kinds.Counter}
	for _, d := range self.Host.Types() {
		if d.CheckPortable() == nil && d.Name != tills.Name() { // a dead member may have pinned keys
			types = append(types, d.Name)
		}
	}
	for _, typ := range types {
		want, listErr := sortedKeys(ctx, self, calls.ListQuery{Type: typ, Limit: calls.MaxListItems})
		got, scanErr := sortedKeys(ctx, self, calls.ListQuery{Type: typ, IsByToken: true})
		if err := errors.Join(listErr, scanErr); err != nil {
			return err
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("a scan of %s finds %.50q, and a list %.50q", typ, got, want)
		}
	}
	return nil
}

func sortedKeys(ctx context.Context, self *internalmember.Self, q calls.ListQuery) (keys []string, _ error) {
	for {
		page, err := self.Scan(ctx, q)
		q.After = ""
		q.FromToken = page.NextToken
		for _, item := range page.Items {
			keys = append(keys, item.Key)
			q.After = item.Key
		}
		if err != nil || !page.More {
			slices.Sort(keys)
			return keys, err
		}
	}
}
