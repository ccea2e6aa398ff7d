package chainmailtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/machine"
	"chainmail/internal/status"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// Options configure the cluster that New starts. A zero field means its default.
type Options struct {
	Members  int                // default 3
	Types    []actor.Registered // in addition to the built-in types
	Replicas int                // replicas of each key; default 3
	Durable  bool               // keep state on disk; otherwise a killed member loses it
	Latency  time.Duration      // one-way delay of all links, unless Cluster.Delay sets another
	// Dependencies are the values that handlers get from actor.Dependency.
	Dependencies []any
	// Heartbeat is the Raft heartbeat timeout, after which a silent leader is replaced. The
	// default is 200 ms, or 2 s in a synctest bubble, so that hours of virtual time pass quickly.
	// Independently of it, a silent member is marked down after 1 s.
	Heartbeat time.Duration
	// RemoveDownAfter is the time after which the leader removes a member that is down from the
	// ring. The default is 5 minutes, as in production. If it is set, Settle waits until the
	// member is removed, or its removal is held back because it would do harm.
	RemoveDownAfter time.Duration
	// CrashAfterEachStep kills and restarts the owner of a workflow's run after each of its steps in turn. After
	// a workflow.Step, that happens before the result is committed, so the function runs again. Calls that are made
	// through the Cluster then go through a client, which survives the crashes. With fewer than three members or
	// replicas, the option implies Durable. Calls of private methods still go through a member.
	CrashAfterEachStep bool
	// Backup is a snapshot with whose keys the cluster begins: a file, or a destination as in chainmail.Backup.To, of which it takes
	// the newest backup. Saved messages and workflows continue, with the Dependencies of the test. Keys that are
	// pinned to other members are left out. If the snapshot is from the future, as in a synctest bubble, the
	// members' time of day begins at its time.
	Backup string
	// Config, if not nil, is called before each start of member i and may modify its
	// configuration.
	Config func(i int, c *chainmail.Config)
}

const (
	maxVoters    = 5 // the default of Membership.MaxVoters; later members join
	pollInterval = 10 * time.Millisecond
)

// timing holds the timeouts and the worker count of a test cluster. They depend on whether the
// test runs in real or in virtual time.
type timing struct {
	heartbeat, commit, downAfter time.Duration
	waitTimeout                  time.Duration // limit for any wait; the test fails after it
	workers                      int           // workers per engine; 0: as in production
}

// realTiming and virtualTiming configure a test cluster for real time and for a synctest bubble.
// virtualTiming has the production timeouts, but a longer Raft commit timeout and only one worker:
// extra commit messages and each worker's ticks make virtual time slower to simulate.
var (
	realTiming    = timing{heartbeat: 200 * time.Millisecond, downAfter: time.Second, waitTimeout: 2 * time.Minute}
	virtualTiming = timing{heartbeat: 2 * time.Second, commit: 250 * time.Millisecond, downAfter: time.Second,
		waitTimeout: 5 * time.Minute, workers: 1}
)

// currentTiming returns the cluster timeouts for the running test: those for virtual time in a
// synctest bubble, and those for real time otherwise. A bubble's clock starts in the year 2000.
func currentTiming() timing {
	if time.Now().Year() < 2010 {
		return virtualTiming
	}
	return realTiming
}

// Cluster is a cluster that runs inside the test process. Members are identified by index,
// starting at 0. A removed member keeps its index.
type Cluster struct {
	handle
	t      TB
	opts   Options
	timing timing
	net    *Network
	clock  clock

	mu      sync.Mutex
	members []*member
	next    int // round-robin counter of Any
}

type member struct {
	id      string
	node    *chainmail.Node
	dead    bool
	removed bool
	leaving bool // it is being removed
	paused  bool
}

// isActive reports whether the member runs and takes calls.
func (m *member) isActive() bool { return !m.dead && !m.paused && !m.leaving }

