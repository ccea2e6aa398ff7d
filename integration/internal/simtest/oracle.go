package simtest

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// oracle simulates Raft: it puts commands in a total order and applies them with membership.Apply.
// Members receive the resulting placements late, skip some, or get them from each other. Proposals
// may be lost, delayed or applied twice. They may also take effect without a reply to the
// proposer.
type oracle struct {
	s          *Sim
	p          membership.Placement
	placements []*protocol.Placement // all placements so far; the placement of revision r is placements[r-1]
	base       ring.Layout
	next       ring.Layout
	n          int           // number of submitted changes
	dead       protocol.Time // there is no leader until then, so nothing is applied
}

const (
	// maxProposalDelay is the maximum extra delay of a proposal. By then, the step that it refers
	// to may be over, or its proposer may have crashed.
	maxProposalDelay = 5 * time.Second
	// earlier is the number of recent placements from which catchUp picks one.
	earlier = 8
)

func (l *oracle) init(s *Sim) { l.s = s }

// apply commits a command, distributes the new placement, and may inject faults that are triggered
// by it.
func (l *oracle) apply(c membership.Command) membership.Result {
	if c.Change != nil { // an operator may accept any warning, and the protocol must be safe then
		c.Change.Accept = membership.WarningsExcept()
	}
	p, r := membership.Apply(l.p, c)
	if !r.Code.ChangesPlacement() {
		if r.Code != membership.CodeUnchanged {
			l.s.trace.add(l.s.now, "log refuses %s: %s", r.Code, r.Text)
		}
		return r
	}
	old := l.p
	l.p = p
	if v := p.View(); v != nil {
		l.placements = append(l.placements, v)
		l.rings(&old)
		l.s.trace.add(l.s.now, "log r%d %s", p.Revision, p.String())
		l.s.checks.placed(&old, &p)
		l.countSwaps(&old)
		if p.Version != old.Version && len(p.Base) > 0 && !l.s.calm && l.s.chance(l.s.o.Log.Leave) {
			l.s.inject.leaveBehind(l.s.host(p.Base[l.s.rand.IntN(len(p.Base))].ID))
		}
		if len(p.Base) > 0 && !l.s.calm && l.s.chance(l.blinds(&old)) {
			l.s.inject.withholdPlacements(l.s.host(l.blinded(&old)), l.s.between(50*time.Millisecond, 3*time.Second))
		}
		if p.Stage == membership.StageSwitch && old.Stage != p.Stage {
			for _, m := range p.Base {
				if !membership.In(p.Next, m.ID) && !l.s.calm && l.s.chance(l.s.o.Log.Left) {
					l.s.inject.withholdPlacements(l.s.host(m.ID), l.s.between(time.Second, 4*time.Second))
				}
			}
		}
		if old.Stage == membership.StageSwitch && !slices.Equal(old.Base, p.Base) && !l.s.calm && l.s.chance(l.s.o.Log.Bloc) {
			l.s.inject.partitionGroup(l.oldMajority(&old))
		}
		if p.StageBegan != old.StageBegan && len(old.Base) > 0 {
			l.s.inject.disturbStage(&p)
			l.disturbSwap()
		}
		l.spread(v)
	}
	l.s.after(l.s.between(time.Millisecond, 10*time.Millisecond), l.drive)
	return r
}

// oldMajority picks a random replica set that the last step has changed, and returns a majority of
// its old members, or nil. The majority contains the old owner and a member that has left the set,
// so that the other members are a majority of the new set.
func (l *oracle) oldMajority(old *membership.Placement) []string {
	was, err := ring.New(old.Ring, old.Base)
	if err != nil {
		return nil
	}
	n := l.s.o.Cluster.Replicas
	var changed [][]string
	for arc := range was.Arcs() {
		set := slices.Clone(was.Replicas(arc.Hi, n))
		now := l.base.Replicas(arc.Hi, n)
		if i := slices.IndexFunc(set, func(id string) bool { return !slices.Contains(now, id) }); i > 0 {
			set[1], set[i] = set[i], set[1]
			changed = append(changed, set[:core.W(len(set))])
		} else if i == 0 {
			changed = append(changed, set[:core.W(len(set))])
		}
	}
	if len(changed) == 0 {
		return nil
	}
	return changed[l.s.rand.IntN(len(changed))]
}

// blinds returns the probability that the newest placement triggers Sim.blind. It is lower if the
// version has not changed, because there are many such placements.
func (l *oracle) blinds(old *membership.Placement) float64 {
	if l.p.Version == old.Version {
		return l.s.o.Log.Blind / 8
	}
	return l.s.o.Log.Blind
}

