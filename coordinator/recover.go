package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/command"
	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
)

// If a majority of the voters is lost permanently, there is no leader, and only a leader could
// replace them. An operator can then recover the cluster, by starting a new Raft log from the
// surviving members:
//   - Each survivor reports the state of its Raft log. The most up-to-date of these logs contains
//     every committed entry that any survivor has.
//   - The placement at the end of that log becomes the first snapshot of the new log. Each
//     survivor passes the snapshot to its Raft node, as if a leader had sent it. No process has to
//     restart, so copies in memory survive.
//   - The survivors elect a leader.
//
// The terms, indexes and versions of the new log are far above those of the old one. A lost voter
// that comes back detects that it is not part of the new log, and stops. See checkLogNotReplaced
// and MinVersion.

// leaderlessFactor is how many heartbeat timeouts a member must have been without a leader before
// it lets a recovery replace its Raft log. An election takes one or two.
const leaderlessFactor = 5

// survivor is what a surviving member reports of its Raft state, so that a new Raft log can be
// started after a majority of the voters was lost.
type survivor struct {
	Member    string                `json:"member"`
	Address   string                `json:"address"`
	Leader    string                `json:"leader,omitempty"`
	Term      uint64                `json:"term"`
	LastTerm  uint64                `json:"last_term"`
	LastIndex uint64                `json:"last_index"`
	Written   time.Time             `json:"written"` // when its leader wrote the last entry; zero: unknown
	Servers   []Server              `json:"servers"`
	Placement *membership.Placement `json:"placement"` // after all entries, committed or not
	// Seen is a newer placement that this member has fetched outside Raft, or nil.
	Seen *membership.Placement `json:"seen,omitempty"`
}

// newLog is the initial state of the Raft log that replaces the old one after a majority of the
// voters was lost. Each surviving member installs it.
type newLog struct {
	Term     uint64   `json:"term"`
	Index    uint64   `json:"index"`
	Servers  []Server `json:"servers"`
	Snapshot []byte   `json:"snapshot"`
}

// replayLog computes the newest placement that this member can contribute to a recovery, by
// replaying its snapshot and all its Raft log entries, committed or not. It returns the resulting
// placement and the last entry.
func (c *requestHandler) replayLog() (p membership.Placement, last raft.Log, err error) {
	list, err := c.stores.Snapshots.List()
	if err != nil {
		return p, last, err
	}
	for _, s := range list {
		_, r, err := c.stores.Snapshots.Open(s.ID)
		if err != nil {
			continue // fall back to an older snapshot, as Raft does
		}
		b, err := io.ReadAll(r)
		r.Close()
		if err != nil {
			return p, last, err
		}
		q, err := membership.Restore(b)
		if err != nil {
			return p, last, err
		}
		p = *q
		last.Index = s.Index
		last.Term = s.Term
		break
	}
	// The lost voters may have committed any of these entries, so all of them count.
	for end := c.raft.LastIndex(); last.Index < end; {
		var l raft.Log
		if err := c.stores.Log.GetLog(last.Index+1, &l); err != nil {
			return p, last, fmt.Errorf("log entry %d: %w", last.Index+1, err)
		}
		last = l
		if l.Type == raft.LogCommand { // Raft's own entries do not change the placement
			cmd, err := command.Decode(l.Data)
			if err != nil {
				return p, last, fmt.Errorf("log entry %d: %w", l.Index, err)
			}
			p, _ = membership.Apply(p, cmd)
		}
	}
	return p, last, nil
}

func (c *requestHandler) readSurvivorState(ctx context.Context, _ peer.None) (survivor, error) {
	p, last, err := c.replayLog()
	if err != nil {
		return survivor{}, fmt.Errorf("read the log of member %s: %w", c.cfg.Self.ID, err)
	}
	s := c.Status()
	out := survivor{
		Member: s.Member, Address: c.cfg.Self.Address, Leader: s.LeaderID, Term: s.Term, Servers: s.Servers,
		LastTerm: last.Term, LastIndex: last.Index, Written: last.AppendedAt, Placement: &p,
	}
	if c.cfg.Node != nil {
		out.Seen = c.cfg.Node.Seen(ctx, &p)
	}
	return out, nil
}