// New starts a cluster in this process, and returns when all members serve. The cluster is closed
// when the test ends.
//
// In a synctest bubble, use -race only with -cpu 1. Otherwise the race detector of Go 1.26 may crash.
func New(t TB, o Options) *Cluster {
	t.Helper()
	o.Members = cmp.Or(o.Members, 3)
	if o.Members < 0 || o.Replicas < 0 || o.Heartbeat < 0 || o.RemoveDownAfter < 0 {
		t.Fatalf("chainmailtest: Members is %d, Replicas %d, Heartbeat %s, RemoveDownAfter %s; none of them may be negative",
			o.Members, o.Replicas, o.Heartbeat, o.RemoveDownAfter)
	}
	if o.Latency < 0 {
		t.Fatalf("chainmailtest: Latency is %s; it must not be negative", o.Latency)
	}
	c := &Cluster{t: t, opts: o, timing: currentTiming(), net: NewNetwork(t)}
	c.net.latency = o.Latency
	c.handle = calls.Via(anyMember{c})
	c.timing.heartbeat = cmp.Or(o.Heartbeat, c.timing.heartbeat)
	c.timing.waitTimeout += o.RemoveDownAfter
	t.Cleanup(c.close)
	if o.CrashAfterEachStep {
		k := &crasher{c: c, lock: make(chan struct{}, 1), crashed: map[string]bool{}}
		c.opts.Dependencies = append(slices.Clip(o.Dependencies), k)
		// With fewer than three replicas, a key has no quorum without the memory of the killed member.
		c.opts.Durable = o.Durable || min(o.Members, cmp.Or(o.Replicas, 3)) < 3
		t.Cleanup(k.close) // runs before c.close, so that no member is restarted after that
	}
	saved := c.openBackup()
	if saved != nil {
		defer saved.Close()
	}
	voters := map[string]string{}
	for i := range min(o.Members, maxVoters) {
		m := c.start(i)
		voters[m.id] = m.node.Addr()
	}
	ctx, done := context.WithTimeout(context.Background(), c.timing.waitTimeout)
	defer done()
	from := c.sourceOf(saved)
	if err := coordinator.Of(c.Node(0)).BootstrapFrom(ctx, voters, from, true); err != nil {
		t.Fatalf("chainmailtest: %v", err)
	}
	if from.Location != "" {
		c.awaitFounding()
	}
	for i := range len(voters) {
		c.awaitReady(i)
	}
	if more := o.Members - len(voters); more > 0 {
		c.Add(more)
	}
	c.Settle()
	if saved != nil && from.Location == "" {
		c.restore(saved)
	}
	if o.CrashAfterEachStep {
		// A call through a member would fail when that member crashes. A client survives the crash.
		c.handle = calls.Via(survivingSender{calls.Of(c.Client()), anyMember{c}})
	}
	return c
}

// configure applies the cluster's options to the configuration of member i.
func (c *Cluster) configure(i int, cfg *chainmail.Config) {
	cfg.ClusterName = c.t.Name()
	cfg.Store = chainmail.StoreMemory
	if c.opts.Durable {
		cfg.Store = chainmail.StorePebble
	}
	cfg.Replicas = c.opts.Replicas
	cfg.Types = c.opts.Types
	cfg.Dependencies = c.opts.Dependencies
	cfg.Raft.Heartbeat = c.timing.heartbeat
	cfg.Membership = chainmail.Membership{DownAfter: c.timing.downAfter, RemoveDownAfter: c.opts.RemoveDownAfter}
	cfg.Workers = c.timing.workers
	machine.Of(cfg).Clock = &c.clock
	cfg.OnRemoved = func(ctx context.Context) { c.drain(ctx, i) }
	if c.opts.Config != nil {
		c.opts.Config(i, cfg)
	}
}

// start starts or restarts member i.
func (c *Cluster) start(i int) *member {
	c.t.Helper()
	name := fmt.Sprintf("m%d", i)
	node, err := c.net.Start(name, func(cfg *chainmail.Config) { c.configure(i, cfg) })
	if err != nil {
		c.t.Fatalf("chainmailtest: %v", err)
	}
	m := &member{id: name, node: node}
	c.mu.Lock()
	defer c.mu.Unlock()
	if i < len(c.members) {
		m.paused = c.members[i].paused
		c.members[i] = m
	} else {
		c.members = append(c.members, m)
	}
	return m
}

// close kills all members. A graceful stop is not possible, because no member would be left to
// take over the keys.
func (c *Cluster) close() {
	if err := c.net.killAll(); err != nil {
		c.t.Errorf("chainmailtest: %v", err)
	}
}

// all returns a snapshot of all members, including dead and removed ones.
func (c *Cluster) all() []member {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := make([]member, len(c.members))
	for i, m := range c.members {
		out[i] = *m
	}
	return out
}

// Len returns the number of members that were ever started.
func (c *Cluster) Len() int { return len(c.all()) }

// Node returns the node of member i. After Kill, calls on it fail with rpc.ErrClosed. After
// Restart, Node returns a new node.
func (c *Cluster) Node(i int) *chainmail.Node {
	c.t.Helper()
	c.checkIndexes("Node", i)
	return c.all()[i].node
}

