package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/coordinator"
	"chainmail/internal/logging"
	"chainmail/rpc"
)

// fleet has the processes of a FeatureScript: the cluster under test, and the only member of another
// cluster with the same name.
type fleet struct {
	script *FeatureScript
	rnd    *rand.Rand // for the goroutine that carries out the steps
	log    hclog.Logger
	dir    string
	net    *chainmailtest.Network
	found  findings
	client *client.Client

	members   []*process
	other     *process
	clusterID string
	stamps    []string     // issued by the other cluster for stampKey
	skipped   atomic.Int64 // nanoseconds by which the time of day has jumped forward
	stepIDs   stepIDs
	restored  sync.Map // the keys of the citizens that were restored
	// hasTwoSchemas is set from an early finalization until the citizens are converted. Members with both
	// schema versions own keys meanwhile, so none can tell whether a name is free.
	hasTwoSchemas atomic.Bool

	mu     sync.Mutex // guards the next fields, process.node and process.isReady
	faults int        // odd while a step may make calls fail
	losses int        // odd while a step may lose writes
}

// process is a member with its disk. Only the goroutine that carries out the steps changes it.
type process struct {
	id, disk, at string // at is the name of its host
	schema       int
	badges       badgeVersion
	clockOffset  time.Duration
	incarnation  uint64 // expected at its next start; 0: any
	host         *chainmailtest.Host
	node         *chainmail.Node               // nil: it does not run
	isReady      bool                          // node has become ready
	handlers     map[rpc.Message]chan struct{} // for each of delayedMethods
}

// delayedMethods are the methods that a restart may wait for, so that the member stops during a
// handler. Handlers take no virtual time, so otherwise none would be running.
var delayedMethods = []rpc.Message{
	{Type: citizens[0].typ.Name(), Method: citizens[0].set.Name()},
	{Type: accountType, Method: accounts[0].set.Name()},
	{Type: accountType, Method: accounts[0].remind.Name()},
	{Type: purses.Name(), Method: remit.Name()},
	{Type: logbooks.Name(), Method: enter.Name()},
}

// delayHandler is an Incoming interceptor. If awaitHandler is waiting for the method, delayHandler
// lets it return, and sleeps before it calls the handler.
func (p *process) delayHandler(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
	select {
	case p.handlers[rpc.Message{Type: m.Type, Method: m.Method}] <- struct{}{}:
		time.Sleep(20 * time.Millisecond)
	default:
	}
	return next(ctx)
}

// awaitHandler returns when the process starts to handle a call of the method, or after stepPause.
// The timeout is needed because a process that owns no key of the type never gets such a call.
func (p *process) awaitHandler(method rpc.Message) {
	select {
	case <-p.handlers[method]:
	case <-time.After(stepPause):
	}
}

// jumpingClock is a clock whose time of day can jump forward.
type jumpingClock struct {
	clock
	skipped *atomic.Int64
}

func (c jumpingClock) Wall() time.Time { return c.Now().Add(time.Duration(c.skipped.Load())) }

func newFleet(t testing.TB, s *FeatureScript, log hclog.Logger) *fleet {
	f := &fleet{script: s, rnd: rand.New(rand.NewPCG(s.Seed, 5)), log: log, dir: fastDir(t), net: chainmailtest.NewNetwork()}
	f.found.began = time.Now()
	for i := range s.Members {
		f.members = append(f.members, f.newProcess(fmt.Sprint("m", i), fmt.Sprint("h", i)))
	}
	f.other = f.newProcess(fmt.Sprint("m", s.Seed%uint64(s.Members)), "other")
	return f
}

func (f *fleet) newProcess(id, at string) *process {
	p := &process{id: id, disk: filepath.Join(f.dir, at), at: at, handlers: map[rpc.Message]chan struct{}{}}
	for _, method := range delayedMethods {
		p.handlers[method] = make(chan struct{})
	}
	return p
}

// addresses returns the present addresses of the cluster's members.
func (f *fleet) addresses() (addrs []string) {
	for _, p := range f.members {
		addrs = append(addrs, chainmailtest.Address(p.at))
	}
	return addrs
}

// bootstrap forms both clusters, and reports whether they serve.
func (f *fleet) bootstrap() bool {
	if !f.start(f.other) || !f.start(f.members...) || !f.awaitReady(append([]*process{f.other}, f.members...)...) {
		return false
	}
	f.clusterID = coordinator.Of(f.members[0].node).ClusterID()
	for range 5 {
		stamp, err := f.other.node.KV().Put(context.Background(), stampKey, nil)
		if err != nil {
			f.found.add("form", "the other cluster takes no write: %v", err)
		}
		f.stamps = append(f.stamps, stamp)
	}
	// The client knows all hosts, so it meets both clusters wherever their members are.
	var err error
	f.client, err = client.Dial(context.Background(), client.Config{ClusterID: f.clusterID, Dial: f.net.Host("client").Dial,
		Members: append(f.addresses(), chainmailtest.Address(f.other.at))})
	if err != nil {
		f.found.add("form", "the client finds no cluster: %v", err)
	}
	return err == nil
}

