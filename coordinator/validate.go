package coordinator

import (
	"bytes"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/command"
	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
)

const (
	// maxEntries is the maximum number of entries in one AppendEntries RPC. Raft sends at most 64.
	maxEntries = 1024
	// maxAhead is how far a term or an index in an RPC may be ahead of this member's. No
	// recovery jumps that far. The limit keeps a bogus value from making Raft's counters overflow.
	maxAhead = 1 << 53
	// maxSnapshot is the maximum size of a snapshot, which holds one placement, in bytes.
	maxSnapshot = membership.MaxSnapshot
)

// validateRPC returns an error if an RPC from the given member must not reach Raft. Raft panics on
// an entry or a configuration that it cannot decode, and on an unknown entry type. This check
// therefore keeps everything out of the Raft log that this member could not read after a restart.
// It may modify the RPC.
func (c *rpcFilter) validateRPC(member string, rpc *raft.RPC) error {
	q, ok := rpc.Command.(raft.WithRPCHeader)
	if !ok {
		return fmt.Errorf("message %T has no header", rpc.Command)
	}
	h := q.GetRPCHeader()
	// Raft trusts the header, but only the connection's ID is authenticated.
	if string(h.ID) != member || len(h.Addr) == 0 {
		return fmt.Errorf("message %T names member %q at %q, but the connection is of member %q",
			q, h.ID, h.Addr, member)
	}
	// Raft also identifies leaders by address, so a sender must not use that of another server.
	servers := c.servers()
	at := func(s raft.Server) bool { return string(s.Address) == string(h.Addr) }
	ownsAddress := slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == member && at(s) })
	if i := slices.IndexFunc(servers, at); i >= 0 && !ownsAddress {
		return fmt.Errorf("message %T of member %s comes with the address of member %s", q, member, servers[i].ID)
	}
	switch q := q.(type) {
	case *raft.AppendEntriesRequest:
		return c.validateEntries(q)
	case *raft.InstallSnapshotRequest:
		return c.validateSnapshot(q, rpc)
	case *raft.RequestVoteRequest:
		// Raft records a vote under the candidate's address. Another member could take over that
		// address in the same term and get the vote too, so substitute the member ID. The current
		// leader is the exception, because Raft recognises it by its address.
		if _, leader := c.raft.LeaderWithID(); string(leader) != member {
			q.Addr = []byte(member)
		}
		return c.validateTerm(q.Term)
	case *raft.RequestPreVoteRequest:
		return c.validateTerm(q.Term)
	case *raft.TimeoutNowRequest: // it has only the header
		return nil
	}
	return fmt.Errorf("message %T is not known", q)
}

func (c *rpcFilter) validateTerm(term uint64) error {
	now := c.raft.CurrentTerm()
	if term > now+maxAhead {
		return fmt.Errorf("term %d cannot follow term %d", term, now)
	}
	// A mistaken recovery must not take members away from a Raft log that works.
	if term >= membership.Beyond(now) && !c.leaderless() {
		return fmt.Errorf("term %d belongs to a log that was formed again, "+
			"but the log of this member, in term %d, has a leader, or had one some seconds ago", term, now)
	}
	return nil
}

func (c *rpcFilter) validateEntries(q *raft.AppendEntriesRequest) error {
	if len(q.Entries) > maxEntries {
		return fmt.Errorf("message has %d entries; at most %d are allowed", len(q.Entries), maxEntries)
	}
	if q.Term < c.raft.CurrentTerm() {
		// Raft ignores these entries, and answers with its term. They may look invalid: a deposed
		// leader reads them from its log, which may have entries of its successor by now.
		return nil
	}
	committed := c.raft.CommitIndex()
	term := q.PrevLogTerm
	for i, e := range q.Entries {
		// Raft stores entries unchecked. A gap or a future term would fail the next start.
		isInOrder := e != nil && e.Index == q.PrevLogEntry+1+uint64(i) && term <= e.Term && e.Term <= q.Term
		if !isInOrder {
			return fmt.Errorf("entry %d after entry %d of term %d does not follow it",
				i+1, q.PrevLogEntry, q.PrevLogTerm)
		}
		term = e.Term
		if err := checkReadable(e); err != nil {
			return fmt.Errorf("entry %d of term %d: %w", e.Index, e.Term, err)
		}
		// Raft truncates its log at a conflict, even below the commit index. No real leader asks
		// for that.
		var have raft.Log
		if e.Index <= committed && c.stores.Log.GetLog(e.Index, &have) == nil && have.Term != e.Term {
			return fmt.Errorf("entry %d of term %d would replace one of term %d, which is committed",
				e.Index, e.Term, have.Term)
		}
	}
	// Raft looks for the previous entry only in the log, not in the snapshot, unless it is the
	// member's last entry. If the entries after an installed snapshot are sent again, it would
	// reject them, and the leader would resend the snapshot forever. Clearing the previous entry
	// makes Raft skip that check.
	isResent := q.PrevLogEntry > 0 && q.PrevLogEntry < c.raft.LastIndex()
	if isResent && c.snapshotEndsAt(q.PrevLogEntry, q.PrevLogTerm) {
		q.PrevLogEntry = 0
		q.PrevLogTerm = 0
	}
	return c.validateTerm(q.Term)
}

