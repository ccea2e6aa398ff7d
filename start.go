package chainmail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/engine/store/pebble"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/changes"
	"chainmail/internal/actors/host"
	"chainmail/internal/backup"
	"chainmail/internal/budget"
	"chainmail/internal/descriptors"
	"chainmail/internal/dns"
	"chainmail/internal/founding"
	"chainmail/internal/logging"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/pki"
	"chainmail/internal/scan"
	"chainmail/internal/status"
	"chainmail/internal/watchdog"
	"chainmail/transport"
)

// parts opens, connects and closes the components of a Node. It runs eight goroutines of its own:
//
//	goroutine                                       ended by        waited for by
//	reloads the revocation list                     the end of ctx  close
//	migrates states to the current schema version   the end of ctx  close
//	adds existing keys to secondary indexes         the end of ctx  close
//	records that unique indexes are built           the end of ctx  close
//	monitors the memory usage of the process        the end of ctx  close
//	makes the scheduled backups                     the end of ctx  close
//	loads the snapshot of a bootstrap               the first ring  close
//	calls close after a fatal error                 the end of ctx  nobody
type parts struct {
	cfg  Config
	id   string
	log  hclog.Logger
	ctx  context.Context // ends when the member stops
	stop context.CancelFunc
	wg   sync.WaitGroup

	machine   machine.Machine
	dialer    *dns.Dialer // nil if a test has replaced the network
	tls       *pki.Set    // nil: without TLS
	revoked   *pki.Revoked
	transport *transport.Transport
	coord     *coordinator.Coordinator
	store     *store.Store
	host      *host.Host
	engine    *engine.Engine
	changes   changes.Hub
	watch     watchdog.Watch // in-flight operations that the watchdog checks for hangs
	self      *member.Self
	caller    *calls.Caller
	reporter  *status.Reporter
	scanner   *scan.Scanner
	backups   *backup.Scheduler
	limits    atomic.Pointer[Limits]
	budget    budget.Budget

	closed   chan struct{} // closed when close is done
	closeErr error         // set before closed is closed
}

func newParts(id string, cfg Config) *parts {
	n := &parts{cfg: cfg, id: id, log: logging.Sampled(logging.New(cfg.Logger)), closed: make(chan struct{})}
	n.machine = *machine.Of(&cfg)
	n.watch.Disk = n.machine.Disk
	if n.machine.Network == nil {
		n.dialer = dns.NewDialer(0)
		n.machine.Network = tcp{n.dialer}
	}
	n.ctx, n.stop = context.WithCancel(context.Background())
	n.caller = &calls.Caller{Self: id, Closed: n.ctx, Outgoing: cfg.Outgoing, Memory: &watchdog.Saver{Member: id, Logger: n.log}}
	n.caller.Memory.Source = n.machine.Memory
	n.caller.Polls.Account = &n.budget.Polls
	n.changes.Account = &n.budget.Changes
	n.cfg.Limits = n.adoptLimits(cfg.Limits)
	return n
}

// open opens the components in dependency order, connects node to them, and starts the goroutines.
func (n *parts) open(ctx context.Context, node *Node) error {
	began := time.Now()
	if limit := descriptors.Limit(); limit < descriptors.MinLimit {
		return fmt.Errorf("the process may open %d files, and a member needs at least %d; %s",
			limit, descriptors.MinLimit, descriptors.Remedy)
	}
	types, err := host.TypesOf(n.cfg.Types)
	if err != nil {
		return err
	}
	n.tls, n.revoked, err = n.cfg.readFiles(n.id)
	if err != nil {
		return err
	}
	start, err := n.openStore(ctx)
	if err != nil {
		return err
	}
	if err := n.listen(ctx, start); err != nil {
		return err
	}
	if start, err = n.checkStore(ctx, start); err != nil {
		return err
	}
	n.caller.Types = host.Describe(types)
	n.self.Code = host.Code(types)
	n.caller.Measures = calls.NewMeasures(n.caller.Types)
	for _, t := range types {
		for _, m := range t.Methods() {
			if m.IsLongPoll {
				// A long poll waits on purpose, which would distort the latencies and timeouts in the metrics.
				n.caller.Measures.Skip(t.Name, m.Name)
			}
		}
	}
	if n.cfg.HTTPAddr != "" {
		n.caller.Measures.Read() // the first Read starts sampling, so that the HTTP API can show the last hour
	}
	if err := n.openCoordinator(); err != nil {
		return err
	}
	node.handle, node.raft = calls.Via(n.self), n.coord.Handle()
	n.host = host.New(host.Config{Types: types, Caller: n.caller, Node: node, Member: n.self, Peers: n.self, Clock: n.self.Clock,
		Retention: n.cfg.IdempotencyRetention, Incoming: n.cfg.Incoming, Dependencies: n.cfg.Dependencies,
		Outcomes: &n.budget.Outcomes, Messages: &n.budget.Messages, Logger: logging.New(n.cfg.Logger)})
	if err := n.openEngine(start); err != nil {
		return err
	}
	n.caller.Router = n.self.Router(n.engine)
	n.caller.Placements = n.coord
	if err := n.openBackups(); err != nil {
		return err
	}
	n.reporter = status.New(status.Config{ID: n.id, Address: n.self.Address, Began: began, Log: n.coord, Engine: n.engine,
		Transport: n.transport, Store: n.store, Logger: n.log, Member: n.self, Caller: n.caller, Host: n.host, TLS: n.tls,
		Accounts: n.accounts(), Clock: n.self.Clock, Backups: n.backups})
	n.scanner = scan.New(scan.Config{ID: n.id, Log: n.coord, Engine: n.engine, Store: n.store, Peers: n.self,
		Caller: n.caller, Host: n.host, Clock: n.self.Clock})
	n.reporter.ShowLimits(n.cfg.Limits.byName())
	n.run()
	return nil
}

