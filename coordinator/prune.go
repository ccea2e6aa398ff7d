package coordinator

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// pruneInterval is how often prune looks for servers that have left.
const pruneInterval = 15 * time.Second

// prune frees what this member keeps for servers that have left the Raft group, until Close.
func (c *Coordinator) prune() {
	for c.sleep(c.ctx, pruneInterval) == nil {
		servers := c.configured()
		hasLeft := func(id string) bool {
			return !slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
		}
		// Raft pools its connections by member, and closes one only when an RPC on it fails. It can
		// only close the whole pool, so a leader then dials the other members again.
		isFollower := c.raft.State() == raft.Follower
		if c.dialed.prune(func(id string) bool { return isFollower || hasLeft(id) }) {
			c.netTransport.CloseStreams()
		}
		c.addresses.prune(hasLeft)
		c.health.prune(hasLeft)
		c.limiter.prune(time.Now())
	}
}

// dialedConns counts the connections that Raft has opened, by member. A member stays in it until
// they are closed, because one that carries an RPC survives CloseStreams and returns to the pool.
type dialedConns struct {
	mu   sync.Mutex
	open map[string]int
}

// track counts conn until the connection that it returns is closed.
func (d *dialedConns) track(id string, conn net.Conn) net.Conn {
	d.add(id, 1)
	return trackedConn{Conn: conn, untrack: sync.OnceFunc(func() { d.add(id, -1) })}
}

func (d *dialedConns) add(id string, n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.open == nil {
		d.open = map[string]int{}
	}
	d.open[id] += n
}

// prune reports whether Raft has dialed a member that is unused now. It forgets those of them that
// have no connection any more.
func (d *dialedConns) prune(isUnused func(id string) bool) (hasUnused bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.open, func(id string, n int) bool {
		hasUnused = hasUnused || isUnused(id)
		return n == 0 && isUnused(id)
	})
	return hasUnused
}

type trackedConn struct {
	net.Conn
	untrack func()
}

func (c trackedConn) Close() error {
	c.untrack()
	return c.Conn.Close()
}
