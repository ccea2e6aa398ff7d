package simtest

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/upgrade"
	"chainmail/internal/view"
)

// host is one simulated member: its process, its disk and the placements that it has received. It
// has many fields because it also holds the state of every fault.
type host struct {
	s      *Sim
	id     string
	member membership.Member // as it registers, without the incarnation
	cores  []program         // one for each shard; nil while it is down
	joint  *core.Aggregator
	inc    uint64 // incarnation; 0: it has no data and has not restarted yet
	boot   uint64
	older  []backup     // copies of its disk, made while it was down
	stale  bool         // restored from an old backup, which Raft has not rejected yet
	bent   bool         // the disk is corrupt, so the next start must reject it
	run    int          // number of the process; events of older processes are ignored
	calls  uint64       // number of calls made through this process
	queue  []core.Input // inputs that came during a pause
	late   delayedShard
	activeFaults
	checkState

	disk        disk
	storage     *storage
	batches     []*envelope              // batches of messages that are not sent yet
	out         []core.Effect            // effects that are not carried out yet
	by          map[*core.Persist]origin // for each Persist that is not durable yet
	syncing     bool
	unsynced    []core.Effect
	synced      protocol.Time // when the last sync ends
	again       bool          // a core.Again step is scheduled
	missingType string        // name of the actor type that its binary lacks, "" for none
	beliefs     int           // counts reachability reports; only the latest one may expire
	belief      core.Reach    // its view of reachability in the second phase

	wasRefillStalled bool // once in this process; see stallRefill
}

// activeFaults holds the temporary faults of a member. Each field is the time at which the fault ends.
type activeFaults struct {
	awake   protocol.Time // the process is paused
	stalled protocol.Time // its disk hangs
	deaf    protocol.Time // it receives no placements from Raft
	exile   protocol.Time // it cannot register with Raft
	blind   protocol.Time // it receives no placements from peers

	backlogged protocol.Time // messages wait in its queue of transfers
}

// checkState is the per-member state of the invariant checks.
type checkState struct {
	seen      uint64 // newest revision that Raft has delivered to this process
	must      map[protocol.Key]mustHold
	gave      map[protocol.Key]uint64 // placement version under which it last dropped each key
	came      int                     // number of calls that other members have forwarded to it
	arrived   map[uint32]arrival      // calls that have reached this process, by op.id
	turns     map[fromTo]arrival      // last executed message, by sender and activation
	localKeys map[protocol.Key]bool   // keys of the type "loc" that have an activation here
	endpoints map[protocol.Key]*endpoint
	probes    map[protocol.Key]probeSent // the last one for each key
	acquired  map[protocol.Key]uint64    // the last activation of each key that has run with an epoch
}

func newHost(s *Sim, n int) *host {
	h := &host{s: s, id: fmt.Sprintf("m%d", n), disk: newDisk(s.o.Cluster.Shards), checkState: checkState{gave: map[protocol.Key]uint64{}}}
	h.member = membership.Member{ID: h.id, Address: h.id, Weight: 1, Supports: upgrade.Supported()}
	if z := s.o.Cluster.Zones; z > 0 {
		h.member.Zone = fmt.Sprintf("z%d", s.rand.IntN(z))
	}
	if s.o.Cluster.Weights {
		h.member.Weight = 1 + s.rand.IntN(3)
	}
	return h
}

func (h *host) up() bool { return h.cores != nil }

// types configures the simulator's actor types. Most have short idle timeouts, so that a run has
// many activations.
var types = map[string]protocol.TypeConfig{
	"list": {Idle: 700 * time.Millisecond}, "act": {Idle: 4 * time.Second},
	"cnt": {Idle: 100 * time.Millisecond}, "box": {Idle: 150 * time.Millisecond},
	"loc": {Idle: 3 * time.Second}, "reg": {Idle: 2 * time.Second, HasPlainExpiry: true},
}

// allTypes returns types plus those that members do not register.
func (o *Cluster) allTypes() map[string]protocol.TypeConfig {
	all := maps.Clone(types)
	all[protocol.OutcomeType] = types["box"] // of all records; see Load.Crowds
	if o.Probes {
		for name, config := range types {
			config.Queries = []string{get}
			all[name] = config
		}
	}
	all[msgType], all[protocol.PreImageType] = protocol.TypeConfig{Idle: time.Second}, protocol.TypeConfig{Idle: time.Second}
	return all
}