// run starts the member's background goroutines, which are listed at the type parts.
func (n *parts) run() {
	n.self.Start(n.ctx, member.Parts{Coordinator: n.coord, Engine: n.engine, Host: n.host, Caller: n.caller, Reporter: n.reporter,
		Scanner: n.scanner, Watch: &n.watch, Store: n.store, Changes: &n.changes, Budget: &n.budget,
		Crash:       func() error { return n.close(false) },
		AllowClient: n.cfg.AllowClient, OnRemoved: n.cfg.OnRemoved})
	n.wg.Go(func() { n.revoked.Follow(n.ctx, n.transport.DropRevoked) })
	n.wg.Go(func() { n.host.MigrateIdle(n.ctx, n.engine) })
	n.wg.Go(func() { n.host.BuildIndexes(n.ctx, n.engine, n.store) })
	n.wg.Go(func() { status.MarkBuiltIndexes(n.ctx, n.reporter) })
	n.wg.Go(func() { n.backups.Run(n.ctx) })
	n.wg.Go(func() { founding.Run(n.ctx, n.self, n.cfg.BootstrapFrom) })
	n.wg.Go(func() { n.caller.Memory.Run(n.ctx, n.engine.SaveMemory, n.reporter.Happened) })
	go func() {
		select {
		case <-n.self.Failed():
			n.close(false)
		case <-n.ctx.Done():
		}
	}()
}

// checkStore finds out whether the cluster still accepts the store, before anything uses it. If
// nobody can tell yet, the member learns it while it runs, and notes it for its next start.
func (n *parts) checkStore(ctx context.Context, start store.Start) (store.Start, error) {
	if start.Retired == store.Duplicate {
		return start, ErrSuperseded
	}
	join, _ := coordinator.Resolve(ctx, n.cfg.RetryJoin) // the error is ignored: the store also has addresses of other members
	answer := n.self.AskVerdict(ctx, join, start.Saved)
	if answer.IsLost {
		if err := n.store.MarkLost(ctx); err != nil {
			return start, err
		}
	}
	if (answer.IsLost || start.IsLost) && start.Saved.HasCopies {
		n.log.Warn("this store was declared lost: its copies are set aside, and stay until you delete them; "+
			"see docs/reference/recovery.md#giving-up-lost-copies", "member", n.id, "archive", store.LostName(start.Incarnation))
	}
	switch verdict := answer.Verdict; {
	case verdict == membership.Replaced || start.Retired == store.Replaced:
		if err := coordinator.ArchiveLog(n.raftDir(), start.Incarnation); err != nil {
			return start, fmt.Errorf("archive the outdated Raft log: %w", err)
		}
		return n.renew(ctx)
	case verdict == membership.Removed || start.Retired == store.Removed || start.Retired == store.Drained:
		return n.renew(ctx)
	case verdict == membership.Superseded:
		return start, ErrSuperseded
	case verdict == membership.Duplicate:
		err := fmt.Errorf("the member already runs at %s: %w", answer.RunsAt, ErrSuperseded)
		return start, errors.Join(err, n.store.Retire(ctx, store.Duplicate))
	}
	return start, nil
}

