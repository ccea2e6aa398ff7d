package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
	"chainmail/coordinator/msgpack"
)

// Kinds of the requests between coordinators.
const (
	KindPropose   uint8 = 0x40 + iota // a command for the leader; the answer is a membership.Result
	KindStatus                        // the answer is a Status
	KindJoin                          // a joinRequest for the leader; the answer is a Status
	KindPlacement                     // the answer is the leader's placement, as a snapshot
	KindDigest                        // a digestRequest; the answer is a digestAnswer
	KindClaim                         // a claimRequest for the leader; the answer is empty or an error
	KindVerdict                       // a VerdictRequest for any member; the answer is a VerdictAnswer
	KindPass                          // a request's kind and payload, to be relayed to the leader
	KindProof                         // a proofRequest; the answer is a proofAnswer
	KindSurvivor                      // the answer is a survivor, the Raft state for a recovery
	KindRecover                       // a newLog
	KindReserve                       // the voters of a bootstrap, by ID; see reservation
	KindLast
)

// joinRequest asks the leader to add a process to the Raft group. A process without Raft state
// takes no part in Raft until the leader has responded; see gate.
type joinRequest struct {
	claimRequest
	ClusterName string `json:"cluster_name"`
	ClusterID   string `json:"cluster_id,omitempty"` // the cluster that it wants to join; "": any
}

// decodeAnswer parses the answer to a request, unless the request has failed with err.
func decodeAnswer[T any](b []byte, err error) (answer T, _ error) {
	if err == nil {
		err = msgpack.Unmarshal(b, &answer)
	}
	return answer, err
}

// requestHandler handles requests from other members, and this member's own requests to the leader
// while it is the leader.
type requestHandler struct {
	*local
	*discovery
	*proposer
	*comparison
	*prover
	*leader
	limiter commandLimiter
}

// HandleRequest authorizes, rate-limits and handles a request from another member's coordinator.
// It returns ErrUnlisted if the sender has to join first, and ErrBusy if the sender exceeds its
// rate limit.
func (c *requestHandler) HandleRequest(ctx context.Context, from string, kind uint8, payload []byte) ([]byte, error) {
	if err := c.authorizeRequest(from, kind, payload); err != nil {
		return nil, err
	}
	switch kind {
	case KindPropose, KindJoin, KindClaim, KindVerdict, KindPass:
		if !c.limiter.allow(from, time.Now()) {
			return nil, fmt.Errorf("request of member %s: %w", from, ErrBusy)
		}
	}
	return c.answer(ctx, kind, payload)
}

// answer dispatches a request by its kind. It does not authorize or rate-limit it.
func (c *requestHandler) answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	switch kind {
	case KindPropose:
		return c.answerPropose(ctx, payload)
	case KindStatus:
		return msgpack.Marshal(c.Status()), nil
	case KindJoin:
		var q joinRequest
		if err := msgpack.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("join request: %w", err)
		}
		return c.admit(ctx, q)
	case KindVerdict:
		var q VerdictRequest
		if err := msgpack.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("verdict request: %w", err)
		}
		return msgpack.Marshal(c.answerVerdict(ctx, q)), nil
	case KindClaim:
		var q claimRequest
		if err := msgpack.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("claim request: %w", err)
		}
		return nil, c.answerClaim(ctx, q)
	case KindPlacement:
		p, err := c.readLinearizable(ctx)
		if err != nil {
			return nil, err
		}
		return membership.Snapshot(p)
	case KindDigest:
		var q digestRequest
		if err := msgpack.Unmarshal(payload, &q); err != nil {
			return nil, fmt.Errorf("digest request: %w", err)
		}
		return msgpack.Marshal(c.answerDigest(q)), nil
	case KindProof:
		return c.answerProof(ctx, payload)
	case KindSurvivor:
		r, err := c.readSurvivorState(ctx)
		if err != nil {
			return nil, err
		}
		return msgpack.Marshal(r), nil
	case KindRecover:
		return nil, c.installNewLog(ctx, payload)
	case KindReserve:
		var voters map[string]string
		if err := msgpack.Unmarshal(payload, &voters); err != nil {
			return nil, fmt.Errorf("reserve request: %w", err)
		}
		return nil, c.reserve(voters)
	case KindPass:
		return c.relayToLeader(ctx, payload)
	}
	return nil, fmt.Errorf("coordinator request of kind %d is not known", kind)
}