// collectSurvivors asks this member and all known members what is left of their Raft state, for a
// recovery. It returns the answers sorted by member ID.
func (c *requestHandler) collectSurvivors(ctx context.Context) ([]survivor, error) {
	mine, err := c.readSurvivorState(ctx, peer.None{})
	if err != nil {
		return nil, err
	}
	c.search(ctx) // a survivor at a new address must not be taken for lost
	at := map[string]string{}
	for _, m := range mine.Placement.Members {
		at[m.ID] = m.Address
	}
	for _, s := range c.servers() {
		at[string(s.ID)] = string(s.Address)
	}
	delete(at, c.cfg.Self.ID)
	out := []survivor{mine}
	var errs []error
	ask := func(ctx context.Context, id string) (*survivor, error) {
		s, err := c.statusOfServer(c.ctx, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(at[id])})
		if err != nil || !s.HasState { // a member without Raft state counts as lost, too
			return nil, nil
		}
		r, err := RequestSurvivor.Call(ctx, c.cfg.Requests.At(at[id], id), peer.None{})
		return &r, err
	}
	for _, r := range syncx.FanOut(ctx, sortedKeys(at), ask) {
		if r.Err != nil { // do not skip this member: it may have the newest log
			errs = append(errs, fmt.Errorf("member %s answers, but does not show its log: %w; "+
				"stop it if it is to be left out", r.Target, r.Err))
		} else if r.Value != nil {
			out = append(out, *r.Value)
		}
	}
	slices.SortFunc(out, func(a, b survivor) int { return cmp.Compare(a.Member, b.Member) })
	if len(errs) > 0 {
		return nil, refuseRecovery(membership.CodeNotReady, mine.Placement.Version, "%v", errors.Join(errs...))
	}
	return out, nil
}

// refuseRecovery returns the error for a recovery that cannot be carried out at a placement
// version.
func refuseRecovery(code membership.Code, version uint64, format string, args ...any) error {
	return fmt.Errorf("recover: %w",
		&Refusal{membership.Result{Code: code, Version: version, Text: fmt.Sprintf(format, args...)}})
}

// newestLog returns the survivor with the most up-to-date Raft log, by last term and then last
// index, as in an election. That log contains every committed entry that any of the others has.
func newestLog(have []survivor) survivor {
	return slices.MaxFunc(have, func(a, b survivor) int {
		return cmp.Or(cmp.Compare(a.LastTerm, b.LastTerm), cmp.Compare(a.LastIndex, b.LastIndex),
			cmp.Compare(b.Member, a.Member))
	})
}

