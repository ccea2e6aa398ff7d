package whole

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/logging"
	"chainmail/internal/machine"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// world is the state of a running Script. Its methods run the events, and check the calls and the
// final state.
type world struct {
	t           testing.TB
	script      *Script
	log         hclog.Logger
	ctx         context.Context // ends when the world is closed
	cancel      context.CancelFunc
	began       time.Time
	found       findings
	net         *chainmailtest.Network
	types       *ledgers
	ledgerModel ledgerModel
	limitModel  *limitModel
	callers     []*caller
	calling     *tasks // runs the callers
	registers   []*register
	deleted     []*register    // keys that callers also delete
	wg          sync.WaitGroup // events under way

	watches sync.WaitGroup // waits for members to become ready, and supervisors

	oldSnapshot []raw.SavedKey // see saveWholeOnce; read only after the workers have ended

	swaps    map[string]int // see swapOutcomes; only the goroutine that runs the steps uses it
	stepIDs  stepIDs
	skipped  atomic.Int64 // nanoseconds by which the time of day has jumped forward
	stops    atomic.Int64 // how often awaitSafeToStop has found the cluster stable
	faults   periods      // in which the calls of workers may fail
	losses   periods      // in which acknowledged writes may be lost
	rollouts periods      // in which members have different programs

	// suspended is the member whose clock has missed suspendTime, or -1. It is nil before the step Suspend.
	suspended atomic.Pointer[int]

	mu             sync.Mutex
	members        []*member
	links          linkStates
	probed         chan struct{}      // see nextProbe
	delaysEnd      time.Time          // from this time on, the faults so far may not delay calls
	soleReplica    map[string]*member // by ledger: the member that died with the only copy
	majorityLostAt map[path]time.Time // when a fault last left a key without a connected majority
	leftPauses     []restore.Pause    // of the restores of single keys that were interrupted
}

// path identifies the calls from one member to one key.
type path struct{ from, typ, key string }

// member is one member of the cluster. Its processes may come and go. The world's mu guards it.
type member struct {
	id          string
	host        string // at first its ID
	dir         string // its data directory
	program     program
	clockShift  time.Duration // added to the offset of its clock
	incarnation uint64        // of its last process; 0 after it has lost its store
	handlers    handlerGate
	node        *chainmail.Node
	disk        *disk
	up          bool
	wantOnRing  bool // it should be on the ring
	ready       bool // it has been ready since it was started
	stopping    bool // it was told to stop
	missingType bool // it does not have the actor type
	diskFaulty  bool // its disk hangs or fails
	diskFull    bool
	failedOver  bool // its keys have failed over, and it does not have them back yet
	replaced    bool // a stray process may have taken its place, so that its copies are lost

	processLock chan struct{}   // see lockProcess; waiting for a mutex would stop virtual time
	killed      chan struct{}   // closed when the process of node is killed
	wasAway     bool            // it has been down or cut off, so the cluster may have gone on without it
	wasVictim   bool            // of one of lifecycleFaults, so it may have got a new store
	wasWiped    bool            // it has lost its data directory
	isRetired   bool            // the operator's last request was to remove it
	retiredNode *chainmail.Node // the process that ran at that time, which must end
}

// memberID returns the ID of the member with the number i.
func memberID(i int) string { return fmt.Sprint("m", i) }

func newWorld(t testing.TB, s *Script, log hclog.Logger) *world {
	w := &world{t: t, script: s, log: log, began: time.Now(), net: chainmailtest.NewNetwork(memoryDirs{t}),
		links: newLinkStates(s), soleReplica: map[string]*member{}, majorityLostAt: map[path]time.Time{},
		probed: make(chan struct{}), swaps: map[string]int{}}
	w.ctx, w.cancel = context.WithCancel(context.Background())
	w.found.began = w.began
	w.types = newLedgers(w)
	w.ledgerModel.losses = &w.losses
	w.limitModel = newLimitModel(s)
	for i := range s.Keys {
		w.registers = append(w.registers, newRegister(fmt.Sprint("k", i), &w.losses))
		w.deleted = append(w.deleted, newRegister(fmt.Sprint("d", i), &w.losses))
	}
	for i := range s.Callers {
		w.callers = append(w.callers, newCaller(w, i))
	}
	return w
}

