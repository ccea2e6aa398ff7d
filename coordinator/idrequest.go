package coordinator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
)

// idRequest asks the leader whether a starting process may use a member ID, so that no two
// processes run as the same member.
type idRequest struct {
	ID      string             `json:"id"`
	Address string             `json:"address"`
	Process string             `json:"process"`
	Empty   bool               `json:"empty,omitempty"` // the process does not have the member's Raft state
	Store   membership.Process `json:"store"`
	// Recovered is the placement version of the last recovery that the process knows of, or 0.
	Recovered uint64 `json:"recovered,omitempty"`
	// Program and Supports are those of membership.Member.
	Program  string         `json:"program"`
	Supports admin.Versions `json:"supports"`
}

// Subject implements peer.Subject.
func (q idRequest) Subject() string { return q.ID }

func (c *Coordinator) newIDRequest() idRequest {
	return idRequest{ID: c.cfg.Self.ID, Address: c.cfg.Self.Address, Process: c.process, Store: *c.self.Load(),
		Empty: !c.gate.isOpen(), Recovered: c.Placement().Recovered.Began(),
		Program: c.cfg.Self.Program, Supports: c.cfg.Self.Supports}
}

// requestID asks the leader whether this process may run under its member ID. It returns ErrTaken if
// another process already does. It does not wait for an election, so that the caller can ask for
// its verdict before this member votes.
func (c *Coordinator) requestID(ctx context.Context) error {
	_, err := RequestID.Call(ctx, c.leaderRequestOnce, c.newIDRequest())
	return err
}

// checkAdvertisedAddress returns ErrNotFound unless a new member answers at the address that it
// advertises. Without this check, a process could claim the address of another one that is about to
// join, and lock it out. Servers of the Raft group are exempt, because they may change their
// address while the leader cannot connect to them.
func (c *requestHandler) checkAdvertisedAddress(ctx context.Context, id, addr string) error {
	if _, known := c.server(id); known {
		return nil
	}
	// Use at most half of the caller's remaining time, so that the error still reaches it.
	timeout := joinTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()
	if _, err := RequestStatus.Call(ctx, c.cfg.Requests.At(addr, id), peer.None{}); err != nil {
		return fmt.Errorf("member %s, address %s: %v; "+
			`check the member's "advertise" setting, and that the leader can connect to it: %w`,
			id, addr, err, ErrNotFound)
	}
	return nil
}

// defaultIDReservation is how long a process without Raft state must wait before it can take over
// the ID of an unreachable member, if automatic removal is disabled.
const defaultIDReservation = 150 * time.Second

// checkClusterVersion returns ErrClusterVersion if the requester's binary does not support the
// cluster version, and so could not read the Raft log.
func (c *requestHandler) checkClusterVersion(q idRequest) error {
	m := membership.Member{ID: q.ID, Program: q.Program, Supports: q.Supports}
	if r := c.Placement().Unsupported(m); r.Code != membership.CodeOK {
		return fmt.Errorf("%w: %s", ErrClusterVersion, r.Text)
	}
	return nil
}

// checkDuplicateProcess returns ErrTaken if another process is running, or may be running, under
// the requester's member ID. Without this check, a process started with a copied configuration
// would take over the vote, the address and the ring position of a running member.
//
// The leader probes every address that the cluster knows for the member. The ID is free if nothing
// listens there, or if the process there is a different member or belongs to another cluster. If
// there is no response at all, the member's machine may be dead or only partitioned. A requester
// that has the member's Raft state then gets the ID as soon as no member can reach the old
// process. Any other requester has to wait longer; see idReservation.
func (c *requestHandler) checkDuplicateProcess(ctx context.Context, q idRequest) error {
	if q.Process == c.process { // the leader asks for its own ID
		return nil
	}
	if q.ID == c.cfg.Self.ID { // another process wants the leader's ID
		return takenError(q.ID, c.cfg.Self.Address)
	}
	known := map[string]bool{}
	m, listed := c.Placement().Member(q.ID)
	if listed {
		known[m.Address] = true
	}
	if s, ok := c.server(q.ID); ok {
		known[string(s.Address)] = true
	}
	delete(known, c.cfg.Self.Address) // this member has taken over that address
	reservation := c.idReservation(q)
	mayRun := listed && m.Phase != membership.Stopped && !c.health.down(q.ID, reservation)
	for addr := range known {
		s, err := c.statusWithTimeout(ctx, addr)
		isDuplicate := err == nil && s.Member == q.ID && s.Process != q.Process && c.isOwn(s)
		isSilent := err != nil && !nobodyListens(err) && !errors.Is(err, ErrWrongCluster)
		switch {
		case isDuplicate:
			return takenError(q.ID, addr)
		case isSilent && mayRun && addr != q.Address: // at its own address, the requester listens now
			return fmt.Errorf("member %s was last seen at %s and may only be cut off, so its id is reserved for %s; "+
				"if its machine is gone, remove the member with a change: %w",
				q.ID, addr, reservation, ErrTaken)
		}
	}
	return nil
}

// idReservation returns how long the ID of an unreachable member is withheld from the requester.
// The reservation ends before the member is removed automatically, so that a new machine can take
// over a dead one's position on the ring.
func (c *requestHandler) idReservation(q idRequest) time.Duration {
	switch {
	case !q.Empty: // it has the member's Raft state, so it is most likely that member
		return 0
	case c.cfg.RemoveDownAfter > 0:
		return c.cfg.RemoveDownAfter / 2
	}
	return defaultIDReservation
}

// nobodyListens reports whether err proves that no process listens at an address: the connection
// was refused, or the host name does not exist.
func nobodyListens(err error) bool {
	var name *net.DNSError
	return errors.Is(err, syscall.ECONNREFUSED) || errors.As(err, &name) && name.IsNotFound
}

func takenError(id, addr string) error {
	return fmt.Errorf("member %s already runs at %s; "+
		`give this process its own "node_id" and "data_dir": %w`, id, addr, ErrTaken)
}