// renew starts a new incarnation of a member that has left or was removed. It archives the
// old copies, and the member then fills its ranges from the others. The old copies must not be
// used: they may have missed deletes whose tombstones have since been garbage-collected.
func (n *parts) renew(ctx context.Context) (start store.Start, err error) {
	n.log.Info("this member has left or was removed: it archives its old copies, and registers again", "member", n.id)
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
func (n *parts) listen(ctx context.Context, start store.Start) error {
	clusterID, err := n.savedClusterID(start)
	if err != nil {
		return err
	}
	minVersion, err := coordinator.OpenMinVersion(n.raftDir())
	if err != nil {
		return err
	}
	clockFile, err := n.openClockFile()
	if err != nil {
		return err
	}
	l, err := n.machine.Network.Listen(ctx, n.cfg.BindAddr)
	if err != nil {
		return err
	}
	mc := member.Config{ID: n.id, ClusterID: clusterID, Incarnation: start.Incarnation, Starts: start.Starts,
		DownAfter: n.cfg.Membership.DownAfter, Durable: n.cfg.Store != StoreMemory, Rings: new(member.RingDigests),
		MinVersion: minVersion, Revoked: n.revoked, Logger: n.log, OwnClock: n.machine.Clock, ClockFile: clockFile}
	mc.Address, err = n.cfg.advertised(l)
	if err != nil {
		l.Close()
		return err
	}
	tc := transport.Config{Listener: l, Dial: n.machine.Network.Dial, Renew: n.cfg.TLS.MaxConnectionAge,
		Revoked: n.revoked.Check, OwnUserOnly: n.cfg.TLS.Mode != TLSInsecure,
		ClusterKeys: n.cfg.ClusterKeys, Limits: n.cfg.Limits.transport(), Budget: &n.budget}
	if n.tls != nil {
		tc.TLS = n.cfg.certificateRule()
		tc.TLS.Roots = n.tls.Roots
		tc.TLS.Certificate = n.tls.Certificate
	}
	if may := n.cfg.AllowClient; may != nil {
		// Clients may then connect without a certificate, so the transport limits a connection until a
		// request authenticates it. AllowClient returns nil if the client may call nothing.
		tc.AnyClient = func(certificate string, start []byte) bool {
			token, _, err := calls.CutToken(start)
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
	mc.BackupLocations = []string{n.cfg.Backup.To, n.cfg.BootstrapFrom}
	self, err := member.New(mc, tc)
	if err != nil {
		l.Close()
		return err
	}
	n.self, n.transport = self, self.Transport
	return nil
}

// savedClusterID returns the ID of the cluster that this member's data belongs to, or "".
func (n *parts) savedClusterID(start store.Start) (string, error) {
	id, err := coordinator.SavedClusterID(n.raftDir())
	if id != "" && start.ClusterID != "" && id != start.ClusterID {
		return "", fmt.Errorf("the Raft log in %s belongs to cluster %s, but the copies to cluster %s: %w; "+
			"start the member with a data directory and a store that belong together", n.raftDir(), id, start.ClusterID, store.ErrIdentity)
	}
	return cmp.Or(id, start.ClusterID), err
}

// raftDir returns the directory of the Raft log, or "" if the log is in memory.
func (n *parts) raftDir() string {
	if n.cfg.DataDir == "" {
		return ""
	}
	return filepath.Join(n.cfg.DataDir, "raft")
}

// openClockFile opens the file with the last cluster time. Only times in a durable store outlive
// a restart of all members.
func (n *parts) openClockFile() (member.ClockFile, error) {
	if n.cfg.DataDir == "" || n.cfg.Store == StoreMemory {
		return member.ClockFile{}, nil
	}
	return member.OpenClockFile(filepath.Join(n.cfg.DataDir, "cluster-time"))
}

func (n *parts) openCoordinator() (err error) {
	c := &n.cfg
	from, err := founding.NewSource(c.BootstrapFrom, c.BootstrapAsOf)
	if err != nil {
		return err
	}
	n.coord, err = coordinator.Open(coordinator.Config{
		Self: membership.Member{ID: n.id, Address: n.self.Address, HTTP: c.HTTPAddr, Zone: c.Zone, Weight: c.Weight,
			NonVoter: c.NonVoter, Program: c.Version, Supports: admin.Versions(n.machine.Supports),
			Incarnation: n.self.Incarnation, Start: n.self.StartNumber(), Durable: n.self.Durable, Code: n.self.Code},
		Types: n.caller.Types, Init: membership.Init{Replicas: c.Replicas, Limits: c.Transfer, From: from},
		DataDir: n.raftDir(), MinVersion: n.self.MinVersion, ClusterName: c.ClusterName, ClusterID: n.self.ClusterID,
		Streams: n.transport.RaftLayer(), Requests: member.Requests{Transport: n.transport},
		Peers: n.self, Node: n.self, Inspector: n.self, Clock: n.self.Clock,
		BootstrapExpect: c.BootstrapExpect, RetryJoin: c.RetryJoin,
		MaxVoters: c.Membership.MaxVoters, DownAfter: c.Membership.DownAfter, RemoveDownAfter: max(c.Membership.RemoveDownAfter, 0),
		Raft: coordinator.Raft{Heartbeat: c.Raft.Heartbeat, SkipEntries: c.Raft.SkipEntries,
			CommitTimeout: n.machine.RaftCommitTimeout},
		Logger: n.log, Watch: &n.watch,
	})
	return err
}

func (n *parts) openEngine(start store.Start) (err error) {
	// Stamps contain the boot count. Offsetting it by the random incarnation number keeps a new
	// cluster from repeating the stamps of an earlier one with the same member IDs.
	boot := start.Incarnation + start.Boot
	ec := engine.Config{
		Core: core.Config{Self: n.id, Incarnation: start.Incarnation, Boot: boot, Start: n.self.StartNumber(),
			Types: host.CoreTypes(n.host.Types()), Limits: n.coreLimits(n.cfg.Limits), Budget: &n.budget,
			Durable: n.cfg.Store != StoreMemory},
		Saved: start.Saved, Store: watchedStore{n.store, n}, Runner: n.self.Clock.Gate(n.host), Cluster: n.self,
		Watch: &n.watch, Logger: n.log, Clock: n.machine.Clock, Wall: n.self.Clock,
		Workers: n.cfg.Workers, Committed: n.changes.Publish,
	}
	if f := n.cfg.Spans; f != nil {
		ec.Core.Spans = true
		ec.Span = func(s *core.Span, began, ended time.Time) {
			f(Span{s.Name, s.Member, s.Key.Type, s.Key.Name, calls.ParseMetadata(s.Metadata), began, ended})
		}
	}
	n.engine, err = engine.Start(ec)
	return err
}

// The directories of the stores in the data directory.
const (
	copiesDir   = "copies"   // a Pebble store
	postgresDir = "postgres" // the high-water files of a PostgreSQL store
)

// openStore opens the store of this member's copies. A store in memory is empty at each start, so each
// start is a new incarnation.
func (n *parts) openStore(ctx context.Context) (start store.Start, err error) {
	owner := store.Owner{ClusterName: n.cfg.ClusterName, Member: n.id}
	var backend store.Backend = store.NewMemory()
	switch n.cfg.Store {
	case StorePebble:
		cache := &n.budget.BlockCache
		cache.Charge(cache.Limit() - cache.Used()) // Pebble fills it, and keeps it
		if pebble.UsesCHeap {
			n.caller.Memory.Process.Reserve(int64(cache.Limit()))
		}
		quota, _ := n.machine.Disk.(pebble.Quota)
		files, _ := n.machine.Disk.(pebble.FS)
		clock, _ := n.machine.Clock.(pebble.Clock)
		backend, err = pebble.Open(pebble.Config{Dir: filepath.Join(n.cfg.DataDir, copiesDir), Member: n.id, FS: files, Clock: clock,
			MemoryBytes: int64(cache.Limit()), OpenFiles: descriptors.Current().Store, Logger: n.log.Named("store"), Quota: quota})
	case StorePostgres:
		backend, err = store.Postgres.Open(ctx, n.ctx, n.cfg.StoreDSN, filepath.Join(n.cfg.DataDir, postgresDir), owner, n.log)
	}
	if err == nil {
		n.store, start, err = store.Open(ctx, backend, owner, protocol.Shards)
	}
	return start, err
}

// watchedStore registers each write to a durable store with the watchdog, which detects writes that hang.
type watchedStore struct {
	*store.Store
	n *parts
}

func (s watchedStore) Begin(ctx context.Context, puts []protocol.Put, placement *protocol.Placement) (func() error, error) {
	s.n.self.NoteWrites(puts)
	if s.n.cfg.Store == StoreMemory {
		return s.Store.Begin(ctx, puts, placement)
	}
	var finish func() error
	err := s.n.watch.Write("copies", member.CopiesWrite, func() (err error) {
		finish, err = s.Store.Begin(ctx, puts, placement)
		return err
	})
	return func() error { return s.n.watch.Write("sync", member.CopiesWrite, finish) }, err
}

func (s watchedStore) Spool(ctx context.Context, shard int, puts []protocol.Put, yield func()) (protocol.SpoolSize, error) {
	s.n.self.NoteWrites(puts)
	defer s.n.watch.Begin(member.CopiesWrite)()
	return s.Store.Spool(ctx, shard, puts, yield)
}

func (s watchedStore) Seal(ctx context.Context, shard int, yield func()) (hasTables bool, err error) {
	defer s.n.watch.Begin(member.CopiesWrite)()
	return s.Store.Seal(ctx, shard, yield)
}

func (s watchedStore) Ingest(ctx context.Context, shards []int) error {
	if s.n.cfg.Store == StoreMemory {
		return s.Store.Ingest(ctx, shards)
	}
	return s.n.watch.Write("copies", member.CopiesWrite, func() error { return s.Store.Ingest(ctx, shards) })
}
