package simtest

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/store"
	"chainmail/internal/upgrade"
)

// host is one member: its process, its disk and what the log has told it. It has many fields
// because every fault is planned here.
type host struct {
	s      *Sim
	id     string
	member membership.Member // as it registers, without the incarnation
	cores  []program         // one for each shard; nil while it is down
	joint  *core.Aggregator
	inc    uint64 // 0: it has lost everything and not started again
	boot   uint64
	older  []backup     // copies of its disk, made while it was down
	stale  bool         // an older disk was put back, and the log has not refused it yet
	bent   bool         // a byte on its disk was changed, so the next start must refuse the disk
	run    int          // number of the process; events of older processes are ignored
	calls  uint64       // made by this process
	queue  []core.Input // inputs that came during a pause
	late   late
	hindered
	witness

	disk       disk
	files      files
	batches    []*envelope                       // messages that wait to travel together
	out        []core.Effect                     // effects that are not carried out yet
	by         map[*core.Persist]*core.Placement // the placement by which each Persist in out was made
	syncing    bool
	unsynced   []core.Effect
	synced     core.Time // when the last sync ends
	drained    bool
	again      bool       // a step for overdue work is scheduled
	lostCopies string     // an actor type that its program does not have, "" for none
	beliefs    int        // number of beliefs that it was given
	belief     core.Reach // its belief in the second phase
}

// hindered has the faults of a member. Each lasts until an instant.
type hindered struct {
	awake   core.Time // the process is paused
	stalled core.Time // its disk hangs
	deaf    core.Time // the log tells it nothing
	exile   core.Time // it cannot reach the log
	blind   core.Time // no placement that a peer sends arrives
}

// witness is what the checks know about a member.
type witness struct {
	seen         uint64 // newest revision that the log has told this process
	must         map[core.Key]mustHold
	gave         map[core.Key]uint64 // by key: version by which it last dropped a copy
	came         int                 // number of callers' messages from other members
	arrived      map[uint32]arrival  // messages of callers to this process, by the number of the call
	turns        map[fromTo]arrival  // the last message that was run
	shown        map[core.Key]*shown // states from which local reads are answered
	revokedUntil core.Time           // local reads use only states that were settled after this
}

