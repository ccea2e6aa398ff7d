package membership

import "slices"

// recoveryGap is the unit by which versions, revisions, terms and indexes jump when a new Raft log
// is started after the loss of a majority. The jump keeps them above any that a lost member has
// seen. The new log starts at a multiple of it, which operators can recognise easily.
const recoveryGap = 1_000_000

// Beyond returns the lowest version, revision, term or index at which a recovered Raft log can start,
// given the last known value n of the old log. It is the next multiple of one million above n.
func Beyond(n uint64) uint64 { return (n/recoveryGap + 1) * recoveryGap }

// minRecoveredVersion returns the lowest version at which a Raft log starts that is recovered at the
// given time, in Unix milliseconds. It rises by recoveryGap in each second.
//
// Two groups of members may be recovered from the same log, and know nothing of each other. With
// Beyond alone, both logs would have the same numbers, and each could overwrite the other. With the
// time, they differ, and the later recovery is the newer log.
func minRecoveredVersion(at int64) uint64 {
	const (
		origin     = 1_767_225_600 // the start of 2026, in Unix seconds; it keeps the numbers short
		maxSeconds = 1 << 32       // versions stay exact in JSON, whatever the clock shows
	)
	return uint64(min(max(at/1000-origin, 0), maxSeconds)) * recoveryGap
}

// Generation returns which Raft log a term belongs to: 1 for the original log, and a higher number
// after each recovery. It assumes fewer than a million elections in each log.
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
	p.Version = max(Beyond(p.Version), minRecoveredVersion(r.At))
	p.Revision = max(Beyond(p.Revision), p.Version)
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
