package membership

import (
	"slices"

	"chainmail/ring"
)

// A step stays in the switch stage only while the members that it needs are available. In that
// stage, each write also needs a majority of the next replica set. A member that dies while
// joining could therefore block keys whose current replicas are all up. In the copy stage, an
// unavailable member blocks no writes.
//
// Restarting a step is always safe, because every write also reached a quorum in Base.

// mayNeedReplan reports whether the remaining steps of the running change may have to be
// recomputed, because the command being applied has changed something that the active step depends
// on.
func (p *draft) mayNeedReplan() bool {
	if p.Stage != p.old.Stage || p.Stage == StageStable {
		return false
	}
	hasNewCounts := len(p.Replicas) != len(p.old.Replicas) || p.Single != p.old.Single
	return p.lostMember() || p.memberCameBack() || p.heirCameBack() || hasNewCounts
}

// lostMember reports whether any member has gone down, lost its data or filled its disk since the
// old placement.
func (p *draft) lostMember() bool {
	return slices.ContainsFunc(p.Members, func(m Member) bool {
		o, ok := p.old.Member(m.ID)
		wentDown := m.Down && !o.Down
		filledDisk := m.DiskFull && !o.DiskFull
		lostData := m.Refilling && !o.Refilling || m.Incarnation != o.Incarnation
		return ok && (wentDown || filledDisk || lostData)
	})
}

// memberCameBack reports whether a member of Base has come back up during the copy stage. That can
// change the order of the steps: the step for another member that is still down may now come
// first.
func (p *draft) memberCameBack() bool {
	return p.Stage == StageCopy &&
		slices.ContainsFunc(p.Base, func(m ring.Member) bool { return p.old.isDown(m.ID) && !p.isDown(m.ID) })
}

// heirCameBack reports whether the copy stage removes a dead member without a swap, and its heir has
// just answered again. A restart does not count: an heir that crashes again and again would keep
// the dead member's keys from ever getting their replicas back.
func (p *draft) heirCameBack() bool {
	return p.Stage == StageCopy && slices.ContainsFunc(p.Target, func(heir ring.Member) bool {
		m, _ := p.Member(heir.ID)
		o, _ := p.old.Member(heir.ID)
		isSameProcess := m.Incarnation == o.Incarnation && m.Start == o.Start
		if !o.Down || m.Down || m.DiskFull || !isSameProcess || In(p.Next, heir.ID) {
			return false
		}
		i := slices.IndexFunc(p.Base, heir.Succeeds)
		return i >= 0 && p.isDown(p.Base[i].ID) && !In(p.Next, p.Base[i].ID)
	})
}

// replan keeps the running change from stalling when members fail or return. It recomputes the
// remaining steps from the base ring, and starts over with the first of them, in these cases:
//   - The step would now move different single-replica keys, or take them from a member that is
//     down.
//   - In the switch stage, the step needs an unavailable member, or the joining member has lost
//     its data.
//   - In the copy stage, the step needs an unavailable member, and another step now comes first.
//   - In the copy stage, a dead member can swap after all.
func (p *draft) replan() {
	steps := p.chain()
	old := p.old
	isReceiving := func(id string) bool { return mayGain(&p.Placement, id) }
	isStuck := len(p.awaited(0, isReceiving, p.isAvailable)) > 0
	affectsSingles := p.Single != old.Single || len(p.Kept) != len(old.Kept) || p.copiesFromDownMember()
	blocksWrites := p.Stage == StageSwitch && (isStuck || p.joinerLostData())
	hasOtherStep := p.Stage == StageCopy && isStuck && len(steps) > 0 && !slices.Equal(p.nextRing(steps), p.Next)
	if !affectsSingles && !blocksWrites && !hasOtherStep && !p.heirCameBack() {
		return
	}
	// Pulls and reports name their step by its version, so the new step needs its own.
	if p.Version == old.Version {
		p.Version++
	}
	p.start(steps)
}

// joinerLostData reports whether the member that joins in this step has lost its data, that is, has
// a new incarnation. It must then copy everything again. (A member of Base that loses its data is
// marked as refilling instead.)
func (p *draft) joinerLostData() bool {
	return slices.ContainsFunc(p.Next, func(x ring.Member) bool {
		m, _ := p.Member(x.ID)
		o, _ := p.old.Member(x.ID)
		return !In(p.Base, x.ID) && m.Incarnation != o.Incarnation
	})
}
