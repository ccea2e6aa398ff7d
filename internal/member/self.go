// Package member makes this process a member of its cluster. It registers the member in the Raft
// log, applies new placements, runs the failure detector, and carries messages between the engines
// of the members. It also joins the ring and leaves the cluster on request, and
// stops the member after a fatal error.
//
// New opens the transport. The caller then opens the coordinator and the engine, which need the
// transport, and calls Start to connect all three. Until Start, the member answers no requests and
// drops messages.
package member

import (
	"context"
	"errors"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/transport"
)

// These errors say why a member cannot leave its cluster, or cannot remain part of it. Package
// chainmail exports and documents them.
var (
	ErrLastMember = errors.New("the last member cannot leave")
	ErrNoCluster  = errors.New("member is part of no cluster")
	ErrRemoved    = errors.New("member was removed from the cluster")
	ErrSuperseded = errors.New("this store is refused permanently, because it is a copy or an older state of the member's store, " +
		"or another process was running as this member: run the member with its newest store; if that is lost, " +
		"rename the old data directory or schema, keep it, and start the member again")
	ErrTypes = errors.New("the actor types differ from the cluster's")
)

// Self is this process as a member of its cluster. It consists of the embedded components below,
// each of which calls only those listed before it. It runs these goroutines:
//
//	goroutine                     started by  ended by
//	reachability.run              Start       the end of ctx
//	reachability.watchStore       Start       the end of ctx
//	timekeeper.run                Start       the end of ctx
//	timekeeper.sampleClocks       Start       the end of ctx
//	timekeeper.saveClock          Start       the end of ctx
//	lifecycle.run                 Start       a final verdict, or the end of ctx
//	pins.run                      Start       the end of ctx
//	trial.runTrial                Start       the end of ctx
//	supervisor.run                Start       a failure, or the end of ctx
//	follower.run                  Start       the end of ctx
//	follower.fetchOnDemand        Start       the end of ctx
//	follower.pruneRemovedMembers  Start       the end of ctx
//	a client's scan               startScan   its answer, or the end of ctx
//	checks.logReady               Start       the end of ctx
//	env.runBalancer               Start       the end of ctx
//	archive.run                   Start       the deletion of the archive, or the end of ctx
//
// Wait waits for all of them.
type Self struct {
	*clusterView  // this member's view of its cluster
	*reachability // runs the failure detector
	*timekeeper   // compares the wall clocks
	*sender       // sends messages of the engine
	*handler      // receives messages and requests
	*clients      // serves clients
	*trial        // tries this program on the stored states
	*lifecycle    // follows this member's record in the Raft log
	*supervisor   // watchdog: reports stalls, and stops this member after a fatal error
	*checks       // readiness checks
	*selfChanges  // JoinRing and Leave
	*archive      // deletes the copies from before a removal
	*follower     // passes new placements to all of these
}

// New creates a member and opens its transport. New fills in the address, logger, identity,
// resolver, handlers and heartbeat settings of tc; the caller provides the rest.
func New(c Config, tc transport.Config) (*Self, error) {
	k := newClusterView(&env{Config: c, Clock: newClock(c.OwnClock), opened: make(chan struct{}), done: make(chan struct{})})
	s := &Self{clusterView: k, reachability: newReachability(k), sender: &sender{clusterView: k}}
	s.timekeeper = &timekeeper{clusterView: k, reachability: s.reachability}
	s.trial = newTrial(k)
	s.lifecycle = newLifecycle(k, s.sender, s.reachability, s.trial)
	s.handler = &handler{s.sender}
	s.clients = &clients{clusterView: k, sender: s.sender}
	s.supervisor = &supervisor{clusterView: k, lifecycle: s.lifecycle, reachability: s.reachability, failed: make(chan struct{})}
	s.checks = &checks{clusterView: k, lifecycle: s.lifecycle, supervisor: s.supervisor, reachability: s.reachability}
	s.selfChanges = &selfChanges{clusterView: k, checks: s.checks}
	s.archive = &archive{clusterView: k, reachability: s.reachability}
	s.follower = &follower{clusterView: k, sender: s.sender, reachability: s.reachability}

	requestChanges.Handle(&k.mux, k.answerPoll)
	requestAttempt.Handle(&k.mux, k.answerAttempt)
	requestWitnesses.Handle(&k.mux, s.answerWitnesses)
	requestClock.Handle(&k.mux, s.timekeeper.answer)

	tc.Advertise = c.Address
	tc.Logger = c.Logger
	tc.Identity = k.Identity
	tc.Resolve = k.resolve
	tc.Handler = s.handler
	tc.Diverged = s.diverged
	tc.RaiseMinVersion = k.raiseMinVersion
	tc.HeartbeatHandler = s.reachability
	tc.Beat = s.every
	tc.Clients = s.newService
	tc.Watches = requestChanges.Kind
	t, err := transport.New(tc)
	if err != nil {
		return nil, err
	}
	s.Transport = t
	return s, nil
}

// Start connects the member to the other parts of the node and starts its goroutines. They stop
// when ctx ends.
func (s *Self) Start(ctx context.Context, p Parts) {
	s.Parts = p
	s.ctx = ctx
	close(s.opened)
	s.wg.Go(s.follower.run)
	s.wg.Go(s.fetchOnDemand)
	s.wg.Go(s.runTrial)
	s.wg.Go(s.lifecycle.run)
	s.wg.Go(s.pins.run)
	s.wg.Go(s.supervisor.run)
	s.wg.Go(s.pruneRemovedMembers)
	s.wg.Go(s.reachability.run)
	s.wg.Go(s.reachability.watchStore)
	s.wg.Go(s.timekeeper.run)
	s.wg.Go(s.sampleClocks)
	s.wg.Go(s.saveClock)
	s.wg.Go(s.logReady)
	s.wg.Go(s.archive.run)
	s.wg.Go(s.runBalancer)
}

// Of returns the member behind a *chainmail.Node.
func Of(node calls.Holder) *Self { return calls.Of(node).(*Self) }

// Do makes a call to an actor from this member, and returns its result.
func (s *Self) Do(ctx context.Context, c calls.Call) (protocol.Result, error) {
	return s.Caller.Do(ctx, c)
}

// Inspect implements coordinator.Inspector.
func (s *Self) Inspect(ctx context.Context, p *membership.Placement) coordinator.Inventory {
	select {
	case <-s.opened: // the coordinator may become the leader before Start
		return s.Reporter.Inspect(ctx, p)
	case <-ctx.Done():
		return coordinator.Inventory{}
	}
}

// Now returns this member's monotonic time, which the engine and the deadlines of messages use.
func (s *Self) Now() protocol.Time { return s.Engine.Now() }

// Wait waits for all goroutines of the member to exit. The engine, the coordinator and the
// transport must be closed first, or be closing.
func (s *Self) Wait() { s.wg.Wait() }

// Wall returns the cluster time, as Unix time in nanoseconds. See Clock.ComparedWall.
func (s *Self) Wall() uint64 { return s.Clock.ComparedWall() }
