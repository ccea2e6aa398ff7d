package coordinator

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// lossyTransport sends a member's Raft messages and drops those that the test wants to lose.
type lossyTransport struct {
	*raft.NetworkTransport
	fast bool // heartbeats take Raft's fast path

	mu   sync.Mutex
	lose func(to raft.ServerAddress, req any) bool
}

func (t *lossyTransport) set(lose func(to raft.ServerAddress, req any) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lose = lose
}

func (t *lossyTransport) way(to raft.ServerAddress, req any) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lose != nil && t.lose(to, req) {
		return fmt.Errorf("%T to %s: %w", req, to, errCut)
	}
	return nil
}

func (t *lossyTransport) SetHeartbeatHandler(f func(raft.RPC)) {
	if t.fast {
		t.NetworkTransport.SetHeartbeatHandler(f)
	} else {
		serialTransport{NetworkTransport: t.NetworkTransport}.SetHeartbeatHandler(f)
	}
}

func (t *lossyTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t *lossyTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress,
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.way(to, req); err != nil {
		return err
	}
	return t.NetworkTransport.AppendEntries(id, to, req, resp)
}

func (t *lossyTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest,
	resp *raft.RequestVoteResponse) error {
	if err := t.way(to, req); err != nil {
		return err
	}
	return t.NetworkTransport.RequestVote(id, to, req, resp)
}

func (t *lossyTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress,
	req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if err := t.way(to, req); err != nil {
		return err
	}
	return t.NetworkTransport.RequestPreVote(id, to, req, resp)
}

// isHeartbeat distinguishes heartbeats from other messages in the same way as Raft's transport.
func isHeartbeat(req any) bool {
	a, ok := req.(*raft.AppendEntriesRequest)
	return ok && a.Term != 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

// loopback is a StreamLayer over TCP. It uses names for addresses and looks them up at each dial.
type loopback struct {
	net.Listener
	name  string
	names *sync.Map // name -> address

	mu     sync.Mutex
	closed bool
	conns  []net.Conn
}

func (l *loopback) Addr() net.Addr { return address(l.name) }

func (l *loopback) keep(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		c.Close()
		return nil, net.ErrClosed
	}
	l.conns = append(l.conns, c)
	return c, nil
}

// memberConn is a connection to a member.
type memberConn struct {
	net.Conn
	member string
}

func (k memberConn) Member() string  { return k.member }
func (memberConn) ClusterID() string { return "" }

func (l *loopback) Accept() (net.Conn, error) { return l.keep(l.Listener.Accept()) }

func (l *loopback) Dial(name string, timeout time.Duration) (net.Conn, error) {
	addr, ok := l.names.Load(name)
	if !ok {
		return nil, fmt.Errorf("%s: %w", name, errCut)
	}
	c, err := l.keep(net.DialTimeout("tcp", addr.(string), timeout))
	return memberConn{c, idAt(name)}, err
}

func (l *loopback) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for _, c := range l.conns {
		c.Close()
	}
	return l.Listener.Close()
}

// deposed is a cluster over loopback whose leader is deposed in the order of hashicorp/raft#695.
type deposed struct {
	*cluster
	taps map[string]*lossyTransport
}

// direct is a raft.StreamLayer that dials the addresses of Raft's configuration.
type direct struct{ *loopback }

func (d direct) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return d.loopback.Dial(string(to), timeout)
}

func newDeposed(t *testing.T, fast bool) *deposed {
	d := &deposed{newCluster(t), map[string]*lossyTransport{}}
	d.mayFork = fast
	var names sync.Map
	for _, id := range []string{"a", "b", "c"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		names.Store(addrOf(id), l.Addr().String())
		d.transport = func(c *local) raft.Transport { // it bypasses the filter
			d.taps[id] = &lossyTransport{fast: fast, NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
				Stream: direct{&loopback{Listener: l, name: addrOf(id), names: &names}}, Logger: c.log,
				MaxPool: maxPool, MaxRPCsInFlight: maxRPCsInFlight, Timeout: c.cfg.Heartbeat, MsgpackUseNewTimeFormat: true})}
			return d.taps[id]
		}
		d.start(id, func(cfg *Config) {
			cfg.Heartbeat = 5 * testHeartbeat // the deposed leader's lease must outlast what the test does
		})
	}
	if err := d.members["a"].Bootstrap(d.ctx, voters("a", "b", "c"), false); err != nil {
		t.Fatal(err)
	}
	d.placed("a", "b", "c")
	return d
}

