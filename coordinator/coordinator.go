package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
	"chainmail/internal/dns"
)

// Coordinator connects one member to the Raft group. It consists of the components embedded below,
// each of which calls only those listed before it. It runs these goroutines:
//
//	goroutine           started by  ended by              waited for by
//	Raft's own          Open        Close                 Close
//	leader loop         Open        Close                 Close
//	repair              leader loop its result, or Close  Close
//	findCluster, rejoin Open        Close                 Close
//	probeSeeds          Open        Close                 Close
//	prune               Open        Close                 Close
//	accept              Open        Close                 Close
//	serveConn           accept      its connection, Close Close
//	stopWhenBroken      Open        Close, or a failure   Close
//	observations        Open        Close                 Close
//	comparison          Open        Close, or a failure   Close
type Coordinator struct {
	*local
	*discovery
	*proposer
	*rpcFilter
	*divergenceCheck
	*fetcher
	*leader
	*requestHandler

	bootstrapMu     sync.Mutex  // serializes bootstrap
	hasSteppedAside atomic.Bool // StepAside was called
	isClosing       atomic.Bool
	closed          chan struct{} // closed when Close is done
	closeErr        error         // set before closed is closed
}

// local is the state that all components of a Coordinator share: this member's Raft node, and the
// placement that it has applied.
type local struct {
	cfg     Config
	log     hclog.Logger
	process string                             // random process ID, to detect two processes with the same member ID
	self    atomic.Pointer[membership.Process] // as last passed to Register; never nil
	fsm     *fsm
	stores  *raftstore.Stores
	raft    *raft.Raft
	opened  chan struct{} // closed when raft is set
	ctx     context.Context
	stop    context.CancelFunc
	wg      sync.WaitGroup

	netTransport *raft.NetworkTransport
	dialed       dialedConns // by netTransport
	gate         *gate
	ended        chan struct{} // closed when Raft has stopped, or was not started
	hadState     bool
	rpcs         chan raft.RPC            // RPCs for Raft: validated remote ones, and local ones
	refused      atomic.Uint64            // number of connections and RPCs that rpcFilter rejected
	sees         atomic.Pointer[[]string] // IDs of the founders that autoBootstrap last saw
	notJoined    atomic.Pointer[error]    // why the last attempt to join a cluster failed
	addresses    addressBook              // address overrides for servers that have moved
	identity     identity
	reservation  reservation
	bindMu       sync.Mutex // serializes Bind

	callsMu      sync.Mutex     // held while ctx is canceled, so that callRaft starts no call afterwards
	calls        sync.WaitGroup // Raft calls started by callRaft that are still pending
	pendingCalls atomic.Int32   // the number of those calls; incremented only under callsMu

	transferMu   sync.Mutex // held during attemptTransfer
	transferTerm uint64     // last term in which Raft's transfer was used; guarded by transferMu

	changing chan struct{} // capacity 1: lock that serializes changeServers
}

// Open starts the member's Raft node from the state in its data directory. If there is no state,
// the member waits until it is bootstrapped or joins a cluster.
func Open(cfg Config) (*Coordinator, error) { return open(cfg, (*local).filteredTransport) }

func open(cfg Config, transport func(*local) raft.Transport) (*Coordinator, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	if err := finishArchiveLog(cfg.DataDir); err != nil {
		return nil, err
	}
	l := &local{
		cfg: cfg, log: cfg.Logger.Named("coordinator"), process: NewKey(),
		fsm: newFSM(cfg.Self.Supports), addresses: addressBook{self: cfg.Self}, rpcs: make(chan raft.RPC),
		opened: make(chan struct{}), ended: make(chan struct{}), changing: make(chan struct{}, 1),
	}
	l.self.Store(&membership.Process{ID: cfg.Self.ID, Incarnation: cfg.Self.Incarnation, Start: cfg.Self.Start})
	l.ctx, l.stop = context.WithCancel(context.Background())
	var err error
	l.stores, err = raftstore.Open(cfg.DataDir, cfg.Self.ID, l.log, cfg.Watch, cfg.SkipEntries)
	if err != nil {
		return nil, err
	}
	// Before Raft can write to its log, record which cluster and incarnation that log belongs to.
	err = errors.Join(l.loadClusterID(), l.saveIncarnation())
	if err == nil {
		err = l.startRaft(transport)
	}
	if err != nil {
		if l.netTransport != nil { // startRaft has failed halfway
			l.netTransport.Close()
		}
		close(l.ended)
		l.stores.Close()
		return nil, err
	}
	d := &discovery{local: l, lookups: dns.NewCache(lookup)}
	d.resolved.Store(&seeds{addrs: slices.DeleteFunc(slices.Clone(cfg.RetryJoin), isName)})
	c := &Coordinator{local: l, discovery: d, proposer: &proposer{local: l, discovery: d},
		rpcFilter: &rpcFilter{l, d}, fetcher: &fetcher{local: l, discovery: d}, closed: make(chan struct{})}
	c.divergenceCheck = &divergenceCheck{local: l, discovery: d, suspect: make(chan uint64, 1),
		failed: make(chan struct{}), end: c.Close}
	c.leader = &leader{local: l, discovery: d, proposer: c.proposer, nudge: make(chan struct{}, 1)}
	c.requestHandler = &requestHandler{local: l, discovery: d, proposer: c.proposer,
		divergenceCheck: c.divergenceCheck, fetcher: c.fetcher, leader: c.leader}
	c.addHandlers()
	c.health.init(l)
	c.wg.Go(c.accept)
	c.wg.Go(c.lead)
	c.wg.Go(c.compare)
	c.wg.Go(c.probeSeeds)
	c.wg.Go(c.prune)
	c.wg.Go(c.stopWhenBroken)
	c.wg.Go(func() {
		if !c.hadState { // a member with a Raft log has its cluster, and must never form another
			c.findCluster()
		}
		c.rejoin()
	})
	return c, nil
}

