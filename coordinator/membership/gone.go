package membership

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"chainmail/ring"
)

// A step stays in the stage switch only while its members can end it. In that stage each write
// needs a majority of the next replica set too. So a member that dies while joining would block
// keys whose present replicas are all there. In the stage copy, an absent member does no harm.
//
// Going back from a stage is always safe, because each write also had its quorum in Base.

// weaker reports whether a member has gone down or lost its memory since the old placement.
func (p *Placement) weaker(old *Placement) bool {
	return slices.ContainsFunc(p.Members, func(m Member) bool {
		o, ok := old.Member(m.ID)
		return ok && (m.Down && !o.Down || m.Refilling && !o.Refilling || m.Incarnation != o.Incarnation)
	})
}

// reordered reports whether a member is back that was down. The step of another one that is still down
// may come first now. Programs for cluster version 1 do not notice that.
func (p *Placement) reordered(old *Placement) bool {
	return p.Cluster() >= 2 && p.Stage == StageCopy &&
		slices.ContainsFunc(p.Base, func(m ring.Member) bool { return old.isDown(m.ID) && !p.isDown(m.ID) })
}

// replan starts the chain from Base again if the active step cannot end because a member is absent.
// It always does so in the stage switch. In the stage copy it does so only if another step now
// comes first. It also starts again if the step would now move different keys with one replica.
func (p *Placement) replan(old *Placement, at int64) {
	steps, err := ring.Chain(p.Base, p.Target, p.isDown)
	if err != nil { // cannot happen: both ends were checked when the change began
		panic("membership: no chain from a ring of the change to its target: " + err.Error())
	}
	switch stuck := len(p.absent()) > 0; {
	case p.Single != old.Single || len(p.Kept) != len(old.Kept) || p.takesFromDead():
	case p.Stage == StageSwitch && (stuck || p.forgot(old)):
	case p.Stage == StageCopy && stuck && len(steps) > 0 && !slices.Equal(steps[0].Next, p.Next):
	default:
		return
	}
	if p.Version == old.Version {
		p.bump()
	}
	p.start(steps, at)
}

// forgot reports whether the member that joins in this step has restarted without its memory. It
// must then copy everything again. A member of Base to which this happens is refilling instead.
func (p *Placement) forgot(old *Placement) bool {
	return slices.ContainsFunc(p.Next, func(x ring.Member) bool {
		m, _ := p.Member(x.ID)
		o, _ := old.Member(x.ID)
		return !In(p.Base, x.ID) && m.Incarnation != o.Incarnation
	})
}

// WithoutGone returns a change that replaces the running one because members of its target are
// gone. It returns false if no member is gone, or if a person has paused the change. gone reports
// whether the cluster should continue without a member that is down. joins is true for a member
// that is not on the ring yet.
//
// For each member that died while it joined, a member that was about to leave stays, so that the
// cluster does not shrink. One also stays if the whole target is gone.
func WithoutGone(p *Placement, gone func(m Member, joins bool) bool) (ChangeCommand, bool) {
	if p.Running == nil || p.Running.Paused {
		return ChangeCommand{}, false
	}
	c := ChangeCommand{Retarget: true, AllowMissingTypes: true, ExpectVersion: p.Version}
	var joined, were []string
	for _, x := range p.Target {
		m, _ := p.Member(x.ID)
		joins := !In(p.Base, x.ID)
		if !m.Down || !gone(m, joins) {
			continue
		}
		c.Remove = append(c.Remove, m.ID)
		if joins {
			joined = append(joined, m.ID)
		} else {
			were = append(were, m.ID)
		}
	}
	if len(c.Remove) == 0 {
		return ChangeCommand{}, false
	}
	c.Add = p.staying(max(len(joined), 1+len(c.Remove)-len(p.Target))) // at least one member must remain
	var why []string
	if len(joined) > 0 {
		why = append(why, strings.Join(joined, ", ")+" died while joining")
	}
	if len(were) > 0 {
		why = append(why, strings.Join(were, ", ")+" is down for too long")
	}
	if len(c.Add) > 0 {
		why = append(why, fmt.Sprintf("%s stays instead", strings.Join(c.Add, ", ")))
	}
	c.Why = strings.Join(why, "; ")
	return c, true
}

// staying returns up to n members that are up and were about to leave. It chooses those that would
// leave last.
func (p *Placement) staying(n int) (out []string) {
	for _, x := range slices.Backward(p.Base) {
		if len(out) < n && !In(p.Target, x.ID) && p.fit(x.ID) {
			out = append(out, x.ID)
		}
	}
	slices.SortFunc(out, cmp.Compare)
	return out
}
