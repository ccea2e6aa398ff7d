package membership

import (
	"slices"
	"strings"
)

func (p *draft) declareLost(c DeclareLost) Result {
	if slices.ContainsFunc(p.Lost, c.matches) { // a retry
		return Result{Code: CodeUnchanged}
	}
	// A loss cannot be undone, so it applies only to the placement and the stores that the
	// operator has seen.
	if !p.fitsPlan(c.ExpectVersion) {
		return reject(CodeStale, "made for version %d, but the version is %d now; check again what is lost",
			c.ExpectVersion, p.Version)
	}
	if len(c.Bans) == 0 {
		return invalid("name the members and incarnations whose copies are lost")
	}
	for _, b := range c.Bans {
		switch m, ok := p.Member(b.Member); {
		case !ok:
			return Result{Code: CodeUnknownMember, Text: "no member " + b.Member}
		case m.Incarnation != b.Incarnation:
			return reject(CodeStale, "the copies of incarnation %x of member %s should be given up, "+
				"but %x is listed; "+
				"check again what is lost", b.Incarnation, b.Member, m.Incarnation)
		case !m.Down && !m.Refilling:
			return invalid("member %s is up and complete with incarnation %x: nothing of it is lost",
				b.Member, b.Incarnation)
		}
	}
	var rest []string // members of the active step that are down or refilling, and not named
	for _, m := range p.Members {
		named := m.GivenUp || slices.Contains(c.Bans, Ban{Member: m.ID, Incarnation: m.Incarnation})
		hasRanges := In(p.Base, m.ID) || In(p.Next, m.ID)
		if hasRanges && !p.isAvailable(m.ID) && !named {
			rest = append(rest, m.ID)
		}
	}
	// Keys are now filled from fewer sources than a quorum, so none of those may be missing.
	if len(rest) > 0 {
		return invalid("%s may hold the only copies that are left, and cannot be asked now; "+
			"wait until they are up and filled, or name them too",
			strings.Join(rest, ", "))
	}
	p.Version++
	p.Lost = append(slices.Clip(p.Lost), Loss{Version: p.Version, Bans: slices.Clone(c.Bans), By: c.By, Why: c.Why})
	for _, b := range c.Bans {
		p.markLost(b)
	}
	return Result{}
}

// markLost marks a member's copies as lost, so that nobody waits for them any more. A member that
// is down is also banned and counts as empty from now on. If it could return with its copies, stale
// state would reappear beside newer writes. A member that is up and refilling has no stale copies
// and needs no ban. In both cases, GivenUp stays set until the member has refilled, even across
// incarnations.
func (p *draft) markLost(b Ban) {
	i, _ := p.find(b.Member)
	m := p.editMember(i)
	m.GivenUp = true
	if !m.Down || b.Incarnation == 0 {
		return
	}
	p.ban(b.Member, b.Incarnation)
	p.dropReports(b.Member)
	m.Incarnation = 0
	m.Refilling = In(p.Base, b.Member)
	p.dropKept(b.Member)
}

// matches reports whether l is the loss that this command recorded. It detects the retry of a
// command whose outcome was unknown.
func (c DeclareLost) matches(l Loss) bool {
	return l.Version > c.ExpectVersion && slices.Equal(l.Bans, c.Bans) && l.By == c.By && l.Why == c.Why
}

// IsLost reports whether the store of a process was declared lost. An incarnation that was refilling
// at the time has stayed in its member's record, and is not lost.
func (p *Placement) IsLost(x Process) bool {
	m, _ := p.Record(x.ID)
	isNamed := func(l Loss) bool { return slices.Contains(l.Bans, Ban{Member: x.ID, Incarnation: x.Incarnation}) }
	return m.Incarnation != x.Incarnation && slices.ContainsFunc(p.Lost, isNamed)
}

// LostAt returns the placement version at which copies were last declared lost, or 0 if they never
// were.
func (p *Placement) LostAt() uint64 {
	if len(p.Lost) == 0 {
		return 0
	}
	return p.Lost[len(p.Lost)-1].Version
}