// planRecovery plans how to start a new Raft log from the surviving members' states, after a
// majority of the voters was lost. It returns the plan, the newest placement, and the servers of
// the new Raft log.
func planRecovery(have []survivor) (plan admin.RecoveryPlan, p membership.Placement, servers []Server, err error) {
	best := newestLog(have)
	p = *best.Placement
	refuse := func(format string, args ...any) error {
		return refuseRecovery(membership.CodeInvalid, p.Version, format, args...)
	}
	isSurvivor := func(id string) bool {
		return slices.ContainsFunc(have, func(r survivor) bool { return r.Member == id })
	}
	onSameLog := true // false if an interrupted recovery has reached only some survivors
	for _, r := range have {
		// A recovery beside a working leader would leave the cluster with two Raft logs.
		switch {
		case r.Leader == r.Member:
			return plan, p, nil, refuse("member %s leads, so the log works; "+
				"to remove dead members, use: cluster change apply --remove ID", r.Member)
		case r.Leader != "" && !isSurvivor(r.Leader):
			// A leader among the survivors is handled by the case above.
			return plan, p, nil, refuse("member %s has heard from the leader %s some seconds ago; "+
				"wait a moment and try again", r.Member, r.Leader)
		}
		// Keys may have moved under a placement that no surviving Raft log has.
		if r.Seen != nil && r.Seen.Revision > p.Revision {
			p = *r.Seen
		}
		onSameLog = onSameLog && r.Placement.Recovered.Began() == best.Placement.Recovered.Began()
	}
	if p.ClusterID == "" {
		return plan, p, nil, refuse("member %s belongs to no cluster yet", best.Member)
	}
	plan = admin.RecoveryPlan{Version: p.Version, Newest: best.Member, Written: best.Written,
		Voters: []string{}, Lost: []string{}}
	voters := 0
	for _, s := range best.Servers {
		if s.Voter {
			voters++
		}
		if s.Voter && !isSurvivor(s.ID) {
			plan.Lost = append(plan.Lost, s.ID)
			continue
		}
		if s.ID == best.Member { // so that there is a voter even if only non-voters have survived
			s.Voter = true
		}
		if s.Voter {
			plan.Voters = append(plan.Voters, s.ID)
		}
		if i := slices.IndexFunc(have, func(r survivor) bool { return r.Member == s.ID }); i >= 0 {
			s.Address = have[i].Address // it may have moved while no leader could record that
		}
		servers = append(servers, s)
	}
	// A majority needs no recovery, unless an interrupted one has split it over two logs.
	if onSameLog && 2*len(plan.Lost) < voters {
		return plan, p, nil, refuse("%d of %d voters answer, which is a majority: "+
			"they elect a leader within seconds. If they do not, look at their logs", voters-len(plan.Lost), voters)
	}
	// Show what would be lost if none of the missing members came back.
	gone := slices.Clone(plan.Lost)
	for _, m := range p.Members {
		if !isSurvivor(m.ID) && !slices.Contains(plan.Lost, m.ID) {
			plan.Unreachable = append(plan.Unreachable, m.ID)
			gone = append(gone, m.ID)
		}
	}
	if p.Running != nil {
		plan.Change = p.Running.ID
	}
	plan.Loss, err = planLoss(&p, gone)
	if err != nil {
		return plan, p, nil, err
	}
	plan.ID = planID(have, gone)
	return plan, p, servers, nil
}