// answerPropose commits a command that another member has sent to the leader.
func (c *requestHandler) answerPropose(ctx context.Context, payload []byte) ([]byte, error) {
	if !c.IsLeader() {
		return nil, ErrNotLeader
	}
	cmd, err := msgpack.DecodeCommand(payload)
	// An entry that members cannot decode must not enter the Raft log. Commands of a newer version
	// pass here, because proposeAsLeader rejects them.
	if err != nil && !errors.Is(err, membership.ErrVersion) {
		return nil, err
	}
	if cmd.Register != nil {
		// With a false address, a process could lock out the member that really has it.
		m := cmd.Register.Member
		if err := c.checkAdvertisedAddress(ctx, m.ID, m.Address); err != nil {
			return nil, err
		}
		c.health.noteRegistration(m.ID)
	}
	r, err := c.proposeAsLeader(ctx, payload)
	if err != nil {
		return nil, err
	}
	return msgpack.Marshal(r), nil
}

// answerClaim returns nil if the requester may run under its member ID.
func (c *requestHandler) answerClaim(ctx context.Context, q claimRequest) error {
	if !c.IsLeader() {
		return ErrNotLeader
	}
	if _, err := c.readLinearizable(ctx); err != nil { // a new leader's placement may not list it yet
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	if err := c.checkNotLeftOut(q); err != nil {
		return err
	}
	return c.checkDuplicateProcess(ctx, q)
}

// verifyLeader returns nil if this member is the leader, and a majority of the voters is still in
// its term. Then it had no successor when the call began (Ongaro 2014, section 6.4). Raft's
// VerifyLeader cannot be used, because it also counts the answers of non-voters.
func (c *discovery) verifyLeader(ctx context.Context) error {
	term := c.raft.CurrentTerm()
	if !c.IsLeader() {
		return ErrNotLeader
	}
	voters := slices.DeleteFunc(c.servers(), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	missing := len(voters)/2 + 1
	ctx, done := context.WithCancel(ctx)
	defer done()
	termOf := func(ctx context.Context, s raft.Server) (uint64, error) {
		if string(s.ID) == c.cfg.Self.ID {
			return c.raft.CurrentTerm(), nil
		}
		status, err := c.statusOfServer(ctx, s)
		return status.Term, err
	}
	fanOut(ctx, voters, termOf, func(_ raft.Server, theirs uint64, err error) {
		if err == nil && theirs == term {
			missing--
		}
		if missing <= 0 { // do not wait for a voter that is down
			done()
		}
	})
	if missing > 0 {
		return fmt.Errorf("no majority of the voters confirms term %d of member %s: %w", term, c.cfg.Self.ID, ErrNotLeader)
	}
	return nil
}

// maxPendingCalls is the maximum number of pending Raft calls. A call cannot be canceled, so
// abandoned calls would pile up while Raft is stuck. A healthy member has far fewer.
const maxPendingCalls = 1024

// callRaft runs f, which blocks on a Raft future, and tracks it so that Close can wait for it. Raft
// never completes futures that are still queued when it shuts down, so Close waits for all calls
// first. That is quick, because Raft fails them soon after it loses its majority. After a failed
// write to the Raft log, Raft may complete no more futures; see unlessHalted.
//
// If ctx ends first, callRaft returns ErrUnknownOutcome. f keeps running, and Close still waits for
// it. If maxPendingCalls calls are pending, callRaft returns ErrBusy without running f.
func (c *local) callRaft(ctx context.Context, f func() error) error {
	c.callsMu.Lock()
	if c.ctx.Err() != nil { // Close has begun, and Raft might never complete this call
		c.callsMu.Unlock()
		return ErrClosed
	}
	if c.pendingCalls.Load() >= maxPendingCalls { // Raft is stuck, and each call holds goroutines
		c.callsMu.Unlock()
		return fmt.Errorf("%d calls wait for the log of member %s; check its disk if this lasts: %w",
			maxPendingCalls, c.cfg.Self.ID, ErrBusy)
	}
	c.pendingCalls.Add(1)
	c.calls.Add(1)
	c.callsMu.Unlock()
	answer := make(chan error, 1)
	go func() {
		defer c.calls.Done()
		defer c.pendingCalls.Add(-1)
		answer <- c.unlessHalted(f)
	}()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done(): // f goes on, and may still take effect
		return ErrUnknownOutcome
	}
}

// unlessHalted runs f, which waits for Raft, and returns its result. If a failed disk write ends
// Raft's main loop first, it returns ErrUnknownOutcome instead of blocking forever.
func (c *local) unlessHalted(f func() error) error {
	answer := make(chan error, 1)
	go func() { answer <- f() }()
	select {
	case err := <-answer:
		return err
	case <-c.stores.Halted:
		return ErrUnknownOutcome
	}
}

// drainRaftCalls prepares Raft's shutdown by waiting up to drainTimeout for the pending Raft
// calls. It first cancels c.ctx, which stops all loops and makes callRaft reject new calls.
func (c *local) drainRaftCalls() {
	c.callsMu.Lock()
	c.stop()
	c.callsMu.Unlock()
	done := make(chan struct{})
	go func() {
		c.calls.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(drainTimeout): // a disk that hangs
		c.log.Warn("raft did not answer in time", "member", c.cfg.Self.ID)
	}
}

// leaderRequest sends a request to the leader, and retries until it succeeds, fails with
// ErrRemoved, or ctx ends. An unresponsive leader may be about to be replaced. Because
// of the retries, the leader may receive a request twice.
func (c *requestHandler) leaderRequest(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	for {
		b, err := c.leaderRequestOnce(ctx, kind, payload)
		if err == nil || errors.Is(err, ErrRemoved) {
			return b, err
		}
		if end := c.sleep(ctx, retryPause); end != nil {
			return nil, fmt.Errorf("%w: %w", err, end)
		}
	}
}

func (c *requestHandler) leaderRequestOnce(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	if c.IsLeader() {
		return c.answer(ctx, kind, payload)
	}
	ctx, done := context.WithTimeout(ctx, max(c.cfg.Heartbeat, queueTimeout))
	defer done()
	return c.toLeader(ctx, kind, payload)
}

// LeaderPlacement asks the leader for a placement that is at least as new as any that a member has
// seen.
func (c *requestHandler) LeaderPlacement(ctx context.Context) (*membership.Placement, error) {
	b, err := c.leaderRequest(ctx, KindPlacement, nil)
	if err != nil {
		return nil, err
	}
	return membership.Restore(b)
}

// relayToLeader relays a KindPass request to the leader, for a member that could not send it
// directly. A request is relayed at most once.
func (c *requestHandler) relayToLeader(ctx context.Context, b []byte) ([]byte, error) {
	if len(b) == 0 || b[0] == KindPass {
		return nil, errors.New("request to pass on: it has no kind, or was passed on before")
	}
	if c.IsLeader() {
		return c.answer(ctx, b[0], b[1:])
	}
	addr, _ := c.raft.LeaderWithID()
	if addr == "" {
		return nil, ErrNoLeader
	}
	answer, err := c.cfg.Requests.Request(ctx, string(addr), b[0], b[1:])
	if errors.Is(err, ErrRemoved) { // the sender would conclude that it was removed itself
		return nil, fmt.Errorf("member %s has left and cannot relay requests: %w", c.cfg.Self.ID, ErrNoLeader)
	}
	return answer, err
}
