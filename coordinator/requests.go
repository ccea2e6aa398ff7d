package coordinator

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
)

// The requests between coordinators. A process that the placement does not list may have the credentials of
// a member. It may only bootstrap, join and register under its own ID, and read what it needs for that.
var (
	// RequestPropose has the leader commit a command. Its own registration is how a process becomes listed.
	RequestPropose = peer.Request[proposal, membership.Result]{
		Kind: 0x40, Name: "propose", From: peer.Listed | peer.Subject, IsRateLimited: true}
	// RequestStatus returns the Raft status of any member.
	RequestStatus = peer.Request[peer.None, Status]{Kind: 0x41, Name: "status", From: peer.Anyone}
	// RequestJoin has the leader add a server. Under another ID, it could take that member's vote or address.
	RequestJoin = peer.Request[joinRequest, Status]{Kind: 0x42, Name: "join", From: peer.Subject, IsRateLimited: true}
	// RequestPlacement is a linearizable read at the leader. The answer is a membership.Snapshot.
	RequestPlacement = peer.Request[peer.None, []byte]{Kind: 0x43, Name: "placement", From: peer.Anyone}
	// RequestDigest compares the placements of two members.
	RequestDigest = peer.Request[digestRequest, digestAnswer]{Kind: 0x44, Name: "digest", From: peer.Anyone}
	// RequestID fails unless the leader lets a process use a member ID.
	RequestID = peer.Request[idRequest, peer.None]{
		Kind: 0x45, Name: "member ID", From: peer.Listed | peer.Subject, IsRateLimited: true}
	// RequestVerdict asks any member whether a process may run.
	RequestVerdict = peer.Request[VerdictRequest, VerdictAnswer]{
		Kind: 0x46, Name: "verdict", From: peer.Listed | peer.Subject, IsRateLimited: true}
	// RequestRelay has a member send a request to the leader. The sender needs the permission for that request.
	RequestRelay = peer.Request[RelayedRequest, []byte]{Kind: 0x47, Name: "relay", From: peer.Anyone, IsRateLimited: true}
	// RequestFetch returns any committed placement after a revision, as a membership.Snapshot, or nothing.
	RequestFetch = peer.Request[uint64, []byte]{Kind: 0x48, Name: "fetch", From: peer.Anyone}
	// RequestSurvivor returns what is left of a member's Raft state, for a recovery.
	RequestSurvivor = peer.Request[peer.None, survivor]{Kind: 0x49, Name: "survivor", From: peer.Listed | peer.Server}
	// RequestRecover replaces the whole Raft log, so a standby must not force it on a voter.
	RequestRecover = peer.Request[newLog, peer.None]{Kind: 0x4a, Name: "recover", From: peer.Voter}
	// RequestReserve reserves a member for a bootstrap with the given addresses of voters, by ID. A new cluster
	// lists nobody, and a reservation does not affect an existing one.
	RequestReserve = peer.Request[map[string]string, peer.None]{Kind: 0x4b, Name: "reserve", From: peer.Anyone}
)

// proposal is a command as it enters the Raft log.
type proposal []byte

// Subject returns the ID of the member that the command registers, or "" if the command does anything else.
func (b proposal) Subject() string {
	cmd, err := command.Decode(b)
	plain := membership.Command{Format: cmd.Format, At: cmd.At, Register: cmd.Register}
	if err != nil || cmd.Register == nil || !reflect.DeepEqual(cmd, plain) {
		return ""
	}
	return cmd.Register.Member.ID
}

// RelayedRequest is an encoded request for the leader, from a member that cannot reach it.
type RelayedRequest struct {
	Kind    uint8
	Payload []byte
}

// joinRequest asks the leader to add a process to the Raft group. A process without Raft state
// takes no part in Raft until the leader has responded; see gate.
type joinRequest struct {
	idRequest
	ClusterName string `json:"cluster_name"`
	ClusterID   string `json:"cluster_id,omitempty"` // the cluster that it wants to join; "": any
}

// requestHandler handles requests from other members, and this member's own requests to the leader
// while it is the leader.
type requestHandler struct {
	*local
	*discovery
	*proposer
	*divergenceCheck
	*fetcher
	*leader
	mux     peer.Mux
	limiter commandLimiter
}

func (c *requestHandler) addHandlers() {
	RequestPropose.Handle(&c.mux, c.answerPropose)
	RequestStatus.Handle(&c.mux, func(context.Context, peer.None) (Status, error) { return c.Status(), nil })
	RequestJoin.Handle(&c.mux, c.admit)
	RequestPlacement.Handle(&c.mux, c.answerPlacement)
	RequestDigest.Handle(&c.mux, c.answerDigest)
	RequestID.Handle(&c.mux, c.grantID)
	RequestVerdict.Handle(&c.mux, func(ctx context.Context, q VerdictRequest) (VerdictAnswer, error) { return c.judge(ctx, q), nil })
	RequestRelay.Handle(&c.mux, c.relayToLeader)
	RequestFetch.Handle(&c.mux, c.answerFetch)
	RequestSurvivor.Handle(&c.mux, c.readSurvivorState)
	RequestRecover.Handle(&c.mux, func(ctx context.Context, n newLog) (peer.None, error) { return peer.None{}, c.installNewLog(ctx, n) })
	RequestReserve.Handle(&c.mux, func(_ context.Context, v map[string]string) (peer.None, error) { return peer.None{}, c.reserve(v) })
}

// Handles reports whether requests of a kind are for HandleRequest.
func (c *requestHandler) Handles(kind uint8) bool { return c.mux.Handles(kind) }

