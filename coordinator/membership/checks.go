package membership

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/internal/plural"
	"chainmail/ring"
)

// checks is the list that every change has to pass, whoever submits it. Apply evaluates it, so two
// changes cannot each rely on a member that the other one removes. So every version of the binary
// must reach the same result: to change when a check warns, add a cluster version.
//
// A check warns only of what the change makes worse. Otherwise a cluster that is too small could
// not grow by one member.
var checks = []struct {
	name string
	// warnings returns why the check fails. It is nil if only ChangeCommand.Observed can tell.
	warnings func(*proposal) []string
	// isTransient is set if the warning usually ends without an operator, so that the change may wait.
	isTransient bool
}{
	{name: admin.WarnQuorums, warnings: (*proposal).lostQuorums, isTransient: true},
	{name: admin.WarnPinned, warnings: (*proposal).lostPins},
	{name: admin.WarnReplicas, warnings: (*proposal).lostReplicas},
	{name: admin.WarnZones, warnings: (*proposal).lostZones},
	{name: admin.WarnVoters, warnings: (*proposal).lostVoters},
	{name: admin.WarnTypes, warnings: (*proposal).missingTypes},
	{name: admin.WarnClock},
	{name: admin.WarnDisk},
	{name: admin.WarnDown, warnings: (*proposal).downReceivers, isTransient: true},
}

// WarningsExcept returns the names of all warnings but the given ones, for ChangeCommand.Accept.
func WarningsExcept(names ...string) (out []string) {
	for _, check := range checks {
		if !slices.Contains(names, check.name) {
			out = append(out, check.name)
		}
	}
	return out
}

// IsTransient reports whether the named warning usually ends without an operator.
func IsTransient(name string) bool {
	for _, check := range checks {
		if check.name == name {
			return check.isTransient
		}
	}
	return false
}

// checkAccepted rejects a change that accepts an unknown warning.
func checkAccepted(c ChangeCommand) Result {
	known := WarningsExcept()
	for _, name := range c.Accept {
		if !slices.Contains(known, name) {
			return invalid("there is no warning %.64q to accept; the names are %s", name, strings.Join(known, ", "))
		}
	}
	return Result{}
}

// Checks returns the result of each check for a change. c must come from Resolve, and target from
// Preview. There are no checks for the first ring, which has nothing to lose, and for a repetition.
func Checks(p *Placement, c ChangeCommand, target []ring.Member) (out []admin.PlanCheck) {
	if len(p.Base) == 0 || c.Members != nil && c.IsEmpty() {
		return nil
	}
	// The leader would remove these next, on this change's behalf.
	freed := freedSubstitutes(p, c)
	c.Remove = slices.Concat(c.Remove, freed)
	x := &proposal{p, c, excluding(target, freed)}
	for _, check := range checks {
		var reasons []string
		if check.warnings != nil {
			reasons = check.warnings(x)
		}
		for _, w := range c.Observed {
			if w.Check == check.name {
				reasons = append(reasons, w.Why)
			}
		}
		hasFailed := len(reasons) > 0
		out = append(out, admin.PlanCheck{Name: check.name, OK: !hasFailed, Why: plural.List(reasons, "; "),
			Warning: hasFailed, Accepted: hasFailed && slices.Contains(c.Accept, check.name)})
	}
	return out
}

// FirstWarning returns the Result that rejects a change for its first warning that is not accepted.
// That has CodeNotReady if the warning is transient. Without such a warning, it has CodeOK.
func FirstWarning(results []admin.PlanCheck) Result {
	for _, check := range checks {
		i := slices.IndexFunc(results, func(x admin.PlanCheck) bool { return x.Name == check.name && x.Blocks() })
		if i < 0 {
			continue
		}
		r := Result{Code: CodeWarning, Check: check.name, Text: results[i].Why}
		if check.isTransient {
			r.Code = CodeNotReady
		}
		return r
	}
	return Result{}
}

// proposal is a change that is being checked.
type proposal struct {
	p      *Placement
	c      ChangeCommand
	target []ring.Member
}

