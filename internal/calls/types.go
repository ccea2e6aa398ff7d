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

// elsewhere is called when a key's owner lacks a method, and returns the members that have it. The
// result is empty if all members have the method, or if none has, which means that the call is
// wrong.
func (x *Caller) elsewhere(typ, method string) []string {
	p := x.Placement()
	ids := p.Knowing(typ, method)
	if len(ids) == 0 && x.has(typ, method) {
		return []string{x.Self} // this member has just started, and the placement lacks its types
	}
	if !slices.ContainsFunc(p.Members, func(m membership.Member) bool { return !slices.Contains(ids, m.ID) }) {
		return nil
	}
	return ids
}

// has reports whether this binary has registered the method for the actor type.
func (x *Caller) has(typ, method string) bool {
	return slices.ContainsFunc(x.Types, func(t actor.Registered) bool {
		return actor.NameOf(t) == typ && slices.Contains(actor.AllMethods(t), method)
	})
}
