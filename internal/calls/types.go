package calls

import (
	"slices"

	"chainmail/actor"
	"chainmail/coordinator/membership"
)

func (x *Caller) pinnedType(typ string) bool {
	for _, t := range x.Types {
		if actor.NameOf(t) == typ {
			return actor.SettingsOf(t).Pinned
		}
	}
	return false
}

// Known reports whether any member can run an actor type.
func (x *Caller) Known(typ string) bool {
	return x.Knows(typ) || len(x.Placement().Knowing(typ, "")) > 0
}

// elsewhere returns the members that have a method which the owner of a key does not have. It
// returns nil if no member lacks the method. If no member has it, the result is empty, because the
// call is wrong.
func (x *Caller) elsewhere(typ, method string) []string {
	p := x.Placement()
	ids := p.Knowing(typ, method)
	if len(ids) == 0 && x.has(typ, method) {
		return []string{x.Self} // it has just started, and the log does not list its types yet
	}
	if !slices.ContainsFunc(p.Members, func(m membership.Member) bool { return !slices.Contains(ids, m.ID) }) {
		return nil
	}
	return ids
}

// has reports whether this program has a method of an actor type.
func (x *Caller) has(typ, method string) bool {
	return slices.ContainsFunc(x.Types, func(t actor.Registered) bool {
		return actor.NameOf(t) == typ && slices.Contains(actor.AllMethods(t), method)
	})
}
