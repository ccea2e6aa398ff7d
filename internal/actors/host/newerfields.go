package host

import (
	"slices"

	"chainmail/engine/protocol"
)

// checkNewerFields returns an error if a write would lose a set field that a later program in the cluster
// has added to the elements of a slice. All other unknown fields are preserved; see codec.Merger.
func (i *instance) checkNewerFields(e *protocol.Execute, changes []protocol.Change) error {
	if !i.h.placement().HasLaterStateFields(i.h.cfg.Caller.Self, i.d.Name) {
		return nil
	}
	for _, ch := range changes {
		old, wasStored := e.State.Data(ch.Name)
		at := slices.IndexFunc(i.d.plan, func(f field) bool { return f.has(ch.Name) })
		if ch.Delete || !wasStored || at < 0 || i.d.plan[at].merger == nil {
			continue
		}
		f := &i.d.plan[at]
		if path := f.page.DroppedField(f.merger, old, ch.Data); path != "" {
			return protocol.Errorf(protocol.AppUnavailable, "%s would lose the field %.128q of an element in %s, which "+
				"this member's program lacks; try again when all members have the field", i.key, path, f.name)
		}
	}
	return nil
}