func newHost(s *Sim, n int) *host {
	h := &host{s: s, id: fmt.Sprintf("m%d", n), disk: newDisk(s.o.Cluster.Shards), witness: witness{gave: map[core.Key]uint64{}}}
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

// types are the actor types of the simulator. Most end idle activations soon, so that runs see many
// activations.
var types = map[string]core.TypeConfig{
	"list": {Idle: 700 * time.Millisecond}, "act": {Active: true, Idle: 4 * time.Second}, "cnt": {Idle: 100 * time.Millisecond}, "reg": {Idle: 2 * time.Second}, "box": {Idle: 150 * time.Millisecond},
	"all": {All: true, Idle: 500 * time.Millisecond}, "loc": {Local: true, Idle: 3 * time.Second},
}

// withFeeds has the feeds too, whose type no member registers.
var withFeeds = func() map[string]core.TypeConfig {
	all := maps.Clone(types)
	all[core.FeedType] = core.TypeConfig{Active: true}
	return all
}()

// start begins a process. It has the member's disk, or it has nothing and is a new incarnation.
func (h *host) start() {
	if h.up() || h == h.s.dead {
		return
	}
	h.run++
	h.upgrade()
	h.open()
	h.backUp()
	h.boot++
	var saved *core.Saved
	if h.inc == 0 {
		h.inc = 1 + h.s.rand.Uint64N(1<<40)
		h.must = h.s.checks.answeredStamps()
		h.boot, h.stale = 1, false
	} else {
		saved = h.disk.saved()
		if h.disk.floored() {
			h.s.reach("floor-restored")
		}
	}
	h.disk.starts = store.NextStarts(h.disk.starts, h.process(), h.id, h.inc, h.disk.placement)
	o := h.s.o.Cluster
	h.joint = core.NewAggregator(o.Shards)
	h.cores = h.build()(core.Config{Self: h.id, Incarnation: h.inc, Boot: h.boot, Start: h.process(), Durable: true, Instant: !o.Durable, Types: withFeeds, Limits: o.Limits, Sizes: o.Sizes, PurgeAfter: o.PurgeAfter, SweepEvery: o.SweepEvery, RestAfter: restAfter}, o.Shards, h.s.now, saved)
	h.seen, h.awake, h.stalled = 0, 0, 0
	h.calls = 0
	h.queue, h.late, h.out, h.syncing, h.unsynced = nil, late{}, nil, false, nil
	h.by = map[*core.Persist]*core.Placement{}
	h.arrived, h.turns = map[uint32]arrival{}, map[fromTo]arrival{}
	h.shown, h.revokedUntil, h.drained, h.again = map[core.Key]*shown{}, 0, false, false
	h.s.trace.add(h.s.now, "%s starts, incarnation %x boot %d", h.id, h.inc, h.boot)
	run := h.run
	var tick func()
	tick = func() {
		if h.run == run && h.up() {
			h.step(&core.Tick{Busy: h.s.o.Load.Busy && h.s.chance(1-1.0/core.Shards)})
			h.s.after(tickEvery, tick)
		}
	}
	h.s.after(h.s.between(0, tickEvery), tick)
	h.step(&core.ReachChanged{Reach: h.belief})
	h.register()
	h.s.log.catchUp(h)
}

// process returns a number that no other start of the member has.
func (h *host) process() uint64 { return uint64(h.run) + 1 }

// registration returns the command with which the member registers this process in the log.
func (h *host) registration(seen uint64) *membership.Register {
	m, n := h.member, len(h.disk.starts)-1
	m.Incarnation, m.Start = h.inc, h.disk.starts[n]
	return &membership.Register{Member: m, Seen: seen, Starts: h.disk.starts[:n], Types: h.types()}
}

// types lists the actor types of the member's program.
func (h *host) types() (out []membership.Type) {
	for _, typ := range slices.Sorted(maps.Keys(types)) {
		if typ == h.lostCopies {
			continue
		}
		n := map[string]int{"cnt": h.s.o.Cluster.Counters, "act": h.s.o.Cluster.Acts}[typ]
		out = append(out, membership.Type{Name: typ, Replicas: n})
	}
	return out
}

// upgrade draws the program of the next process. During a rolling upgrade it is the older or the newer
// one, and it may lack an actor type that the upgrade adds or takes back.
func (h *host) upgrade() {
	if h.s.o.Faults.Upgrades {
		h.member.Supports = upgrade.Supported()
		if !h.s.calm && older.supports.Has(h.s.log.p.Cluster()) && (h.run == 1 || h.s.chance(0.5)) {
			h.member.Supports = older.supports
			h.s.older++
		}
	}
	h.lostCopies = ""
	if !h.s.calm && h.s.chance(h.s.o.Faults.MissingTypes) {
		h.s.fault("lacking-type")
		all := slices.Sorted(maps.Keys(types))
		h.lostCopies = all[h.s.rand.IntN(len(all))]
	}
}

// reads reports whether the program of a member can read what members of a cluster with a version write.
// It must be able to if the log lists this process.
func (h *host) reads(cluster int) bool {
	if !h.s.o.Faults.Upgrades || h.member.Supports.Has(max(cluster, 1)) {
		return true
	}
	if h.s.log.lists(h) {
		h.s.fail("%s has an older program, but gets what only cluster version %d allows", h.id, cluster)
	}
	return false
}

// restAfter is how long copies do not change before their memory is made smaller. It is short, so
// that copies rest and are used again all the time.
const restAfter = 50 * time.Millisecond

// registerAgain is how often a process checks whether the log still lists it.
const registerAgain = 200 * time.Millisecond

// register registers this process whenever the log does not list it. The log may refuse: the
// incarnation was banned, for example by a late proposal of an older process, or the disk is an
// older one. Then the member begins again with nothing.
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
		var seen uint64 // as this member's core knows the log, which may be behind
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
			if h.run == run && r.Code == membership.CodeVersion { // it names the newer program, which starts next
				h.crash(false)
				h.start()
			}
		})
		h.s.after(h.s.between(20*time.Millisecond, 200*time.Millisecond), again)
	}
	h.s.after(h.s.between(0, 20*time.Millisecond), again)
}