// checkIndexes fails the test if a member index is out of range. what names the calling method.
// Call it before changing anything or taking a lock.
func (c *Cluster) checkIndexes(what string, which ...int) {
	c.t.Helper()
	n := c.Len()
	for _, i := range which {
		if i < 0 || i >= n {
			c.t.Fatalf("chainmailtest: %s of member %d: there are members 0 to %d", what, i, n-1)
		}
	}
}

// Any returns a running member, in round-robin order. It panics if there is none.
func (c *Cluster) Any() *chainmail.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	for range c.members {
		c.next++
		if m := c.members[c.next%len(c.members)]; m.isActive() {
			return m.node
		}
	}
	panic("chainmailtest: no member runs")
}

// Invoke sends a message to an actor through any running member, and waits for the answer. So a
// Cluster is an actor.Asker, and typed methods take it in place of a member.
func (c *Cluster) Invoke(ctx context.Context, r rpc.Request) (rpc.Result, error) {
	return c.handle.Invoke(ctx, r)
}

// Tell sends a message to an actor through any running member, and does not wait for the answer.
func (c *Cluster) Tell(ctx context.Context, r rpc.Request) error { return c.handle.Tell(ctx, r) }

type handle = calls.Handle

// anyMember sends each call of a test through the next running member, in round-robin order.
type anyMember struct{ c *Cluster }

func (a anyMember) Do(ctx context.Context, c calls.Call) (protocol.Result, error) {
	return calls.Of(a.c.Any()).Do(ctx, c)
}

func (a anyMember) Placement() *membership.Placement { return calls.Of(a.c.Any()).Placement() }

// Owner returns the index of the member that owns a key in the newest placement, or -1.
func (c *Cluster) Owner(typ, key string) int {
	c.t.Helper()
	all := c.all()
	n := newest(all)
	if n == nil {
		return -1
	}
	loc, err := n.Admin().Locate(typ, key)
	if err != nil {
		c.t.Errorf("chainmailtest: %v", err)
	}
	return slices.IndexFunc(all, func(m member) bool { return m.id == loc.Owner })
}

// newest returns the running member with the newest placement, or nil.
func newest(all []member) (best *chainmail.Node) {
	for _, m := range all {
		if m.isActive() && (best == nil || coordinator.Of(m.node).Placement().Revision > coordinator.Of(best).Placement().Revision) {
			best = m.node
		}
	}
	return best
}

// Add starts k members and puts them on the ring. It returns their indexes when the change is
// done.
func (c *Cluster) Add(k int) []int { c.t.Helper(); return c.Change(k) }

// Remove takes members off the ring, and closes them after they have handed everything over. It
// also removes killed members.
func (c *Cluster) Remove(which ...int) { c.t.Helper(); c.Change(0, which...) }

// Change adds and removes members in a single change. The argument add is the number of members to
// start, and remove has the indexes of those to remove. It waits until the change is done and the
// members agree on key ownership, and returns the indexes of the new members. It accepts all warnings,
// except those of pinned keys and missing types.
func (c *Cluster) Change(add int, remove ...int) []int {
	c.t.Helper()
	c.checkIndexes("Change", remove...)
	if add < 0 {
		c.t.Fatalf("chainmailtest: Change adds %d members", add)
	}
	q := admin.ChangeRequest{Key: coordinator.NewKey(), By: "chainmailtest",
		Accept: membership.WarningsExcept(admin.WarnPinned, admin.WarnTypes)}
	added := c.Standby(add)
	for _, i := range added {
		q.Add = append(q.Add, c.all()[i].id)
	}
	for _, i := range remove {
		q.Remove = append(q.Remove, c.all()[i].id)
	}
	if len(q.Add)+len(q.Remove) == 0 {
		return nil
	}
	c.awaitChange(c.submit(q))
	for _, i := range remove {
		c.retire(i)
	}
	c.awaitReady(added...)
	c.until("ownership has settled", func(ctx context.Context) error {
		return status.CheckOwnership(c.Any().Admin().Members(ctx))
	})
	return added
}

// Standby starts k members that join the cluster but not the ring, and returns their indexes. A change that
// is submitted through a node's Coordinator can add them.
func (c *Cluster) Standby(k int) (started []int) {
	c.t.Helper()
	for range k {
		started = append(started, c.Len())
		c.join(c.start(c.Len()))
	}
	return started
}