// start starts a new process of the member. It recovers from the member's disk, or becomes a new
// incarnation if the data was lost.
func (h *host) start() {
	if h.up() || h == h.s.dead {
		return
	}
	h.run++
	h.upgrade()
	h.open()
	h.backUp()
	h.boot++
	if h.inc == 0 {
		h.inc = 1 + h.s.rand.Uint64N(1<<40)
		h.must = h.s.checks.answeredStamps()
		h.boot = 1
		h.stale = false
	} else if h.disk.floored() {
		h.s.reach("floor-restored")
	}
	var saved protocol.Saved
	h.storage, saved = h.openStorage()
	h.disk.starts = store.NextStarts(h.disk.starts, h.process(), h.id, h.inc, h.disk.placement)
	o := h.s.o.Cluster
	h.joint = core.NewAggregator(o.Shards)
	h.cores = h.build()(core.Config{
		Self: h.id, Incarnation: h.inc, Boot: h.boot, Start: h.process(), Durable: o.Durable,
		Types: o.allTypes(), Limits: o.Limits, Sizes: o.Sizes,
		PurgeAfter: o.PurgeAfter, SweepEvery: o.SweepEvery,
	}, o.Shards, h.s.now, h.storage, saved)
	h.seen = 0
	h.awake = 0
	h.stalled = 0
	h.calls, h.endpoints = 0, map[protocol.Key]*endpoint{}
	h.queue = nil
	h.late = delayedShard{}
	h.out = nil
	h.syncing = false
	h.unsynced = nil
	h.by = map[*core.Persist]origin{}
	h.arrived = map[uint32]arrival{}
	h.turns = map[fromTo]arrival{}
	h.localKeys = map[protocol.Key]bool{}
	h.probes = map[protocol.Key]probeSent{}
	h.acquired = map[protocol.Key]uint64{}
	h.wasRefillStalled = false
	h.again = false
	h.s.trace.add(h.s.now, "%s starts, incarnation %x boot %d", h.id, h.inc, h.boot)
	run := h.run
	var tick func()
	tickedAt := h.s.now
	tick = func() {
		if h.run != run || !h.up() {
			return
		}
		if !h.isIdle() || h.s.now-tickedAt >= core.IdleTickInterval {
			tickedAt = h.s.now
			h.storage.flush()
			h.step(&core.Tick{Busy: h.s.o.Load.Busy && h.s.chance(1-1.0/protocol.Shards), Wall: uint64(h.s.now)})
		}
		h.s.after(tickEvery, tick)
	}
	h.s.after(h.s.between(0, tickEvery), tick)
	h.step(&core.ReachChanged{Reach: h.belief})
	h.register()
	h.s.log.catchUp(h)
}

// isIdle reports whether all cores need fewer ticks. Those of an older build never do.
func (h *host) isIdle() bool {
	return !slices.ContainsFunc(h.cores, func(p program) bool {
		c, isPresent := p.(*core.Core)
		return !isPresent || !c.IsIdle()
	})
}

// process returns an ID that is unique to this start of the member.
func (h *host) process() uint64 { return uint64(h.run) + 1 }

// registration returns the Raft command that registers this process. seen is the member's
// incarnation in the newest placement that the process knows.
func (h *host) registration(seen uint64) *membership.Register {
	m, n := h.member, len(h.disk.starts)-1
	m.Incarnation = h.inc
	m.Start = h.disk.starts[n]
	return &membership.Register{Member: m, Seen: seen, Starts: h.disk.starts[:n], Types: h.types()}
}

// types returns the actor types of the member's binary.
func (h *host) types() (out []membership.Type) {
	for _, typ := range slices.Sorted(maps.Keys(types)) {
		if typ == h.missingType {
			continue
		}
		n := map[string]int{"cnt": h.s.o.Cluster.Counters, "act": h.s.o.Cluster.Acts}[typ]
		out = append(out, membership.Type{Name: typ, Replicas: n})
	}
	return out
}

// upgrade picks the binary for the next process. During a rolling upgrade it is either the older
// or the newer one. It may also lack an actor type, as when an upgrade adds or removes one.
func (h *host) upgrade() {
	if h.s.o.Faults.Upgrades {
		h.member.Supports = upgrade.Supported()
		if !h.s.calm && older.supports.Has(h.s.log.p.Cluster()) && (h.run == 1 || h.s.chance(0.5)) {
			h.member.Supports = older.supports
			h.s.older++
		}
	}
	h.missingType = ""
	if !h.s.calm && h.s.chance(h.s.o.Faults.MissingTypes) {
		h.s.fault("lacking-type")
		all := slices.Sorted(maps.Keys(types))
		h.missingType = all[h.s.rand.IntN(len(all))]
	}
}

