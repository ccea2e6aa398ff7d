package membership

import (
	"fmt"
	"slices"

	"chainmail/internal/upgrade"
	"chainmail/internal/view"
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
// modifies the slices and maps of p. Unless Code.ChangesPlacement is true, it returns p itself.
func Apply(p Placement, c Command) (Placement, Result) {
	n := &draft{p, &p}
	n.At = c.At
	r := n.orderSetting(c, n.dispatch(c))
	if !r.Code.ChangesPlacement() {
		r.Version = p.Version
		return p, r
	}
	// Replan in the same entry, so that no placement makes writes wait for a member that has just
	// failed.
	if n.mayNeedReplan() {
		n.replan()
	}
	n.pruneSteering()
	n.finishRollouts()
	// A write that is claiming a unique value starts again if an answer has a newer version. Otherwise it
	// could ask for its old value, which no key has in the new build.
	if n.Version == p.Version && n.hasBegunRebuild() {
		n.Version++
	}
	n.enforceIndexes()
	n.Revision++
	r.Version = n.Version
	// Record who may have missed commits. An engine that skips placements could not tell otherwise
	// that a member was away in between.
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
	// Members with an older binary could not apply such a command.
	if r := p.TooEarly([]byte{c.MinVersion()}); r.Code != CodeOK {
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
		return p.pause(*c.Pause)
	case c.Resume != nil:
		return p.resume(*c.Resume)
	case c.Mark != nil:
		return p.mark(*c.Mark)
	case c.Phase != nil:
		return p.setPhase(*c.Phase)
	case c.Limits != nil:
		return p.setLimits(c.Limits.Limits)
	case c.DeclareLost != nil:
		return p.declareLost(*c.DeclareLost)
	case c.HoldBack != nil:
		return p.holdBack(*c.HoldBack)
	case c.Removals != nil:
		return p.controlRemovals(*c.Removals)
	case c.Depart != nil:
		return p.depart(*c.Depart)
	case c.Unregister != nil:
		return p.unregister(*c.Unregister)
	case len(c.Pins) > 0:
		return p.setPins(c.Pins, c.Seen)
	case c.Upgrade != nil && c.Upgrade.DropIndex != "":
		return p.dropIndex(c.Upgrade.Type, c.Upgrade.DropIndex)
	case c.Upgrade != nil && c.Upgrade.BuiltIndex != "":
		return p.markBuilt(c.Upgrade.Type, c.Upgrade.BuiltIndex)
	case c.Upgrade != nil && c.Upgrade.Type != "":
		return p.finalizeSchema(c.Upgrade.Type)
	case c.Upgrade != nil:
		return p.upgrade(*c.Upgrade)
	case c.Trial != nil:
		return p.recordTrial(*c.Trial)
	case c.Rebuilt != nil:
		return p.markRebuilt(*c.Rebuilt)
	case c.Steer != nil:
		return p.steer(*c.Steer)
	case c.Founding != nil:
		return p.found(*c.Founding, c.At)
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
		return invalid("a cluster needs an id and 1 to %d replicas, not %q and %d",
			ring.MaxReplicas, c.ClusterID, c.Replicas)
	}
	if err := CheckLimits(c.Limits); err != nil {
		return invalid("%v", err)
	}
	if c.From != (Source{}) && c.ClusterVersion < upgrade.Founding {
		return invalid("a cluster of version %d cannot be founded from a snapshot", c.ClusterVersion)
	}
	p.ClusterID = c.ClusterID
	p.SumKey = c.SumKey
	p.Ring = c.Ring
	p.Limits = c.Limits
	p.Replicas = map[string]int{"": c.Replicas}
	p.Founders = slices.Clone(c.Founders)
	p.ClusterVersion = c.ClusterVersion
	if c.From != (Source{}) {
		p.Founding = &Founding{From: c.From}
	}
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
	if inc == 0 || p.IsBanned(id, inc) {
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

func (p *draft) dropReports(id string) {
	p.Reports = slices.DeleteFunc(slices.Clone(p.Reports), func(r Report) bool { return r.Member == id })
}

func (p *draft) report(reports []Report) Result {
	result := Result{Code: CodeUnchanged}
	for _, r := range reports {
		if isNew := p.recordReport(r); isNew {
			result.Code = CodeOK
		}
	}
	return result
}

// recordReport applies one report, and reports whether it has changed the placement. Members
// repeat their reports, so duplicates and late ones are normal.
func (p *draft) recordReport(r Report) bool {
	i, ok := p.find(r.Member)
	if !ok || p.Members[i].Incarnation != r.Incarnation { // the copies that it is about are gone
		return false
	}
	switch r.What {
	case Refilled:
		if !p.Members[i].Refilling {
			return false
		}
		m := p.editMember(i)
		m.Refilling = false
		m.GivenUp = false
		p.Version++ // the member counts in quorums again
	case Single:
		if p.Single {
			return false
		}
		p.Single = true
		p.Version++ // from now on, steps also move the ranges of keys with one replica
	case Copied, Filled:
		// A report of an earlier stage says nothing about the ranges and writes of this one.
		fitsStage := r.What == Copied && p.Stage == StageCopy || r.What == Filled && p.Stage == StageSwitch
		if !fitsStage || r.StageBegan != p.StageBegan || slices.Contains(p.Reports, r) {
			return false
		}
		p.Reports = append(slices.Clip(p.Reports), r)
	default:
		return false
	}
	return true
}

// IsDownUntilRegistered reports whether a member counts as down whatever the failure detector says.
// Its heartbeats were sent before it stopped, or come from a process without its store. Or it was
// declared lost: nobody monitors it then, so nobody would mark it down again.
func IsDownUntilRegistered(m Member) bool {
	return m.Phase == Stopped || m.StoreMissing || m.Incarnation == 0
}

func (p *draft) mark(c Mark) Result {
	i, ok := p.find(c.Member)
	if !ok {
		return Result{Code: CodeUnknownMember, Text: "no member " + c.Member}
	}
	m := p.editMember(i)
	isRecorded := m.Down == c.Down && m.DiskFull == c.DiskFull
	if m.Incarnation != c.Incarnation || isRecorded || IsDownUntilRegistered(*m) {
		return Result{Code: CodeUnchanged}
	}
	m.Down = c.Down
	m.DiskFull = c.DiskFull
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
	// Serving is the zero value, but follows Starting. The other phases are numbered in order.
	forward := c.Phase > m.Phase && c.Phase != Starting || c.Phase == Serving && m.Phase == Starting
	if m.Incarnation != c.Incarnation || m.Start != c.Start || !forward {
		return Result{Code: CodeUnchanged}
	}
	next := p.editMember(i)
	next.Phase = c.Phase
	next.Down = m.Down || c.Phase == Stopped
	return Result{}
}

// CheckLimits returns an error if a transfer limit is out of range.
func CheckLimits(l Limits) error {
	if l.Rate < 0 {
		return fmt.Errorf("the transfer rate is %d bytes per second; it must not be negative", l.Rate)
	}
	if l.CPUPercent != 0 && (l.CPUPercent < view.MinCPUPercent || l.CPUPercent > 100) {
		return fmt.Errorf("the CPU share of transfers is %d percent; %d to 100 are allowed",
			l.CPUPercent, view.MinCPUPercent)
	}
	return nil
}

func (p *draft) setLimits(l Limits) Result {
	if err := CheckLimits(l); err != nil {
		return invalid("%v", err)
	}
	if p.Limits == l {
		return Result{Code: CodeUnchanged}
	}
	p.Limits = l
	return Result{}
}
