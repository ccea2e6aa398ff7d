package status

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/backup"
	"chainmail/internal/budget"
	"chainmail/internal/detector"
	"chainmail/internal/peer"
	"chainmail/internal/pki"
	"chainmail/transport"
)

// Reporter answers questions about one member and its cluster: status, events and metrics.
// It may be used from any goroutine.
type Reporter struct {
	Config
	events events
	ages   ages
	rings  atomic.Pointer[layouts] // cache for the most recently used placement
	limits atomic.Pointer[map[string]int]
}

// Config holds the parts of a member that a Reporter reads.
type Config struct {
	ID, Address string
	Began       time.Time // when this member was started
	Log         *coordinator.Coordinator
	Engine      *engine.Engine
	Transport   *transport.Transport
	Store       *store.Store
	Logger      hclog.Logger

	Member   Member
	Clock    Clock
	Caller   *calls.Caller // provides the statistics of calls and the memory usage
	Host     *host.Host
	Backups  *backup.Scheduler
	TLS      *pki.Set                   // nil: without TLS
	Accounts map[string]*budget.Account // by the names that metrics show
}

// Clock has the cluster time and this member's own wall clock. member.Clock implements it.
type Clock interface {
	Wall() uint64
	ComparedWall() uint64
	Own() time.Time
}

// Member gives a Reporter requests to other members, and this member's view of their reachability
// and of its own health. Package member implements it.
type Member interface {
	peer.Network
	// Ready is described at chainmail.Admin.
	Ready(ctx context.Context) []admin.Check
	// NoLeader explains why this member reaches no Raft leader, or returns "".
	NoLeader() string
	// Links returns the broken links between members.
	Links() detector.Links
	// UnconfirmedBy is described at admin.MemberStatus.
	UnconfirmedBy() []string
	// Hangs describes the hung operation that keeps this member from serving, or returns "".
	Hangs() string
	// IsOut reports whether this process has left its cluster, or the cluster has gone on without it.
	IsOut() bool
	// Counts returns the number of members that no member can reach now, and the total number of
	// times that a member became unreachable.
	Counts() (now int, ever uint64)
	// ArchiveBytes is described at admin.StoreStatus.
	ArchiveBytes() int64
	// AwaitTrial waits until the member has tried its program on its copies, and has reported the findings.
	// After a timeout, a call for an equal occasion continues the wait.
	AwaitTrial(ctx context.Context, occasion any) error
}

// ShowLimits sets the member's configured limits, by name, that are exported as metrics. It does
// not enforce them.
func (r *Reporter) ShowLimits(limits map[string]int) { r.limits.Store(&limits) }

// The requests between Reporters.
var (
	RequestStatus   = peer.Request[peer.None, admin.MemberStatus]{Kind: 0x50, Name: "member status", From: peer.Listed}
	requestExplain  = peer.Request[protocol.Key, admin.Explanation]{Kind: 0x51, Name: "explain", From: peer.Listed}
	requestCounts   = peer.Request[peer.None, []typeCount]{Kind: 0x52, Name: "counts", From: peer.Listed}
	requestActivity = peer.Request[peer.None, activity]{Kind: 0x53, Name: "activity", From: peer.Listed}
	requestIndex    = peer.Request[membership.Constraint, admin.IndexStatus]{Kind: 0x54, Name: "index status", From: peer.Listed}
	requestUsage    = peer.Request[usageRequest, admin.MemberUsage]{Kind: 0x56, Name: "usage", From: peer.Listed}
)

// New returns a member's Reporter, which answers the requests of the others.
func New(c Config) *Reporter {
	r := &Reporter{Config: c}
	r.events.more = make(chan struct{})
	mux := c.Member.Mux()
	RequestStatus.Handle(mux, r.localStatus)
	requestExplain.Handle(mux, r.localExplanation)
	requestCounts.Handle(mux, r.localCounts)
	requestActivity.Handle(mux, r.localActivity)
	requestIndex.Handle(mux, r.localIndexStatus)
	requestUsage.Handle(mux, r.localUsage)
	return r
}