// join adds m to the Raft group, and waits until the placement lists its incarnation.
func (c *Cluster) join(m *member) {
	c.t.Helper()
	var addrs []string
	for _, x := range c.all() {
		if x.isActive() && x.id != m.id {
			addrs = append(addrs, x.node.Addr())
		}
	}
	c.until("member "+m.id+" is listed", func(ctx context.Context) error {
		if x, ok := coordinator.Of(m.node).Placement().Member(m.id); ok && x.Incarnation == m.node.Admin().Incarnation() {
			return nil
		}
		if !coordinator.Of(m.node).Status().HasState {
			if err := coordinator.Of(m.node).Join(ctx, addrs); err != nil {
				return err
			}
		}
		return errors.New("it is not registered yet")
	})
}

// submit starts a change through a member that reaches the leader.
func (c *Cluster) submit(q admin.ChangeRequest) (id string) {
	c.t.Helper()
	c.until(fmt.Sprintf("change +%v -%v is taken", q.Add, q.Remove), func(ctx context.Context) (err error) {
		for _, m := range c.all() {
			if !m.isActive() {
				continue
			}
			ctx, done := context.WithTimeout(ctx, 5*c.timing.heartbeat)
			ch, e := m.node.Coordinator().Submit(ctx, q) // q.Key makes retries idempotent
			done()
			if e == nil {
				id = ch.ID
				return nil
			}
			err = e
			var r *coordinator.Refusal
			if errors.As(e, &r) && r.Code != membership.CodeRunning && r.Code != membership.CodeNotReady {
				c.t.Fatalf("chainmailtest: %v", e)
			}
		}
		return err
	})
	return id
}

// awaitChange waits until the change with the given ID is done.
func (c *Cluster) awaitChange(id string) {
	c.t.Helper()
	c.until("change "+id+" is done", func(ctx context.Context) error {
		n := newest(c.all())
		if n == nil {
			return errors.New("no member runs")
		}
		p := coordinator.Of(n).Placement()
		for _, h := range p.History {
			if h.ID == id && h.Outcome != admin.Done {
				c.t.Fatalf("chainmailtest: change %s: %s", id, h.Outcome)
			} else if h.ID == id {
				return nil
			}
		}
		return fmt.Errorf("placement %s waits for %v", p, membership.Waiting(p))
	})
}

// drainTimeout outlasts the wait of a real server. Without it, a watcher's polls would keep the member forever.
const drainTimeout = 10 * time.Second

// drain drains member i after its removal: it stops Any from returning the member, and waits until
// the calls in flight through it have been answered.
func (c *Cluster) drain(ctx context.Context, i int) {
	c.mu.Lock()
	m := c.members[i]
	m.leaving = true
	c.mu.Unlock()
	ctx, done := context.WithTimeout(ctx, drainTimeout)
	defer done()
	for open := 1; open > 0; {
		if !syncx.Sleep(ctx, pollInterval) { // a caller may have just got the member from Any
			return
		}
		open = 0
		for _, s := range m.node.Admin().Members(ctx) {
			if s.ID == m.id {
				open = s.Calls
			}
		}
	}
}

// retire closes a removed member after it has handed everything over.
func (c *Cluster) retire(i int) {
	c.t.Helper()
	if m := c.all()[i]; !m.dead && !m.paused {
		c.until("member "+m.id+" is let go", func(context.Context) error {
			select {
			case <-m.node.Done():
				return nil
			default:
				return errors.New("it still hands over")
			}
		})
	}
	c.kill(i)
	c.mu.Lock()
	c.members[i].removed = true
	c.mu.Unlock()
}

// awaitReady waits until the given members are serving.
func (c *Cluster) awaitReady(which ...int) {
	c.t.Helper()
	for _, i := range which {
		ctx, done := context.WithTimeout(context.Background(), c.timing.waitTimeout)
		err := c.Node(i).WaitReady(ctx)
		done()
		if err != nil {
			c.t.Fatalf("chainmailtest: member %d is not ready: %v", i, err)
		}
	}
}

// until retries f until it succeeds, and fails the test after waitTimeout.
func (c *Cluster) until(what string, f func(ctx context.Context) error) {
	c.t.Helper()
	ctx, done := context.WithTimeout(context.Background(), c.timing.waitTimeout)
	defer done()
	for why := error(nil); ; {
		err := f(ctx)
		if err == nil {
			return
		}
		if why == nil || ctx.Err() == nil { // prefer the real cause to an error from the expired ctx
			why = err
		}
		if !syncx.Sleep(ctx, pollInterval) {
			c.t.Fatalf("chainmailtest: not in %s: %s: %v", c.timing.waitTimeout, what, why)
		}
	}
}
