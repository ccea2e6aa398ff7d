package status

import (
	"cmp"
	"context"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
	"chainmail/internal/watchdog"
)

// localStatus returns this member's own status.
func (r *Reporter) localStatus(ctx context.Context, _ peer.None) (admin.MemberStatus, error) {
	st := r.Log.Status()
	m, _ := r.Log.Placement().Member(r.ID)
	// The placement does not list a member that has not registered yet.
	m.ID = r.ID
	m.Address = r.Address
	out := admin.MemberStatus{Member: m, Reachable: true, Leader: st.State == "leader",
		Version: st.Version, Revision: st.Revision, Applied: st.Applied, LastContact: st.LastContact,
		Uptime: time.Since(r.Began), Seen: r.conditionAges(), Wiped: !st.HasState,
		Clock: r.Clock.Own(), Overload: r.Caller.Measures.Overload(), Backup: r.Backups.Status()}
	if what := r.Member.Hangs(); what != "" { // the engine might not answer
		out.Problem = what + " hangs"
		return out, nil
	}
	if r.Caller.Memory.Level() == watchdog.Scarce {
		// At this level, the member stops fetching the ranges that it gains, so a change waits.
		out.Problem = r.Caller.Memory.Usage().String()
	}
	s, err := r.Engine.Stats(ctx)
	totals := r.Store.Totals()
	out.Copies = totals.Copies
	out.FailedIndexes = failedIndexes(r.Log.Placement(), totals)
	out.AbandonedTypes = abandonedTypes(r.Log.Placement(), totals)
	out.Activations = s.Activations
	out.Queued = s.Queued
	out.Calls = s.Calls
	out.Orphans = s.Orphans
	out.Sweeping = !s.Swept
	out.Complete = s.Complete
	out.Registered = s.Registered
	out.TakenKeys = s.Taken
	usage, space := r.Store.Usage(), r.Store.Space()
	out.Store = admin.StoreStatus{DiskBytes: int64(usage.DiskBytes), FreeBytes: int64(space.FreeBytes), Full: space.IsFull(),
		ReserveBytes: int64(space.ReserveBytes), CompactionDebtBytes: int64(usage.CompactionDebtBytes),
		CacheHitRate: float64(s.CacheHits) / float64(max(s.CacheHits+s.CacheMisses, 1)), ArchiveBytes: r.Member.ArchiveBytes()}
	if err == nil {
		var steps, refills []core.FillProgress
		err = r.Engine.Each(ctx, func(c *core.Core) {
			step, refill := c.Progress()
			steps = append(steps, step)
			refills = append(refills, refill)
		})
		for _, f := range []struct {
			what string
			p    core.FillProgress
		}{{"step", core.JoinProgress(steps)}, {"refill", core.JoinProgress(refills)}} {
			if f.p.Active && len(f.p.Sources) > 0 { // without sources there is nothing to fetch
				out.Filling = append(out.Filling, filling(f.what, f.p, r.Log.Placement().Limits.Rate))
			}
		}
	}
	links := r.Member.Links()
	out.BrokenLinks = links.Unreachable
	out.Yielding = links.Yielding
	out.UnconfirmedBy = r.Member.UnconfirmedBy()
	bulk := r.Transport.Stats().Lanes["bulk"]
	out.BytesIn = bulk.BytesIn
	out.BytesOut = bulk.BytesOut
	return out, err
}

// maxListedSources is the maximum number of handoff sources that a member's status lists for one
// fill. It keeps the cluster overview small, which has the status of every member.
const maxListedSources = 8

// byRelevance orders the sources of a handoff for display: first those that are sending, the
// slowest first, then the stalled ones, then the finished ones.
func byRelevance(a, b core.SourceProgress) int {
	rank := func(s core.SourceProgress) int {
		switch {
		case s.Done:
			return 2
		case s.Why != "":
			return 1
		}
		return 0
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Fraction, b.Fraction))
}

// filling describes a fill that may receive rate bytes a second; 0 is no limit.
func filling(what string, p core.FillProgress, rate int64) admin.Filling {
	f := admin.Filling{What: what, Done: p.Done, Copied: p.Copied, Wanted: p.Wanted, Keys: p.Keys, Bytes: p.Bytes,
		Sources: []admin.FillSource{}, KeysLeft: -1, BytesLeft: -1, TimeLeft: p.TimeLeft()}
	if len(p.Sources) > maxListedSources {
		p.Sources = slices.SortedStableFunc(slices.Values(p.Sources), byRelevance)[:maxListedSources]
	}
	for _, x := range p.Sources {
		f.Sources = append(f.Sources, admin.FillSource(x))
	}
	if fraction := p.Copied; fraction > 0 {
		f.KeysLeft = int(float64(p.Keys)*(1-fraction)/fraction) + p.Wanted
		f.BytesLeft = int(float64(p.Bytes) * (1 - fraction) / fraction)
	}
	if rate > 0 && f.BytesLeft > 0 {
		// The speed so far includes the first burst, and the time before the limit was lowered.
		seconds := min(float64(f.BytesLeft)/float64(rate), protocol.MaxWait.Seconds())
		f.TimeLeft = max(f.TimeLeft, time.Duration(seconds*float64(time.Second)))
	}
	return f
}

// fanOutTimeout is the timeout of a request that is fanned out to several members.
const fanOutTimeout = time.Second

// Members asks every member of the placement for its status. A member that does not answer within
// a second is returned with only its data from the placement, and with Reachable false.
func (r *Reporter) Members(ctx context.Context) []admin.MemberStatus {
	return r.membersOf(ctx, r.Log.Placement())
}

func (r *Reporter) membersOf(ctx context.Context, p *membership.Placement) []admin.MemberStatus {
	r.Clock.ComparedWall() // the offsets of the clocks need the cluster time
	ctx, done := context.WithTimeout(ctx, fanOutTimeout)
	defer done()
	servers := r.Log.Status()
	members := make([]admin.MemberStatus, len(p.Members))
	ask := func(ctx context.Context, m membership.Member) (admin.MemberStatus, error) {
		s, err := RequestStatus.Call(ctx, r.Member.To(m.ID), peer.None{})
		s.ClockOffset = s.Clock.Sub(due.Wall(r.Clock.Wall()).Time())
		return s, err
	}
	for i, answer := range syncx.FanOut(ctx, p.Members, ask) {
		m, s := answer.Target, answer.Value
		if answer.Err != nil {
			s = admin.MemberStatus{Error: answer.Err.Error()}
		}
		// All records come from the same placement, also those of members that are behind or silent.
		s.Member = m
		s.Cordoned = p.IsCordoned(m.ID)
		s.Role = "none"
		// The other member may be ahead of this one.
		s.LogLag = servers.Applied - min(servers.Applied, s.Applied)
		for _, x := range servers.Servers {
			// Raft may still list a member that has lost its Raft log, but that member cannot vote.
			if x.ID == m.ID && !s.Wiped {
				s.Role = map[bool]string{true: "voter", false: "non-voter"}[x.Voter]
				s.Leader = x.Leader && s.Reachable // Raft names a dead leader until its next election
			}
		}
		members[i] = s
	}
	return members
}
