package membership

import (
	"fmt"
	"slices"

	"chainmail/ring"
)

// draft is the next placement while Apply builds it. All methods that modify a placement belong to
// draft. It starts as a shallow copy of old, so they must clone a slice or a map before they
// change it.
type draft struct {
	Placement
	old *Placement
}

// Apply applies a command to p and returns the new placement and the command's result. It never
// modifies the slices and maps of p. Unless the result has CodeOK, it returns p itself.
func Apply(p Placement, c Command) (Placement, Result) {
	n := &draft{p, &p}
	n.At = c.At
	r := n.dispatch(c)
	if r.Code != CodeOK {
		r.Version = p.Version
		return p, r
	}
	if n.mayNeedReplan() {
		n.replan()
	}
	n.finishRollouts()
	n.Revision++
	r.Version = n.Version
	for i, m := range n.Members {
		o, ok := p.Member(m.ID)
		restarted := o.Incarnation != m.Incarnation || o.Start != m.Start
		if !ok || restarted || o.Down != m.Down || o.Refilling != m.Refilling {
			n.editMember(i).Marked = n.Revision
		}
	}
	return n.Placement, r
}

func (p *draft) dispatch(c Command) Result {
	if p.ClusterID == "" && c.Init == nil {
		return invalid("the cluster has not been formed yet; run `cluster bootstrap` first")
	}
	if r := p.TooEarly([]byte{format(c)}); r.Code != CodeOK {
		return r
	}
	switch {
	case c.Init != nil:
		return p.init(*c.Init)
	case c.Register != nil:
		return p.register(*c.Register)
	case c.Change != nil:
		return p.change(*c.Change)
	case len(c.Report) > 0:
		return p.report(c.Report)
	case c.Advance != nil:
		return p.advance(*c.Advance)
	case c.Abort != nil:
		return p.abort(*c.Abort)
	case c.Pause != nil:
		return p.pause(*c.Pause, true)
	case c.Resume != nil:
		return p.pause(*c.Resume, false)
	case c.Mark != nil:
		return p.mark(*c.Mark)
	case c.Phase != nil:
		return p.setPhase(*c.Phase)
	case c.Limits != nil:
		return p.setLimits(c.Limits.Limits)
	case c.DeclareLost != nil:
		return p.declareLost(*c.DeclareLost)
	case c.Unregister != nil:
		return p.unregister(*c.Unregister)
	case len(c.Pins) > 0:
		return p.setPins(c.Pins)
	case c.Upgrade != nil && c.Upgrade.Type != "":
		return p.finalizeSchema(c.Upgrade.Type)
	case c.Upgrade != nil:
		return p.upgrade(*c.Upgrade)
	case c.Delivery != nil:
		return p.controlDelivery(*c.Delivery, c.At)
	}
	return invalid("the command is empty")
}

