package coordinator

import (
	"cmp"
	"context"
	"slices"

	"chainmail/coordinator/membership"
)

// VerdictRequest asks whether a process may run as its member.
type VerdictRequest struct {
	membership.Process
	Address   string `json:"address"`    // of the process
	ClusterID string `json:"cluster_id"` // members of other clusters do not object
}

// verdictAnswer is the answer to a VerdictRequest.
type verdictAnswer struct {
	Verdict membership.Verdict `json:"verdict"`
	// IsCertain is set by a leader that is up to date. No other member can then know better.
	IsCertain bool `json:"certain"`
}

// AskVerdict asks members whether a process may run. members maps their addresses to their IDs, or to
// "" for the addresses of Config.RetryJoin. It needs no Coordinator and no leader, and is answered for
// any incarnation. It returns MayRun if nobody has objected by the time ctx ends.
func AskVerdict(ctx context.Context, r Requester, members map[string]string, q VerdictRequest) membership.Verdict {
	ctx, done := context.WithCancel(ctx)
	defer done()
	ask := func(ctx context.Context, addr string) (verdictAnswer, error) {
		if id := members[addr]; id != "" { // a verdict can cost a store, so a stranger must not answer
			return decodeJSON[verdictAnswer](r.RequestAt(ctx, addr, id, KindVerdict, encodeJSON(q)))
		}
		return decodeJSON[verdictAnswer](r.Request(ctx, addr, KindVerdict, encodeJSON(q)))
	}
	others := slices.DeleteFunc(sortedKeys(members), func(addr string) bool { return addr == q.Address })
	verdict := membership.MayRun
	fanOut(ctx, others, ask, func(_ string, a verdictAnswer, err error) {
		if err != nil || a.Verdict > membership.Duplicate || ctx.Err() != nil {
			return
		}
		verdict = cmp.Or(a.Verdict, verdict)
		// After Removed, a member with a newer placement may still know of a replacement.
		if a.IsCertain || verdict != membership.MayRun && verdict != membership.Removed {
			done()
		}
	})
	return verdict
}

// Verdict calls AskVerdict with all members that this one knows.
func (c *discovery) Verdict(ctx context.Context, x membership.Process) membership.Verdict {
	members := map[string]string{}
	for _, m := range c.Placement().Members {
		members[m.Address] = m.ID
	}
	for _, s := range c.servers() {
		members[string(s.Address)] = string(s.ID)
	}
	for _, addr := range c.resolved.Load().addrs {
		members[addr] = ""
	}
	return AskVerdict(ctx, c.cfg.Requests, members, VerdictRequest{x, c.cfg.Self.Address, c.knownCluster()})
}

// answerVerdict tells a process whether it may run as its member.
func (c *local) answerVerdict(ctx context.Context, q VerdictRequest) verdictAnswer {
	// A new leader has the newest placement only after it has applied an entry of its own term.
	isCertain := c.IsLeader() && c.fsm.term.Load() == c.raft.CurrentTerm()
	p := c.Placement()
	if q.ClusterID == "" || q.ClusterID != c.ClusterID() {
		return verdictAnswer{}
	}
	// After a restart, Raft applies its log only once there is a leader. But an outdated member must
	// not take part in that election, so use the placement that the store has saved.
	if c.raft.CommitIndex() == 0 && c.cfg.Node != nil {
		p = cmp.Or(c.cfg.Node.Seen(ctx, p), p)
	}
	m, listed := p.Member(q.ID)
	mayHaveRival := listed && m.Start != q.Start && m.Address != q.Address && m.Phase != membership.Stopped
	if verdict := p.Verdict(q.Process); verdict != membership.MayRun || !mayHaveRival {
		return verdictAnswer{verdict, isCertain}
	}
	// The log cannot tell a member that has moved from a second process. Only the listed process can.
	if q.ID == c.cfg.Self.ID {
		return verdictAnswer{Verdict: c.judgeRival(ctx, m, q.Process)}
	}
	// Each member passes the question on, because it may be the only one that reaches that process.
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer done()
	return verdictAnswer{Verdict: AskVerdict(ctx, c.cfg.Requests, map[string]string{m.Address: m.ID}, q)}
}

// judgeRival returns Duplicate if another process with this member's ID must never get that ID. m is
// this member's record. Otherwise the rival waits until this process has ended; see claim.
func (c *local) judgeRival(ctx context.Context, m membership.Member, rival membership.Process) membership.Verdict {
	self := c.self.Load()
	isListed := m.Incarnation == self.Incarnation && m.Start == self.Start
	isEnding := m.State == membership.Left || m.Cause == membership.CauseShutdown || m.Phase == membership.Stopping
	switch {
	case !isListed:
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