// snapshotEndsAt reports whether Raft's latest snapshot ends at the given index and term.
func (c *rpcFilter) snapshotEndsAt(index, term uint64) bool {
	stats := c.raft.Stats()
	return stats["last_snapshot_index"] == fmt.Sprint(index) && stats["last_snapshot_term"] == fmt.Sprint(term)
}

// checkReadable returns an error if this member could not decode a Raft log entry.
func checkReadable(e *raft.Log) error {
	switch e.Type {
	case raft.LogNoop, raft.LogBarrier:
		return nil
	case raft.LogCommand:
		_, err := command.Decode(e.Data)
		return err
	case raft.LogConfiguration:
		return raftstore.CheckConfiguration(e.Data)
	}
	return fmt.Errorf("entry of type %d is not known", e.Type)
}

// validateSnapshot reads and validates an entire snapshot, and replaces rpc.Reader with the
// buffered bytes. Raft would store a snapshot that it cannot restore, and try it again at each
// start.
func (c *rpcFilter) validateSnapshot(q *raft.InstallSnapshotRequest, rpc *raft.RPC) error {
	hasValidSize := q.Size >= 0 && q.Size <= maxSnapshot
	isConsistent := q.LastLogTerm <= q.Term && q.ConfigurationIndex <= q.LastLogIndex
	if q.SnapshotVersion != raft.SnapshotVersionMax || !hasValidSize || !isConsistent {
		return fmt.Errorf("snapshot of version %d with %d bytes, up to entry %d of term %d, in term %d",
			q.SnapshotVersion, q.Size, q.LastLogIndex, q.LastLogTerm, q.Term)
	}
	// A bogus index could make Raft's counters overflow.
	if last := c.raft.LastIndex(); q.LastLogIndex > last+maxAhead {
		return fmt.Errorf("snapshot up to entry %d cannot follow entry %d", q.LastLogIndex, last)
	}
	if err := raftstore.CheckConfiguration(q.Configuration); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	b, err := io.ReadAll(rpc.Reader)
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	p, err := membership.Restore(b)
	if err != nil {
		return err
	}
	if mine := c.Placement().ClusterID; mine != "" && p.ClusterID != mine {
		return fmt.Errorf("snapshot belongs to cluster %s, but this member to %s: %w",
			p.ClusterID, mine, ErrWrongCluster)
	}
	// This member may have dropped keys under a placement that the recovered log does not know.
	// Its copies must not count there.
	mine := c.Placement()
	hasMissedRecovery := mine.Recovered.Began() < p.Recovered.Began()
	if hasMissedRecovery && p.Recovered.IsInLostLog(mine.Version) {
		return fmt.Errorf("the log was formed again at version %d and lacks version %d, which member %s knows; "+
			`stop it, rename the "raft" directory in its "data_dir", and start it again: `+
			"it archives its copies and fills from the others", p.Version, mine.Version, c.cfg.Self.ID)
	}
	// The leader may have resent a snapshot because the first transfer was slow. If that transfer
	// arrives late, Raft would roll back to it, and lose the entries that a newer snapshot
	// covered.
	if applied := c.raft.AppliedIndex(); q.LastLogIndex < applied {
		return fmt.Errorf("snapshot up to entry %d is old, entry %d is applied", q.LastLogIndex, applied)
	}
	rpc.Reader = bytes.NewReader(b)
	return c.validateTerm(q.Term)
}
