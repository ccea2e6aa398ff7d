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
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/logging"
	"chainmail/internal/testenv"
)

// world is the state of a running Script. Its methods run the events, and check the calls and the
// final state.
type world struct {
	script      *Script
	log         hclog.Logger
	dir         string
	began       time.Time
	found       findings
	net         *chainmailtest.Network
	types       *ledgers
	ledgerModel ledgerModel
	limitModel  *limitModel
	registers   []*register
	deleted     []*register    // keys that callers also delete
	wg          sync.WaitGroup // events under way

	watches sync.WaitGroup // waits for members to become ready, and supervisors

	mu             sync.Mutex
	members        []*member
	links          linkStates
	delaysEnd      time.Time          // from this time on, the faults so far may not delay calls
	soleReplica    map[string]*member // by ledger: the member that died with the only copy
	records        map[path]bool      // of the calls with an idempotency key that are under way
	majorityLostAt map[path]time.Time // when a fault last left a key without a connected majority
}

// path identifies the calls from one member to one key.
type path struct{ from, typ, key string }

// member is one member of the cluster. Its processes may come and go. The world's mu guards it.
type member struct {
	id          string
	host        *chainmailtest.Host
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
	isRetired   bool            // the operator's last request was to remove it
	retiredNode *chainmail.Node // the process that ran at that time, which must end
}

// memberID returns the ID of the member with the number i.
func memberID(i int) string { return fmt.Sprint("m", i) }

func newWorld(t testing.TB, s *Script, log hclog.Logger) *world {
	w := &world{script: s, log: log, dir: fastDir(t), began: time.Now(), net: chainmailtest.NewNetwork(), links: newLinkStates(s),
		soleReplica: map[string]*member{}, majorityLostAt: map[path]time.Time{}, records: map[path]bool{}}
	w.found.began = w.began
	w.types = newLedgers(w)
	w.limitModel = newLimitModel(s)
	for i := range s.Keys {
		w.registers = append(w.registers, newRegister(fmt.Sprint("k", i)))
		w.deleted = append(w.deleted, newRegister(fmt.Sprint("d", i)))
	}
	return w
}

// fastDir returns a directory in memory if the system has one, because a run waits for thousands of
// writes.
func fastDir(t testing.TB) string {
	dir, err := os.MkdirTemp("/dev/shm", "whole")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// seedAddresses returns the addresses at which a member looks for the cluster. The founders may all be gone
// when a later member starts. So that member also gets the addresses of running members, as from an
// operator. The caller holds mu.
func (w *world) seedAddresses(i int) []string {
	out := w.script.founderAddresses()
	for j, m := range w.members {
		if i >= w.script.Founders && j >= w.script.Founders && m.up {
			out = append(out, chainmailtest.Address(m.id))
		}
	}
	return out
}

func (w *world) config(i int, m *member) chainmail.Config {
	c := chainmail.Config{
		NodeID: m.id, ClusterName: "whole", BindAddr: chainmailtest.Address(m.id), Network: m.host,
		DataDir: filepath.Join(w.dir, m.id), Store: chainmail.StoreMemory,
		RetryJoin: w.seedAddresses(i), Limits: w.script.Limits, Transfer: w.script.Transfer, Replicas: w.script.Replicas,
		Logger: logging.Slog(w.log.Named(m.id)),
		TLS:    chainmail.TLS{Mode: chainmail.TLSInsecure},
	}
	c.Membership.RemoveDownAfter = w.script.RemoveDownAfter
	// With the default, Raft sends more messages just because time passes. Each of them makes a
	// virtual hour take longer. Incidents need the default: they slow all links during a change, and
	// calls would wait for followers that learn each placement late.
	if len(w.script.Incidents) == 0 {
		coordinator.SetCommitTimeout(&c.Raft, 250*time.Millisecond)
	}
	if i < w.script.Founders && !w.script.ByHand {
		c.BootstrapExpect = w.script.Founders
	}
	if !m.missingType {
		c.Types = []actor.Registered{w.types.typ}
	}
	if w.script.Durable {
		m.disk = newDisk()
		c.Store, c.Disk = chainmail.StorePebble, m.disk
	}
	if w.script.Seed%2 == 1 {
		c.Memory = testenv.TinyMemory{}
	}
	c.Clock = clock{w.script.Clocks[i%len(w.script.Clocks)], w.began}
	return c
}

// clock is a member's clock, which has drifted since began.
type clock struct {
	Clock
	began time.Time
}

func (c clock) Now() time.Time {
	now := time.Now()
	return now.Add(c.Offset + now.Sub(c.began)/time.Duration(time.Millisecond)*time.Duration(c.Drift))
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
	m.host = w.net.Host(m.id)
	c := w.config(i, m)
	w.mu.Unlock()
	node, err := chainmail.Start(context.Background(), c)
	if err != nil {
		w.found.add("start", "member %s does not start: %v", m.id, err)
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	m.node, m.up, m.stopping = node, true, false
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
		m.ready, m.failedOver = true, false
	})
}

// add adds a new member that does not run yet, and returns its number.
func (w *world) add(missingType bool) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := &member{id: memberID(len(w.members)), missingType: missingType, processLock: make(chan struct{}, 1)}
	w.members = append(w.members, m)
	return len(w.members) - 1
}

// endProcess kills a member's process, if it runs. The caller holds the member's processLock.
func (w *world) endProcess(i int) {
	w.mu.Lock()
	m := w.members[i]
	node, host, up := m.node, m.host, m.up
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
	host.Kill()
	if m.disk != nil {
		m.disk.hang(false) // the kernel ends what a dead process waits for
	}
	node.Admin().Crash()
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
		w.members[w.indexOf(from)].wasAway = true
		w.members[w.indexOf(to)].wasAway = true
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
	w.net.Cut(from, to, now)
}

// delay delays everything that is sent over a link by d; 0 ends that.
func (w *world) delay(from, to string, d time.Duration) {
	w.mu.Lock()
	w.links.slow[link{from, to}] = d
	w.allowDelay(silenceDelay)
	w.mu.Unlock()
	w.noteLostMajorities()
	w.net.Delay(from, to, d)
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
	var wg sync.WaitGroup
	for i := range w.members {
		wg.Go(func() { w.kill(i) })
	}
	wg.Wait()
	w.watches.Wait()
}

// disk is a chainmail.Disk on which the writes of copies can hang or fail. It can also be full.
type disk struct {
	isFull atomic.Bool

	mu     sync.Mutex
	free   chan struct{} // closed while it does not hang
	broken error
}

func newDisk() *disk {
	d := &disk{free: make(chan struct{})}
	close(d.free)
	return d
}

func (d *disk) hang(on bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	select {
	case <-d.free:
		if on {
			d.free = make(chan struct{})
		}
	default:
		if !on {
			close(d.free)
		}
	}
}

// Write waits while the disk hangs, even if the member stops. A system call would do the same.
func (d *disk) Write(file string, write func() error) error {
	if file != "copies" {
		return write()
	}
	d.mu.Lock()
	free, broken := d.free, d.broken
	d.mu.Unlock()
	<-free
	if broken != nil {
		return broken
	}
	return write()
}

// Space reports less than the store's reserve while the disk is full.
func (d *disk) Space() (free, capacity uint64) {
	const diskBytes = 64 << 30
	if d.isFull.Load() {
		return 1 << 20, diskBytes
	}
	return diskBytes, diskBytes
}

func (d *disk) fail(err error) { d.mu.Lock(); defer d.mu.Unlock(); d.broken = err }
