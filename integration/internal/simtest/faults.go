package simtest

import (
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// faultKinds lists all kinds of faults, by the names under which they are counted.
var faultKinds = []string{
	"abort", "ambush", "apart", "backlog", "behind", "belief", "blind", "bloc", "clog", "crash", "cut", "dead", "delay",
	"double", "echo", "exile", "flip-disk", "flip-page", "gone", "hold", "isolation", "lacking-type", "late-shard",
	"log-double", "log-late", "log-lost", "log-skip", "loss", "lost", "lost-purge", "mark", "outage", "pause",
	"put-back", "read-error", "recount", "release", "sharp", "stage-clog", "stage-wipe", "slow-spool", "stall",
	"stalled-call", "stalled-owner", "stalled-refill", "stalled-repeat", "swap", "swap-abort-copy", "swap-abort-switch",
	"swap-dead", "swap-return", "torn", "twin", "unsynced", "wipe",
}

// fault counts a fault.
func (s *Sim) fault(kind string) { s.Faults[kind]++ }

// reachKinds lists the coverage points: rare situations that the runs must reach, by the names
// under which they are counted.
var reachKinds = []string{
	"below-floor", "cold-read", "early-answer", "early-copy", "empty-bulk-copy", "equal-sum", "evicted", "expired", "farewell",
	"fetch-cut", "floor-restored", "handed-over", "held-promise", "inapplicable", "inapplicable-repeat", "later-write", "left",
	"load", "ingestion", "local-read", "orphan-kept", "overload", "passed-on", "pull-cut", "snapshot", "stale-bulk-copy",
	"stored-unfilled", "together", "token-compared-in-parts", "token-compared-whole", "token-copied-in-parts",
	"token-filled-in-parts", "token-ingested-in-parts", "too-large", "unlisted-range", "watched",
}

// reach counts a hit of a coverage point.
func (s *Sim) reach(kind string) { s.Reach[kind]++ }

// every calls do at random times during the first phase. mean is the mean interval, and 0 means
// never.
func (s *Sim) every(mean time.Duration, do func()) {
	if mean <= 0 {
		return
	}
	var again func()
	again = func() {
		if s.calm {
			return
		}
		do()
		s.after(s.exp(mean), again)
	}
	s.after(s.exp(mean), again)
}

func (s *Sim) anyHost() *host { return s.hosts[s.rand.IntN(len(s.hosts))] }

// injector injects the faults of a run into its members, its network and its Raft log.
type injector struct{ s *Sim }

// schedule schedules the faults of the first phase.
func (in injector) schedule() {
	s := in.s
	o := &s.o
	stalls := o.Disk.Stalls
	if !o.Cluster.Durable { // there is no disk
		stalls = 0
	}
	s.every(o.Faults.Changes, s.log.submit)
	s.every(o.Faults.Crashes, func() {
		in.crash(s.anyHost())
		if s.chance(o.Faults.Twins) {
			s.fault("twin")
			in.crash(s.anyHost())
		}
	})
	s.every(o.Faults.Pauses, func() { in.pause(s.anyHost()) })
	s.every(o.Faults.WrongMarks, func() {
		h := s.anyHost()
		s.fault("mark")
		s.log.mark(h, true)
		s.after(s.between(10*time.Millisecond, 2*time.Second), func() { s.log.mark(h, false) })
	})
	s.every(o.Faults.Beliefs, in.reportReachability)
	s.every(o.Net.Cuts, func() { in.breakLink(s.net.cut, "cut", 3*time.Second) })
	s.every(o.Net.Clogs, func() { in.breakLink(s.net.clog, "clog", 4*time.Second) })
	s.every(o.Net.Isolations, func() { in.isolate(s.anyHost()) })
	s.every(o.Net.Exiles, in.isolateLeaseHolder)
	s.every(o.Log.Outages, func() {
		s.fault("outage")
		s.log.dead = s.now.Add(s.between(50*time.Millisecond, 3*time.Second))
		s.trace.add(s.now, "the log has no leader until %s", at(s.log.dead))
	})
	s.every(o.Log.Behind, func() { in.leaveBehind(s.anyHost()) })
	s.every(stalls, func() {
		h := s.anyHost()
		s.fault("stall")
		h.stalled = s.now.Add(s.between(20*time.Millisecond, 2*time.Second))
		s.trace.add(s.now, "the disk of %s hangs until %s", h.id, at(h.stalled))
	})
}

// leaveBehind makes a member fall behind on placements. For a while, it receives nothing from Raft
// and nothing from about half of its peers. Its own messages are still delivered.
func (in injector) leaveBehind(h *host) {
	s := in.s
	s.fault("behind")
	h.deaf = s.now.Add(s.between(50*time.Millisecond, 3*time.Second))
	s.trace.add(s.now, "%s is left behind until %s", h.id, at(h.deaf))
	for _, o := range s.hosts {
		if o != h && s.chance(0.5) {
			s.net.cut[link{o.id, h.id}] = h.deaf
		}
	}
}

// withholdPlacements cuts a member off from all placement updates for d, both from Raft and by fetching. It
// still receives other messages, but its links to some peers are cut. The member keeps working
// under its old placement, while the others may have moved on without it.
func (in injector) withholdPlacements(h *host, d time.Duration) {
	s := in.s
	s.fault("blind")
	h.blind = s.now.Add(d)
	h.deaf = max(h.deaf, h.blind)
	s.trace.add(s.now, "%s is told of no placement until %s", h.id, at(h.blind))
	for _, o := range s.hosts {
		if o != h && s.chance(0.25) {
			s.net.cut[link{h.id, o.id}] = h.blind
		}
	}
}

// partitionGroup partitions the given members from the others and from all placement updates. They keep
// working among themselves under their old placement. They are soon marked down, and the others
// continue without them.
func (in injector) partitionGroup(ids []string) {
	s := in.s
	if len(ids) == 0 {
		return
	}
	s.fault("bloc")
	until := s.now.Add(s.between(500*time.Millisecond, 3*time.Second))
	s.trace.add(s.now, "%v are on their own until %s", ids, at(until))
	for _, h := range s.hosts {
		if !slices.Contains(ids, h.id) {
			continue
		}
		h.blind = max(h.blind, until)
		h.deaf = max(h.deaf, until)
		for _, o := range s.hosts {
			if !slices.Contains(ids, o.id) {
				s.net.cut[link{o.id, h.id}], s.net.cut[link{h.id, o.id}] = until, until
			}
		}
		s.after(s.between(0, 200*time.Millisecond), func() { s.log.mark(h, true) })
		s.after(timeLeft(s.now, until), func() { s.log.mark(h, false) })
	}
}

// breakLink cuts or clogs one direction between two members.
func (in injector) breakLink(links map[link]protocol.Time, what string, maximum time.Duration) {
	s := in.s
	l := link{s.anyHost().id, s.anyHost().id}
	if l.from == l.to {
		return
	}
	s.fault(what)
	links[l] = s.now.Add(s.between(50*time.Millisecond, maximum))
	s.trace.add(s.now, "%s %s->%s until %s", what, l.from, l.to, at(links[l]))
}

// isolate cuts all links of a member: those to it, those from it, or both. Some of its peers get a
// PeerLost.
func (in injector) isolate(h *host) {
	s := in.s
	s.fault("isolation")
	until := s.now.Add(s.between(50*time.Millisecond, 4*time.Second))
	in.cutOff(h, until, s.rand.IntN(3))
	if s.chance(0.5) {
		in.missed(h, until)
	}
}

func (in injector) cutOff(h *host, until protocol.Time, way int) {
	s := in.s
	s.trace.add(s.now, "%s is isolated until %s, way %d", h.id, at(until), way)
	for _, o := range s.hosts {
		if o == h {
			continue
		}
		if way != 1 {
			s.net.cut[link{o.id, h.id}] = until
		}
		if way != 0 {
			s.net.cut[link{h.id, o.id}] = until
		}
		if s.chance(0.3) {
			o.later(s.between(0, 500*time.Millisecond), func() { o.step(&core.PeerLost{Member: h.id}) })
		}
		if s.chance(0.3) {
			o.later(s.between(0, 500*time.Millisecond), func() { o.step(&core.AnswersLost{Member: h.id}) })
		}
	}
}

// missed marks an unresponsive member down after a short delay, and marks it up again shortly
// after until.
func (in injector) missed(h *host, until protocol.Time) {
	s := in.s
	s.after(s.between(0, time.Second), func() { s.log.mark(h, true) })
	s.after(timeLeft(s.now, until)+s.between(0, time.Second), func() { s.log.mark(h, false) })
}

// isolateLeaseHolder partitions a member that serves local reads from its peers and from Raft, for longer than
// its read leases last. The member is marked down meanwhile.
func (in injector) isolateLeaseHolder() {
	s := in.s
	h := s.anyHost()
	v := s.log.newest()
	someDown := slices.ContainsFunc(v.Members, func(m protocol.MemberInfo) bool { return m.Down })
	if !h.up() || len(h.localKeys) == 0 || v.Stage != protocol.Stable || someDown {
		return
	}
	s.fault("exile")
	until := s.now.Add(s.between(core.LocalFor+time.Second, 3*core.LocalFor))
	h.blind = until
	h.deaf = until
	h.exile = until
	in.cutOff(h, until, 2)
	in.missed(h, until)
}

// pause suspends a process for a while, like SIGSTOP. When it resumes, it gets all ticks and
// messages of that period at once.
func (in injector) pause(h *host) {
	s := in.s
	if !h.up() || s.now < h.awake {
		return
	}
	in.pauseFor(h, s.between(50*time.Millisecond, 4*time.Second))
	if s.chance(0.5) {
		in.missed(h, h.awake)
	}
}

// pauseFor suspends a process for d, unless it is down or suspended already.
func (in injector) pauseFor(h *host, d time.Duration) {
	s := in.s
	if !h.up() || s.now < h.awake {
		return
	}
	s.fault("pause")
	h.awake = s.now.Add(d)
	s.trace.add(s.now, "%s pauses until %s", h.id, at(h.awake))
}

// crash crashes a member and restarts it later. The member may lose its data only if the protocol
// tolerates that for all keys. Loss runs ignore this limit.
func (in injector) crash(h *host) {
	s := in.s
	if !h.up() {
		return
	}
	wipe := !s.o.Cluster.Durable || s.chance(s.o.Faults.Wipes)
	if wipe && !s.o.Faults.Loss && !s.log.tolerates(h) {
		return
	}
	if s.chance(s.o.Faults.Farewells) {
		in.stopGracefully(h, wipe)
		return
	}
	in.crashFor(h, wipe, in.backAfter)
}

// stopGracefully stops a member gracefully, so that it can hand its keys over first. The Stopped phase
// may reach the Raft log late or never.
func (in injector) stopGracefully(h *host, wipe bool) {
	s := in.s
	s.reach("farewell")
	s.log.phase(h, membership.Stopping)
	h.later(s.between(0, 500*time.Millisecond), func() {
		if s.chance(0.7) {
			s.log.phase(h, membership.Stopped)
		}
		if h.member.Supports != older.supports {
			h.step(&core.Stop{})
		}
		h.later(s.between(0, 30*time.Millisecond), func() {
			in.crashFor(h, wipe && !s.calm && (s.o.Faults.Loss || s.log.tolerates(h)), in.backAfter)
		})
	})
}

// backAfter returns a random downtime for a crashed member.
func (in injector) backAfter() time.Duration {
	s := in.s
	if s.chance(0.3) {
		return s.between(time.Millisecond, 150*time.Millisecond)
	}
	return s.between(10*time.Millisecond, 4*time.Second)
}

// crashFor crashes a member and restarts it after the time that back returns. With wipe, its disk
// is lost. Meanwhile, peers may notice the crash, and the member may be marked down.
func (in injector) crashFor(h *host, wipe bool, back func() time.Duration) {
	s := in.s
	s.fault("crash")
	if wipe {
		s.fault("wipe")
	}
	known := s.log.knows(h)
	h.crash(wipe)
	if !wipe {
		in.damageStore(h, known)
	}
	s.after(s.between(0, 500*time.Millisecond), func() {
		if !h.up() {
			s.log.mark(h, true)
		}
	})
	for _, o := range s.hosts {
		if o != h && s.chance(0.7) {
			o.later(s.between(0, 200*time.Millisecond), func() {
				if !h.up() {
					o.step(&core.PeerLost{Member: h.id})
				}
			})
		}
	}
	s.after(back(), h.start)
}

// damageStore may corrupt the disk of a crashed member, or restore it from an old backup, if the
// protocol tolerates the loss. known reports whether the Raft log had recorded the crashed
// process. A backup is restored only in that case, because the rollback could not be detected
// otherwise.
func (in injector) damageStore(h *host, known bool) {
	s := in.s
	flip, older := s.chance(s.o.Disk.Flips), known && len(h.older) > 0 && s.chance(s.o.Disk.Older)
	switch {
	case !flip && !older || !s.o.Faults.Loss && !s.log.tolerates(h):
	case flip:
		h.flip()
	default:
		h.putBack()
	}
}

// injectAfterMessage may inject a fault right after replica h has sent a successful Promise or Accepted to an
// owner, when these two may be the only members that know of the operation. The owner is cut off
// from all other members for a while. Meanwhile the replica loses its data, the owner crashes, or
// the owner is marked down.
func (in injector) injectAfterMessage(h *host, m protocol.Message) {
	s := in.s
	code := protocol.CodeRefused
	switch b := m.Body.(type) {
	case *protocol.Promise:
		code = b.Code
	case *protocol.Accepted:
		code = b.Code
	}
	owner := s.host(m.To)
	if code != protocol.CodeOK || s.calm || owner == h || !owner.up() || !s.chance(s.o.Faults.Ambush) {
		return
	}
	s.fault("ambush")
	until := s.now.Add(s.between(200*time.Millisecond, 2*time.Second))
	kind := s.rand.IntN(4)
	s.trace.add(s.now, "ambush %d: %s reaches only %s until %s", kind, owner.id, h.id, at(until))
	for _, o := range s.hosts {
		if o != h && o != owner {
			s.net.cut[link{owner.id, o.id}] = until
		}
	}
	soon := func() time.Duration { return s.between(time.Millisecond, 50*time.Millisecond) }
	wipe := func() {
		if !s.calm && h.up() && s.log.tolerates(h) {
			in.crashFor(h, true, soon)
		}
	}
	switch kind {
	// The replica loses its data, but its reply still counts. After its restart, it must refill
	// from members other than the owner.
	case 0:
		s.after(0, func() {
			s.net.cut[link{owner.id, h.id}] = until
			wipe()
		})
	case 1:
		losesData := !s.o.Cluster.Durable || s.chance(s.o.Faults.Wipes)
		owner.later(soon(), func() {
			if !s.calm && (!losesData || s.log.tolerates(owner)) {
				in.crashFor(owner, losesData, soon)
			}
		})
	// Another member takes over the key. Either the owner learns of that, or it does not and a
	// replica that knew loses its data.
	default:
		s.log.mark(owner, true)
		s.after(timeLeft(s.now, until), func() { s.log.mark(owner, false) })
		if s.chance(0.5) {
			s.net.cut[link{owner.id, h.id}] = until
		}
		if kind == 3 {
			for _, o := range s.hosts {
				s.net.cut[link{o.id, owner.id}], s.net.cut[link{owner.id, o.id}] = until, until
			}
			owner.blind = max(owner.blind, until)
			s.after(max(0, timeLeft(s.now, until)-soon()), wipe)
		}
	}
}

// crashAfterReply may crash a member within 2 ms after it has sent a reply on which the receiver relies.
func (in injector) crashAfterReply(h *host, b protocol.Body) {
	s := in.s
	switch b.(type) {
	case *protocol.Promise, *protocol.Accepted, *protocol.Confirmed, *protocol.Offered,
		*protocol.RangesCopied, *protocol.RangesDiffed, *protocol.KeyPulled:
		if !s.calm && s.chance(s.o.Faults.Sharp) {
			s.fault("sharp")
			h.later(s.between(0, 2*time.Millisecond), func() { in.crash(h) })
		}
	}
}

// heal ends all faults and starts the second phase.
func (s *Sim) heal() {
	s.calm = true
	s.healed = s.now
	s.trace.add(s.now, "all faults end")
	s.net.heal()
	if s.o.Faults.Dead {
		s.inject.killPermanently()
	}
	s.resetReachability()
	for _, h := range s.hosts {
		h.missingType = "" // from now on, every binary has all actor types
		if s.o.Faults.Upgrades && h.up() && h != s.dead && h.member.Supports != upgrade.Supported() {
			h.crash(false)
			h.start()
		}
		if s.now < h.awake && len(h.late.queue) > 0 { // the late shard would wait for the planned end of the pause
			h.later(0, h.catchUp)
		}
		h.awake = min(h.awake, s.now)
		h.stalled = min(h.stalled, s.now)
		run := h.run
		s.after(0, func() { h.wake(run) })
	}
	s.settle()
}

// killPermanently kills one member permanently and destroys its disk, if there is one that all keys can
// spare.
func (in injector) killPermanently() {
	s := in.s
	first := s.rand.IntN(len(s.hosts))
	for i := range s.hosts {
		if h := s.hosts[(first+i)%len(s.hosts)]; s.dead == nil && h.inc != 0 && s.log.dispensable(h) {
			s.fault("dead")
			s.dead = h
			s.died = s.now
			s.trace.add(s.now, "%s is gone permanently", h.id)
			if h.up() {
				h.crash(true)
			}
			h.inc, h.disk = 0, newDisk(s.o.Cluster.Shards)
			s.log.mark(h, true)
		}
	}
}

// settleEvery is how often settle does the work of a healthy Raft leader in the second phase: it
// marks running members up, distributes the newest placement and drives the change.
const settleEvery = 200 * time.Millisecond

// lostAfter is the time after healing at which the simulated operator declares the data of a loss
// run lost.
const lostAfter = 15 * time.Second

func (s *Sim) settle() {
	for _, h := range s.hosts {
		if m, ok := s.log.p.Member(h.id); ok && m.Down && h.up() && m.Incarnation == h.inc {
			s.log.mark(h, false)
		}
		if v := s.log.newest(); h.up() && h.seen < v.Revision {
			s.log.tell(h, v)
		}
	}
	// A delayed proposal may have marked the dead member up again.
	if s.dead != nil && s.now > s.died.Add(noticed) {
		if m, ok := s.log.p.Member(s.dead.id); ok && !m.Down {
			s.log.mark(s.dead, true)
		}
	}
	if r := s.log.p.Running; r != nil && r.Paused {
		s.log.apply(membership.Command{Resume: &membership.ChangeRef{ID: r.ID}})
	}
	if s.o.Faults.Loss && s.now > s.healed.Add(lostAfter) {
		s.declareLost()
	}
	s.log.goOn()
	s.log.drive()
	s.after(settleEvery, s.settle)
}

// declareLost declares the data of all refilling members lost, as an operator would.
func (s *Sim) declareLost() {
	var bans []membership.Ban
	for _, m := range s.log.p.Members {
		if m.Refilling {
			bans = append(bans, membership.Ban{Member: m.ID, Incarnation: m.Incarnation})
		}
	}
	if n := len(s.log.p.Lost); len(bans) > 0 && n == 0 {
		s.fault("lost")
		s.log.apply(membership.Command{DeclareLost: &membership.DeclareLost{Bans: bans}})
	}
}