// lostQuorums warns if the change would wait for members that are down or refilling. A range is
// filled only from a read quorum of its replicas.
func (x *proposal) lostQuorums() []string {
	unavailable := idsOf(x.p.Members, func(m Member) bool {
		isGivenUp := m.GivenUp && !In(x.target, m.ID) // no step waits for its copies
		return In(x.p.Base, m.ID) && !x.p.isAvailable(m.ID) && !isGivenUp
	})
	movesRanges := !slices.Equal(x.target, x.p.Base) || len(x.c.Replicas) > 0
	if len(unavailable) == 0 || !movesRanges {
		return nil
	}
	n := x.p.CountWithoutReadQuorum(func(id string) bool { return slices.Contains(unavailable, id) })
	if n == 0 {
		return nil
	}
	return []string{fmt.Sprintf("keys with %d replicas would wait, because too many of these are down or refilling: %s",
		n, strings.Join(unavailable, ", "))}
}

func (x *proposal) lostPins() (out []string) {
	for _, pin := range x.p.Pins {
		if slices.Contains(x.c.Remove, pin.Member) {
			out = append(out, fmt.Sprintf("%s of type %s would be lost with %s",
				plural.Of(pin.Keys, "pinned key", "pinned keys"), pin.Type, pin.Member))
		}
	}
	return out
}

// lostReplicas warns if keys would have fewer copies than replicas, or would get only one replica.
func (x *proposal) lostReplicas() (out []string) {
	size := len(x.target)
	need := x.maxReplicas()
	isTooLarge := func(c Count) bool { return c.Replicas > max(size, x.p.Count(c.Type)) }
	shrinks := size < x.withoutChange(func(set []ring.Member) int { return len(set) })
	switch {
	case shrinks && size < need || slices.ContainsFunc(x.c.Replicas, isTooLarge):
		out = append(out, fmt.Sprintf("%s cannot hold %s of each key",
			plural.Of(size, "member", "members"), plural.Of(need, "replica", "replicas")))
	case x.overtakesJoins() && len(x.p.Base)-len(x.c.Remove) < need:
		out = append(out, fmt.Sprintf("the ring could not hold %d replicas of each key until more members have joined", need))
	}
	for _, c := range x.c.Replicas {
		if c.Replicas == 1 && x.p.Count(c.Type) > 1 {
			out = append(out, countName(c.Type)+" would be 1, so its keys would be lost with one disk")
		}
	}
	return out
}

// lostZones warns if the replicas of a key could no longer be in as many zones as now.
//
// The leader never removes the last member of a zone, even if enough zones remain. A zone that is
// down usually comes back. The first of its members to return would then get the copies of the whole
// zone, which its disk is not sized for.
func (x *proposal) lostZones() (out []string) {
	zones := zonesOf(x.target)
	need := min(x.maxReplicas(), x.withoutChange(func(set []ring.Member) int { return len(zonesOf(set)) }))
	staying := zonesOf(excluding(x.p.Base, x.c.Remove))
	for _, id := range x.c.Remove {
		m, _ := x.p.Member(id)
		isLast := !slices.Contains(zones, m.Zone)
		isLeadersChoice := x.c.Automatic && (m.Cause != CauseRequested || !x.p.isWanted(x.target))
		isLastForNow := x.overtakesJoins() && !slices.Contains(staying, m.Zone)
		var why string
		switch {
		case !In(x.p.Target, id):
		case isLeadersChoice && (isLast || isLastForNow):
			why = fmt.Sprintf("no member of zone %q would be left, and only an operator removes a whole zone", m.Zone)
		case isLast && len(zones) < need:
			why = fmt.Sprintf("no member of zone %q would be left, so the loss of another zone would make keys unavailable", m.Zone)
		}
		if why != "" && !slices.Contains(out, why) {
			out = append(out, why)
		}
	}
	return out
}

// MinVoters is the number of voters with which Raft survives the loss of one.
const MinVoters = 3

// lostVoters warns if the setting non_voter would leave Raft with fewer voters than it needs.
func (x *proposal) lostVoters() []string {
	n := x.p.possibleVoters(x.target)
	if n >= min(MinVoters, len(x.target), x.withoutChange(x.p.possibleVoters)) {
		return nil
	}
	return []string{fmt.Sprintf("only %d of %s could vote, because the others have the setting non_voter, "+
		"so Raft would not survive the loss of one voter", n, SetString(x.target))}
}

