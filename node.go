package chainmail

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/engine/store"
	"chainmail/internal/calls"
	"chainmail/internal/convert"
	"chainmail/internal/credentials"
	"chainmail/internal/feeds"
	"chainmail/internal/logging"
	"chainmail/internal/member"
	"chainmail/internal/memory"
	"chainmail/internal/metadata"
	"chainmail/internal/remote"
	"chainmail/internal/report"
	"chainmail/internal/stall"
	"chainmail/transport"
)

// Node is one running member. It opens the member's components and connects them. Most of its
// methods delegate to one of these:
//   - self handles joining, leaving and readiness
//   - calls sends messages to actors
//   - reporter provides status, listings and metrics
//
// Close stops the components and waits for their goroutines. The Node itself runs three: one
// reloads the revocation list, one migrates stored states to the current schema version, and one
// monitors the memory usage of the process.
type Node struct {
	cfg  Config
	id   string
	log  hclog.Logger
	ctx  context.Context // ends when the member stops
	stop context.CancelFunc
	wg   sync.WaitGroup

	tls       *transport.TLS // nil: without TLS
	revoked   *credentials.Revoked
	transport *transport.Transport
	coord     *coordinator.Coordinator
	store     store.Store // nil: copies are in memory only
	host      *actor.Host
	feeds     *feeds.Keeper
	engine    *engine.Engine
	watch     stall.Watch // in-flight operations that the watchdog checks for hangs
	memory    memory.Saver
	limits    atomic.Pointer[Limits]

	self      *member.Self
	calls     *calls.Caller
	reporter  *report.Reporter
	converter *convert.Converter

	closing  atomic.Bool   // Close has begun, and new calls are refused
	closed   chan struct{} // closed when Close is done
	closeErr error         // set before closed is closed
}

// Start starts a member. Unless Config.Dev is set, it does not wait until the member is ready to
// serve; use WaitReady for that. ctx bounds the startup, not the lifetime of the Node.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	id, err := cfg.nodeID()
	if err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, id: id, log: logging.Sampled(logging.New(cfg.Logger)), closed: make(chan struct{})}
	limits := cfg.Limits.complete()
	n.limits.Store(&limits)
	n.watch.Before = cfg.hooks.Write
	n.ctx, n.stop = context.WithCancel(context.Background())
	n.memory.Read, n.memory.Member, n.memory.Logger = cfg.hooks.Memory, id, n.log
	if n.tls, n.revoked, err = cfg.readFiles(id); err != nil {
		return nil, fmt.Errorf("start member %s: %w", id, err)
	}
	if err := n.open(ctx); err != nil {
		n.Close()
		return nil, fmt.Errorf("start member %s: %w", id, err)
	}
	n.self.Start(n.ctx, n.parts())
	n.wg.Go(func() { n.revoked.Follow(n.ctx, n.transport.DropRevoked) })
	n.wg.Go(func() { n.converter.Run(n.ctx) })
	n.wg.Go(func() { n.memory.Run(n.ctx, n.engine.SaveMemory, n.reporter.Happened) })
	if cfg.Dev {
		if err := n.coord.Bootstrap(map[string]string{n.id: n.Addr()}, true); err != nil {
			n.Close()
			return nil, err
		}
		if err := n.WaitReady(ctx); err != nil {
			n.Close()
			return nil, err
		}
	}
	return n, nil
}

// open opens the node's components in dependency order.
func (n *Node) open(ctx context.Context) error {
	began := time.Now()
	start, err := n.openStore(ctx)
	if err != nil {
		return err
	}
	if err := n.listen(ctx, start); err != nil {
		return err
	}
	join, _ := coordinator.Resolve(ctx, n.cfg.RetryJoin) // the error is ignored: the store also has addresses of other members
	if n.self.WasRemoved(ctx, join, start.Saved) {
		if start, err = n.renew(ctx); err != nil {
			return err
		}
	}
	if err := n.openCoordinator(); err != nil {
		return err
	}
	if err := n.openEngine(start); err != nil {
		return err
	}
	n.calls = &calls.Caller{Config: calls.Config{Self: n.id, Engine: n.engine, Start: n.engine.Start, Placement: n.coord.Placement, Types: n.cfg.Types, Knows: n.host.Knows, Outgoing: n.cfg.Outgoing, Measures: calls.NewMeasures(n.cfg.Types),
		State: n.stateLimit, Closing: n.closing.Load, Closed: n.ctx, Overloaded: n.memory.Overloaded}}
	n.converter = &convert.Converter{Types: n.cfg.Types, Placement: n.coord.Placement, Copies: n.engine.Copies, Asker: n, Logger: n.log}
	rc := report.Config{ID: n.id, Address: n.Addr(), Began: began, Log: n.coord, Engine: n.engine, Transport: n.transport, Store: n.store, Logger: n.log,
		Request: member.Requests{Transport: n.transport}.RequestMember, Links: n.self.Links, Unconfirmed: n.self.UnconfirmedBy, Hangs: n.self.Hangs, Gone: n.self.Counts, Memory: &n.memory.Gauge, Panics: n.host.Panics, Old: n.converter.Old, Requests: n.calls.Measures.Read, Minutes: n.calls.Measures.Minutes, Limits: n.limitsByName}
	if n.tls != nil {
		rc.Certificate = n.tls.Certificate
	}
	n.reporter = report.New(rc)
	if n.cfg.HTTPAddr != "" {
		n.calls.Measures.Read() // the first Read starts sampling, so that the HTTP API can show the last hour
	}
	return nil
}