// reads reports whether the member's binary can decode data of the given cluster version. If it
// cannot although the placement lists this process, the run fails.
func (h *host) reads(cluster int) bool {
	if !h.s.o.Faults.Upgrades || h.member.Supports.Has(max(cluster, 1)) {
		return true
	}
	if h.s.log.lists(h) {
		h.s.fail("%s has an older program, but gets what only cluster version %d allows", h.id, cluster)
	}
	return false
}

// registerAgain is how often a process checks whether the placement still lists it.
const registerAgain = 200 * time.Millisecond

// register starts a loop that registers this process whenever the placement does not list it. The
// registration is rejected if the incarnation was banned, for example by a delayed proposal of an
// older process, or if the disk was restored from a backup. The member then restarts with an empty
// disk.
func (h *host) register() {
	run := h.run
	var again func()
	again = func() {
		if h.run != run || !h.up() {
			return
		}
		if h.starting() {
			h.s.log.phase(h, membership.Serving)
		}
		if h.s.log.lists(h) || h.s.now < h.exile && !h.s.calm {
			h.s.after(registerAgain, again)
			return
		}
		var seen uint64 // from this member's own placement, which may be stale
		if v := h.cores[0].Placement(); v != nil {
			listed, _ := v.Member(h.id)
			seen = listed.Incarnation
		}
		h.s.log.propose(membership.Command{Register: h.registration(seen)}, func(r membership.Result) {
			if h.run == run && r.Code == membership.CodeSuperseded && !h.stale {
				h.s.fail("%s is refused, and its disk is its own: %s", h.id, r.Text)
			}
			if h.run == run && (r.Code == membership.CodeBanned || r.Code == membership.CodeSuperseded) {
				h.crash(true)
				h.start()
			}
			if h.run == run && r.Code == membership.CodeVersion { // the binary is too old; restart with the newer one
				h.crash(false)
				h.start()
			}
		})
		h.s.after(h.s.between(20*time.Millisecond, 200*time.Millisecond), again)
	}
	h.s.after(h.s.between(0, 20*time.Millisecond), again)
}

// starting reports whether the process knows that it is registered, but is still in phase
// Starting.
func (h *host) starting() bool {
	m, _ := h.s.log.p.Member(h.id)
	return h.stats().Registered && h.s.log.knows(h) && m.Phase == membership.Starting
}

// crash kills the process. Everything that was not durable is lost. With wipe, the disk is lost
// too.
func (h *host) crash(wipe bool) {
	h.s.trace.add(h.s.now, "%s crashes, wiped %v", h.id, wipe)
	if h.up() {
		h.storage.flush() // some faults keep even a store in memory, which must then match h.disk.records
	}
	h.cores = nil
	h.run++
	h.tear()
	h.unsynced = nil
	h.out = nil
	h.batches = nil
	if wipe {
		h.inc, h.disk, h.stale = 0, newDisk(h.s.o.Cluster.Shards), false
	}
	h.s.dropCalls(h)
}

// step gives an input to the core and carries out the effects. Effects that need the disk wait for
// it. While the process is paused, the input is queued.
func (h *host) step(in core.Input) {
	if h.s.now < h.awake {
		h.queue = append(h.queue, in)
		if len(h.queue) == 1 {
			run := h.run
			h.s.after(timeLeft(h.s.now, h.awake), func() { h.wake(run) })
		}
		return
	}
	h.s.checks.came(h, in)
	run := h.run
	takers := core.ShardsOf(in, len(h.cores))
	if takers&(takers-1) != 0 {
		h.delayShard(in)
	}
	for i := 0; takers>>i != 0 && h.run == run; i++ {
		if takers>>i&1 == 0 {
			continue
		}
		if h.late.takes(i, h.s.now) {
			h.late.queue = append(h.late.queue, in)
			continue
		}
		h.stepShard(i, in)
	}
	if h.run == run {
		h.goOn()
	}
}

// stepShard gives an input to the core of one shard.
func (h *host) stepShard(i int, in core.Input) {
	n := len(h.out)
	wasDrained := isDrained(h, i)
	h.storage.stepping = true
	h.out = h.cores[i].Step(h.s.now, in, h.out)
	h.storage.stepping = false
	for _, e := range h.out[n:] {
		switch e := e.(type) {
		case *core.Persist:
			h.by[e] = h.originOf(i, e)
		case *core.ReadFailed:
			h.readFailed(e)
			return
		case *core.Send:
			h.s.checks.compares(h, e.Msg)
			h.s.checks.replicates(h, e)
		case *protocol.Committed:
			h.s.checks.hasQuorum(h, e)
		case *protocol.Execute:
			h.s.checks.missesNoWrite(h, e)
		case *core.Report:
			if e.What == protocol.ReportRefilled {
				h.s.checks.refilled(h, i)
			}
		}
	}
	if !wasDrained && isDrained(h, i) {
		h.s.checks.drained(h, h.cores[i])
	}
	h.s.checks.stepped(h)
	h.runEarlyEffects(n)
	h.drain()
}

