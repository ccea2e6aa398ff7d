package membership

import (
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/ring"
)

// The leader changes the ring by itself for two reasons: to go on without dead members, and to
// return to the ring that operators have asked for (Wanted) when they are back. The functions in
// this file compute those changes. None of them touches a paused change.
//
// The callback isDead reports whether the leader should stop waiting for a member that is down.

// Rollback returns a change that drops a part of the running one: the removal of members that are
// back, or else the joins of dead members. It takes no member off the ring, so it accepts all
// warnings, except that of pinned keys.
func Rollback(p *Placement, isDead func(Member) bool) (ChangeCommand, bool) {
	if p.Running == nil || p.Running.Paused {
		return ChangeCommand{}, false
	}
	back := idsOf(p.Members, func(m Member) bool { return m.State == Leaving && hasReturned(m) })
	dead := idsOf(p.Members, func(m Member) bool { return m.State == Joining && m.Down && isDead(m) })
	var c ChangeCommand
	switch {
	case len(back) > 0:
		c = automatic(p, back, nil, strings.Join(back, ", ")+" came back")
	case len(dead) > 0:
		c = withoutDead(p, dead, len(dead), "died while joining")
	default:
		return c, false
	}
	c.Accept = WarningsExcept(admin.WarnPinned)
	return c, true
}

// Repairs returns the changes that move copies to heal the cluster, in order of priority. The
// caller submits the first one that passes all Checks.
func Repairs(p *Placement, isDead func(Member) bool) (out []ChangeCommand) {
	if p.Running != nil && p.Running.Paused {
		return nil
	}
	if back := idsOf(p.Members, hasReturned); len(back) > 0 && p.Running == nil {
		why := strings.Join(back, ", ") + " came back"
		// A member inherits the tokens of its substitute only if one change names both.
		both := automatic(p, back, spareSubstitutes(p, ChangeCommand{Remove: back}), why)
		if _, steps, _ := Preview(p, both); Inheritances(steps) != nil {
			out = append(out, both)
		}
		out = append(out, automatic(p, back, nil, why))
	}
	// Dead members leave together, because each would gain ranges from the others.
	dead := idsOf(p.Members, func(m Member) bool { return m.State == Active && m.Down && isDead(m) })
	if len(dead) > 0 && !p.RemovalsSuspended {
		shortage := MaxReplicas(p) - (len(p.Target) - len(dead))
		out = append(out, withoutDead(p, dead, shortage, "stayed down for too long"))
	}
	if leave := spareSubstitutes(p, ChangeCommand{}); len(leave) > 0 && p.Running == nil {
		why := "the removal of " + strings.Join(leave, ", ") + " was requested earlier"
		c := automatic(p, nil, leave, why)
		if p.isWanted(excluding(p.Target, leave)) { // an operator has accepted the warnings of this ring
			c.Accept = append(c.Accept, admin.WarnReplicas, admin.WarnZones, admin.WarnVoters)
		}
		out = append(out, c)
	}
	return out
}

// IsExpired reports whether the leader should move a member to Left without a report from it.
func IsExpired(p *Placement, m Member, isDead func(Member) bool) bool {
	if !m.Down || !MayDepart(p, m.ID) {
		return false
	}
	if awaitsJoin(m) && slices.ContainsFunc(p.Members, isSubstitute) {
		// A substitute stays only while the member that it stands in for is listed; see Repairs.
		return false
	}
	// The steps of its removal have put every key of a draining member on a majority of the others.
	return m.State == Draining || m.State == Standby && !p.RemovalsSuspended && isDead(m)
}

// hasReturned reports whether a member that the leader has removed is up again.
func hasReturned(m Member) bool {
	return m.Cause == CauseDown && m.State != Left && !m.Down && m.Phase != Stopping
}

// isSubstitute reports whether a member was asked to leave, but stays in place of a dead one.
func isSubstitute(m Member) bool { return m.State == Active && m.Cause == CauseRequested }

// awaitsJoin reports whether a standby belongs on the ring, such as one that died while joining.
func awaitsJoin(m Member) bool { return m.State == Standby && m.Cause == CauseDown }

// spareSubstitutes returns the substitutes that may leave after c, because no dead member needs them.
// One stays for each member that awaits its join, from that member's zone if possible.
func spareSubstitutes(p *Placement, c ChangeCommand) []string {
	spare := difference(idsOf(p.Members, isSubstitute), slices.Concat(c.Add, c.Remove))
	awaited := difference(idsOf(p.Members, awaitsJoin), c.Remove)
	if len(awaited) == 0 {
		return spare
	}
	zoneOf := func(id string) string {
		m, _ := p.Member(id)
		return m.Zone
	}
	unmatched := 0
	for _, dead := range awaited {
		if i := slices.IndexFunc(spare, func(id string) bool { return zoneOf(id) == zoneOf(dead) }); i >= 0 {
			spare = slices.Delete(spare, i, i+1)
		} else {
			unmatched++
		}
	}
	// The ring is not yet the one that was asked for, so the last member of a zone stays too.
	filled := zonesOf(excluding(p.Target, slices.Concat(spare, c.Remove)))
	var leave []string
	for _, id := range spare {
		if slices.Contains(filled, zoneOf(id)) {
			leave = append(leave, id)
		} else {
			filled = append(filled, zoneOf(id))
		}
	}
	return leave[:max(min(len(leave), len(spare)-unmatched), 0)]
}