// parts returns the components and callbacks that member.Self needs.
func (n *Node) parts() member.Parts {
	p := member.Parts{Coordinator: n.coord, Engine: n.engine, Host: n.host, Watch: &n.watch,
		Changed: n.reporter.Changed, Answer: n.reporter.Answer, Begin: n.calls.Begin, Pass: n.calls.Pass,
		Limits: func() core.Limits { return n.Limits().core().WithDefaults() }, AllowClient: n.cfg.AllowClient, Closing: n.closing.Load, Overloaded: n.memory.Overloaded, OnRemoved: n.cfg.OnRemoved, Abort: n.Abort}
	if n.store != nil {
		p.Bind = n.store.Bind
	}
	return p
}

// renew starts a new incarnation of a member that was removed while it was down. It archives the
// old copies, and the member then fills its ranges from the others. The old copies must not be
// used: they may have missed deletes whose tombstones have since been garbage-collected.
func (n *Node) renew(ctx context.Context) (start store.Start, err error) {
	n.log.Info("this member was removed while it was away: it puts its old copies away and joins again", "member", n.id)
	if err := n.store.Archive(ctx); err != nil {
		return start, err
	}
	n.store = nil
	if err := n.transport.Close(); err != nil {
		return start, err
	}
	if start, err = n.openStore(ctx); err != nil {
		return start, err
	}
	return start, n.listen(ctx, start)
}

// listen opens the listener and creates the transport and member.Self for this process.
func (n *Node) listen(ctx context.Context, start store.Start) error {
	clusterID, err := n.savedClusterID(start)
	if err != nil {
		return err
	}
	l, err := n.cfg.Network.Listen(ctx, n.cfg.BindAddr)
	if err != nil {
		return err
	}
	mc := member.Config{ID: n.id, ClusterID: clusterID, Incarnation: start.Incarnation, Starts: start.Starts, DataDir: n.cfg.DataDir,
		DownAfter: n.cfg.Membership.DownAfter, Digest: n.cfg.hooks.Digest, Logger: n.log}
	if mc.Address, err = n.cfg.advertised(l); err != nil {
		l.Close()
		return err
	}
	tc := transport.Config{Listener: l, Dial: n.cfg.Network.Dial, TLS: n.tls, Renew: n.cfg.hooks.Renew, Revoked: n.Revoked, ClusterKeys: n.cfg.ClusterKeys, Limits: n.Limits().transport()}
	if may := n.cfg.AllowClient; may != nil {
		tc.AnyClient = func(certificate string, start []byte) bool {
			token, _, err := remote.CutToken(start)
			return err == nil && may(certificate, token) != nil
		}
	}
	switch {
	case n.cfg.TLS.Mode != TLSInsecure:
	case len(n.cfg.ClusterKeys) == 0:
		n.log.Warn("no TLS: everybody who can connect to this member can read and change everything", "member", n.id, "cluster", mc.Address)
	default:
		n.log.Warn("no TLS: everybody on the way between members can read and change everything", "member", n.id, "cluster", mc.Address)
	}
	self, err := member.New(mc, tc)
	if err != nil {
		l.Close()
		return err
	}
	n.self, n.transport = self, self.Transport
	return nil
}

// savedClusterID returns the ID of the cluster that this member's data belongs to, or "".
func (n *Node) savedClusterID(start store.Start) (string, error) {
	id, err := coordinator.SavedClusterID(n.raftDir())
	if id != "" && start.ClusterID != "" && id != start.ClusterID {
		return "", fmt.Errorf("the Raft log in %s belongs to cluster %s, but the copies to cluster %s: %w; "+
			"start the member with a data directory and a store that belong together", n.raftDir(), id, start.ClusterID, store.ErrIdentity)
	}
	return cmp.Or(id, start.ClusterID), err
}

// raftDir returns the directory of the Raft log, or "" if the log is in memory.
func (n *Node) raftDir() string {
	if n.cfg.DataDir == "" {
		return ""
	}
	return filepath.Join(n.cfg.DataDir, "raft")
}