// Timeouts in Close, for pending Raft calls and for Raft's shutdown. Together with half a
// heartbeat timeout for the leadership transfer, they add up to less than 5 seconds by default.
const (
	drainTimeout    = 1800 * time.Millisecond
	shutdownTimeout = 1500 * time.Millisecond
)

// Close stops all goroutines. It returns within 5 seconds, whatever the state of the other members.
func (c *Coordinator) Close() error {
	// A goroutine that waits for a sync.Once would stop the virtual clock of a synctest bubble.
	if c.isClosing.Swap(true) {
		<-c.closed
		return c.closeErr
	}
	defer close(c.closed)
	c.StepAside(c.ctx)
	c.drainRaftCalls()
	f := c.raft.Shutdown()
	// Close the connections before waiting, because Raft's goroutines may be blocked on them.
	c.netTransport.Close()
	c.cfg.Streams.Close()
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case c.closeErr = <-done:
	case <-time.After(shutdownTimeout):
		c.log.Warn("raft did not stop in time", "member", c.cfg.Self.ID)
	}
	close(c.ended)
	c.health.close()
	c.wg.Wait()
	c.lookups.Close()
	if err := c.stores.Close(); c.closeErr == nil {
		c.closeErr = err
	}
	return c.closeErr
}

// StepAside transfers the leadership before this member stops, so that the other members need not
// wait for an election timeout. It returns when another leader is known, or after half a heartbeat
// timeout. Only the first call has an effect.
func (c *Coordinator) StepAside(ctx context.Context) {
	if !c.hasSteppedAside.Swap(true) {
		c.handOverLeadership(ctx)
	}
}

// handOverLeadership hands the leadership to another voter, if this member leads.
func (c *local) handOverLeadership(ctx context.Context) {
	if !c.IsLeader() || len(c.otherVoters()) == 0 {
		return
	}
	ctx, end := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer end()
	c.transferLeadership(ctx)
	for !c.HasLeader() && c.sleep(ctx, retryPause/10) == nil {
	}
}

// servers returns the servers of the Raft group. Those that are known to have moved have their new
// addresses.
func (c *local) servers() []raft.Server { return c.addresses.apply(c.configured()) }

// configured returns the servers exactly as Raft's configuration lists them, even if they have
// moved to other addresses since. It returns a copy, because Raft hands the same slice to all
// callers.
func (c *local) configured() []raft.Server {
	f := c.raft.GetConfiguration()
	if f.Error() != nil {
		return nil
	}
	return slices.Clone(f.Configuration().Servers)
}

// server returns the Raft server with the given member ID, and whether there is one.
func (c *local) server(id string) (raft.Server, bool) {
	servers := c.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
	if i < 0 {
		return raft.Server{}, false
	}
	return servers[i], true
}

// otherVoters returns all Raft voters except this member.
func (c *local) otherVoters() []raft.Server {
	return slices.DeleteFunc(c.servers(), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || string(s.ID) == c.cfg.Self.ID
	})
}

// Placement returns the newest committed placement that this member knows, from its Raft log or from
// FetchPlacement. It is empty until the cluster is formed. It must not be changed.
func (c *Coordinator) Placement() *membership.Placement { return c.fsm.newest.Load() }