// missingTypes warns of joining members that lack an entire actor type, because fewer members could
// then run its keys. A missing method is no warning, or no upgrade could remove a method.
func (x *proposal) missingTypes() (out []string) {
	for _, m := range x.p.MissingTypes(x.c) {
		if m.Method == "" {
			out = append(out, m.String())
		}
	}
	return out
}

// downReceivers warns of members that are down, and that the change would wait for.
func (x *proposal) downReceivers() (out []string) {
	for _, member := range x.target {
		if m, _ := x.p.Member(member.ID); !In(x.p.Target, m.ID) && (m.Down || m.Phase == Stopping) {
			out = append(out, "member "+m.ID+" is down or stopping, and could not fill its ranges; start it")
		}
	}
	removesRanges := slices.ContainsFunc(x.c.Remove, func(id string) bool { return In(x.p.Target, id) && In(x.p.Base, id) })
	down := idsOf(x.p.Members, func(m Member) bool { return m.Down && !m.GivenUp && In(x.p.Base, m.ID) && In(x.target, m.ID) })
	if !removesRanges && len(x.c.Weights) == 0 || len(down) == 0 {
		return out
	}
	awaited := x.awaitedWhileDown()
	for _, id := range down {
		if slices.Contains(awaited, id) {
			out = append(out, "member "+id+" is down, and the change would wait for it; start it, or remove it too")
		}
	}
	return out
}

// awaitedWhileDown returns the members that are down and that a step of the change would wait for.
func (x *proposal) awaitedWhileDown() (ids []string) {
	p := *x.p
	p.Shift = nil
	isUp := func(id string) bool { return !p.isDown(id) }
	steps, _ := p.chainBetween(p.Base, x.target) // Preview has checked the members
	for len(steps) > 0 {
		p.Next = p.nextRing(steps)
		for _, w := range p.awaited(0, isUp, isUp) {
			ids = append(ids, w.Member)
		}
		steps = steps[p.JointSteps(steps):]
		p.Base = p.Next
	}
	return ids
}

// withoutChange returns what measure would be if the change were refused, so that a check can tell
// whether the change makes it worse. That is the lower of the values for the base ring and for the
// target of the running change, whose warnings were accepted already. Members whose copies were
// declared lost do not count.
func (x *proposal) withoutChange(measure func([]ring.Member) int) int {
	lost := idsOf(x.p.Members, func(m Member) bool { return x.p.isVacant(m.ID) })
	return min(measure(excluding(x.p.Base, lost)), measure(excluding(x.p.Target, lost)))
}

// overtakesJoins reports whether this is a removal by the leader that the active step does not need.
// Dead members leave before others join, and those may never arrive. So the ring must then be safe
// without the joining members too. If the step waits for a removed member, the joins cannot finish
// first, and only the target counts.
func (x *proposal) overtakesJoins() bool {
	if !x.c.Automatic || len(x.c.Remove) == 0 {
		return false
	}
	return !slices.ContainsFunc(Waiting(x.p), func(w Waiter) bool { return slices.Contains(x.c.Remove, w.Member) })
}

// maxReplicas returns the largest replica count after the change.
func (x *proposal) maxReplicas() int {
	counts := maps.Clone(x.p.Replicas)
	for _, c := range x.p.CountsAfter(x.c) {
		counts[c.Type] = c.Replicas
	}
	return slices.Max(slices.Collect(maps.Values(counts)))
}

// zonesOf returns the sorted zones of a member set. Members without a zone are all in zone "".
func zonesOf(set []ring.Member) (zones []string) {
	for _, m := range set {
		zones = append(zones, m.Zone)
	}
	slices.Sort(zones)
	return slices.Compact(zones)
}

// excluding returns a member set without the given members.
func excluding(set []ring.Member, ids []string) []ring.Member {
	return slices.DeleteFunc(slices.Clone(set), func(m ring.Member) bool { return slices.Contains(ids, m.ID) })
}