func (n *Node) openCoordinator() error {
	var err error
	n.coord, err = coordinator.Open(coordinator.Config{
		Self:      membership.Member{ID: n.id, Address: n.Addr(), HTTP: n.cfg.HTTPAddr, Zone: n.cfg.Zone, Weight: n.cfg.Weight, NonVoter: n.cfg.NonVoter, Program: n.cfg.Version},
		ClusterID: n.self.ClusterID, Bound: n.self.SetClusterID,
		DataDir: n.raftDir(), Streams: n.transport.RaftLayer(), Requests: member.Requests{Transport: n.transport}, ClusterName: n.cfg.ClusterName, Rings: n.cfg.hooks.Digest, Digest: member.PlacementDigest, Seen: n.self.Seen,
		BootstrapExpect: n.cfg.BootstrapExpect, RetryJoin: n.cfg.RetryJoin, RetryInterval: n.cfg.RetryInterval,
		Peers: n.self, MaxVoters: n.cfg.Membership.MaxVoters, DownAfter: n.cfg.Membership.DownAfter, RemoveDownAfter: max(n.cfg.Membership.RemoveDownAfter, 0),
		Types: typesOf(n.cfg.Types), Init: membership.Init{Ring: n.cfg.Ring, Replicas: n.cfg.Replicas, Limits: n.cfg.Transfer},
		Raft: coordinator.Raft(n.cfg.Raft), Commands: n.Limits().Commands, Logger: n.log, Watch: &n.watch,
	})
	return err
}

// coreTypes returns the engine's settings for each actor type.
func (n *Node) coreTypes() map[string]core.TypeConfig {
	out := map[string]core.TypeConfig{kinds.KV: {Idle: idleAfter}, kinds.Counter: {Idle: idleAfter}, core.FeedType: {Active: true, Idle: idleAfter}}
	for _, t := range n.cfg.Types {
		s := actor.SettingsOf(t)
		out[actor.NameOf(t)] = core.TypeConfig{Idle: max(s.Idle, 0), Local: s.LocalReads, All: s.WriteAll, Mailbox: s.Mailbox, Pipeline: s.Pipeline}
	}
	return out
}

// idleAfter is how long an activation of a built-in type may go without a message before it ends.
// Its copies stay.
const idleAfter = 5 * time.Minute

func (n *Node) openEngine(start store.Start) error {
	n.feeds = feeds.NewKeeper(feedCluster{n}, feedCluster{n}.ask)
	var err error
	n.host, err = actor.NewHost(actor.HostConfig{Member: n.id, Types: n.cfg.Types, Plain: kinds.Builtin(), Asker: n, Logger: n.cfg.Logger, Class: calls.PassOn,
		Incoming: n.cfg.Incoming, Intercepted: len(n.cfg.Incoming)+len(n.cfg.Outgoing) > 0,
		MaxState: n.stateLimit, MaxAnswer: MaxMessage, Feeds: n.feeds, Closing: n.closing.Load, Now: func() core.Time { return n.engine.Now() }})
	if err != nil {
		return err
	}
	// Stamps contain the boot count. Offsetting it by the random incarnation number keeps a new
	// cluster from repeating the stamps of an earlier one with the same member IDs.
	boot := start.Incarnation + start.Boot
	ec := engine.Config{
		Core: core.Config{Self: n.id, Incarnation: start.Incarnation, Boot: boot, Start: n.self.StartNumber(), Types: n.coreTypes(),
			Limits: n.Limits().core()},
		Saved: start.Saved, Runner: n.host, Send: n.self.Send, Report: n.self.Report, WantPlacement: n.self.WantPlacement, Watch: &n.watch, Logger: n.log, Now: n.cfg.hooks.Now,
		Workers: n.cfg.hooks.Workers,
	}
	if f := n.cfg.Spans; f != nil {
		ec.Core.Spans = true
		ec.Span = func(s *core.Span, began, ended time.Time) {
			f(Span{s.Name, s.Member, s.Key.Type, s.Key.Name, metadata.Parse(s.Metadata), began, ended})
		}
	}
	if n.store != nil {
		ec.Store = n.store
	}
	n.engine, err = engine.Start(ec)
	return err
}

// Revoked returns an error if TLS.RevokedFile lists the member or any certificate in chain. For a
// caller that is not a member, pass "" as the member.
func (n *Node) Revoked(member string, chain []*x509.Certificate) error {
	return n.revoked.Check(member, chain)
}

// ID returns the member's id. It stays the same across restarts if there is a Config.NodeID or a
// data directory.
func (n *Node) ID() string { return n.id }

// Addr returns the address at which other members reach this one.
func (n *Node) Addr() string { return n.self.Address }

// Incarnation returns the number of the member's incarnation. It stays the same across restarts for
// as long as the member keeps its copies.
func (n *Node) Incarnation() uint64 { return n.self.Incarnation }

// Coordinator returns this member's interface to the Raft log. Use it to submit changes and to
// read the placement and the Raft status.
func (n *Node) Coordinator() *coordinator.Coordinator { return n.coord }