// freedSubstitutes returns the substitutes that leave after a change, because it removes members that
// they stand in for.
func freedSubstitutes(p *Placement, c ChangeCommand) []string {
	removesAwaited := slices.ContainsFunc(p.Members, func(m Member) bool { return awaitsJoin(m) && slices.Contains(c.Remove, m.ID) })
	if !removesAwaited {
		return nil
	}
	return spareSubstitutes(p, c)
}

// isWanted reports whether a sorted member set is exactly the one that operators have asked for.
func (p *Placement) isWanted(set []ring.Member) bool {
	return slices.EqualFunc(set, p.Wanted(), func(m ring.Member, id string) bool { return m.ID == id })
}

// idsOf returns the IDs of the members that meet a condition.
func idsOf(members []Member, matches func(Member) bool) (out []string) {
	for _, m := range members {
		if matches(m) {
			out = append(out, m.ID)
		}
	}
	return out
}

// withoutDead returns the change that removes dead members. Members that were about to leave stay as
// substitutes: one for each zone that would be empty otherwise, and more up to the given number. It
// prefers those that may vote, and then those that would leave last.
func withoutDead(p *Placement, dead []string, substitutes int, what string) ChangeCommand {
	mayStay := func(m Member) bool { return m.State == Leaving && m.Cause == CauseRequested && p.isAvailable(m.ID) }
	candidates := slices.Concat(
		idsOf(p.Members, func(m Member) bool { return mayStay(m) && m.NonVoter }),
		idsOf(p.Members, func(m Member) bool { return mayStay(m) && !m.NonVoter }))
	slices.Reverse(candidates)
	zones := zonesOf(p.Target)
	filled := zonesOf(excluding(p.Target, dead))
	var stay []string
	for _, id := range candidates {
		if m, _ := p.Member(id); slices.Contains(zones, m.Zone) && !slices.Contains(filled, m.Zone) {
			stay = append(stay, id)
			filled = append(filled, m.Zone)
		}
	}
	for _, id := range candidates {
		if len(stay) < substitutes && !slices.Contains(stay, id) {
			stay = append(stay, id)
		}
	}
	slices.Sort(stay)
	why := strings.Join(dead, ", ") + " " + what
	if len(stay) > 0 {
		why += "; keeping " + strings.Join(stay, ", ") + " instead"
	}
	return automatic(p, stay, dead, why)
}

// automatic returns a change of the leader. It accepts missing types, because an operator has
// accepted these members before, and a restart may be an upgrade that drops a type.
func automatic(p *Placement, add, remove []string, why string) ChangeCommand {
	return ChangeCommand{Add: add, Remove: remove, Why: why, Automatic: true,
		Retarget: p.Running != nil, Accept: []string{admin.WarnTypes}, ExpectVersion: p.Version}
}

// checkAutomatic rejects a change of the leader that does not fit the members' records. They may
// have changed while the leader ran its checks, without a new version.
func checkAutomatic(p *Placement, c ChangeCommand) Result {
	if !c.Automatic {
		return Result{}
	}
	if len(p.Base) == 0 {
		return invalid("the first ring cannot come from an automatic change")
	}
	for _, id := range c.Add {
		m, _ := p.Member(id)
		if _, isAllowed := after(m, EventAutoAdd); !isAllowed || m.Down {
			return reject(CodeStale, "member %s is not added automatically: it is %s, down %t",
				id, m.StateText(), m.Down)
		}
	}
	for _, id := range c.Remove {
		switch m, _ := p.Member(id); {
		case isSubstitute(m): // an operator has asked it to leave, so it may go although it is up
		case !m.Down:
			return reject(CodeStale, "member %s is not removed automatically: it is up", id)
		case m.State == Active && p.RemovalsSuspended:
			return reject(CodeStale, "member %s is not removed automatically: removals are suspended", id)
		}
	}
	if p.Running != nil && p.Running.Paused {
		return reject(CodeStale, "change %s is not replaced automatically: it is paused", p.Running.ID)
	}
	return Result{}
}

// Removals suspends or resumes the automatic removal of members that stay down. A removal that has
// begun continues. A member that dies while it joins is still dropped, because it blocks its change.
type Removals struct{ Suspend bool }

func (p *draft) controlRemovals(c Removals) Result {
	if p.RemovalsSuspended == c.Suspend {
		return Result{Code: CodeUnchanged}
	}
	p.RemovalsSuspended = c.Suspend
	return Result{}
}

// HeldBack is one of Repairs that the leader does not submit, because it fails a check. The zero
// value means that there is none.
type HeldBack struct {
	Add    []string `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
	Check  string   `json:"check,omitempty"` // name of the first check that fails
	Why    string   `json:"why,omitempty"`   // why it failed when it was first recorded
}

// String returns a sentence for operators, or "" for the zero value.
func (h HeldBack) String() string {
	switch {
	case h.Check == "":
		return ""
	case len(h.Remove) > 0:
		return "the removal of " + strings.Join(h.Remove, ", ") + " is held back: " + h.Why
	}
	return "the return of " + strings.Join(h.Add, ", ") + " to the ring is held back: " + h.Why
}

func (p *draft) holdBack(h HeldBack) Result {
	// Ignore the text. Its numbers change all the time, and each change would take a Raft entry.
	old := p.HeldBack
	if old.Check == h.Check && slices.Equal(old.Add, h.Add) && slices.Equal(old.Remove, h.Remove) {
		return Result{Code: CodeUnchanged}
	}
	p.HeldBack = h
	return Result{}
}
