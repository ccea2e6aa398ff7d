package transport

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

// Conflict is the error of a handshake with a peer that belongs to another cluster, or that
// follows the leader of another Raft log of this cluster. It matches ErrWrongCluster.
type Conflict struct {
	Member    string `json:"member"`
	Address   string `json:"address"`    // without the port if the peer opened the connection
	ClusterID string `json:"cluster_id"` // of the peer
	Own       string `json:"own_cluster_id"`
}

// IsSplit reports whether the peer belongs to the same cluster, but follows another Raft log.
func (c Conflict) IsSplit() bool { return c.ClusterID == c.Own }

// Error names the peer, its address and its cluster.
func (c Conflict) Error() string {
	if c.IsSplit() {
		return fmt.Sprintf("there are two logs: member %s at %s follows another Raft log of cluster %s, "+
			"because members that `cluster operator recover` left out have elected a leader; "+
			"stop the members that were left out and keep their data, or declare them lost", c.Member, c.Address, c.Own)
	}
	return fmt.Sprintf("member %s at %s belongs to cluster %s, not to %s", c.Member, c.Address, c.ClusterID, c.Own)
}

// Is makes errors.Is(c, ErrWrongCluster) true, so that callers can test for a peer of another
// cluster or Raft log.
func (c Conflict) Is(target error) bool { return target == ErrWrongCluster }

// conflictsWith reports whether id and peer belong to different clusters, or to different Raft
// logs of one cluster. Unknown cluster IDs and generations never conflict.
func (id Identity) conflictsWith(peer Identity) bool {
	if id.ClusterID == "" || peer.ClusterID == "" {
		return false
	}
	bothHaveLeaders := id.Generation != 0 && peer.Generation != 0
	return id.ClusterID != peer.ClusterID || bothHaveLeaders && id.Generation != peer.Generation
}

const (
	// conflictTTL is how long a conflict is reported after it was last seen. Members probe for
	// other clusters several times in this period.
	conflictTTL = time.Minute
	// maxConflicts bounds the memory that peers with made-up cluster IDs can consume.
	maxConflicts = 16
)

// conflicts remembers the peers of another cluster or Raft log that handshakes have recently met,
// oldest first, so that they can be reported.
type conflicts struct {
	mu   sync.Mutex
	seen []seenConflict
}

type seenConflict struct {
	Conflict
	at time.Time
}

// add remembers a peer that belongs to another cluster or Raft log. It replaces an earlier entry
// for the same member at the same address.
func (cs *conflicts) add(c Conflict) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	samePeer := func(s seenConflict) bool { return s.Address == c.Address && s.Member == c.Member }
	cs.seen = slices.DeleteFunc(cs.seen, samePeer)
	cs.seen = append(cs.seen, seenConflict{c, time.Now()})
	cs.seen = slices.Delete(cs.seen, 0, max(len(cs.seen)-maxConflicts, 0))
}

// resolve removes the conflicts recorded for addr, after a handshake has found that the peer there
// belongs to this cluster.
func (cs *conflicts) resolve(addr string) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.seen = slices.DeleteFunc(cs.seen, func(s seenConflict) bool { return s.Address == addr })
}

// Conflicts returns the peers of another cluster or Raft log that handshakes have met in the last
// minute, oldest first.
func (t *Transport) Conflicts() []Conflict {
	t.conflicts.mu.Lock()
	defer t.conflicts.mu.Unlock()
	var recent []Conflict
	for _, s := range t.conflicts.seen {
		if time.Since(s.at) < conflictTTL {
			recent = append(recent, s.Conflict)
		}
	}
	return recent
}

// DropOtherClusters closes the connections whose peer did not send this process's cluster ID in
// the handshake. Call it once Config.Identity returns a cluster ID. Clients that sent an empty ID
// stay connected.
func (t *Transport) DropOtherClusters() {
	own := t.cfg.Identity().ClusterID
	t.conns.drop(func(_ net.Conn, info connInfo) bool {
		acceptsAnyCluster := info.isClient() && info.clusterID == ""
		return info.clusterID != own && !acceptsAnyCluster
	})
}

// hostOf returns an address without its port.
func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}