// Placement returns the placement after the last Raft entry that this member has applied. The parts of a
// Coordinator use this one, because it fits Raft's configuration.
func (c *local) Placement() *membership.Placement { return c.fsm.p.Load() }

// PlacementsAfter returns the placements above a revision that this member has applied, oldest
// first. Only the most recent ones are retained. Use it to get the intermediate placements that a
// Watcher skips.
func (c *local) PlacementsAfter(revision uint64) []*membership.Placement {
	return c.fsm.after(revision)
}

// Watch returns a Watcher that delivers this member's placements, starting with the current one.
func (c *local) Watch() *Watcher { return c.fsm.watch() }

// Server is one server of the Raft group.
type Server struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	Voter   bool   `json:"voter"`
	Leader  bool   `json:"leader"`
}

// raftServers converts servers to Raft's type.
func raftServers(servers []Server) (out []raft.Server) {
	for _, s := range servers {
		x := raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Address), Suffrage: raft.Nonvoter}
		if s.Voter {
			x.Suffrage = raft.Voter
		}
		out = append(out, x)
	}
	return out
}

// Status is the state of this member's Raft node.
type Status struct {
	Member      string        `json:"member"`
	Address     string        `json:"address"` // as advertised
	Process     string        `json:"process"`
	Incarnation uint64        `json:"incarnation"`
	Start       uint64        `json:"start"`
	ClusterName string        `json:"cluster_name"`
	ClusterID   string        `json:"cluster_id"`
	State       string        `json:"state"` // follower, candidate, leader, shutdown
	LeaderID    string        `json:"leader_id"`
	LeaderAddr  string        `json:"leader_address"`
	LastIndex   uint64        `json:"last_index"`
	Applied     uint64        `json:"applied_index"`
	Term        uint64        `json:"term"`
	HasState    bool          `json:"has_state"`
	LastContact time.Duration `json:"last_contact_ns"` // time since the leader was last heard; 0 on the leader
	Servers     []Server      `json:"servers"`
	HasRing     bool          `json:"has_ring"` // the cluster is formed, and members hold or load keys
	Version     uint64        `json:"version"`
	Revision    uint64        `json:"revision"`
	// Recovered describes the last recovery from a lost Raft majority, or is nil if there was
	// none.
	Recovered *membership.Recovery `json:"recovered,omitempty"`
	Skipped   uint64               `json:"skipped_entries,omitempty"`  // entries read as no-ops
	Refused   uint64               `json:"refused_messages,omitempty"` // rejected by rpcFilter
	Expects   int                  `json:"bootstrap_expect"`
	// Sees lists the reachable members with the same BootstrapExpect, including this one. It is
	// set only while this member has no Raft state.
	Sees []string `json:"sees,omitempty"`
	// SourceSum identifies the snapshot in the member's configuration, if it has one and no Raft state.
	SourceSum uint32 `json:"bootstrap_from_sum,omitempty"`
	// Empty is true while this member has no Raft state and refuses Raft's messages, because it
	// has neither been admitted by a leader nor taken part in bootstrapping.
	Empty bool `json:"empty,omitempty"`
}

// Status returns the present state of this member's Raft node.
func (c *local) Status() Status {
	addr, id := c.raft.LeaderWithID()
	p := c.Placement()
	s := Status{
		Member: c.cfg.Self.ID, Address: c.cfg.Self.Address, Process: c.process, Expects: c.cfg.BootstrapExpect,
		ClusterName: c.cfg.ClusterName, ClusterID: cmp.Or(c.ClusterID(), p.ClusterID),
		State: strings.ToLower(c.raft.State().String()), LeaderID: string(id), LeaderAddr: string(addr),
		LastIndex: c.raft.LastIndex(), Applied: c.raft.AppliedIndex(), Term: c.raft.CurrentTerm(),
		HasState: c.raft.LastIndex() > 0, HasRing: len(p.Base) > 0 || p.IsFounding(),
		Version: p.Version, Revision: p.Revision, Recovered: p.Recovered,
		Skipped: c.stores.Log.Skipped(), Refused: c.refused.Load(), Empty: !c.gate.isOpen(),
	}
	self := c.self.Load()
	s.Incarnation = self.Incarnation
	s.Start = self.Start
	// Founders compare this list before they form a cluster. With Raft state, it is out of date.
	if sees := c.sees.Load(); sees != nil && !s.HasState {
		s.Sees = *sees
	}
	if !s.HasState {
		s.SourceSum = sumOf(c.cfg.Init.From)
	}
	if last := c.raft.LastContact(); !last.IsZero() && s.State != "leader" {
		s.LastContact = time.Since(last)
	}
	for _, v := range c.servers() {
		s.Servers = append(s.Servers, Server{string(v.ID), string(v.Address), v.Suffrage == raft.Voter, v.ID == id})
	}
	return s
}

