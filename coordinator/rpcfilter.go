package coordinator

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// maxReceived limits the size of an incoming Raft RPC, the largest of which is a snapshot. It
// counts the bytes that a peer sends between two responses.
const maxReceived = maxSnapshot + 1<<20

var errTooLong = fmt.Errorf("a Raft message exceeds %d bytes", maxReceived)

// inboundConn is an incoming Raft connection. It limits each RPC to maxReceived bytes.
type inboundConn struct {
	net.Conn
	Peer
	left        int // bytes that may still arrive before the next answer
	once        sync.Once
	ended       chan struct{}
	confirmedAt time.Time // when other members last confirmed that the peer is a voter
}

func (c *inboundConn) Read(b []byte) (int, error) {
	if c.left <= 0 {
		return 0, errTooLong
	}
	n, err := c.Conn.Read(b)
	c.left -= n
	return n, err
}

func (c *inboundConn) Write(b []byte) (int, error) {
	c.left = maxReceived
	return c.Conn.Write(b)
}

func (c *inboundConn) Close() error {
	c.once.Do(func() { close(c.ended) })
	return c.Conn.Close()
}

// rpcFilter authorizes and validates incoming RPCs before they reach Raft.
type rpcFilter struct {
	*local
	*discovery
}

// accept accepts the connections that other members open for Raft messages.
func (c *rpcFilter) accept() {
	for {
		conn, err := c.cfg.Streams.Accept()
		switch peer, ok := conn.(Peer); {
		case ok:
			c.wg.Go(func() {
				c.serveConn(&inboundConn{Conn: conn, Peer: peer, left: maxReceived, ended: make(chan struct{})})
			})
		case err == nil: // a peer without an identity cannot be authorized
			conn.Close()
		case errors.Is(err, net.ErrClosed) || c.sleep(c.ctx, retryPause) != nil:
			return
		}
	}
}

// serveConn serves one connection: it checks each RPC and passes it to Raft. Each connection gets
// its own raft.NetworkTransport, because a transport does not report which connection an RPC came
// from.
func (c *rpcFilter) serveConn(from *inboundConn) {
	defer from.Close()
	// Check before reading, so that a stranger's bytes are not even decoded.
	if !c.authorize(from) {
		return
	}
	t := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: &singleConnLayer{inboundConn: from, closed: make(chan struct{})},
		Logger: newRaftLog(c.log), MsgpackUseNewTimeFormat: true,
	})
	defer t.Close()
	for {
		select {
		case rpc := <-t.Consumer():
			// The peer may have lost its vote since it connected.
			if !c.authorize(from) {
				return
			}
			// Raft would panic on a malformed message, or store it permanently.
			if err := c.validateRPC(from.Member(), &rpc); err != nil {
				c.logRefusal(from.Member(), err)
				refuse(rpc, err)
				continue
			}
			// A member without Raft state may be a voter that has lost its disk. It must not vote
			// or acknowledge entries until a leader has admitted it.
			if !c.gate.passes(rpc.Command, cmp.Or(from.ClusterID(), c.knownCluster())) {
				refuse(rpc, errNotAdmitted)
				continue
			}
			// This comes last, because it binds this member to the peer's cluster.
			if err := c.checkCluster(from); err != nil {
				c.logRefusal(from.Member(), err)
				refuse(rpc, err)
				return // the peer may have learned the cluster ID since it dialed, and must show it again
			}
			select {
			case c.rpcs <- rpc:
			case <-c.ended:
				return
			}
		case <-from.ended:
			return
		case <-c.ended:
			return
		}
	}
}

// logRefusal counts and logs a rejected RPC or connection.
func (c *rpcFilter) logRefusal(member string, err error) {
	c.refused.Add(1)
	c.log.Warn("refused what a member sent to Raft", "peer", member, "error", err)
}

// singleConnLayer is a raft.StreamLayer with exactly one incoming connection. It lets each
// connection have its own Raft transport, so that the sender of every RPC is known.
type singleConnLayer struct {
	*inboundConn
	first, last sync.Once
	closed      chan struct{}
}

func (s *singleConnLayer) Accept() (conn net.Conn, err error) {
	s.first.Do(func() { conn = s.inboundConn })
	if conn != nil {
		return conn, nil
	}
	<-s.closed
	return nil, net.ErrClosed
}

func (s *singleConnLayer) Close() error {
	s.last.Do(func() { close(s.closed) })
	return nil
}

func (s *singleConnLayer) Addr() net.Addr { return s.LocalAddr() }

func (*singleConnLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	return nil, net.ErrClosed
}