// tryStart starts a process.
func (f *fleet) tryStart(p *process) error {
	p.host = f.net.Host(p.at)
	c := chainmail.Config{
		NodeID: p.id, ClusterName: "whole", BindAddr: chainmailtest.Address(p.at), Network: p.host, DataDir: p.disk,
		BootstrapExpect: len(f.members), RetryJoin: f.addresses(),
		Types: append(citizens[p.schema].types(), lock.Type, queue.Type, purses, logbooks, errands, agencyLimit,
			accounts[p.schema].typ, trips[p.schema], f.till(p.schema).typ),
		Dependencies: []any{&f.stepIDs},
		Incoming:     []rpc.Interceptor{p.delayHandler},
		TLS:          chainmail.TLS{Mode: chainmail.TLSInsecure},
		Logger:       logging.Slog(f.log.Named(filepath.Base(p.disk))),
	}
	c.Types = append(c.Types, p.badges.program().typ)
	coordinator.SetCommitTimeout(&c.Raft, 200*time.Millisecond)
	if p == f.other {
		c.BootstrapExpect, c.RetryJoin = 1, nil
	}
	c.Workers, c.Clock = 1, jumpingClock{clock{Clock{Offset: p.clockOffset}, time.Now()}, &f.skipped}
	node, err := chainmail.Start(context.Background(), c)
	if err != nil {
		return err
	}
	if p.incarnation != 0 && node.Admin().Incarnation() != p.incarnation {
		f.found.add("archived", "%s was never removed, but has archived its copies", p.id)
	}
	p.incarnation = node.Admin().Incarnation()
	f.mu.Lock()
	defer f.mu.Unlock()
	p.node = node
	return nil
}

// start starts processes, and reports whether all of them run.
func (f *fleet) start(ps ...*process) bool {
	for _, p := range ps {
		if err := f.tryStart(p); err != nil {
			f.found.add("start", "%s does not start: %v", p.id, err)
			return false
		}
	}
	return true
}

// end ends a process. If orderly is true, the member hands its keys over first.
func (f *fleet) end(p *process, orderly bool) {
	f.mu.Lock()
	node := p.node
	p.node, p.isReady = nil, false
	f.mu.Unlock()
	if node == nil {
		return
	}
	if orderly {
		node.Close()
	}
	p.host.Kill()
	node.Admin().Crash()
}

func (f *fleet) kill(ps ...*process) {
	for _, p := range ps {
		f.end(p, false)
	}
}

func (f *fleet) close() {
	if f.client != nil {
		f.client.Close()
	}
	f.kill(f.other)
	f.kill(f.members...)
}

// awaitReady reports whether processes become ready in time.
func (f *fleet) awaitReady(ps ...*process) bool {
	ctx, done := context.WithTimeout(context.Background(), healTimeout)
	defer done()
	for _, p := range ps {
		if err := p.node.WaitReady(ctx); err != nil {
			f.found.add("heal", "%s is not ready: %v", p.id, errors.Join(err, p.node.Err()))
			return false
		}
		f.mu.Lock()
		p.isReady = true
		f.mu.Unlock()
	}
	return true
}

// until repeats an operator's command until it succeeds, and reports whether it has.
func (f *fleet) until(what string, try func(ctx context.Context) error) bool {
	var err error
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		ctx, done := context.WithTimeout(context.Background(), 30*time.Second)
		err = try(ctx)
		if done(); err == nil {
			return true
		}
	}
	f.found.add("operator", "%s: %v", what, err)
	return false
}

// node returns a running member, beginning the search at a number, or nil.
func (f *fleet) node(from int) *chainmail.Node {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range f.members {
		if p := f.members[(from+i)%len(f.members)]; p.node != nil {
			return p.node
		}
	}
	return nil
}

// serves reports whether a member or the client has become ready, and has not begun to stop.
func (f *fleet) serves(a actor.Asker) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return a == f.client || slices.ContainsFunc(f.members, func(p *process) bool { return a == p.node && p.isReady })
}

// phase is a snapshot of the counters fleet.faults and fleet.losses.
type phase struct{ faults, losses int }

func (f *fleet) phase() phase {
	f.mu.Lock()
	defer f.mu.Unlock()
	return phase{f.faults, f.losses}
}

// noFaultSince reports whether no step could make a call fail since a phase.
func (f *fleet) noFaultSince(p phase) bool { return p.faults%2 == 0 && f.phase().faults == p.faults }

// lostSince reports whether writes may have been lost since a phase.
func (f *fleet) lostSince(p phase) bool { return p.losses%2 == 1 || f.phase().losses != p.losses }

// during increments a counter at the beginning of a period, and returns the function that
// increments it at the end.
func (f *fleet) during(counter *int) (end func()) {
	count := func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		*counter++
	}
	count()
	return count
}