// memoryDirs is a test whose temporary directories are in memory if the system allows it, because
// a run waits for thousands of writes.
type memoryDirs struct{ testing.TB }

func (t memoryDirs) TempDir() string {
	dir, err := os.MkdirTemp("/dev/shm", "whole")
	if err != nil {
		return t.TB.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// seedAddresses returns the addresses at which a member looks for the cluster. The founders may all
// be gone when a later or wiped member starts. So that member also gets the addresses of running
// members, as from an operator. The caller holds mu.
func (w *world) seedAddresses(i int) []string {
	isNew := i >= w.script.Founders || w.members[i].wasWiped
	var out []string
	for j, m := range w.members {
		if j < w.script.Founders || isNew && m.up {
			out = append(out, chainmailtest.Address(m.host))
		}
	}
	return out
}

// newMember returns a member that does not run yet, with the data directory of its host.
func (w *world) newMember(id, host string) *member {
	return &member{id: id, host: host, dir: w.net.Dir(host), handlers: newHandlerGate(),
		processLock: make(chan struct{}, 1)}
}

// startNode starts a process of m with the settings of member i. The model does not learn of it.
func (w *world) startNode(i int, m *member) (*chainmail.Node, error) {
	if !w.script.hasTinyMemory() || !w.script.Durable {
		return w.net.Start(m.host, func(c *chainmail.Config) { w.configure(i, m, c) })
	}
	memory := new(shrinkingMemory)
	node, err := w.net.Start(m.host, func(c *chainmail.Config) {
		w.configure(i, m, c)
		machine.Of(c).Memory = memory
	})
	if err != nil {
		return nil, err
	}
	memory.isTiny.Store(true)
	return node, node.Admin().SetLimits(w.script.Limits)
}

// shrinkingMemory is testenv.TinyMemory for all accounts but the block cache, whose size is fixed at the
// start. Without that cache, Pebble would take a third of a run's processor time.
type shrinkingMemory struct{ isTiny atomic.Bool }

func (m *shrinkingMemory) Usage() (used, limit uint64) {
	if m.isTiny.Load() {
		return testenv.TinyMemory{}.Usage()
	}
	return 0, 32 << 20 // memtables of 1 MiB, so that a run still has many flushes and compactions
}

func (w *world) configure(i int, m *member, c *chainmail.Config) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.script
	c.NodeID = m.id
	c.ClusterName = "whole"
	c.DataDir = m.dir
	c.Logger = logging.Slog(w.log.Named(filepath.Base(m.dir)))
	c.RetryJoin = w.seedAddresses(i)
	c.Zone = s.zoneOf(i)
	c.Limits = s.Limits
	c.Transfer = s.Transfer
	c.Replicas = s.Replicas
	c.Workers = s.Shards
	c.Membership.RemoveDownAfter = s.RemoveDownAfter
	// These steps need the commit timeout of production: they slow all links during a change, and
	// calls would wait for followers that learn each placement late.
	if s.hasStep(lifecycleFaults...) {
		c.Raft = chainmail.Raft{}
		machine.Of(c).RaftCommitTimeout = 0
	}
	if i < s.Founders && !s.ByHand {
		c.BootstrapExpect = s.Founders
	}
	if s.Workers > 0 {
		c.Types = w.featureTypes(m.program)
		c.Dependencies = []any{&w.stepIDs}
		c.Incoming = []rpc.Interceptor{m.handlers.intercept}
	}
	if s.hasPinnedKeys() {
		c.Types = append(c.Types, tills)
	}
	if !m.missingType {
		c.Types = append(c.Types, w.types.typ)
	}
	c.Store = chainmail.StoreMemory
	if s.Durable {
		m.disk = newDisk()
		m.disk.faultyPart = []string{"copies", "sync"}[s.Seed/2%2]
		if s.HasSmallDisks {
			m.disk.smallDir = m.dir
		}
		c.Store = chainmail.StorePebble
		machine.Of(c).Disk = m.disk
	}
	if s.hasTinyMemory() {
		machine.Of(c).Memory = testenv.TinyMemory{}
	}
	skew := s.Clocks[i%len(s.Clocks)]
	skew.Offset += m.clockShift
	machine.Of(c).Clock = clock{skew, w, i}
}

// hasTinyMemory reports whether each account of a member's memory holds only a few messages or keys.
func (s *Script) hasTinyMemory() bool { return s.Seed%2 == 1 }

// clock is a member's clock, which has drifted since the world began.
type clock struct {
	Clock
	world  *world
	member int
}

func (c clock) Wall() time.Time {
	w := c.world
	skipped := time.Duration(w.skipped.Load())
	if i := w.suspended.Load(); i != nil && *i != c.member {
		skipped += suspendTime
	}
	return c.Now().Add(skipped + w.script.clockJump(c.member, time.Since(w.began)))
}

func (c clock) Now() time.Time {
	now := time.Now()
	return now.Add(c.Offset + now.Sub(c.world.began)/time.Duration(time.Millisecond)*time.Duration(c.Drift))
}

// snapshot returns a copy of member i.
func (w *world) snapshot(i int) member {
	w.mu.Lock()
	defer w.mu.Unlock()
	return *w.members[i]
}

// update calls change for member i, with mu held.
func (w *world) update(i int, change func(*member)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change(w.members[i])
}

// startProcess starts a member and its supervisor. The caller holds the member's processLock.
func (w *world) startProcess(i int) *member {
	w.mu.Lock()
	m := w.members[i]
	if m.up {
		w.mu.Unlock()
		return m
	}
	w.mu.Unlock()
	node, err := w.startNode(i, m)
	if err != nil {
		w.found.add("start", "member %s does not start: %v", m.id, err)
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	// With maintenance, no event lasts long enough for a removal.
	mustKeepStore := w.script.hasStep(maintenanceFaults...) && !m.wasVictim && m.incarnation != 0
	if mustKeepStore && node.Admin().Incarnation() != m.incarnation {
		w.found.add("archived", "%s was never removed, but has archived its copies", m.id)
	}
	m.incarnation = node.Admin().Incarnation()
	m.node = node
	m.up = true
	m.stopping = false
	killed := make(chan struct{})
	m.killed = killed
	w.watches.Go(func() { w.supervise(i, node, killed) })
	w.awaitReady(m)
	return m
}

// awaitReady counts a member as not ready until it reports that it is ready. From then on it counts
// as a replica, and calls from it must succeed. The caller holds mu.
func (w *world) awaitReady(m *member) {
	node := m.node
	m.ready = false
	w.watches.Go(func() {
		err := node.WaitReady(context.Background()) // ends when the member does
		w.mu.Lock()
		defer w.mu.Unlock()
		if err != nil || m.node != node {
			return
		}
		switch _, broken := w.links.anyBroken(); {
		case broken: // only now can members find out that they do not reach each other
			w.allowDelay(silenceDelay)
		case m.failedOver:
			w.allowDelay(failbackDelay)
		default:
			w.allowDelay(0)
		}
		m.ready = true
		m.failedOver = false
	})
}

// add adds a new member that does not run yet, and returns its number.
func (w *world) add(missingType bool) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	id := memberID(len(w.members))
	m := w.newMember(id, id)
	m.missingType = missingType
	if len(w.members) > 0 {
		m.program = w.members[0].program
	}
	w.members = append(w.members, m)
	return len(w.members) - 1
}

// endProcess kills a member's process, if it runs. The caller holds the member's processLock.
func (w *world) endProcess(i int) {
	w.mu.Lock()
	m := w.members[i]
	up := m.up
	m.up = false
	m.wasAway = true
	if up && !m.stopping { // otherwise others have its keys already
		m.failedOver = true
		w.allowDelay(crashDelay)
	}
	w.mu.Unlock()
	if !up {
		return
	}
	close(m.killed)
	w.noteLostMajorities()
	w.noteSoleReplicas(m)
	if m.disk != nil {
		m.disk.release() // the kernel ends what a dead process waits for
	}
	w.net.Kill(m.host)
	time.Sleep(time.Nanosecond) // virtual time passes only when the goroutines that waited for the disk have released it
}

// noteSoleReplicas records the ledgers whose only replica is a member that is about to die. Ledgers
// that were never written count too. They wait for that member, because no other member can know
// that it has no state for them.
func (w *world) noteSoleReplicas(m *member) {
	n := w.newest()
	if n == nil {
		return
	}
	for i := range w.script.Keys {
		for _, key := range []string{fmt.Sprint("l", i), fmt.Sprint("v", i)} {
			loc, err := n.Admin().Locate(ledgerType, key)
			if only := []string{m.id}; err == nil && (slices.Equal(loc.Replicas, only) || slices.Equal(loc.Next, only)) {
				w.mu.Lock()
				w.soleReplica[key] = m
				w.mu.Unlock()
			}
		}
	}
}

// isLedgerLost reports whether a ledger had only one replica and lost its state with it. A member with a
// disk keeps its copies, unless a process with an empty disk took its place while it was dead.
func (w *world) isLedgerLost(key string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	m, ok := w.soleReplica[key]
	return ok && !(w.script.Durable && m.up && !m.replaced)
}

// setBroken breaks a link, or ends one break. The link works again when all its breaks have ended.
func (w *world) setBroken(from, to string, broken bool) {
	w.mu.Lock()
	l := link{from, to}
	if broken {
		w.links.cut[l]++
		if from != clientHost && to != clientHost {
			w.members[w.indexOf(from)].wasAway = true
			w.members[w.indexOf(to)].wasAway = true
		}
	} else {
		w.links.cut[l]--
	}
	now := w.links.cut[l] > 0
	if now {
		w.allowDelay(silenceDelay)
	} else {
		w.links.healedAt[l] = time.Now()
		w.allowDelay(failbackDelay) // after a split without a majority, keys return at once
	}
	w.mu.Unlock()
	if now {
		w.noteLostMajorities()
	}
	w.net.Cut(w.hostOf(from), w.hostOf(to), now)
}

// delay delays everything that is sent over a link by d; 0 ends that.
func (w *world) delay(from, to string, d time.Duration) {
	w.mu.Lock()
	w.links.slow[link{from, to}] = d
	w.allowDelay(silenceDelay)
	w.mu.Unlock()
	w.noteLostMajorities()
	w.net.Delay(w.hostOf(from), w.hostOf(to), d)
}

// hostOf returns the host on which the member id runs now. id may also be clientHost.
func (w *world) hostOf(id string) string {
	if id == clientHost {
		return id
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.members[w.indexOf(id)].host
}

// running returns the members that run.
func (w *world) running() (out []*member) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.members {
		if m.up {
			c := *m
			out = append(out, &c)
		}
	}
	return out
}

// close waits until all events have ended, and ends all members.
func (w *world) close() {
	w.wg.Wait()
	w.cancel()
	var wg sync.WaitGroup
	for i := range w.members {
		wg.Go(func() { w.kill(i) })
	}
	wg.Wait()
	w.watches.Wait()
}

// disk is a machine.Disk on which the writes of copies can hang or fail. It can also be full.
type disk struct {
	isFull     atomic.Bool
	faultyPart string // the file of machine.Disk at which a write hangs or fails
	smallDir   string // if not "", the disk is also full while this data directory has an archive

	mu     sync.Mutex
	free   chan struct{} // closed while it does not hang
	onHang func()        // called for the first write that hangs, and then nil
	broken error
}

func newDisk() *disk {
	d := &disk{free: make(chan struct{})}
	close(d.free)
	return d
}

// hang lets writes wait until release. The first of them calls onHang.
func (d *disk) hang(onHang func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	select {
	case <-d.free:
		d.free = make(chan struct{})
		d.onHang = onHang
	default:
	}
}

func (d *disk) release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	select {
	case <-d.free:
	default:
		close(d.free)
		d.onHang = nil
	}
}

// Write waits while the disk hangs, even if the member stops. A system call would do the same.
func (d *disk) Write(file string, write func() error) error {
	if file != d.faultyPart {
		return write()
	}
	d.mu.Lock()
	free, broken, onHang := d.free, d.broken, d.onHang
	d.onHang = nil
	d.mu.Unlock()
	if onHang != nil {
		onHang()
	}
	<-free
	if broken != nil {
		return broken
	}
	return write()
}

// Space reports less than the store's reserve while the disk is full.
func (d *disk) Space() (free, capacity uint64) {
	const diskBytes = 1 << 30 // on a larger disk, Pebble would preallocate 35 MiB for each WAL
	if d.isFull.Load() || d.smallDir != "" && hasArchive(d.smallDir) {
		return 1 << 20, diskBytes
	}
	return diskBytes, diskBytes
}

func (d *disk) fail(err error) { d.mu.Lock(); defer d.mu.Unlock(); d.broken = err }
