package coordinator

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// serialTransport sends heartbeats through Raft's main loop. Raft's fast path answers them outside
// that loop. A leader of an old term can then write with the new leader's term
// (hashicorp/raft#695), and two state machines diverge.
type serialTransport struct {
	*raft.NetworkTransport
	rpcs <-chan raft.RPC
}

// Consumer returns the channel of checked messages from other members, and of this member's
// messages to itself.
func (t serialTransport) Consumer() <-chan raft.RPC { return t.rpcs }

// SetHeartbeatHandler ignores the handler, so that heartbeats are treated like all other messages.
func (serialTransport) SetHeartbeatHandler(func(raft.RPC)) {}

// layer lets Raft connect to other members. It accepts no connections, because the doorkeeper does.
type layer struct {
	StreamLayer
	c *local
}

func (l layer) Accept() (net.Conn, error) {
	if l.c.cfg.carry != nil {
		return l.StreamLayer.Accept()
	}
	<-l.c.ended
	return nil, net.ErrClosed
}

// Dial connects to a member, which byID has put in place of an address. It fails if another member
// answers, because answers of a stranger could end a leader's term.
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
		return nil, noConnection{fmt.Errorf("member %s is expected at %s, and %q answers", id, s.Address, peer.Member())}
	}
	return conn, nil
}

const (
	// maxPool is how many connections to each member Raft keeps. Heartbeats and entries need one
	// each.
	maxPool       = 2
	formedFile    = "formed" // present once this member has been part of a cluster
	maxRPCTimeout = 5 * time.Second
	// inFlight is how many messages with entries Raft sends to a member before it answers. With
	// more than one, Raft uses pipelines. If a member refuses an entry while the next one is being
	// sent, a pipeline stops, and that member gets nothing until the leader restarts
	// (hashicorp/raft#612).
	inFlight = 1
)

// startRaft starts Raft on the stores.
func (c *local) startRaft() error {
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(c.cfg.Self.ID)
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLeaseTimeout = c.cfg.Heartbeat, c.cfg.Heartbeat, c.cfg.Heartbeat*3/4
	cfg.CommitTimeout = c.cfg.CommitTimeout
	cfg.SnapshotThreshold, cfg.TrailingLogs = c.cfg.SnapshotThreshold, c.cfg.TrailingLogs
	cfg.ShutdownOnRemove = false
	cfg.NoLegacyTelemetry = true
	cfg.Logger = newRaftLog(c.log)
	c.netTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: layer{c.cfg.Streams, c}, ServerAddressProvider: byID{c}, MaxPool: maxPool, MaxRPCsInFlight: inFlight, Timeout: min(c.cfg.Heartbeat, maxRPCTimeout), Logger: cfg.Logger, MsgpackUseNewTimeFormat: true,
	})
	has, err := raft.HasExistingState(c.stores.log, c.stores.stable, c.stores.snaps)
	if err != nil {
		return err
	}
	// A snapshot alone does not tell for whom the member has voted.
	if _, err := c.stores.stable.GetUint64([]byte(currentTerm)); c.formedBefore() && (!has || err != nil) {
		return fmt.Errorf("member %s, data directory %s: %w; rename this directory, keep everything else, and start the member again under the same id: it joins without a vote, and gets its vote back", c.cfg.Self.ID, c.cfg.DataDir, ErrWiped)
	}
	c.gate = newGate(has)
	var carrier raft.Transport = redialing{serialTransport{c.netTransport, c.rpcs}, c}
	if c.cfg.carry != nil {
		carrier = c.cfg.carry(c.netTransport)
	}
	var r *raft.Raft
	done := make(chan struct{})
	go func() { // in a goroutine of its own, because it ends if the term cannot be written
		defer close(done)
		r, err = raft.NewRaft(cfg, c.fsm, c.stores.log, c.stores.stable, c.stores.snaps, carrier)
	}()
	<-done
	if r == nil && err == nil {
		err = c.unwritable(<-c.stores.broken)
	}
	if err != nil && c.fsm.stuck.Load() {
		err = c.unsupported(<-c.fsm.ahead)
	}
	if err != nil {
		return err
	}
	c.raft, c.hadState = r, has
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

// noteFormed creates a file that shows that this member has been part of a cluster. If its Raft
// state is missing later, the member must not form a second cluster or vote again.
func (c *local) noteFormed(p *membership.Placement) error {
	if c.cfg.DataDir == "" || p.ClusterID == "" || c.formedBefore() {
		return nil
	}
	return os.WriteFile(filepath.Join(c.cfg.DataDir, formedFile), []byte(p.ClusterID+"\n"), 0o600)
}
