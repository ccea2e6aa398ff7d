// Package member makes this process a member of its cluster. It registers the member in the log,
// follows the log, finds out which other members can be reached, and carries messages between their
// engines. It also brings the member back after a restart, takes it out of the cluster, and stops
// it if it must not continue.
//
// New opens the transport. The log and the engine need the transport, so they are opened next.
// Start then connects all three. Until Start, the member answers no requests and drops messages.
package member

import (
	"context"
	"errors"

	"chainmail/transport"
)

// Errors of a member. Package chainmail exports them, and describes there what they mean.
var (
	ErrLastMember = errors.New("the last member cannot leave")
	ErrNoCluster  = errors.New("member is part of no cluster")
	ErrPinned     = errors.New("member holds pinned keys")
	ErrRemoved    = errors.New("member was removed from the cluster")
	ErrSuperseded = errors.New("another process has this member's store or a copy of it, or an older state of it was put back: stop that one, and run the member with its newest store; if that is lost, rename the old data directory or schema, keep it, and start the member again")
	ErrTypes      = errors.New("the actor types differ from the cluster's")
)

// Self is this process as a member of its cluster. Each role below calls only the roles before it.
//
//	goroutine             started by  ended by
//	reach.run             Start       the end of ctx
//	unproven.prove        take        no newer placement, or the end of ctx
//	registrar.register    Start       the end of ctx
//	registrar.serve       Start       serving, or the end of ctx
//	registrar.countPins   Start       the end of ctx
//	guard.run             Start       a failure, or the end of ctx
//	entrance.reenter      Start       being on the ring, or the end of ctx
//	leaver.depart         follower    having left, or the end of ctx
//	follower.run          Start       the end of ctx
//	follower.pruneRemovedMembers   Start       the end of ctx
//	checks.logReady       Start       the end of ctx
//
// Wait waits for all of them.
type Self struct {
	*known     // what this member knows about its cluster
	*reach     // finds out which members can reach each other
	*carrier   // sends messages of the engine
	*handler   // receives messages and requests
	*clients   // answers programs that are not members
	*registrar // tells the log about this member
	*guard     // stops this member if it must not continue
	*checks    // whether this member is ready to serve
	*entrance  // puts this member on the ring
	*leaver    // takes this member out of the cluster
	*follower  // passes new placements to all of these
}

// New opens the transport of a member. tc has only the settings of the transport that the member
// does not provide itself.
func New(c Config, tc transport.Config) (*Self, error) {
	k := newKnown(&env{Config: c, opened: make(chan struct{})})
	s := &Self{known: k, reach: newReach(k), carrier: &carrier{known: k}, registrar: newRegistrar(k)}
	s.handler = &handler{carrier: s.carrier, unproven: &unproven{carrier: s.carrier}}
	s.clients = &clients{known: k, carrier: s.carrier}
	s.guard = &guard{known: k, registrar: s.registrar, reach: s.reach, failed: make(chan struct{})}
	s.checks = &checks{known: k, registrar: s.registrar, guard: s.guard, reach: s.reach}
	s.entrance = &entrance{known: k, registrar: s.registrar, checks: s.checks}
	s.leaver = &leaver{known: k, registrar: s.registrar, carrier: s.carrier, entrance: s.entrance, leaves: make(chan struct{}, 1)}
	s.follower = &follower{known: k, registrar: s.registrar, carrier: s.carrier, reach: s.reach, entrance: s.entrance, leaver: s.leaver}

	tc.Advertise, tc.Logger, tc.Identity, tc.Resolve = c.Address, c.Logger, k.Identity, k.resolve
	tc.Handler, tc.Diverged, tc.HeartbeatHandler, tc.Beat, tc.Clients = s.handler, s.diverged, s.reach, s.every, s.welcome
	t, err := transport.New(tc)
	if err != nil {
		return nil, err
	}
	s.Transport = t
	return s, nil
}

// Start begins to take part in the cluster. The member stops when ctx ends.
func (s *Self) Start(ctx context.Context, p Parts) {
	s.Parts, s.ctx = p, ctx
	s.entering, s.entrance.stop = context.WithCancel(ctx)
	close(s.opened)
	s.wg.Go(s.follower.run)
	s.wg.Go(s.register)
	s.wg.Go(s.serve)
	if s.placedAs() != 0 {
		s.wg.Go(s.reenter)
	}
	s.wg.Go(s.countPins)
	s.wg.Go(s.guard.run)
	s.wg.Go(s.pruneRemovedMembers)
	s.wg.Go(s.reach.run)
	s.wg.Go(s.logReady)
}

// Wait waits until everything that Start began has ended. The engine, the log and the transport
// must be closed first, or be closing.
func (s *Self) Wait() { s.wg.Wait() }
