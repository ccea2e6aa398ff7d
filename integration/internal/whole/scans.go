package whole

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	internalmember "chainmail/internal/member"
)

// compareScans returns an error unless a scan by token finds the same keys as a list, for each type.
func (w *world) compareScans(ctx context.Context) error {
	self := internalmember.Of(w.newest())
	types := []string{kinds.KV, kinds.Counter}
	for _, d := range self.Host.Types() {
		if d.CheckPortable() == nil {
			types = append(types, d.Name)
		}
	}
	p := self.Coordinator.Placement()
	hasDeadMember := slices.ContainsFunc(p.Members, func(m membership.Member) bool { return m.Down })
	for _, typ := range types {
		if hasDeadMember && p.Count(typ) < 3 { // some of its keys may have no majority
			continue
		}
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
