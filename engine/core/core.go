package core

import (
	"cmp"

	"chainmail/engine/protocol"
	"chainmail/internal/budget"
)

// Core is the protocol state machine of one member, for one shard of the keys. Only one goroutine
// may step it at a time. It dispatches each input to the role (a field of Core) that is
// responsible for it. A role calls only the roles listed before it.
type Core struct {
	env         *env
	cluster     *cluster
	copies      *copies
	parked      *parked
	receiver    *receiver
	source      *source
	handover    *handover
	callers     *callers
	owner       *owner
	replica     *replica
	router      *router
	expiry      *expiry
	sweep       *sweep
	tombstoneGC *tombstoneGC
	scrub       *scrub

	workedAt protocol.Time // see IsIdle
}

// NewShards returns the Cores of a member, one for each shard of the keys. They read their copies
// from storage. The argument saved is what the store held at startup. The Cores do not serve other
// members until a placement lists this process, that is, cfg.Incarnation and cfg.Start.
func NewShards(cfg Config, shards int, now protocol.Time, storage protocol.Storage, saved protocol.Saved) []*Core {
	cfg.Limits = cfg.Limits.WithDefaults()
	cfg.Sizes = cfg.Sizes.withDefaults().divide(shards)
	cfg.PurgeAfter = cmp.Or(cfg.PurgeAfter, purgeAfter)
	cfg.SweepEvery = cmp.Or(cfg.SweepEvery, sweepEvery)
	cores := make([]*Core, shards)
	common := newTotal(cmp.Or(cfg.Budget, new(budget.Budget)))
	for i := range cores {
		e := newEnv(cfg, now, portion{shard: i, shards: shards, total: common})
		cores[i] = newCore(e, newCopies(e, storage, saved.Uptime))
		// Pending repairs were only in memory, so other replicas may lack any stored copy.
		cores[i].handover.resumed = saved.HasCopies
		if saved.Placement != nil {
			// Fences must not go back with a restart, even if the local Raft log is behind.
			cores[i].adopt(saved.Placement)
			e.keepPersists()
		}
	}
	return cores
}

// newCore creates the Core of one shard, and wires its components (roles) to each other.
func newCore(e *env, store *copies) *Core {
	view := newCluster(e)
	c := &Core{env: e, cluster: view, copies: store, workedAt: e.now}
	c.parked = &parked{env: e, cluster: view}
	c.handover = newHandover(e, view, store)
	c.receiver = newReceiver(e, view, store, c.handover)
	c.source = &source{env: e, cluster: view, copies: store, receiver: c.receiver, credit: credit{env: e, limiter: &e.total.sent}}
	c.callers = newCallers(e, view)
	c.owner = newOwner(e, view, store, c.callers, c.handover)
	pins := &pinGate{env: e, cluster: view, copies: store, usedAt: map[string]protocol.Time{}}
	c.replica = &replica{env: e, cluster: view, copies: store, receiver: c.receiver, owner: c.owner, pins: pins}
	c.router = &router{env: e, cluster: view, callers: c.callers, owner: c.owner, relays: newRelays(e)}
	c.expiry = &expiry{env: e, cluster: view, copies: store, owner: c.owner, byOp: map[uint64]*deletion{}}
	c.sweep = &sweep{
		env: e, cluster: view, copies: store,
		receiver: c.receiver, handover: c.handover, owner: c.owner, replica: c.replica, expiry: c.expiry,
		comparison: rangeComparison{env: e, cluster: view, copies: store, receiver: c.receiver, handover: c.handover},
		asked:      askedPages{env: e, cluster: view},
	}
	c.tombstoneGC = &tombstoneGC{env: e, cluster: view, copies: store, replica: c.replica, handover: c.handover}
	c.scrub = newScrub(e, store)
	return c
}

// Placement returns the placement that the Core uses, nil before the first one.
func (c *Core) Placement() *protocol.Placement {
	if c.cluster.placement == nil {
		return nil
	}
	return c.cluster.placement.Placement
}

// Cost returns how much the Core has read and written so far, in units of one entry of a scan. The
// caller charges transfers by it.
func (c *Core) Cost() int { return c.env.cost }

// Step processes one input at time now. It appends the resulting effects to out and returns the
// extended slice.
func (c *Core) Step(now protocol.Time, in Input, out []Effect) []Effect {
	if c.env.fatal != nil {
		// A member that cannot trust its copies must not answer anybody.
		return c.stop(out)
	}
	if c.IsIdle() {
		// No tick was due, so the pause is no sign of an overloaded machine.
		c.env.tickedAt = now
	}
	c.env.now = max(c.env.now, now)
	c.copies.noteWritten()
	cost := c.env.cost
	c.env.given = len(out)
	c.env.saves = nil
	if len(c.env.out) > 0 { // see keepPersists
		out = append(out, c.env.out...)
	}
	c.env.out = out
	switch in := in.(type) {
	case *Recv:
		c.receiveInOrder(&in.Msg)
	case *Group:
		for i := range in.Msgs {
			// The other shards get the same Group, and handle their own messages.
			if int(in.Msgs[i].Shard) == c.env.shard {
				c.receiveInOrder(&in.Msgs[i])
			}
		}
	case *Call:
		c.router.call(in)
	case *Abandon:
		c.router.abandon(in.ID)
	case *protocol.Executed:
		c.owner.executed(in)
	case *Loaded:
		c.loaded(in)
	case *Resume:
		c.env.isResuming = false
		c.copies.splitParts()
		c.receiver.tick()
		c.source.answerWaiting()
		if c.cluster.registered() {
			c.sweep.compare()
		}
	case *Spooled:
		c.copies.spool.written(in)
		c.receiver.tick()
	case *Ingested:
		c.ingested()
	case *PlacementChanged:
		c.adopt(in.Placement)
	case *PeerLost:
		c.router.peerLost(in.Member)
	case *AnswersLost:
		c.router.answersLost(in.Member)
	case *ReachChanged:
		c.learnReach(in.Reach)
	case *SaveMemory:
		c.receiver.saving = in.On
	case *Throttle:
		c.receiver.throttled = in.On
	case *SetLimits:
		c.env.cfg.Limits = in.Limits.WithDefaults()
	case *Stop:
		c.copies.held.isStopped = true
		c.copies.removeCeiling()
	}
	c.receiveOwn()
	// Every Step does a bounded part of the deferred work, so that it need not wait for a tick.
	if c.env.timers.due(c.env.now) {
		c.fireTimers()
	}
	if c.parked.ready.len() > 0 {
		c.receiveParked()
	}
	if tick, ok := in.(*Tick); ok {
		c.tick(tick)
	}
	c.router.followRedirects()
	c.shrinkCache(evictionsPerStep)
	c.receiveOwn()
	c.noteWork(in, cost)
	out = c.env.out
	c.env.out = nil
	if c.env.fatal != nil {
		// Discard the effects of this Step: they may rest on a corrupt page or a failed read.
		return c.stop(out[:c.env.given])
	}
	return out
}