// starting reports whether the member knows that the log lists this process, while the log still
// has it in phase Starting.
func (h *host) starting() bool {
	m, _ := h.s.log.p.Member(h.id)
	return h.stats().Registered && h.s.log.knows(h) && m.Phase == membership.Starting
}

// crash ends the process. All that was not durable is lost, and with wipe the disk too.
func (h *host) crash(wipe bool) {
	h.s.trace.add(h.s.now, "%s crashes, wiped %v", h.id, wipe)
	h.cores = nil
	h.run++
	h.crashFiles(h.tear())
	h.unsynced, h.out, h.batches = nil, nil, nil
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
	takers := core.Takers(in, len(h.cores))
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
	h.out = h.cores[i].Step(h.s.now, in, h.out)
	for _, e := range h.out[n:] {
		if p, ok := e.(*core.Persist); ok {
			h.by[p] = h.cores[i].Placement()
		}
	}
	h.s.checks.stepped(h)
	h.hurry(n)
	h.drain()
}

// againAfter is the pause before the core continues with work that did not fit into a step. Other
// inputs can run meanwhile.
const againAfter = 50 * time.Microsecond

// goOn schedules another step of the core if work is overdue.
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

func timeLeft(now, until core.Time) time.Duration { return time.Duration(max(0, until-now)) }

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

// ahead is how far this member's clock is ahead of the simulation's clock. No rule may compare the
// clocks of two members.
func (h *host) ahead() core.Time {
	return core.Time(core.PageSum(h.id, nil)%1000) * core.Time(time.Minute)
}

// do carries out one effect.
func (h *host) do(e core.Effect) {
	s := h.s
	if _, persist := e.(*core.Persist); !persist && core.Concerns(e) && !h.joint.Passes(s.now, e) {
		return
	}
	switch e := e.(type) {
	case *core.Send:
		s.sharp(h, e.Msg.Body)
		s.ambush(h, e.Msg)
		if e.Msg.To == h.id {
			h.later(0, func() { h.step(&core.Recv{Msg: e.Msg}) })
			return
		}
		s.net.post(h, e.Msg)
	case *core.Reply:
		s.replied(h, e)
	case *core.Execute:
		// If all members lack the type, the log does not know it.
		if e.Key.Type == h.lostCopies && slices.ContainsFunc(s.hosts, func(o *host) bool { return o.lostCopies != h.lostCopies }) {
			s.fail("%s runs %s, and its program does not have the type", h.id, e.Key)
		}
		s.checks.runs(h, e)
		s.checks.opened(h, e.Key)
		own := *e
		own.Now, own.Since = e.Now+h.ahead(), e.Since+h.ahead()
		done, due := execute(&own, s.o.Load.Window)
		h.ran(e, done)
		if due {
			h.announce(e.Key, e.Feeds)
		}
		check := s.checks.state(e)
		h.later(s.between(0, s.o.Load.Handler), func() {
			check()
			h.step(done)
		})
	case *core.Report:
		s.log.report(h, e)
	case *core.WantPlacement:
		if s.chance(0.5) {
			s.log.catchUp(h)
		}
	case *core.Note:
		s.trace.add(s.now, "%s note %s %s %s %s", h.id, e.What, e.Key, e.Peer, e.Text)
	case *core.Ended:
		s.trace.add(s.now, "%s ended %s %s", h.id, e.Key, e.Reason)
		if x := h.shown[e.Key]; x != nil && x.activation == e.Activation {
			delete(h.shown, e.Key)
		}
	case *core.GrantLease:
		h.settled(e)
	case *core.RevokeLeases:
		h.revokedUntil = max(h.revokedUntil, e.Until)
	case *core.Corrupt:
		s.fail("%s finds a damaged page in the %s of %s", h.id, e.What, e.Key)
	case *core.Persist:
	default:
		panic(fmt.Sprintf("unknown effect %T", e))
	}
}

// later does something after a while if the same process still runs.
func (h *host) later(d time.Duration, do func()) {
	run := h.run
	h.s.after(d, func() {
		if h.run == run && h.up() {
			do()
		}
	})
}
