package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// Kinds of the requests between coordinators.
const (
	KindPropose   uint8 = 0x40 + iota // a command for the leader; the answer is a membership.Result
	KindStatus                        // the answer is a Status
	KindJoin                          // a joinRequest for the leader; the answer is a Status
	KindPlacement                     // the leader's placement, as a snapshot
	KindDepart                        // a departRequest: a removed member has handed everything over
	KindDigest                        // a digestRequest; the answer is a digestAnswer
	KindClaim                         // a claimRequest for the leader; the answer is empty or an error
	KindListed                        // a claimRequest for any member; the answer is a Listed
	KindPass                          // the kind and payload of a request that is for the leader; the answer is the leader's
	KindProof                         // a proofRequest; the answer is a proofAnswer
	KindRemains                       // the answer is a remains
	KindRecover                       // a newLog
	KindLast
)

// joinRequest asks the leader to let a process in. A process without Raft state takes no part in
// Raft before the leader has answered.
type joinRequest struct {
	claimRequest
	ClusterName string `json:"cluster_name"`
	ClusterID   string `json:"cluster_id,omitempty"` // the cluster that it wants to join; "": any
}

type departRequest struct {
	ID          string `json:"id"`
	Incarnation uint64 `json:"incarnation"`
}

// answerer answers requests of the other members, and of this one if it leads.
type answerer struct {
	*local
	*proposer
	*comparison
	*prover
	*leader
	limiter commandLimiter
}

// HandleRequest answers a request of another member's coordinator, if that member may make it.
func (c *answerer) HandleRequest(ctx context.Context, from string, kind uint8, payload []byte) ([]byte, error) {
	if err := c.allow(from, kind, payload); err != nil {
		return nil, err
	}
	switch kind {
	case KindPropose, KindJoin, KindClaim, KindDepart, KindPass:
		if !c.limiter.allow(from, time.Now()) {
			return nil, fmt.Errorf("request of member %s: %w", from, ErrBusy)
		}
	}
	return c.answer(ctx, kind, payload)
}

// answer answers a request that has passed the checks of HandleRequest.
func (c *answerer) answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	switch kind {
	case KindPropose:
		if c.raft.State() != raft.Leader {
			return nil, ErrNotLeader
		}
		cmd, err := membership.Decode(payload)
		if err != nil && !errors.Is(err, membership.ErrVersion) { // applyHere refuses those of later versions
			return nil, err
		}
		if cmd.Register != nil {
			m := cmd.Register.Member
			if err := c.findAt(ctx, m.ID, m.Address); err != nil {
				return nil, err
			}
			c.health.heard(m.ID)
		}
		r, err := c.applyHere(ctx, payload)
		if err != nil {
			return nil, err
		}
		return json.Marshal(r)
	case KindStatus:
		return json.Marshal(c.Status())
	case KindJoin:
		var q joinRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("join request: %w", err)
		}
		return c.admit(ctx, q)
	case KindListed:
		var q claimRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("listed request: %w", err)
		}
		return json.Marshal(c.listing(q))
	case KindClaim:
		var q claimRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("claim request: %w", err)
		}
		if !c.IsLeader() {
			return nil, ErrNotLeader
		}
		if _, err := c.newest(ctx); err != nil { // a new leader may not list the member yet
			return nil, fmt.Errorf("%w: %w", ErrNotLeader, err)
		}
		if err := c.refuseOld(q); err != nil {
			return nil, err
		}
		return nil, c.refuseTwin(ctx, q)
	case KindPlacement:
		p, err := c.newest(ctx)
		if err != nil {
			return nil, err
		}
		return membership.Snapshot(p)
	case KindDigest:
		var q digestRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("digest request: %w", err)
		}
		return json.Marshal(c.answerDigest(q))
	case KindProof:
		return c.answerProof(ctx, payload)
	case KindRemains:
		r, err := c.remains(ctx)
		if err != nil {
			return nil, err
		}
		return json.Marshal(r)
	case KindRecover:
		return nil, c.beginAgain(ctx, payload)
	case KindPass:
		return c.passOn(ctx, payload)
	case KindDepart:
		var q departRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("depart request: %w", err)
		}
		return nil, c.letGo(ctx, q.ID, q.Incarnation)
	}
	return nil, fmt.Errorf("coordinator request of kind %d is not known", kind)
}

