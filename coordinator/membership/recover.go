package membership

import "slices"

// recoveryGap is the unit by which versions, revisions, terms and indexes jump when a new Raft log
// is started after the loss of a majority. The jump keeps them above any that a lost member has
// seen. The new log starts at the next multiple, which operators can recognise easily.
const recoveryGap = 1_000_000

// Beyond returns the version, revision, term or index at which a recovered Raft log starts, given
// the last known value n of the old log. It is the next multiple of one million above n.
func Beyond(n uint64) uint64 { return (n/recoveryGap + 1) * recoveryGap }

// Generation returns which Raft log a term belongs to: 1 for the original log, 2 for the log after
// the first recovery, and so on. It assumes fewer than a million elections in each log.
func Generation(term uint64) uint64 { return term/recoveryGap + 1 }

// MinVersion returns the first version of the newest recovered Raft log in which copies were declared
// lost, or 0 if there is none. Lower versions belong to logs that are given up. Members that still
// follow such a log are down in this one, so the declaration has named them.
func (p *Placement) MinVersion() (version uint64) {
	if p.Recovered == nil {
		return 0
	}
	for _, gap := range p.Recovered.Forgot {
		if gap.Before <= p.LostAt() {
			version = gap.Before
		}
	}
	return version
}

// Recover returns the placement with which a new Raft log starts, after a majority of the voters
// was lost permanently. p is the newest placement that survived.
//
// The new version is higher than any that a member has seen, so replicas reject messages from
// members that still use the old log. A running change is aborted at its base ring, which has
// every write. It cannot continue, because only the lost members may know of its next stage.
func Recover(p Placement, r Recovery) Placement {
	after := p.Version
	if p.Running != nil {
		p, _ = Apply(p, Command{At: r.At, Abort: &ChangeRef{}})
	}
	p.Version = Beyond(p.Version)
	p.Revision = Beyond(p.Revision)
	p.At = r.At
	p.StageBegan = p.Version
	p.StepBegan = p.Version
	r.Version = p.Version
	r.Lost = slices.Clone(r.Lost)
	r.Forgot = nil
	if p.Recovered != nil {
		r.Forgot = slices.Clone(p.Recovered.Forgot)
	}
	r.Forgot = append(r.Forgot, Gap{After: after, Before: p.Version})
	p.Recovered = &r
	return p
}