// planID returns the ID of a recovery plan: a short hash of the survivors' log positions and of
// the missing members. Recover uses it to detect that a plan is out of date.
func planID(have []survivor, gone []string) string {
	h := sha256.New()
	for _, r := range have {
		fmt.Fprintln(h, r.Member, r.LastTerm, r.LastIndex)
	}
	fmt.Fprintln(h, gone)
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// PlanRecovery is a dry run of Recover. It returns how a new Raft log would be started from the
// members that respond now, after a majority of the voters was lost. The error is a *Refusal if
// recovery is unnecessary or not possible yet.
func (c *Coordinator) PlanRecovery(ctx context.Context) (admin.RecoveryPlan, error) {
	have, err := c.collectSurvivors(ctx)
	if err != nil {
		return admin.RecoveryPlan{}, err
	}
	plan, _, _, err := planRecovery(have)
	return plan, err
}

// Recover starts a new Raft log from the members that respond, after a majority of the voters was
// lost permanently. It returns once there is a leader. If it fails partway, it can be repeated
// with a new plan. If the plan is out of date, the error is a *Refusal.
func (c *Coordinator) Recover(ctx context.Context, q admin.RecoveryRequest) (membership.Recovery, error) {
	have, err := c.collectSurvivors(ctx)
	if err != nil {
		return membership.Recovery{}, err
	}
	plan, p, servers, err := planRecovery(have)
	if err != nil {
		return membership.Recovery{}, err
	}
	// The operator has accepted the losses of one plan, and no others.
	if plan.ID != q.Plan {
		return membership.Recovery{}, refuseRecovery(membership.CodeStale, p.Version,
			"the members that answer differ from those in the plan, or their logs have changed; make a new plan")
	}
	p = membership.Recover(p, membership.Recovery{Lost: plan.Lost, At: time.Now().UnixMilli(), By: q.By, Why: q.Why})
	// Start far above the old log, so that no lost voter can win an election or overwrite entries.
	n := newLog{Term: p.Version, Index: p.Version, Servers: servers}
	for _, r := range have {
		n.Term = max(n.Term, membership.Beyond(r.Term))
		n.Index = max(n.Index, membership.Beyond(r.LastIndex))
	}
	n.Snapshot, err = membership.Snapshot(&p)
	if err != nil {
		return membership.Recovery{}, err
	}
	// A surviving voter takes a new log only from a voter. Fail before anybody has installed it.
	old := c.servers()
	i := slices.IndexFunc(old, func(s raft.Server) bool {
		return s.Suffrage == raft.Voter && slices.Contains(plan.Voters, string(s.ID))
	})
	if i >= 0 && !hasVote(old, c.cfg.Self.ID) {
		m, _ := p.Member(string(old[i].ID))
		return membership.Recovery{}, refuseRecovery(membership.CodeInvalid, p.Version,
			"member %s has no vote, so the others do not accept a new log from it; "+
				"run this at member %s, with --http-addr %s",
			c.cfg.Self.ID, m.ID, m.HTTP)
	}
	c.log.Warn("forming the log again",
		"member", c.cfg.Self.ID, "version", p.Version, "lost", strings.Join(plan.Lost, " "),
		"by", q.By, "reason", q.Why)
	for _, r := range have {
		if r.Member == c.cfg.Self.ID {
			err = c.installNewLog(ctx, n)
		} else {
			_, err = RequestRecover.Call(ctx, c.cfg.Requests.At(r.Address, r.Member), n)
		}
		if err != nil {
			return membership.Recovery{}, fmt.Errorf("recover: member %s does not accept the new log: %w; "+
				"make a new plan, and run this again", r.Member, err)
		}
	}
	for !c.HasLeader() {
		if err := c.sleep(ctx, retryPause); err != nil {
			return membership.Recovery{}, fmt.Errorf("recover: the new log has no leader yet: %w: %w",
				ErrNoLeader, err)
		}
	}
	return *p.Recovered, nil
}

// leaderless reports whether this member has been without a leader for long enough to accept a
// recovered Raft log.
func (c *local) leaderless() bool {
	return !c.HasLeader() && time.Since(c.raft.LastContact()) >= leaderlessFactor*c.cfg.Heartbeat
}

// installNewLog replaces this member's Raft log with the one that a recovery has started.
//
// The survivors that have the new log already do not wait for the others. This member may
// therefore have learned the new term from them, or they may have elected a leader, which sends
// it the same state.
func (c *requestHandler) installNewLog(ctx context.Context, n newLog) error {
	p, err := membership.Restore(n.Snapshot)
	if err != nil {
		return err
	}
	if mine := c.Placement().ClusterID; mine != "" && p.ClusterID != mine {
		return fmt.Errorf("the new log belongs to cluster %s, but this member to %s: %w",
			p.ClusterID, mine, ErrWrongCluster)
	}
	for {
		last := c.raft.LastIndex() // before the placement, because Raft restores a snapshot before it counts it
		switch {
		case p.Recovered != nil && reflect.DeepEqual(c.Placement().Recovered, p.Recovered):
			// An earlier request, or the new leader, has installed this log already.
			return nil
		case n.Index <= last:
			// The plan is out of date, and its snapshot would take this member back.
			return fmt.Errorf("member %s is at entry %d, and the new log begins at entry %d",
				c.cfg.Self.ID, last, n.Index)
		case c.leaderless() && c.raft.CurrentTerm() <= n.Term:
			// Only a member without a leader takes it, so that a mistaken recovery cannot break a
			// working log. Raft refuses the snapshot if an election has begun meanwhile. The
			// winner then sends it.
			err := c.installSnapshot(ctx, n)
			if err == nil || c.raft.CurrentTerm() <= n.Term {
				return err
			}
		}
		if err := c.sleep(ctx, retryPause); err != nil {
			return fmt.Errorf("member %s has a leader, or has had one some seconds ago: %w", c.cfg.Self.ID, err)
		}
	}
}

// installSnapshot hands the initial state of a recovered Raft log to this member's Raft node, as
// if a leader had sent it in an InstallSnapshot RPC.
func (c *requestHandler) installSnapshot(ctx context.Context, n newLog) error {
	servers := raft.EncodeConfiguration(raft.Configuration{Servers: raftServers(n.Servers)})
	if err := raftstore.CheckConfiguration(servers); err != nil { // without a voter, nobody could lead
		return err
	}
	answer := make(chan raft.RPCResponse, 1)
	rpc := raft.RPC{RespChan: answer, Reader: bytes.NewReader(n.Snapshot), Command: &raft.InstallSnapshotRequest{
		RPCHeader:       raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax},
		SnapshotVersion: raft.SnapshotVersionMax, Term: n.Term,
		LastLogIndex: n.Index, LastLogTerm: n.Term, Configuration: servers,
		ConfigurationIndex: n.Index, Size: int64(len(n.Snapshot))}}
	select {
	case c.rpcs <- rpc:
	case <-ctx.Done():
		return ctx.Err()
	case <-c.ended:
		return ErrClosed
	}
	select {
	case a := <-answer:
		r, ok := a.Response.(*raft.InstallSnapshotResponse)
		isInstalled := ok && r.Success
		if a.Error == nil && !isInstalled { // Raft ignores a snapshot of an old term without an error
			return fmt.Errorf("member %s could not store the new log; its own log says why", c.cfg.Self.ID)
		}
		return a.Error
	case <-ctx.Done(): // Raft has the request, and may still install it
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
	case <-c.ended:
		return ErrClosed
	}
}