// blinded picks the member to cut off from placement updates. It prefers one that has just left
// the ring.
func (l *oracle) blinded(old *membership.Placement) string {
	for _, m := range old.Base {
		if !membership.In(l.p.Base, m.ID) && l.s.chance(0.5) {
			return m.ID
		}
	}
	return l.p.Base[l.s.rand.IntN(len(l.p.Base))].ID
}

func (l *oracle) rings(old *membership.Placement) {
	if l.base.Ring != nil && old.Version == l.p.Version {
		return
	}
	var err error
	l.base, l.next, err = l.p.Layouts()
	if err != nil {
		l.s.fail("placement has no ring: %v", err)
	}
}

func (l *oracle) spread(v *protocol.Placement) {
	for _, h := range l.s.hosts {
		if l.s.o.Log.Spread && h.up() {
			l.fetch(h)
		}
		if !l.s.calm && l.s.chance(l.s.o.Log.Skip) {
			l.s.fault("log-skip")
			continue
		}
		l.s.after(l.s.between(time.Millisecond, l.s.o.Log.Lag+time.Millisecond), func() { l.tell(h, v) })
	}
}

// propose submits a command to Raft, as a member or the leader's driver does. done, if not nil,
// gets the result. With faults it may be called twice or never.
func (l *oracle) propose(c membership.Command, done func(membership.Result)) {
	s := l.s
	d := s.between(time.Millisecond, 20*time.Millisecond)
	times := 1
	if !s.calm {
		if s.chance(s.o.Log.Lost) {
			s.fault("log-lost")
			return
		}
		if s.chance(s.o.Log.Late) {
			s.fault("log-late")
			d += s.between(0, maxProposalDelay)
		}
		if s.chance(s.o.Log.Dup) {
			s.fault("log-double")
			times = 2
		}
	}
	for range times {
		s.after(d, func() {
			if l.delayedShard(c) {
				return
			}
			r := l.apply(c)
			if done != nil && (s.calm || !s.chance(s.o.Log.Lost)) {
				done(r)
			}
		})
		d += s.between(0, 500*time.Millisecond)
	}
}

// delayedShard reports whether a proposal must be dropped on arrival. In the first phase, that is so while
// there is no leader. Afterwards, it is so for a delayed proposal that would disturb the recovery.
func (l *oracle) delayedShard(c membership.Command) bool {
	s := l.s
	switch {
	case !s.calm:
		return s.now < l.dead
	case c.Mark != nil:
		return c.Mark.Down && s.host(c.Mark.Member).up()
	case s.dead == nil:
		return false
	case c.Register != nil:
		return c.Register.Member.ID == s.dead.id
	}
	return c.Change != nil // it may rely on the dead member
}

// bootstrap forms the cluster: all members register, and the first ones form the ring.
func (l *oracle) bootstrap() {
	o := l.s.o.Cluster
	l.apply(membership.Command{Init: &membership.Init{ClusterID: "sim", Ring: ring.Params{Hash: ring.HashV1, VNodes: o.VNodes},
		Replicas: o.Replicas, Limits: membership.Limits{Rate: o.Rate}}})
	var add []string
	for i, h := range l.s.hosts {
		registration := h.registration(0)
		if o.OlderFor > 0 { // until the member registers again
			registration.Member.Supports.Newest = min(registration.Member.Supports.Newest, upgrade.TokenParts-1)
		}
		l.apply(membership.Command{Register: registration})
		if i < o.Start {
			add = append(add, h.id)
		}
	}
	l.apply(membership.Command{Change: &membership.ChangeCommand{Add: add}})
}

// lists reports whether the placement lists h's current process as up, with exactly the actor
// types of its binary.
func (l *oracle) lists(h *host) bool {
	m, _ := l.p.Member(h.id)
	return l.knows(h) && !m.Down && (h.missingType == "" || !slices.Contains(l.p.Knowing(h.missingType, ""), h.id)) && l.hasAll(m, h)
}

// hasAll reports whether the placement lists as many actor types for m as h's binary has.
func (l *oracle) hasAll(m membership.Member, h *host) bool {
	listed, _ := l.p.TypesOf(m)
	return len(listed) == len(h.types())
}

// knows reports whether the placement lists h's current incarnation and process.
func (l *oracle) knows(h *host) bool {
	m, ok := l.p.Member(h.id)
	return ok && m.Incarnation == h.inc && m.Start == h.process()
}

// tell delivers a placement through Raft, unless the member is cut off from that.
func (l *oracle) tell(h *host, v *protocol.Placement) {
	if l.s.now >= h.deaf || l.s.calm {
		h.adopt(v)
	}
}

// fetch delivers a recent placement outside Raft, unless the member is cut off from all voters. One that
// is not the leader may be behind.
func (l *oracle) fetch(h *host) {
	n := len(l.placements)
	if n == 0 {
		return
	}
	v := l.placements[n-1]
	if !l.s.calm && l.s.chance(0.3) {
		v = l.placements[n-1-l.s.rand.IntN(min(n, earlier))]
	}
	h.later(l.s.between(time.Millisecond, 10*time.Millisecond), func() {
		if l.s.now >= h.blind || l.s.calm {
			h.adopt(v)
		}
	})
}