// voters returns the addresses of the voters, by id.
func (s Status) voters() map[string]string {
	out := map[string]string{}
	for _, x := range s.Servers {
		if x.Voter {
			out[x.ID] = x.Address
		}
	}
	return out
}

// hasVoter reports whether the member id is a voter.
func (s Status) hasVoter(id string) bool {
	return slices.ContainsFunc(s.Servers, func(x Server) bool { return x.ID == id && x.Voter })
}

// IsLeader reports whether this member is the Raft leader.
func (c *local) IsLeader() bool { return c.raft.State() == raft.Leader }

// HasLeader reports whether this member knows a leader, which may be itself.
func (c *local) HasLeader() bool {
	addr, _ := c.raft.LeaderWithID()
	return addr != ""
}

// TransferLeadership hands the leadership to another voter. It returns ErrNotLeader if this member
// does not lead.
func (c *local) TransferLeadership() error { return c.transferLeadership(c.ctx) }

func (c *local) transferLeadership(ctx context.Context) error {
	if !c.IsLeader() {
		return ErrNotLeader
	}
	return c.callRaft(ctx, c.attemptTransfer)
}

// attemptTransfer makes one attempt to transfer the leadership. It fails if another is running.
//
// It uses Raft's transfer only once per term. A transfer that times out leaves its request in the
// replication queue of the target, and the next transfer blocks on that queue. If this member is
// deposed meanwhile, that transfer never ends, and Raft rejects all entries whenever this member
// leads again (hashicorp/raft#696).
func (c *local) attemptTransfer() error {
	if !c.transferMu.TryLock() {
		return raft.ErrLeadershipTransferInProgress
	}
	defer c.transferMu.Unlock()
	p := c.Placement()
	voters := c.otherVoters()
	targets := slices.DeleteFunc(slices.Clone(voters), func(s raft.Server) bool { return !mayVote(p, string(s.ID)) })
	if len(targets) == 0 { // a voter that is leaving is better than waiting for an election timeout
		targets = voters
	}
	if len(targets) == 0 {
		return fmt.Errorf("member %s is the only voter and keeps the leadership; add a member first", c.cfg.Self.ID)
	}
	to := targets[rand.IntN(len(targets))]
	term := c.raft.CurrentTerm()
	if term == c.transferTerm { // a second transfer by Raft could hang; see above
		return c.askToCampaign(to)
	}
	c.transferTerm = term
	if len(targets) == len(voters) { // any voter will do, so let Raft pick the most up-to-date one
		return c.raft.LeadershipTransfer().Error()
	}
	// Raft may choose a member that is leaving. Two such members would pass the leadership back
	// and forth.
	return c.raft.LeadershipTransferToServer(to.ID, to.Address).Error()
}

// askToCampaign tells a voter to start an election, and waits up to a heartbeat timeout for this
// member to lose the leadership. Unlike Raft's transfer, it does not wait for the voter to catch
// up. A voter that is behind loses, and there is no leader until Raft's next election timeout.
func (c *local) askToCampaign(to raft.Server) error {
	self := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(c.cfg.Self.ID),
		Addr: []byte(c.cfg.Self.Address)}
	q := &raft.TimeoutNowRequest{RPCHeader: self}
	err := c.netTransport.TimeoutNow(to.ID, to.Address, q, &raft.TimeoutNowResponse{})
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	for err == nil && c.IsLeader() {
		err = c.sleep(ctx, retryPause/10)
	}
	return err
}

// Program returns the version of this member's application. The placement has it only once the
// member has registered.
func (c *Coordinator) Program() string { return c.cfg.Self.Program }

// Handle is an opaque reference to a Coordinator. chainmail.Node embeds it under an unexported
// alias, so that other packages of this module can get the Coordinator (see Of) although it is not
// part of the Node's API.
type Handle struct{ c *Coordinator }

// Handle returns an opaque reference to c, which chainmail.Node embeds to keep c out of its API.
func (c *Coordinator) Handle() Handle { return Handle{c} }

func (h Handle) coordinator() *Coordinator { return h.c }

// Of returns the internal Coordinator of a *chainmail.Node, for operations that the public API
// lacks, such as pausing a change, finalizing an upgrade or reading the placement. It is not a
// stable API.
func Of(node interface{ coordinator() *Coordinator }) *Coordinator { return node.coordinator() }
