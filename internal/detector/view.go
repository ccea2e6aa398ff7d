package detector

import "slices"

// view caches the cluster's connectivity, as a Detector derives it from all peers' reports. It is
// recomputed only after a change, so that the cost of a heartbeat does not grow with the number of
// members.
type view struct {
	gen              uint64
	own              Report // without the revision and the numbers
	links            Links
	unreachableByAll map[string]bool // see Detector.UnreachableByAll
}

// current returns the cached view of the cluster's connectivity, and recomputes it if it is stale.
func (d *Detector) current() *view {
	v := &d.view
	if v.gen == d.gen {
		return v
	}
	own := d.observed()
	d.hasUpdate = d.hasUpdate || !own.sameRouting(&v.own)
	*v = view{gen: d.gen, own: own, unreachableByAll: map[string]bool{}}
	v.links = d.combine(v.own)
	for _, p := range d.peers {
		if p.lost && d.isLostByAll(p) {
			v.unreachableByAll[p.id] = true
		}
	}
	v.own.Degraded = v.degraded()
	return v
}

// degraded returns the members whose keys may be routed to other replicas: those that are yielding
// their keys or have a broken link. Links to a member that nobody reaches do not count.
func (v *view) degraded() []string {
	ids := slices.Clone(v.links.Yielding)
	for _, pair := range v.links.Unreachable {
		if !v.unreachableByAll[pair[0]] && !v.unreachableByAll[pair[1]] {
			ids = append(ids, pair[:]...)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// awaitsDials reports whether this process has just started, and others still report that they cannot reach
// it. They usually mean the previous process, so this one yields instead of believing them. As the only
// replica that it reaches, it would otherwise activate keys, and fence their owners.
func (d *Detector) awaitsDials() bool {
	if d.readiness.confirmed || d.ran.Sub(d.firstHeard) >= d.cfg.Timeout {
		return false
	}
	return slices.ContainsFunc(d.peers, func(p *peer) bool { return !p.lost && slices.Contains(p.report.Unreachable, d.cfg.Self) })
}

// AwaitsPeers reports whether a peer has neither answered nor timed out, or has not reached this process
// since its start. A report of such a peer can make this process yield its keys; see awaitsDials.
func (d *Detector) AwaitsPeers() bool {
	return slices.ContainsFunc(d.peers, (*peer).isUnknown) || d.awaitsDials()
}

// observed returns the part of this member's heartbeat report that it observes directly, such as
// which peers it cannot reach.
func (d *Detector) observed() Report {
	r := Report{Hangs: d.hangs, Full: d.full}
	if d.yielding || d.impaired || d.full || d.awaitsDials() {
		r.Yielding = append(r.Yielding, d.cfg.Self)
	}
	for _, p := range d.peers {
		if p.isUnknown() {
			r.Unknown = append(r.Unknown, p.id)
		}
		switch {
		case p.lost || p.isStalled:
			r.Unreachable = append(r.Unreachable, p.id)
		case !p.back.IsZero() || p.isUnfit || slices.Contains(p.report.Yielding, p.id):
			r.Yielding = append(r.Yielding, p.id)
		}
	}
	return r
}

// combine merges this member's own report with the last reports of the reachable members, into the
// connectivity of the whole cluster.
func (d *Detector) combine(own Report) Links {
	var l Links
	awaitsDials := d.awaitsDials()
	add := func(from string, r Report) {
		for _, id := range r.Unreachable {
			// Just after a start, such reports are usually about the previous process of this member.
			isOutdated := id == d.cfg.Self && awaitsDials
			if id != from && !isOutdated {
				l.Unreachable = append(l.Unreachable, [2]string{min(from, id), max(from, id)})
			}
		}
		l.Yielding = append(l.Yielding, r.Yielding...)
		if r.Full {
			l.Full = append(l.Full, from)
		}
	}
	add(d.cfg.Self, own)
	for _, p := range d.peers {
		if !p.lost {
			add(p.id, p.report)
		}
	}
	slices.SortFunc(l.Unreachable, func(a, b [2]string) int { return slices.Compare(a[:], b[:]) })
	l.Unreachable = slices.Compact(l.Unreachable)
	slices.Sort(l.Yielding)
	l.Yielding = slices.Compact(l.Yielding)
	return l
}