// adopt gives a placement to the process, unless it has been given this one or a newer one.
func (h *host) adopt(v *protocol.Placement) {
	if v != nil && h.up() && v.Revision > h.seen && h.reads(v.Cluster) {
		h.seen = v.Revision
		h.step(&core.PlacementChanged{Placement: v})
	}
}

func (l *oracle) newest() *protocol.Placement {
	if len(l.placements) == 0 {
		return nil
	}
	return l.placements[len(l.placements)-1]
}

// catchUp delivers a recent placement to a member after a short delay. In the first phase it may
// be an outdated one.
func (l *oracle) catchUp(h *host) {
	n := len(l.placements)
	if n == 0 {
		return
	}
	k := n - 1
	if !l.s.calm {
		k -= l.s.rand.IntN(min(n, earlier))
	}
	v := l.placements[k]
	h.later(l.s.between(time.Millisecond, 30*time.Millisecond), func() { l.tell(h, v) })
}

func (l *oracle) report(h *host, e *core.Report) {
	r := membership.Report{Member: h.id, Incarnation: h.inc, StageBegan: e.StageBegan, What: e.What}
	l.s.trace.add(l.s.now, "%s reports %s for %d", h.id, r.What, r.StageBegan)
	l.propose(membership.Command{Report: []membership.Report{r}}, nil)
}

// drive proposes the next stage of the change if it is ready, as the leader's driver does. It may
// also propose an upgrade or a release. A proposal may be made twice, and one of the two may be
// late, as if there were two leaders.
func (l *oracle) drive() {
	switch {
	case membership.Ready(&l.p):
		l.propose(membership.Command{Advance: &membership.Advance{Version: l.p.Version, Stage: l.p.Stage}}, nil)
	case (l.s.o.Faults.Upgrades || l.s.o.Cluster.OlderFor > 0) && l.upgradable():
		l.propose(membership.Command{Upgrade: &membership.Upgrade{To: l.p.Upgrade().Newest}}, nil)
	case l.p.Releasable():
		l.s.fault("release")
		l.propose(membership.Command{Change: &membership.ChangeCommand{Release: true, ExpectVersion: l.p.Version}}, nil)
	}
}

// upgradable reports whether the simulated operator raises the cluster version now. In the first
// phase, the operator usually waits even if an upgrade is possible.
func (l *oracle) upgradable() bool {
	u := l.p.Upgrade()
	isDue := l.s.now >= protocol.Time(l.s.o.Cluster.OlderFor)
	return isDue && u.Newest > u.Version && len(u.Prevents) == 0 && (l.s.calm || l.s.chance(0.1))
}

func (l *oracle) mark(h *host, down bool) {
	m, _ := l.p.Member(h.id)
	l.propose(membership.Command{Mark: &membership.Mark{Member: h.id, Incarnation: m.Incarnation, Down: down}}, nil)
}

// phase proposes the next phase of a member's process.
func (l *oracle) phase(h *host, p membership.Phase) {
	l.propose(membership.Command{Phase: &membership.PhaseCommand{Member: h.id, Incarnation: h.inc, Start: h.process(), Phase: p}}, nil)
}

// submit starts a random change, or aborts, retargets, pauses or resumes the running one.
func (l *oracle) submit() {
	r := l.s.rand
	if l.p.Running == nil && l.s.chance(l.s.o.Faults.Swaps) && l.submitSwap() {
		return
	}
	if l.p.Running != nil {
		if l.s.o.Faults.Holds && r.IntN(2) == 0 {
			l.hold()
			return
		}
		if !l.s.chance(l.s.o.Faults.Aborts) {
			return
		}
		l.s.fault("abort")
		if r.IntN(2) == 0 {
			l.propose(membership.Command{Abort: &membership.ChangeRef{ID: l.p.Running.ID}}, nil)
			return
		}
	}
	var out, in []string
	for _, h := range l.s.hosts {
		m, ok := l.p.Member(h.id)
		switch {
		case !ok || m.Incarnation == 0:
		case membership.In(l.p.Target, h.id):
			in = append(in, h.id)
		default:
			out = append(out, h.id)
		}
	}
	pick := func(from []string, maximum int) []string {
		r.Shuffle(len(from), func(i, j int) { from[i], from[j] = from[j], from[i] })
		got := slices.Clone(from[:min(len(from), r.IntN(maximum+1))])
		slices.Sort(got)
		return got
	}
	c := &membership.ChangeCommand{Add: pick(out, 3), Remove: pick(in, 2), Retarget: l.p.Running != nil}
	if l.s.chance(l.s.o.Faults.Recounts) {
		l.s.fault("recount")
		c.Replicas = l.recount()
		if r.IntN(2) == 0 {
			c.Add = nil
			c.Remove = nil
		}
	}
	l.n++
	if l.s.chance(0.3) {
		c.Key = fmt.Sprint("key-", l.n)
		c.ExpectVersion = l.p.Version
	}
	l.propose(membership.Command{Change: c}, nil)
}

