package coordinator

import (
	"cmp"
	"context"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/internal/syncx"
)

// VerdictRequest asks whether a process may run as its member.
type VerdictRequest struct {
	membership.Process
	Address   string `json:"address"`    // of the process
	ClusterID string `json:"cluster_id"` // members of other clusters do not object
}

// Subject implements peer.Subject.
func (q VerdictRequest) Subject() string { return q.ID }

// VerdictAnswer is the answer to a VerdictRequest.
type VerdictAnswer struct {
	Verdict membership.Verdict `json:"verdict"`
	// IsCertain is set by a leader that is up to date. No other member can then know better.
	IsCertain bool `json:"certain"`
	// HasDrained is the result of Placement.HasDrained.
	HasDrained bool `json:"drained,omitempty"`
	// IsLost is the result of Placement.IsLost.
	IsLost bool `json:"lost,omitempty"`
	// RunsAt is the address of the process that holds the member's ID, if the verdict is Duplicate.
	RunsAt string `json:"runs_at,omitempty"`
}

// AskVerdict asks members whether a process may run. members maps their addresses to their IDs. join
// has the addresses of Config.RetryJoin, at which any member may answer. AskVerdict needs no
// Coordinator and no leader, and is answered for any incarnation. It returns MayRun if nobody has
// objected by the time ctx ends.
func AskVerdict(ctx context.Context, r Requester, members map[string]string, join []string,
	q VerdictRequest) VerdictAnswer {
	ask := func(ctx context.Context, addr string) (VerdictAnswer, error) {
		if id := members[addr]; id != "" { // a verdict can cost a store, so a stranger must not answer
			a, err := RequestVerdict.Call(ctx, r.At(addr, id), q)
			if err == nil || !slices.Contains(join, addr) {
				return a, err
			}
			// Another member may have this address now, and may be the only one that can object.
		}
		a, err := RequestVerdict.Call(ctx, r.At(addr, ""), q)
		// Only a known member may have the store deleted at once. An archive stays until this member has
		// registered in its own cluster, and each key has a quorum there.
		a.HasDrained = false
		return a, err
	}
	addrs := append(sortedKeys(members), join...)
	slices.Sort(addrs)
	others := slices.DeleteFunc(slices.Compact(addrs), func(addr string) bool { return addr == q.Address })
	var objection VerdictAnswer
	for _, result := range syncx.FanOut(ctx, others, ask) {
		a := result.Value
		if result.Err != nil || a.Verdict > membership.Duplicate { // silence, or the verdict of a newer version
			continue
		}
		// An objection is final, so one is enough. MayRun may come from an old placement.
		if a.Verdict != membership.MayRun {
			objection = VerdictAnswer{Verdict: a.Verdict, RunsAt: a.RunsAt, HasDrained: a.HasDrained,
				IsLost: a.IsLost || objection.IsLost}
		}
		// After Removed, a member with a newer placement may still know of a replacement.
		isConclusive := objection.Verdict != membership.MayRun && objection.Verdict != membership.Removed
		if a.IsCertain || isConclusive {
			break
		}
	}
	return objection
}

// Verdict calls AskVerdict with all members that this one knows.
func (c *discovery) Verdict(ctx context.Context, x membership.Process) VerdictAnswer {
	members := map[string]string{}
	for _, m := range c.Placement().Members {
		members[m.Address] = m.ID
	}
	for _, s := range c.servers() {
		members[string(s.Address)] = string(s.ID)
	}
	q := VerdictRequest{x, c.cfg.Self.Address, c.knownCluster()}
	return AskVerdict(ctx, c.cfg.Requests, members, c.resolved.Load().addrs, q)
}

// judge tells a process whether it may run as its member.
func (c *local) judge(ctx context.Context, q VerdictRequest) VerdictAnswer {
	// A new leader has the newest placement only after it has applied an entry of its own term.
	isCertain := c.IsLeader() && c.fsm.term.Load() == c.raft.CurrentTerm()
	// A member that has fetched the placement in which it has left must not refuse its successor.
	p := c.fsm.newest.Load()
	// Another cluster may use the same member IDs, and an objection can cost the process its
	// store.
	if q.ClusterID == "" || q.ClusterID != c.ClusterID() {
		return VerdictAnswer{}
	}
	// After a restart, Raft applies its log only once there is a leader. But an outdated member
	// must not take part in that election, so use the placement that the store has saved.
	if c.raft.CommitIndex() == 0 && c.cfg.Node != nil {
		p = cmp.Or(c.cfg.Node.Seen(ctx, p), p)
	}
	if p.Version < c.cfg.MinVersion.Load() { // a log that was given up must not refuse a new member
		return VerdictAnswer{}
	}
	m, listed := p.Member(q.ID)
	mayHaveRival := listed && m.Start != q.Start && m.Address != q.Address && m.Phase != membership.Stopped
	if verdict := p.Verdict(q.Process); verdict != membership.MayRun || !mayHaveRival {
		return VerdictAnswer{Verdict: verdict, IsCertain: isCertain, HasDrained: p.HasDrained(q.Process),
			IsLost: p.IsLost(q.Process)}
	}
	// The log cannot tell a member that has moved from a second process. Only the listed process
	// can.
	if q.ID == c.cfg.Self.ID {
		return VerdictAnswer{Verdict: c.judgeRival(ctx, m, q.Process), RunsAt: m.Address}
	}
	// Each member passes the question on, because it may be the only one that reaches that process.
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer done()
	return AskVerdict(ctx, c.cfg.Requests, map[string]string{m.Address: m.ID}, nil, q)
}

// judgeRival returns Duplicate if another process with this member's ID must never get that ID. m
// is this member's record. Otherwise the rival waits until this process has ended; see grantID.
func (c *local) judgeRival(ctx context.Context, m membership.Member, rival membership.Process) membership.Verdict {
	self := c.self.Load()
	isListed := m.Incarnation == self.Incarnation && m.Start == self.Start
	isEnding := m.State == membership.Left || m.Cause == membership.CauseShutdown || m.Phase == membership.Stopping
	switch {
	case !isListed:
		// This process has no better right to the ID than the rival.
		return membership.MayRun
	case rival.Incarnation != self.Incarnation:
		// The rival may be this process's successor, or may have replaced it without its knowledge.
		if isEnding || rival.ListedAt != 0 {
			return membership.MayRun
		}
	case !slices.Contains(rival.Starts, self.Start): // either older, which the log shows, or a replacement
		return membership.MayRun
	case c.cfg.Node != nil && c.cfg.Node.OutdateCopy(ctx, rival.Starts) != nil:
		// This process cannot write. The rival may have taken over its very store, in a database.
		return membership.MayRun
	}
	return membership.Duplicate
}