// HandleRequest authorizes, rate-limits and handles a request from another member's coordinator.
// It returns ErrUnlisted if the sender has to join first, and ErrBusy if the sender exceeds its
// rate limit.
func (c *requestHandler) HandleRequest(ctx context.Context, from string, kind uint8, payload []byte) ([]byte, error) {
	// A relayed request is checked here, because the leader sees only the relaying member as the sender.
	inner := RelayedRequest{kind, payload}
	if kind == RequestRelay.Kind {
		inner = RelayedRequest{}
		if err := msgpack.Unmarshal(payload, &inner); err != nil {
			return nil, fmt.Errorf("decode the relayed request of member %s: %w", from, err)
		}
	}
	roles := c.rolesOf(from)
	if err := c.mux.Authorize(from, roles, inner.Kind, inner.Payload); err != nil {
		if roles&peer.Listed == 0 {
			return nil, fmt.Errorf("%w; version %d: %w", err, c.Placement().Version, ErrUnlisted)
		}
		return nil, err
	}
	if c.mux.IsRateLimited(kind) && !c.limiter.allow(from, time.Now()) {
		return nil, fmt.Errorf("request of member %s: %w", from, ErrBusy)
	}
	return c.mux.Answer(ctx, kind, payload)
}

// rolesOf returns how this member knows the sender of a request.
func (c *local) rolesOf(id string) (roles peer.Role) {
	if _, isListed := c.Placement().Member(id); isListed {
		roles |= peer.Listed
	}
	if _, isServer := c.server(id); isServer {
		roles |= peer.Server
	}
	if servers := c.servers(); hasVote(servers, id) || roles != 0 && !hasVote(servers, c.cfg.Self.ID) {
		roles |= peer.Voter
	}
	return roles
}

func (c *requestHandler) answerPlacement(ctx context.Context, _ peer.None) ([]byte, error) {
	p, err := c.readLinearizable(ctx)
	if err != nil {
		return nil, err
	}
	return membership.Snapshot(p)
}

// answerPropose commits a command that another member has sent to the leader.
func (c *requestHandler) answerPropose(ctx context.Context, b proposal) (r membership.Result, _ error) {
	if !c.IsLeader() {
		return r, ErrNotLeader
	}
	cmd, err := command.Decode(b)
	// An entry that members cannot decode must not enter the Raft log. Commands of a newer version
	// pass here, because proposeAsLeader rejects them.
	if err != nil && !errors.Is(err, membership.ErrVersion) {
		return r, err
	}
	if cmd.Register != nil {
		// With a false address, a process could lock out the member that really has it.
		m := cmd.Register.Member
		if err := c.checkAdvertisedAddress(ctx, m.ID, m.Address); err != nil {
			return r, err
		}
		c.health.noteRegistration(m.ID)
	}
	return c.proposeAsLeader(ctx, b)
}

// grantID succeeds if the requester may run under its member ID.
func (c *requestHandler) grantID(ctx context.Context, q idRequest) (none peer.None, _ error) {
	if !c.IsLeader() {
		return none, ErrNotLeader
	}
	if _, err := c.readLinearizable(ctx); err != nil { // a new leader's placement may not list it yet
		return none, fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	if err := c.checkNotLeftOut(q); err != nil {
		return none, err
	}
	return none, c.checkDuplicateProcess(ctx, q)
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
	termOf := func(ctx context.Context, s raft.Server) (uint64, error) {
		if string(s.ID) == c.cfg.Self.ID {
			return c.raft.CurrentTerm(), nil
		}
		status, err := c.statusOfServer(ctx, s)
		return status.Term, err
	}
	for _, r := range syncx.FanOut(ctx, voters, termOf) {
		if r.Err == nil && r.Value == term {
			missing--
		}
		if missing == 0 { // do not wait for a voter that is down
			return nil
		}
	}
	return fmt.Errorf("no majority of the voters confirms term %d of member %s: %w", term, c.cfg.Self.ID, ErrNotLeader)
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
		return fmt.Errorf("%d calls wait for the log of member %s; check its disk if this persists: %w",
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
		return c.mux.Answer(ctx, kind, payload)
	}
	ctx, done := context.WithTimeout(ctx, max(c.cfg.Heartbeat, queueTimeout))
	defer done()
	return c.toLeader(ctx, kind, payload)
}

// LeaderPlacement asks the leader for a placement that is at least as new as any that a member has
// seen.
func (c *requestHandler) LeaderPlacement(ctx context.Context) (*membership.Placement, error) {
	b, err := RequestPlacement.Call(ctx, c.leaderRequest, peer.None{})
	if err != nil {
		return nil, err
	}
	return membership.Restore(b)
}

// relayToLeader answers RequestRelay. A request is relayed at most once.
func (c *requestHandler) relayToLeader(ctx context.Context, q RelayedRequest) ([]byte, error) {
	if q.Kind == RequestRelay.Kind {
		return nil, errors.New("a request cannot be relayed twice")
	}
	if c.IsLeader() {
		return c.mux.Answer(ctx, q.Kind, q.Payload)
	}
	addr, _ := c.raft.LeaderWithID()
	if addr == "" {
		return nil, ErrNoLeader
	}
	answer, err := c.at(string(addr))(ctx, q.Kind, q.Payload)
	if errors.Is(err, ErrRemoved) { // the sender would conclude that it was removed itself
		return nil, fmt.Errorf("member %s has left and cannot relay requests: %w", c.cfg.Self.ID, ErrNoLeader)
	}
	return answer, err
}