// recount picks random new replica counts for one or two types.
func (l *oracle) recount() (out []membership.Count) {
	all := append([]string{""}, slices.Sorted(maps.Keys(types))...)
	first := l.s.rand.IntN(len(all))
	for _, typ := range all[first:min(len(all), first+1+l.s.rand.IntN(2))] {
		if n := 1 + l.s.rand.IntN(5); n != l.p.Count(typ) {
			out = append(out, membership.Count{Type: typ, Replicas: n})
		}
	}
	return out
}

func (l *oracle) hold() {
	l.s.fault("hold")
	ref := &membership.ChangeRef{ID: l.p.Running.ID}
	if l.p.Running.Paused {
		l.propose(membership.Command{Resume: ref}, nil)
		return
	}
	l.propose(membership.Command{Pause: ref}, nil)
}

// lostCopies reports whether a member, in the incarnation that the placement lists, has lost some
// or all of its copies.
func (l *oracle) lostCopies(id string) bool {
	m, ok := l.p.Member(id)
	h := l.s.host(id)
	return !ok || m.Refilling || m.Incarnation != h.inc || h.stale
}

// tolerates reports whether h may lose its data now without exceeding the protocol's fault
// tolerance. In every replica set, on the base ring (S) and on the next ring (S'), the members
// that have lost their data must remain fewer than a write quorum.
//
// The model that was used to design the protocol allows more losses in S', because there the Raft
// log learns of a new incarnation instantly. Here a change may still advance because of a report
// from the dead incarnation.
func (l *oracle) tolerates(h *host) bool {
	if l.base.Ring == nil {
		return false
	}
	gone := func(id string) bool { return id == h.id || l.lostCopies(id) }
	for _, n := range l.counts() {
		for _, r := range []ring.Layout{l.base, l.next} {
			for _, arc := range r.Arcs() {
				if !l.tolerated(l.base.Replicas(arc.Hi, n[0]), l.next.Replicas(arc.Hi, n[1]), h.id, gone) {
					return false
				}
			}
		}
	}
	return true
}

// dispensable reports whether h, whose data must be intact, may die permanently. Each of its
// replica sets, on the base ring and on the next ring, must keep a write quorum of members with
// intact data.
func (l *oracle) dispensable(h *host) bool {
	stay := 0 // members on all rings of the chain
	for _, m := range l.p.Base {
		if membership.In(l.p.Next, m.ID) && membership.In(l.p.Target, m.ID) {
			stay++
		}
	}
	if l.base.Ring == nil || l.lostCopies(h.id) || stay < core.W(2)+1 {
		return false
	}
	for _, n := range l.counts() {
		if minimum := min(n[0], n[1]); minimum-1 < core.W(minimum) {
			return false
		}
		for i, r := range []ring.Layout{l.base, l.next} {
			for _, arc := range r.Arcs() {
				set, gone := r.Replicas(arc.Hi, n[i]), 0
				for _, id := range set {
					if id == h.id || l.lostCopies(id) {
						gone++
					}
				}
				if slices.Contains(set, h.id) && len(set)-gone < core.W(len(set)) {
					return false
				}
			}
		}
	}
	return true
}

func (l *oracle) tolerated(s, sn []string, id string, gone func(string) bool) bool {
	if !slices.Contains(s, id) && !slices.Contains(sn, id) {
		return true
	}
	for _, set := range [][]string{s, sn} {
		n := 0
		for _, m := range set {
			if gone(m) {
				n++
			}
		}
		if n > core.W(len(set))-1 {
			return false
		}
	}
	return true
}

// counts returns the distinct pairs of replica counts in use: on the base ring and on the next
// ring.
func (l *oracle) counts() (out [][2]int) {
	next := l.p.NextReplicas()
	for typ := range next {
		if n := [2]int{l.p.Count(typ), membership.CountOf(next, typ)}; !slices.Contains(out, n) {
			out = append(out, n)
		}
	}
	return out
}

// set returns a key's replica set on the base ring (S) of the newest placement.
func (l *oracle) set(k protocol.Key) []string {
	return l.base.Replicas(k.Token(), l.p.Count(k.Type))
}

// setNext returns a key's replica set S' on the next ring of the newest placement.
func (l *oracle) setNext(k protocol.Key) []string {
	return l.next.Replicas(k.Token(), membership.CountOf(l.p.NextReplicas(), k.Type))
}
