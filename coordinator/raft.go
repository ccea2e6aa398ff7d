package coordinator

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
)

// serialTransport sends heartbeats through Raft's main loop. Raft's fast path handles them outside
// that loop, which lets a deposed leader write entries with the new leader's term
// (hashicorp/raft#695), so that state machines diverge.
type serialTransport struct {
	*raft.NetworkTransport
	rpcs <-chan raft.RPC
}

// Consumer returns the channel of RPCs for Raft: validated ones from other members, and those that
// this member injects itself.
func (t serialTransport) Consumer() <-chan raft.RPC { return t.rpcs }

// SetHeartbeatHandler ignores the handler, so that heartbeats are treated like all other messages.
func (serialTransport) SetHeartbeatHandler(func(raft.RPC)) {}

// layer is the raft.StreamLayer for outgoing connections. It accepts no connections, because
// rpcFilter does that.
type layer struct {
	StreamLayer
	c *local
}

func (l layer) Accept() (net.Conn, error) {
	<-l.c.ended
	return nil, net.ErrClosed
}

// Dial connects to the member with the given ID, which byID passes in place of an address. It
// fails if a different member answers, because that member's responses could end a leader's term.
func (l layer) Dial(id raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	<-l.c.opened
	s, ok := l.c.server(string(id))
	if !ok {
		return nil, fmt.Errorf("member %s is not part of the Raft group", id)
	}
	conn, err := l.StreamLayer.Dial(string(s.Address), timeout)
	if err != nil {
		return nil, noConnection{err}
	}
	if peer, ok := conn.(Peer); ok && peer.Member() != string(id) {
		conn.Close()
		return nil, noConnection{fmt.Errorf("member %s is expected at %s, and %q answers",
			id, s.Address, peer.Member())}
	}
	return l.c.dialed.track(string(id), conn), nil
}

const (
	// maxPool is the number of connections that Raft keeps to each member: one for heartbeats and
	// one for entries.
	maxPool       = 2
	formedFile    = "formed" // present once this member has been part of a cluster
	maxRPCTimeout = 5 * time.Second
	// maxRPCsInFlight is the maximum number of unanswered AppendEntries RPCs per member. A value
	// above 1 enables Raft's pipelining. A pipeline can hang if the member rejects an entry while
	// the next one is being sent, and the member then receives nothing until the leader restarts
	// (hashicorp/raft#612).
	maxRPCsInFlight = 1
)

// filteredTransport returns the transport for Raft. It delivers only incoming RPCs that have been
// authorized and validated.
func (c *local) filteredTransport() raft.Transport {
	return redialing{serialTransport{c.netTransport, c.rpcs}, c}
}

// startRaft starts Raft on the stores and the given transport.
func (c *local) startRaft(transport func(*local) raft.Transport) error {
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(c.cfg.Self.ID)
	cfg.HeartbeatTimeout = c.cfg.Heartbeat
	cfg.ElectionTimeout = c.cfg.Heartbeat
	cfg.LeaderLeaseTimeout = c.cfg.Heartbeat * 3 / 4
	cfg.CommitTimeout = c.cfg.CommitTimeout
	cfg.SnapshotThreshold = c.cfg.snapshotThreshold
	cfg.TrailingLogs = c.cfg.trailingLogs
	cfg.ShutdownOnRemove = false
	cfg.NoLegacyTelemetry = true
	cfg.Logger = newRaftLog(c.log)
	c.netTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: layer{c.cfg.Streams, c}, ServerAddressProvider: byID{c}, Logger: cfg.Logger,
		MaxPool: maxPool, MaxRPCsInFlight: maxRPCsInFlight, Timeout: min(c.cfg.Heartbeat, maxRPCTimeout),
		MsgpackUseNewTimeFormat: true,
	})
	hasState, err := raft.HasExistingState(c.stores.Log, c.stores.Stable, c.stores.Snapshots)
	if err != nil {
		return err
	}
	// A member that was part of a cluster also needs its stable store. A snapshot alone does not
	// record whom it voted for.
	_, termErr := c.stores.Stable.GetUint64([]byte(raftstore.CurrentTerm))
	if c.formedBefore() && (!hasState || termErr != nil) {
		return fmt.Errorf("member %s, data directory %s: %w; rename this directory, keep everything else, "+
			"and start the member again under the same id: it joins without a vote, and gets its vote back",
			c.cfg.Self.ID, c.cfg.DataDir, ErrWiped)
	}
	c.gate = newGate()
	if hasState { // it remembers its votes and entries, so it needs no admission
		c.gate.open()
	}
	var r *raft.Raft
	done := make(chan struct{})
	go func() { // a separate goroutine, because raftstore.CheckedStore.SetUint64 may call Goexit
		defer close(done)
		r, err = raft.NewRaft(cfg, c.fsm, c.stores.Log, c.stores.Stable, c.stores.Snapshots, transport(c))
	}()
	<-done
	if r == nil && err == nil { // NewRaft has not returned, because it could not write the term
		err = c.unwritable(<-c.stores.Broken)
	}
	if err != nil && c.fsm.isTooOld.Load() { // Raft's error does not say that the snapshot is too new
		err = c.unsupported(<-c.fsm.versionErr)
	}
	if err != nil {
		return err
	}
	c.raft = r
	c.hadState = hasState
	close(c.opened)
	return nil
}

func (c *local) formedBefore() bool {
	if c.cfg.DataDir == "" {
		return false
	}
	_, err := os.Stat(filepath.Join(c.cfg.DataDir, formedFile))
	return err == nil
}

// noteFormed creates a marker file once this member is part of a cluster. If its Raft state is
// lost later, the file keeps the member from forming a second cluster or voting again.
func (c *local) noteFormed(p *membership.Placement) error {
	if c.cfg.DataDir == "" || p.ClusterID == "" || c.formedBefore() {
		return nil
	}
	return writeLine(c.cfg.DataDir, formedFile, p.ClusterID)
}
