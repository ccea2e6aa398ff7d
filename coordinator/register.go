package coordinator

import (
	"context"
	"fmt"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/internal/syncx"
)

// Register records this process in the placement, and returns once that is committed. It returns
// ErrTaken if another process may run as this member, and ErrDuplicate if that is certain. A
// process without its member's store is not listed even if Register succeeds; the next call
// returns the reason.
func (c *Coordinator) Register(ctx context.Context, x membership.Process) error {
	c.self.Store(&x)
	if err := c.claim(ctx); err != nil {
		return fmt.Errorf("register member %s: %w", x.ID, err)
	}
	q := membership.Register{Member: c.cfg.Self, Starts: x.Starts, ListedAt: x.ListedAt, Types: c.cfg.Types}
	q.Member.Incarnation, q.Member.Start, q.Member.Nonce = x.Incarnation, x.Start, x.Nonce
	if x.ListedAt == 0 { // a new store may replace another one, and the local placement may lag
		p, err := c.LeaderPlacement(ctx)
		if err != nil {
			return fmt.Errorf("register member %s: %w", x.ID, err)
		}
		old, _ := p.Member(x.ID)
		q.Seen = old.Incarnation
		if old.Durable && old.Incarnation != x.Incarnation {
			q.Sources = c.findSources(ctx, p)
		}
	}
	return c.commit(ctx, "register member "+x.ID, membership.Command{Register: &q})
}

// findSources returns the sorted IDs of the other members whose listed processes answer.
func (c *Coordinator) findSources(ctx context.Context, p *membership.Placement) (ids []string) {
	ctx, done := context.WithTimeout(ctx, joinTimeout)
	defer done()
	up := slices.DeleteFunc(slices.Clone(p.Members), func(m membership.Member) bool { return m.Down || m.ID == c.cfg.Self.ID })
	ask := func(ctx context.Context, m membership.Member) (Status, error) {
		return decodeJSON[Status](c.cfg.Requests.RequestAt(ctx, m.Address, m.ID, KindStatus, nil))
	}
	fanOut(ctx, up, ask, func(m membership.Member, s Status, err error) {
		if err == nil && s.isProcessOf(m) {
			ids = append(ids, m.ID)
		}
	})
	slices.Sort(ids)
	return ids
}

// verdictAnswer is the answer to KindVerdict.
type verdictAnswer struct {
	Verdict membership.Verdict `json:"verdict"`
	Leads   bool               `json:"leads"` // the responder is the leader and is up to date
}

// answerVerdict tells a process whether it may run as its member.
func (c *local) answerVerdict(x membership.Process) verdictAnswer {
	// A new leader has the newest placement only after it has applied an entry of its own term.
	leads := c.IsLeader() && c.fsm.term.Load() == c.raft.CurrentTerm()
	p := c.Placement()
	m, _ := p.Member(x.ID)
	verdict := p.Verdict(x)
	// The log cannot tell a fresh copy of a store from the original, but the process that runs on
	// the original can. A store that has replaced this one no longer has this start; see
	// store.NextStarts.
	self := c.self.Load()
	isListedProcess := x.ID == self.ID && m.Incarnation == self.Incarnation && m.Start == self.Start
	isCopy := x.Incarnation == self.Incarnation && x.Start != self.Start && slices.Contains(x.Starts, self.Start)
	if verdict == membership.MayRun && isListedProcess && isCopy && m.Phase != membership.Stopped {
		verdict = membership.Superseded
		syncx.Signal(c.cloned)
	}
	return verdictAnswer{Verdict: verdict, Leads: leads}
}

// Cloned returns a channel that receives after a process was started on a copy of this member's
// store. The member should then register a new nonce, which outdates all such copies.
func (c *local) Cloned() <-chan struct{} { return c.cloned }

// AskVerdict asks the members at addrs whether a process may run as its member. It needs no
// Coordinator and no leader, and is answered for any incarnation. It returns MayRun when the leader
// says so, or when nobody has objected by the time ctx ends.
func AskVerdict(ctx context.Context, r Requester, addrs []string, x membership.Process) membership.Verdict {
	ctx, done := context.WithCancel(ctx)
	defer done()
	verdict := membership.MayRun
	ask := func(ctx context.Context, addr string) (verdictAnswer, error) {
		return decodeJSON[verdictAnswer](r.Request(ctx, addr, KindVerdict, encodeJSON(x)))
	}
	fanOut(ctx, unique(addrs), ask, func(_ string, a verdictAnswer, err error) {
		if err != nil || verdict != membership.MayRun {
			return
		}
		verdict = a.Verdict
		if verdict != membership.MayRun || a.Leads {
			done()
		}
	})
	return verdict
}

// Verdict calls AskVerdict with the addresses of all other members that this one knows.
func (c *Coordinator) Verdict(ctx context.Context, x membership.Process) membership.Verdict {
	if c.ClusterID() == "" { // any cluster could answer
		return membership.MayRun
	}
	return AskVerdict(ctx, c.cfg.Requests, c.knownAddresses(), x)
}