// againAfter is the delay before a core continues work that did not fit into one step. Other
// inputs can run meanwhile.
const againAfter = 50 * time.Microsecond

// goOn schedules a core.Again input if a core has unfinished work.
func (h *host) goOn() {
	if h.again || !h.up() || !slices.ContainsFunc(h.cores, program.Overdue) {
		return
	}
	h.again = true
	run := h.run
	h.s.after(againAfter, func() {
		if h.run == run && h.up() {
			h.again = false
			h.step(&core.Again{})
		}
	})
}

func timeLeft(now, until protocol.Time) time.Duration { return time.Duration(max(0, until-now)) }

// wake gives a process all inputs that came during its pause.
func (h *host) wake(run int) {
	q := h.queue
	if h.run != run {
		return
	}
	h.queue = nil
	for _, in := range q {
		if h.run == run && h.up() {
			h.step(in)
		}
	}
}

// ahead returns the offset of this member's clock from the simulation's clock. Each member has a
// different one, because the protocol must never compare the clocks of two members.
func (h *host) ahead() protocol.Time {
	return protocol.Time(protocol.PageSum(h.id, nil)%1000) * protocol.Time(time.Minute)
}

// do carries out one effect.
func (h *host) do(e core.Effect) {
	s := h.s
	if _, persist := e.(*core.Persist); !persist && core.Concerns(e) && !h.joint.Passes(e) {
		return
	}
	switch e := e.(type) {
	case *core.Send:
		s.work.sent[e.Msg.Body.Kind()]++
		s.inject.crashAfterReply(h, e.Msg.Body)
		s.inject.injectAfterMessage(h, e.Msg)
		if e.Msg.To == h.id {
			h.later(0, func() { h.step(&core.Recv{Msg: e.Msg}) })
			return
		}
		s.inject.stallCall(h, e.Msg)
		s.inject.stallRefill(h, e.Msg)
		s.net.post(h, e.Msg)
	case *core.Reply:
		s.replied(h, e)
	case *protocol.Execute:
		// A member cannot route around itself until its placement lists a member that has the type.
		hasType := func(set protocol.TypeSet) bool {
			return slices.ContainsFunc(set.Types, func(t view.Type) bool { return t.Name == e.Key.Type })
		}
		if e.Key.Type == h.missingType && slices.ContainsFunc(h.coreOf(e.Key).Placement().Types, hasType) {
			s.fail("%s runs %s, and its program does not have the type", h.id, e.Key)
		}
		s.checks.runs(h, e)
		s.checks.opened(h, e.Key)
		own := *e
		own.Now, own.Since = e.Now+h.ahead(), e.Since+h.ahead()
		done := h.execute(&own)
		h.ran(e, done)
		check := s.checks.state(e)
		h.later(s.between(0, s.o.Load.Handler), func() {
			check()
			h.step(done)
		})
	case *core.Load:
		h.load(e)
	case *core.Spool:
		h.spool(e)
	case *core.Ingest:
		h.ingest(e)
	case *core.Resume:
		h.later(againAfter, func() { h.step(e) })
	case *core.Report:
		s.log.report(h, e)
	case *core.WantPlacement:
		s.log.fetch(h)
	case *core.Note:
		s.trace.add(s.now, "%s note %s %s %s %s", h.id, e.What, e.Key, e.Peer, e.Text)
	case *protocol.Ended:
		s.trace.add(s.now, "%s ended %s %s", h.id, e.Key, e.Reason)
		if e.Reason == "evicted" {
			s.reach("evicted")
		}
		delete(h.localKeys, e.Key)
	case *core.Corrupt:
		s.fail("%s finds a damaged page in the %s of %s", h.id, e.What, e.Key)
	case *protocol.Committed:
		s.checks.published(h, e)
	case *core.Persist:
	default:
		panic(fmt.Sprintf("unknown effect %T", e))
	}
}

// later calls do after d, unless the process has crashed by then.
func (h *host) later(d time.Duration, do func()) {
	run := h.run
	h.s.after(d, func() {
		if h.run == run && h.up() {
			do()
		}
	})
}