// confirm asks a majority whether this member still leads. It returns nil if so.
func (c *local) confirm(ctx context.Context) error {
	err := c.ask(ctx, func() error { return c.raft.VerifyLeader().Error() })
	if err != nil && !errors.Is(err, ErrClosed) {
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return err
}

// maxUnanswered is how many calls may wait for Raft. A call cannot be taken back, so abandoned
// calls would pile up while the log hangs. A log that works has far fewer.
const maxUnanswered = 1024

// ask runs a call that waits for Raft's answer. Raft never answers calls that are still queued when
// it stops. So Close waits for all of them before it stops Raft. That does not take long, because
// Raft ends such calls soon after it has lost its majority. After a failure to write the log, Raft
// answers nothing any more.
//
// If ctx ends first, the outcome is unknown. The call goes on, and Close still waits for it. If too
// many calls wait already, ask returns ErrBusy and does not run f.
func (c *local) ask(ctx context.Context, f func() error) error {
	c.askMu.Lock()
	if c.ctx.Err() != nil {
		c.askMu.Unlock()
		return ErrClosed
	}
	if c.unanswered.Load() >= maxUnanswered {
		c.askMu.Unlock()
		return fmt.Errorf("%d calls wait for the log of member %s; check its disk if this lasts: %w", maxUnanswered, c.cfg.Self.ID, ErrBusy)
	}
	c.unanswered.Add(1)
	c.asking.Add(1)
	c.askMu.Unlock()
	answer := make(chan error, 1)
	go func() {
		defer c.asking.Done()
		defer c.unanswered.Add(-1)
		answer <- c.unlessHalted(f)
	}()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ErrUnknownOutcome
	}
}

// unlessHalted returns the result of f, or ErrUnknownOutcome if Raft's main loop ends first.
func (c *local) unlessHalted(f func() error) error {
	answer := make(chan error, 1)
	go func() { answer <- f() }()
	select {
	case err := <-answer:
		return err
	case <-c.stores.halted:
		return ErrUnknownOutcome
	}
}

// lastAnswers ends every loop, prevents new calls of ask, and waits for the running ones.
func (c *local) lastAnswers() {
	c.askMu.Lock()
	c.stop()
	c.askMu.Unlock()
	done := make(chan struct{})
	go func() { c.asking.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(answerLimit): // a disk that hangs
		c.log.Warn("raft did not answer in time", "member", c.cfg.Self.ID)
	}
}

// leaderRequest sends a request to the leader until it is answered or ctx ends. It retries because
// a leader that does not answer may be about to be replaced. So the leader may get a request twice.
func (c *answerer) leaderRequest(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	for {
		var b []byte
		var err error
		if c.IsLeader() {
			b, err = c.answer(ctx, kind, payload)
		} else {
			try, done := context.WithTimeout(ctx, max(c.cfg.Heartbeat, queueTimeout))
			b, err = c.toLeader(try, kind, payload)
			done()
		}
		if err == nil || errors.Is(err, ErrRemoved) || errors.Is(err, ErrTaken) {
			return b, err
		}
		if end := c.sleep(ctx, retryPause); end != nil {
			return nil, fmt.Errorf("%w: %w", err, end)
		}
	}
}

// LeaderPlacement asks the leader for a placement that is at least as new as any that a member has
// seen.
func (c *answerer) LeaderPlacement(ctx context.Context) (*membership.Placement, error) {
	b, err := c.leaderRequest(ctx, KindPlacement, nil)
	if err != nil {
		return nil, err
	}
	return membership.Restore(b)
}