// depose makes another member the leader without the old leader's knowledge. The old leader first
// learns of it from a heartbeat, and then gets a command. depose reports whether the command is in
// the old leader's log with the new leader's term.
//
// This can happen in production. The leader has given up handing over the leadership, and its
// TimeoutNow arrives late. The third member then elects the other one while the old leader's lease
// still lasts. The new leader's request for a vote and its first entries are still on their way to
// the old leader when its heartbeat, on a separate connection, arrives.
func (d *deposed) depose(rate int64) (old *member, written bool) {
	d.t.Helper()
	d.eventually("all members vote", func() bool { // a founder may get its vote after the first ring
		for _, m := range d.members {
			if len(m.Status().voters()) < len(d.members) {
				return false
			}
		}
		return true
	})
	old = d.leader()
	var next *member
	for _, m := range d.members {
		if m != old {
			next = m
		}
	}
	was := old.raft.CurrentTerm()
	to := raft.ServerAddress(addrOf(old.id))
	for id, t := range d.taps {
		t.set(func(target raft.ServerAddress, req any) bool {
			return id == old.id || target == to && !isHeartbeat(req) // the third member may win the election
		})
	}
	defer func() {
		for _, t := range d.taps {
			t.set(nil)
		}
	}()
	var resp raft.TimeoutNowResponse
	late := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax,
		ID: []byte(old.id), Addr: []byte(addrOf(old.id))}}
	if err := d.taps[old.id].TimeoutNow(raft.ServerID(next.id), raft.ServerAddress(addrOf(next.id)), late, &resp); err != nil {
		d.t.Log(err) // the answer may be late on a busy machine; what follows shows that the message was heard
	}
	d.eventually("the old leader has heard of the new one", func() bool { return old.raft.CurrentTerm() > was })
	term := old.raft.CurrentTerm()
	err := old.raft.Apply(entry(d.t, rate).Data, 0).Error()
	last, lerr := old.stores.Log.LastIndex()
	if err == nil || lerr != nil {
		d.t.Fatalf("a leader that cannot reach anybody has committed (%v), or its log cannot be read: %v", err, lerr)
	}
	var l raft.Log
	written = old.stores.Log.GetLog(last, &l) == nil && l.Term == term && l.Type == raft.LogCommand
	return old, written
}

// settle sends a last command to all members, and waits until they have applied it.
func (d *deposed) settle(rate int64) {
	d.t.Helper()
	if err := d.leader().SetLimits(d.ctx, membership.Limits{Rate: rate}); err != nil {
		d.t.Fatal(err)
	}
	last := d.leader().raft.LastIndex()
	d.eventually("all have applied it", func() bool {
		for _, m := range d.members {
			if d.mayFork && errors.Is(m.Err(), ErrDiverged) {
				continue // it has noticed the fork and has stopped
			}
			if m.raft.AppliedIndex() < last || m.Placement().Limits.Rate != rate {
				return false
			}
		}
		return true
	})
}

// equal reports whether all members have the same placement.
func (d *deposed) equal() bool {
	digests := map[uint64]bool{}
	for _, m := range d.members {
		digests[membership.Digest(m.Placement())] = true
	}
	return len(digests) == 1
}

const deposeRounds = 5

// TestDeposedLeader deposes leaders in the order of hashicorp/raft#695, over the real network
// transport. Commands that they then get must not be written, and all state machines must
// stay equal.
func TestDeposedLeader(t *testing.T) {
	t.Parallel() // in real time, because it uses sockets
	d := newDeposed(t, false)
	for i := range int64(deposeRounds) {
		if old, written := d.depose(1000 + i); written {
			t.Fatalf("%s wrote a command with the term of the new leader", old.id)
		}
		d.settle(2000 + i)
		d.eventually("the state machines are equal", d.equal) // a later entry may be on its way
	}
}

// TestFastPathForks shows why serialTransport is needed: with heartbeats on the fast path, the same
// order makes the state machines differ. When this test fails, Raft was fixed, and serialTransport
// can be removed.
func TestFastPathForks(t *testing.T) {
	t.Parallel() // in real time, because it uses sockets
	d := newDeposed(t, true)
	for i := range int64(4 * deposeRounds) {
		// The old leader may notice in time because its lease ends, and a further election may
		// overwrite its entry. Then the next round has to show the fork.
		_, written := d.depose(1000 + i)
		if d.settle(2000 + i); written && !d.equal() {
			return
		}
		for _, m := range d.members {
			if errors.Is(m.Err(), ErrDiverged) {
				return
			}
		}
	}
	t.Errorf("the state machines did not differ in %d rounds", 4*deposeRounds)
}
