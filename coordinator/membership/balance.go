package membership

import (
	"cmp"
	"slices"

	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// Balance is a round of the leader's balancer; see package balance.
type Balance struct {
	Revision uint64       `json:",omitempty" since:"5"` // Steering.Revision for which it was planned
	Moves    []Preference `json:",omitempty" since:"5"` // each has a Why
	Reserved []string     `json:",omitempty" since:"5"` // replaces Steering.Reserved
}

// maxLeaderPreferences is how many of the leader's preferences a placement keeps. The oldest are dropped.
const maxLeaderPreferences = 256

func isLeaders(x Preference) bool { return x.Why != "" }

// IsNamed reports whether an operator has named the owner of the key with token t.
func (p *Placement) IsNamed(t ring.Token) bool {
	i, found := p.Steering.Find(t)
	return found && !isLeaders(p.Steering.Preferences[i])
}

// PossibleOwners returns the replicas that would own the key with token t now, if they were preferred.
func (p *Placement) PossibleOwners(t ring.Token, typ string) []string {
	layout, err := p.Layout()
	if err != nil || !p.wasRegistered(typ) || p.Count(typ) == Pinned {
		return nil
	}
	set := layout.Replicas(t, p.Count(typ))
	return slices.DeleteFunc(slices.Clone(set), func(id string) bool { return p.Owner(typ, p.Steering.Order(set, id)) != id })
}

// MayBalance reports whether the leader may move keys now.
func (p *Placement) MayBalance() bool {
	return p.Cluster() >= upgrade.Steering && p.Running == nil && !p.Steering.IsManual && len(p.Base) > 1
}

func (p *draft) balance(c Balance) Result {
	// Whatever an operator has done since the leader planned, comes first.
	overrules := slices.ContainsFunc(c.Moves, func(x Preference) bool { return p.IsNamed(x.Token) || !isLeaders(x) })
	if !p.MayBalance() || c.Revision != p.Steering.Revision || overrules {
		return reject(CodeStale, "the moves were planned for another placement")
	}
	s := &p.Steering
	s.Reserved = nilIfEmpty(slices.Clone(c.Reserved))
	s.Preferences = slices.Clone(s.Preferences)
	for _, x := range c.Moves {
		x.Revision = p.Revision + 1
		if i, exists := s.Find(x.Token); exists {
			s.Preferences[i] = x
		} else {
			s.Preferences = slices.Insert(s.Preferences, i, x)
		}
	}
	own := slices.DeleteFunc(slices.Clone(s.Preferences), func(x Preference) bool { return !isLeaders(x) })
	slices.SortStableFunc(own, func(a, b Preference) int { return cmp.Compare(a.Revision, b.Revision) })
	s.Preferences = nilIfEmpty(difference(s.Preferences, own[:max(len(own)-maxLeaderPreferences, 0)]))
	return Result{}
}

func (p *draft) enableBalancer() Result {
	if !p.Steering.IsManual {
		return Result{Code: CodeUnchanged}
	}
	p.Steering.IsManual = false
	return Result{}
}

// disableBalancer also undoes the leader's moves. Nobody would end them when their keys have cooled.
func (p *draft) disableBalancer() Result {
	s := &p.Steering
	if s.IsManual {
		return Result{Code: CodeUnchanged}
	}
	s.IsManual = true
	s.Reserved = nil
	s.Preferences = nilIfEmpty(slices.DeleteFunc(slices.Clone(s.Preferences), isLeaders))
	return Result{}
}
