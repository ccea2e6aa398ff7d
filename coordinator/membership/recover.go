package membership

import "slices"

// Recovery records that a person has formed the log again, because a majority of its voters was lost.
type Recovery struct {
	Version uint64   `json:"version"` // the first version of the new log
	Lost    []string `json:"lost"`    // voters of the old log that the new one began without
	At      int64    `json:"at"`      // Unix milliseconds; for people only
	By      string   `json:"by,omitempty"`
	Why     string   `json:"why,omitempty"`
	Forgot  []Gap    `json:"forgot,omitempty"` // what this log and the ones before it lack, oldest first
}

// Gap has the versions between two others. Only a lost log may have had them.
type Gap struct {
	After  uint64 `json:"after"`
	Before uint64 `json:"before"`
}

// recoveryGap is what a new log leaves free for numbers that only lost members have seen. Its own
// numbers begin at the next multiple, so people recognise them.
const recoveryGap = 1_000_000

// Beyond returns the first number of a new log after a number of the old one.
func Beyond(n uint64) uint64 { return (n/recoveryGap + 1) * recoveryGap }

// Generation returns 1 for a number of the first log, 2 for one of the log that was formed next, and
// so on.
func Generation(n uint64) uint64 { return n/recoveryGap + 1 }

// Recover returns the placement with which a new log begins. p is the newest one that is left.
//
// The version is above everything that any member has seen. So replicas refuse messages from members
// that continue with the old log. A running change ends at its base ring, where every write is; its
// next stage may be known only to lost members.
func Recover(p Placement, r Recovery) Placement {
	after := p.Version
	if p.Running != nil {
		p, _ = Apply(p, Command{At: r.At, Abort: &ChangeRef{}})
	}
	p.Version, p.Revision, p.At = Beyond(p.Version), Beyond(p.Revision), r.At
	p.StageBegan, p.StepBegan = p.Version, p.Version
	r.Version, r.Lost, r.Forgot = p.Version, slices.Clone(r.Lost), nil
	if p.Recovered != nil {
		r.Forgot = slices.Clone(p.Recovered.Forgot)
	}
	r.Forgot = append(r.Forgot, Gap{after, p.Version})
	p.Recovered = &r
	p.Watched = nil // the lost log may have ended a feed, which then lacks changes
	return p
}

// IsInLostLog reports whether only a lost log may have had a version. A member that has seen this version may
// have dropped keys that other members got then. So its copies prove nothing.
func (r *Recovery) IsInLostLog(version uint64) bool {
	return r != nil && slices.ContainsFunc(r.Forgot, func(g Gap) bool { return g.After < version && version < g.Before })
}

// Began returns the version at which the log was formed again, or 0 if r is nil.
func (r *Recovery) Began() uint64 {
	if r == nil {
		return 0
	}
	return r.Version
}