// reject returns the result of a command that is rejected.
func reject(code Code, format string, args ...any) Result {
	return Result{Code: code, Text: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) Result { return reject(CodeInvalid, format, args...) }

func (p *draft) init(c Init) Result {
	if p.ClusterID != "" {
		return Result{Code: CodeUnchanged, Text: "the cluster exists: " + p.ClusterID}
	}
	if _, err := ring.New(c.Ring, nil); err != nil {
		return invalid("%v", err)
	}
	if c.ClusterID == "" || c.Replicas < 1 || c.Replicas > ring.MaxReplicas {
		return invalid("a cluster needs an id and 1 to %d replicas, not %q and %d", ring.MaxReplicas, c.ClusterID, c.Replicas)
	}
	p.ClusterID, p.Ring, p.Limits = c.ClusterID, c.Ring, c.Limits
	p.Replicas = map[string]int{"": c.Replicas}
	p.Founders, p.ClusterVersion = slices.Clone(c.Founders), c.ClusterVersion
	p.Version++
	return Result{}
}

// editMember clones p.Members and returns a pointer to element i of the clone, so that the caller
// can modify the member without affecting older placements.
func (p *draft) editMember(i int) *Member {
	p.Members = slices.Clone(p.Members)
	return &p.Members[i]
}

// ban bans an incarnation of a member, so that it cannot register again. If there are then more
// than MaxBanned bans, it evicts one.
func (p *draft) ban(id string, inc uint64) {
	if inc == 0 || slices.Contains(p.Banned, Ban{Member: id, Incarnation: inc}) {
		return
	}
	p.Banned = append(slices.Clone(p.Banned), Ban{Member: id, Incarnation: inc})
	if len(p.Banned) > MaxBanned {
		notLost := func(b Ban) bool {
			return !slices.ContainsFunc(p.Lost, func(l Loss) bool { return slices.Contains(l.Bans, b) })
		}
		oldest := max(slices.IndexFunc(p.Banned, notLost), 0) // 0 if all were declared lost
		p.Banned = slices.Delete(p.Banned, oldest, oldest+1)
	}
}

func (p *draft) register(c Register) Result {
	m := c.Member
	switch listed, _ := p.Member(m.ID); {
	case m.ID == "" || m.Incarnation == 0 || m.Address == "":
		return invalid("member %q must register with an id, an incarnation and an address", m.ID)
	case slices.Contains(p.Banned, Ban{Member: m.ID, Incarnation: m.Incarnation}), c.Placed && listed.Incarnation != m.Incarnation:
		return reject(CodeBanned, "incarnation %x of member %s was removed; start the member again to join with a new one",
			m.Incarnation, m.ID)
	}
	if r := p.Unsupported(m); r.Code != CodeOK {
		return r
	}
	// Validate the ID, zone and weight now. If package ring rejected them only when the member is
	// added to the ring, every member would fail.
	alone := []ring.Member{{ID: m.ID, Zone: m.Zone, Weight: m.Weight}}
	if _, err := ring.New(ring.Params{Hash: p.Ring.Hash, VNodes: 1}, alone); err != nil {
		return invalid("%v", err)
	}
	for _, o := range p.Members {
		if o.ID != m.ID && o.Address == m.Address {
			return invalid("address %s belongs to member %s; give member %s another one, or forget %s first", o.Address, o.ID, m.ID, o.ID)
		}
	}
	if r := p.checkTypes(m.ID, c.Types); r.Code != CodeOK {
		return r
	}
	m.Types = p.typeSet(c.Types)
	moves, r := p.declareTypes(c.Types), Result{}
	if i, known := p.find(m.ID); known {
		r = p.reregister(i, m, c.Seen, c.Starts)
		p.pruneTypes()
	} else {
		m.State, m.Phase, m.Down, m.Refilling, m.Removed = Standby, Serving, false, false, false
		p.Members = slices.Insert(slices.Clone(p.Members), i, m)
	}
	if moves && p.Version == p.old.Version {
		p.Version++
	}
	return r
}

func (p *draft) reregister(i int, m Member, seen uint64, starts []uint64) Result {
	old := p.Members[i]
	if old.Incarnation != m.Incarnation && old.Incarnation != seen {
		return reject(CodeStale, "member %s registers incarnation %x to replace %x, but %x is listed; "+
			"read the placement and try again", m.ID, m.Incarnation, seen, old.Incarnation)
	}
	if old.Incarnation == m.Incarnation && old.Start != 0 && old.Start != m.Start && !slices.Contains(starts, old.Start) {
		return reject(CodeSuperseded, "member %s registers start %x of incarnation %x, "+
			"but its store does not know the listed start %x", m.ID, m.Start, m.Incarnation, old.Start)
	}
	if p.Places(m.ID) && (old.Zone != m.Zone || old.Weight != m.Weight) {
		return invalid("member %s is on the ring with zone %q and weight %d; to change them to %q and %d, remove it first",
			m.ID, old.Zone, old.Weight, m.Zone, m.Weight)
	}
	next := m
	next.State, next.Removed, next.Marked = old.State, old.Removed, old.Marked
	next.Refilling, next.GivenUp = old.Refilling, old.GivenUp
	if next.Phase = old.Phase; old.Incarnation != m.Incarnation || old.Start != m.Start {
		next.Phase = Serving
		if In(p.Base, m.ID) {
			next.Phase = Starting
		}
	}
	next.Down = next.Phase == Stopped
	if next == old {
		return Result{Code: CodeUnchanged}
	}
	if old.Incarnation != m.Incarnation {
		p.ban(m.ID, old.Incarnation)
		p.dropReports(m.ID)
		if old.State == Standby { // a member that is leaving stays marked as removed
			next.Removed = false
		}
		if In(p.Base, m.ID) {
			next.Refilling = true
		}
		next.GivenUp = next.GivenUp && next.Refilling
		if p.Keeps(m.ID) || In(p.Base, m.ID) || In(p.Next, m.ID) {
			p.Version++
		}
		p.dropKept(m.ID)
	}
	*p.editMember(i) = next
	return Result{}
}

func (p *draft) dropReports(id string) {
	p.Reports = slices.DeleteFunc(slices.Clone(p.Reports), func(r Report) bool { return r.Member == id })
}

func (p *draft) report(rs []Report) Result {
	changed := false
	for _, r := range rs {
		i, ok := p.find(r.Member)
		if !ok || p.Members[i].Incarnation != r.Incarnation {
			continue
		}
		if r.What == Refilled {
			if p.Members[i].Refilling {
				m := p.editMember(i)
				m.Refilling, m.GivenUp = false, false
				p.Version++
				changed = true
			}
			continue
		}
		if r.What == Single {
			if !p.Single {
				p.Single, changed = true, true
				p.Version++
			}
			continue
		}
		stage := map[What]Stage{Copied: StageCopy, Filled: StageSwitch}[r.What]
		if stage == StageStable || p.Stage != stage || r.StageBegan != p.StageBegan || slices.Contains(p.Reports, r) {
			continue
		}
		p.Reports = append(slices.Clip(p.Reports), r)
		changed = true
	}
	if !changed {
		return Result{Code: CodeUnchanged}
	}
	return Result{}
}

func (p *draft) mark(c Mark) Result {
	i, ok := p.find(c.Member)
	if !ok {
		return Result{Code: CodeUnknownMember, Text: "no member " + c.Member}
	}
	if m := p.Members[i]; m.Incarnation != c.Incarnation || m.Down == c.Down || m.Phase == Stopped {
		return Result{Code: CodeUnchanged}
	}
	p.editMember(i).Down = c.Down
	return Result{}
}

// setPhase records that a member's process has reached a later lifecycle phase, such as serving or
// stopping. A delayed or duplicate command has no effect.
func (p *draft) setPhase(c PhaseCommand) Result {
	i, ok := p.find(c.Member)
	if !ok {
		return Result{Code: CodeUnknownMember, Text: "no member " + c.Member}
	}
	m := p.Members[i]
	forward := c.Phase > m.Phase && c.Phase != Starting || c.Phase == Serving && m.Phase == Starting
	if m.Incarnation != c.Incarnation || m.Start != c.Start || !forward {
		return Result{Code: CodeUnchanged}
	}
	next := p.editMember(i)
	next.Phase, next.Down = c.Phase, m.Down || c.Phase == Stopped
	return Result{}
}

func (p *draft) setLimits(l Limits) Result {
	if l.Rate < 0 || l.MaxConcurrent < 0 || l.MaxConcurrent > 64 {
		return invalid("limits are %d bytes per second and %d transfers; at least 0 bytes and 0 to 64 transfers are allowed",
			l.Rate, l.MaxConcurrent)
	}
	if p.Limits == l {
		return Result{Code: CodeUnchanged}
	}
	p.Limits = l
	return Result{}
}

func (p *draft) unregister(c Unregister) Result {
	id := c.Member
	i, ok := p.find(id)
	if !ok {
		return Result{Code: CodeUnchanged}
	}
	if inc := p.Members[i].Incarnation; c.Incarnation != 0 && c.Incarnation != inc {
		return reject(CodeStale, "incarnation %x of member %s should be forgotten, but %x is listed; "+
			"read the placement and try again", c.Incarnation, id, inc)
	}
	if p.Places(id) || p.Members[i].State != Standby {
		return invalid("member %s is %v; remove it with a change first", id, p.Members[i].State)
	}
	if p.Keeps(id) {
		return invalid("member %s has the only copies of keys with one replica; "+
			"start it again, or give the copies up with: cluster operator declare-lost %s", id, id)
	}
	p.ban(id, p.Members[i].Incarnation)
	p.dropReports(id)
	p.Founders = slices.DeleteFunc(slices.Clone(p.Founders), func(f string) bool { return f == id })
	p.Pins = slices.DeleteFunc(slices.Clone(p.Pins), func(x Pin) bool { return x.Member == id })
	p.Members = slices.Delete(slices.Clone(p.Members), i, i+1)
	p.pruneTypes()
	return Result{}
}

func (p *draft) setPins(ps []Pin) Result {
	out := slices.Clone(p.Pins)
	for _, x := range ps {
		if _, ok := p.Member(x.Member); !ok || p.Count(x.Type) != Pinned {
			return invalid("member %s reports pinned keys of type %q, but is not listed, or the type is not pinned", x.Member, x.Type)
		}
		out = slices.DeleteFunc(out, func(o Pin) bool { return o.Member == x.Member && o.Type == x.Type })
		if x.Keys > 0 {
			out = append(out, x)
		}
	}
	if slices.Equal(out, p.Pins) {
		return Result{Code: CodeUnchanged}
	}
	p.Pins = out
	return Result{}
}
