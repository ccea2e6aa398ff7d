package host

import (
	"slices"

	"chainmail/coordinator/membership"
)

// This file tells a run of a workflow about the programs of the other members.

// StartNumber returns the membership.Member.Start of this member.
func (t *Turn) StartNumber() uint64 {
	self, _ := t.i.h.placement().Member(t.Member())
	return self.Start
}

// IsStartOfOther reports whether a StartNumber is the latest of another member, which then still has
// the same program.
func (t *Turn) IsStartOfOther(start uint64) bool {
	return start != 0 && slices.ContainsFunc(t.otherMembers(), func(m membership.Member) bool { return m.Start == start })
}

// OthersHaveField reports whether another member has registered a field that this one lacks, and whose
// name ends the path. It looks at all types that both have, because a value may have come from any.
func (t *Turn) OthersHaveField(path string) bool {
	name := membership.Field{Path: path}.Name()
	p := t.i.h.placement()
	self, _ := p.Member(t.Member())
	own, _ := p.TypesOf(self)
	for _, m := range t.otherMembers() {
		types, _ := p.TypesOf(m)
		for _, theirs := range types {
			i := slices.IndexFunc(own, func(mine membership.Type) bool { return mine.Name == theirs.Name })
			isMissing := func(f membership.Field) bool {
				return f.Name() == name && !slices.Contains(own[i].Fields, f)
			}
			if i >= 0 && slices.ContainsFunc(theirs.Fields, isMissing) {
				return true
			}
		}
	}
	return false
}

// otherMembers leaves out a standby that is down, because it may never return.
func (t *Turn) otherMembers() []membership.Member {
	p := t.i.h.placement()
	return slices.DeleteFunc(slices.Clone(p.Members), func(m membership.Member) bool {
		return m.ID == t.Member() || m.Down && !p.Places(m.ID)
	})
}