func (c *Core) tick(in *Tick) {
	c.env.wallOffset = protocol.Time(in.Wall) - c.env.now
	if c.env.tickedAt != 0 {
		c.env.tickGap = c.env.now - c.env.tickedAt
	}
	c.env.tickedAt = c.env.now
	c.copies.expireHeldPromises()
	c.owner.tick()
	c.router.reviewSome()
	if !in.Busy {
		c.copies.buildSums(c.cluster)
		c.copies.splitParts()
		c.receiver.tick()
		c.source.answerWaiting()
	}
	// A placement that does not list this process is no basis for offering or dropping copies.
	if c.cluster.registered() {
		c.sweep.tickActivations()
		if !in.Busy {
			c.sweep.tickCopies()
			c.tombstoneGC.tick()
		}
	}
	c.scrub.tick()
	c.copies.cache.evictTransient()
	c.shrinkCache(c.env.memberWalkBudget())
}

// stop appends to out the effect that reports the Core's fatal error, a corrupt page or a failed
// read, unless an earlier Step has returned it.
func (c *Core) stop(out []Effect) []Effect {
	if c.env.stopped {
		return out
	}
	c.env.stopped = true
	return append(out, c.env.fatal)
}

// Failed reports whether the Core has found a corrupt page or could not read its Storage. The results
// of queries are invalid from then on, including that of the query that has found the failure. Step
// returns the reason as an effect.
func (c *Core) Failed() bool { return c.env.fatal != nil }

// receiveOwn processes the messages that this member has sent to itself, including any that are
// queued while it does so. Then it sends the pending rounds to the other replicas.
func (c *Core) receiveOwn() {
	if len(c.cluster.own)+len(c.owner.proposer.unsent) == 0 {
		return
	}
	for i := 0; i < len(c.cluster.own); i++ {
		c.receive(&c.cluster.own[i])
	}
	clear(c.cluster.own)
	c.cluster.own = c.cluster.own[:0]
	c.owner.proposer.sendRounds()
}

// learnReach applies new information about which members can reach each other. Keys may get other
// owners as a result.
func (c *Core) learnReach(r Reach) {
	c.handover.noteFreedDisks(r.Full)
	changed := c.cluster.setReach(r)
	if !changed || c.cluster.placement == nil {
		return
	}
	c.owner.readLeases.revokeAll()
	c.owner.review()
	c.router.review()
	c.sweep.restartPasses()
}

// adopt makes p the current placement if it is newer, and adapts the Core's transfers,
// activations, pending calls and sweep to it.
func (c *Core) adopt(p *protocol.Placement) {
	old := c.cluster.placement
	if !c.cluster.enter(p) {
		return
	}
	if old == nil {
		clear(c.copies.lowest[:]) // a founder has filled its store since the last scans
	}
	// Receivers may pull from now on, and must get all earlier promises.
	c.copies.storeAllHeldPromises()
	c.copies.moveCeilingTo(p.Version)
	if !c.copies.sums.fits(c.cluster.placement) {
		if last := c.copies.sums.placement; last != nil && last.SumKey != p.SumKey {
			c.copies.cache.discardHashes() // this happens only when the cluster is formed
		}
		c.copies.spool.seal() // it reserves tokens by the old replica counts, so it would not protect further copies
		c.copies.sums = newSums(c.cluster.placement, c.env.cfg.Sizes.BucketBits)
		c.copies.buildSums(c.cluster) // one call finishes an empty store, before it pulls anything
	}
	// Members that were down may have missed commits, and need repairs.
	needsRepair := old != nil && c.handover.noteOutages(old.Placement, p)
	// Promises may have vanished with a declared loss, so refuse all epochs from before it.
	c.copies.assumeFloor(protocol.Epoch{Version: p.Lost})
	c.receiver.review(old)
	if old == nil || !c.cluster.placement.sameOwners(old) {
		// Another owner may have committed writes that a local read would miss.
		c.owner.readLeases.revokeAll()
	}
	if old == nil || !c.cluster.placement.sameQuorums(old) {
		// Activations may have to end, or to repeat their requests with the new replica sets.
		c.owner.review()
	}
	c.owner.admission.dropFormerMembers(p)
	c.router.review()
	c.sweep.review(old, needsRepair)
	c.parked.release()
}