// checkNotLeftOut returns ErrFormedAgain if the requester is a voter that the last recovery left
// out, and still has the Raft log from before that recovery.
func (c *requestHandler) checkNotLeftOut(q idRequest) error {
	r := c.Placement().Recovered
	if r == nil || q.Empty || q.Recovered >= r.Version || !slices.Contains(r.Lost, q.ID) {
		return nil
	}
	return leftOutError(q.ID)
}

func leftOutError(id string) error {
	return fmt.Errorf(`member %s: %w; rename the "raft" directory in its "data_dir", keep everything else, `+
		"and start the member again under the same id: it joins without a vote",
		id, ErrFormedAgain)
}

// checkLogNotReplaced returns ErrFormedAgain if this member has restarted as a voter of an old
// Raft log, and the cluster has since been recovered without it. It must then stop. Otherwise it
// could elect a leader with other lost voters, and two logs would be active.
//
// In two cases it keeps running, because it may have the only copies of keys:
//   - This process has seen the old log working, so it was only partitioned. It asks to rejoin,
//     and receives the new log.
//   - The old log has a leader, and the new one has declared no loss. The recovery may then be a
//     mistake, which an operator has to resolve. The transport reports that there are two logs.
//
// After a declared loss, each leader of the old log stops, so that its followers ask to rejoin.
func (c *divergenceCheck) checkLogNotReplaced() error {
	if !hasVote(c.servers(), c.cfg.Self.ID) {
		return nil
	}
	if c.IsLeader() && c.Placement().Version < c.cfg.MinVersion.Load() {
		return leftOutError(c.cfg.Self.ID)
	}
	later, led := laterLog(c.cfg.Self.ID, c.Placement().Recovered, c.askVoters())
	if later != nil && !led && !c.HasLeader() && !c.hadLeader() {
		return leftOutError(c.cfg.Self.ID)
	}
	return nil
}

// hadLeader reports whether this process has led, or has heard from a leader.
func (c *divergenceCheck) hadLeader() bool { return c.raft.CommitIndex() > 0 }

// laterLog detects from the other voters' statuses whether the cluster was recovered without this
// member. It returns a recovery that is newer than the one this member knows and that left it out,
// or nil. It also reports whether a voter that is still on the old Raft log knows a leader.
func laterLog(self string, mine *membership.Recovery,
	voters map[string]Status) (later *membership.Recovery, led bool) {
	for _, s := range voters {
		if s.Recovered.Began() <= mine.Began() {
			led = led || s.LeaderID != ""
		} else if !slices.ContainsFunc(s.Servers, func(x Server) bool { return x.ID == self }) {
			later = s.Recovered
		}
	}
	return later, led
}
