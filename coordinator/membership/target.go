package membership

import (
	"cmp"
	"slices"

	"chainmail/ring"
)

// Resolve returns c with the Add and Remove that lead to c.Members, and without the replica counts
// and weights that already apply or are planned. It returns c itself if c.Members is nil.
func Resolve(p *Placement, c ChangeCommand) (ChangeCommand, Result) {
	switch {
	case c.Members == nil:
		return c, Result{}
	case len(c.Members) == 0:
		return c, invalid("the set of members is empty; name all members that the ring should have")
	case len(c.Add)+len(c.Remove) > 0:
		return c, invalid("the change names the whole set of members, and also members to add or remove; " +
			"use only one form")
	}
	wanted := p.Wanted()
	for i, id := range c.Members {
		if slices.Contains(c.Members[:i], id) {
			return c, invalid("the set of members names %s twice", id)
		}
		// A substitute is in the target but not wanted. Adding it cancels its pending removal.
		if !In(p.Target, id) || !slices.Contains(wanted, id) {
			c.Add = append(c.Add, id)
		}
	}
	// Members that are away are removed too. Otherwise they would join again when they return.
	for _, id := range slices.Concat(wanted, idsOf(p.Members, isSubstitute), p.Founders) {
		if !slices.Contains(c.Members, id) {
			c.Remove = append(c.Remove, id)
		}
	}
	// A set may be submitted again, so a count that is planned or applies already is no error.
	c.Replicas = slices.DeleteFunc(slices.Clone(c.Replicas), func(x Count) bool {
		if i := slices.IndexFunc(p.Counts, func(o Count) bool { return o.Type == x.Type }); i >= 0 {
			return p.Counts[i] == x
		}
		_, isRegistered := p.Replicas[x.Type]
		return isRegistered && p.Count(x.Type) == x.Replicas
	})
	c.Weights = slices.DeleteFunc(slices.Clone(c.Weights), func(w Weight) bool { return slices.Contains(c.Members, w.Member) && p.hasWeight(w) })
	c.Retarget = c.Retarget && p.Running != nil // a repetition may come after the change has ended
	return c, Result{}
}

// IsEmpty reports whether a resolved change adds no member, removes none, and sets no count or weight.
func (c ChangeCommand) IsEmpty() bool {
	return len(c.Add)+len(c.Remove)+len(c.Replicas)+len(c.Weights) == 0
}

// events returns what a change means to the members that it adds, and to those that it removes.
func (c ChangeCommand) events() (add, remove Event) {
	switch {
	case c.Automatic:
		return EventAutoAdd, EventAutoRemove
	case c.UntilRestart:
		return EventAdd, EventShutdown
	}
	return EventAdd, EventRemove
}

// targetOf returns the member set that a change leads to. It rejects a change that names members
// that cannot be added or removed.
func targetOf(p *Placement, c ChangeCommand) ([]ring.Member, Result) {
	// A change that names nothing still has work if it moves the keys of a kept member that is back.
	releasesKeys := c.Release && p.Releasable()
	if c.IsEmpty() && c.Members == nil && !releasesKeys {
		return nil, invalid("the change is empty; name members to add or remove, a weight, or a replica count")
	}
	c, r := withFounders(p, c)
	if r.Code != CodeOK {
		return nil, r
	}
	out := slices.Clone(p.Target) // not Base, because a retarget inherits the unfinished work
	for n, id := range c.Remove {
		if slices.Contains(c.Remove[:n], id) {
			return nil, invalid("member %s cannot be removed: the change names it twice", id)
		}
		if _, known := p.Record(id); !known {
			return nil, reject(CodeUnknownMember, "no member %s", id)
		}
		out = slices.DeleteFunc(out, func(m ring.Member) bool { return m.ID == id })
	}
	for i, id := range c.Add {
		m, ok := p.Record(id)
		switch {
		case m.State == Left: // final for its incarnation
			return nil, reject(CodeNotReady, "member %s has left; start it again first", id)
		case m.Cause == CauseShutdown && c.Members != nil: // repeating a set must not abort a restart
			return nil, reject(CodeNotReady, "member %s leaves until its next start; start it again first", id)
		case !ok:
			return nil, Result{Code: CodeNotReady, Text: "no member " + id + " has joined; " +
				"start its agent with --join ADDR, or if it runs: cluster join ADDR --http-addr ITS_HTTP_ADDR"}
		case slices.Contains(c.Remove, id) || slices.Contains(c.Add[:i], id):
			return nil, invalid("member %s cannot be added: the change names it twice", id)
		case In(out, id):
			continue // adding a member of the target again is not an error
		case m.Incarnation == 0: // its store was declared lost
			return nil, reject(CodeNotReady, "member %s has not registered yet; start it first", id)
		}
		out = append(out, ring.Member{ID: m.ID, Zone: m.Zone, Weight: m.Weight})
	}
	if len(out) == 0 {
		return nil, invalid("the change would remove every member; at least one must stay")
	}
	if len(c.Remove) > 0 && p.possibleVoters(out) == 0 {
		return nil, invalid("the change would leave Raft without voters, "+
			"because all of %s have the setting non_voter; "+
			"keep or add a member without it", SetString(out))
	}
	slices.SortFunc(out, func(a, b ring.Member) int { return cmp.Compare(a.ID, b.ID) })
	if r := p.setWeights(out, c.Weights); r.Code != CodeOK {
		return nil, r
	}
	p.assignTokens(out, c)
	return out, Result{}
}

// possibleVoters returns how many members of a set do not have the setting non_voter.
func (p *Placement) possibleVoters(set []ring.Member) int {
	return len(idsOf(p.Members, func(m Member) bool { return In(set, m.ID) && !m.NonVoter }))
}

// withFounders adds the founders (the initial voters) to the cluster's first change, whoever
// submits it. Without them, the first ring would store too few copies of each key. To leave out a
// founder that never starts, the change must list it in Remove.
func withFounders(p *Placement, c ChangeCommand) (ChangeCommand, Result) {
	if len(p.Founders) == 0 {
		return c, Result{}
	}
	add := slices.Clone(c.Add)
	for _, id := range p.Founders {
		if slices.Contains(c.Remove, id) || slices.Contains(add, id) {
			continue
		}
		if _, registered := p.Member(id); !registered {
			return c, reject(CodeNotReady, "the first ring waits for member %s to register; "+
				"start it, or leave it out with a change that removes it", id)
		}
		add = append(add, id)
	}
	c.Add = add
	c.Remove = difference(c.Remove, p.Founders)
	return c, Result{}
}
