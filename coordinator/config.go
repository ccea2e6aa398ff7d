package coordinator

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/upgrade"
	"chainmail/internal/watchdog"
	"chainmail/ring"
)

// StreamLayer carries Raft's connections. Close must also close all of them. Each
// connection must implement Peer.
type StreamLayer interface {
	Accept() (net.Conn, error)
	Close() error
	Addr() net.Addr
	Dial(addr string, timeout time.Duration) (net.Conn, error)
}

// Peer identifies the process at the other end of a connection.
type Peer interface {
	Member() string    // its authenticated member ID
	ClusterID() string // "" if it is not bound to a cluster
}

// Requester sends requests to other members.
type Requester interface {
	// At returns the destination for the process at an address. Unless member is "", a request fails without
	// being sent if that process is another member.
	//
	// An error that the other side's HandleRequest returned must match the same error here under errors.Is.
	// ErrorCode and ErrorOf make that possible. If member is "" and the peer's protocol or credentials do not
	// fit, the error must match ErrHandshake.
	At(addr, member string) peer.Destination
}

// Node is the interface through which a Coordinator calls the rest of its member, to announce the
// cluster ID and to get placements and their digests.
type Node interface {
	// SetClusterID is called when the member is bound to a cluster. See Coordinator.Bind.
	SetClusterID(id string)
	// RingDigest returns a digest of the rings that this member builds for a placement. Members
	// compare it to detect divergence.
	RingDigest(p *membership.Placement) uint64
	// OutdateCopy makes sure that this member's store has a nonce that is not in starts, the
	// membership.Process.Starts of a copy of that store. The member then registers the nonce.
	OutdateCopy(ctx context.Context, starts []uint64) error
	// Seen returns the newest placement that this member has fetched or has saved in its store, or nil
	// unless that is newer than p. Recovery uses it.
	Seen(ctx context.Context, p *membership.Placement) *membership.Placement
}

// Config has the settings of a Coordinator. Durations and counts that are zero get their defaults.
type Config struct {
	Self        membership.Member
	Types       []membership.Type // actor types of this binary, sorted by name
	DataDir     string            // "": everything is in memory, for a single process or tests
	MinVersion  *MinVersion       // of DataDir; nil: always 0
	Streams     StreamLayer
	Requests    Requester
	ClusterName string // the member refuses to join a cluster with another name
	// ClusterID is the ID of the cluster that the member's data outside DataDir belongs to, or ""
	// if there is none. See Bind.
	ClusterID string
	Node      Node      // nil: the Coordinator runs without an engine
	Inspector Inspector // nil: changes are not checked against disks and clocks
	Clock     Clock     // nil: time.Now
	Peers     Peers     // failure detector; if nil, only Raft's heartbeats show who is down

	BootstrapExpect int      // form the cluster when this many members see each other; odd; 0: never
	RetryJoin       []string // where to look for a cluster: host:port, dns:NAME:PORT or srv:NAME
	MaxVoters       int
	DownAfter       time.Duration
	RemoveDownAfter time.Duration // 0: never

	// Init has the settings for a cluster that this member forms. Its ClusterID, SumKey, Founders
	// and ClusterVersion are filled in at that time. Its From overrides that of BootstrapFrom.
	Init membership.Init
	Raft
	Logger hclog.Logger
	Watch  *watchdog.Watch // detects writes to the Raft log that hang; may be nil
}

// Raft holds the settings of Raft and of its log.
type Raft struct {
	Heartbeat   time.Duration // heartbeat timeout and election timeout; default 2 s
	SkipEntries []uint64      // indexes of log entries to skip; the same on all members

	// CommitTimeout is how long an idle leader waits before it tells followers of new commits. The
	// default is 50 ms, but at most 1/10 of Heartbeat.
	CommitTimeout time.Duration
	// snapshotThreshold is the number of entries between two snapshots, and trailingLogs the
	// number that is kept after one. If trailingLogs is lower, a follower can livelock: it needs a
	// snapshot, but the leader has already compacted the entries that follow it
	// (hashicorp/raft#697).
	snapshotThreshold, trailingLogs uint64
}

const (
	defaultHeartbeat = 2 * time.Second
	defaultCommit    = 50 * time.Millisecond
	defaultDownAfter = 3 * time.Second
	defaultMaxVoters = 5
	defaultSnapshot  = 8192
	defaultTrailing  = 10240
)

func (c *Config) complete() error {
	c.MinVersion = cmp.Or(c.MinVersion, new(MinVersion))
	if c.Self.ID == "" || c.Self.Address == "" || c.Streams == nil || c.Requests == nil {
		return errors.New("coordinator: a member id, an address, streams and requests are needed")
	}
	c.Heartbeat = cmp.Or(c.Heartbeat, defaultHeartbeat)
	c.CommitTimeout = cmp.Or(c.CommitTimeout, min(defaultCommit, c.Heartbeat/10))
	c.DownAfter = cmp.Or(c.DownAfter, defaultDownAfter)
	c.MaxVoters = cmp.Or(c.MaxVoters, defaultMaxVoters)
	c.snapshotThreshold = cmp.Or(c.snapshotThreshold, defaultSnapshot)
	c.trailingLogs = cmp.Or(c.trailingLogs, defaultTrailing)
	c.Self.Weight = cmp.Or(c.Self.Weight, 1)
	c.Self.Supports = cmp.Or(c.Self.Supports, upgrade.Supported())
	c.Init.Replicas = cmp.Or(c.Init.Replicas, 3)
	c.Init.Ring = cmp.Or(c.Init.Ring, ring.Params{Hash: ring.HashV1, VNodes: 256})
	if c.Clock == nil {
		c.Clock = ownClock{}
	}
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
	return nil
}

// joinInterval returns the pause between two attempts to join a cluster.
func (c *Config) joinInterval() time.Duration { return min(c.Heartbeat, time.Second) }
