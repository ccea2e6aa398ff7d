package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

// claimRequest asks whether a process may take part as a member.
type claimRequest struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	Process string `json:"process"`
	Empty   bool   `json:"empty,omitempty"`   // the process does not have the member's Raft state
	Version uint64 `json:"version,omitempty"` // of the newest placement that its copies have seen; only for KindListed
	// Recovered is the version at which its log was formed again last.
	Recovered uint64 `json:"recovered,omitempty"`
	// Program and Supports are those of membership.Member.
	Program  string           `json:"program"`
	Supports upgrade.Versions `json:"supports"`
}

// Listed is how a placement lists a member.
type Listed struct {
	Revision    uint64 `json:"revision"`
	Incarnation uint64 `json:"incarnation"` // 0: the member is not listed
	Leads       bool   `json:"leads"`       // the answering member leads the log, so its placement is the newest
}

// listing returns how this member's placement lists a member. A member that a change has removed
// will soon be forgotten. So it counts as not listed, unless it has the only copies of some keys. Nor
// does a member count that has seen more of the old log than the new one knows.
func (c *answerer) listing(q claimRequest) Listed {
	// A new leader has the newest placement only after it has applied an entry of its own term.
	leads := c.IsLeader() && c.fsm.term.Load() == c.raft.CurrentTerm()
	p := c.Placement()
	m, _ := p.Member(q.ID)
	if m.State == membership.Standby && m.Removed && !p.Keeps(q.ID) || p.Recovered.IsInLostLog(q.Version) {
		m.Incarnation = 0
	}
	return Listed{p.Revision, m.Incarnation, leads}
}

// ListedRequest returns the request that asks a member how its placement lists another one, whose copies
// have seen the placement of a version. The answer is a Listed.
func ListedRequest(id string, version uint64) (kind uint8, payload []byte) {
	b, err := json.Marshal(claimRequest{ID: id, Version: version})
	if err != nil {
		panic("coordinator: " + err.Error()) // two strings
	}
	return KindListed, b
}

func (c *Coordinator) claimed() claimRequest {
	return claimRequest{ID: c.cfg.Self.ID, Address: c.cfg.Self.Address, Process: c.process, Empty: !c.gate.isOpen(), Recovered: c.Placement().Recovered.Began(),
		Program: c.cfg.Self.Program, Supports: c.cfg.Self.Supports}
}

// claim asks the leader whether this process may take part under its id. It returns ErrTaken if
// another process already does.
func (c *Coordinator) claim(ctx context.Context) error {
	b, err := json.Marshal(c.claimed())
	if err != nil {
		return err
	}
	_, err = c.leaderRequest(ctx, KindClaim, b)
	return err
}

// findAt returns an error unless a new member answers at the address that it names. Without this
// check, a process could take the address of another one that is about to join, and keep it out.
// A member that is part of the Raft group may move while the leader cannot connect to it.
func (c *answerer) findAt(ctx context.Context, id, addr string) error {
	if _, known := c.server(id); known {
		return nil
	}
	// Use half of the time that the asking member waits, so that a refusal still reaches it.
	timeout := joinLimit
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()
	if _, err := c.cfg.Requests.RequestAt(ctx, addr, id, KindStatus, nil); err != nil {
		return fmt.Errorf("member %s, address %s: %v; check the member's setting advertise, and that the leader can connect to it: %w", id, addr, err, ErrNotFound)
	}
	return nil
}

// keepDefault is how long the id of a silent member is reserved for it if dead members are never
// removed.
const keepDefault = 150 * time.Second

// refuseProgram returns ErrClusterVersion if the program of the asking process does not support the
// cluster's version. It could not read the log.
func (c *answerer) refuseProgram(q claimRequest) error {
	if r := c.Placement().Unsupported(membership.Member{ID: q.ID, Program: q.Program, Supports: q.Supports}); r.Code != membership.CodeOK {
		return fmt.Errorf("%w: %s", ErrClusterVersion, r.Text)
	}
	return nil
}

// refuseTwin returns ErrTaken if the asking process must not take part under its id, because the
// member runs or may run. Without this check, a stray process with a copied configuration would
// take the vote, the address and the place of a running member.
//
// The leader asks at each address that the cluster knows for the member. The id is free if nobody
// listens there, or if the process there is another member or not part of this cluster. If there is
// no answer at all, the member may have died with its machine, or may only be cut off. A process
// that has the member's Raft state then gets the id as soon as no member reaches the old process.
// Any other process has to wait longer.
func (c *answerer) refuseTwin(ctx context.Context, q claimRequest) error {
	if q.Process == c.process {
		return nil
	}
	if q.ID == c.cfg.Self.ID {
		return taken(q.ID, c.cfg.Self.Address)
	}
	known := map[string]bool{}
	m, listed := c.Placement().Member(q.ID)
	if listed {
		known[m.Address] = true
	}
	if s, ok := c.server(q.ID); ok {
		known[string(s.Address)] = true
	}
	delete(known, c.cfg.Self.Address) // the member was there before this one
	mayRun := listed && m.Phase != membership.Stopped && !c.health.down(q.ID, c.keepID(q.Empty))
	for addr := range known {
		s, err := c.statusSoon(ctx, addr)
		switch {
		case err == nil && s.Member == q.ID && s.Process != q.Process && c.isOwn(s):
			return taken(q.ID, addr)
		case err != nil && mayRun && addr != q.Address && !nobodyListens(err) && !errors.Is(err, ErrWrongCluster):
			return fmt.Errorf("member %s was last seen at %s and may only be cut off, so its id is reserved for %s; if its machine is gone, remove the member with a change: %w",
				q.ID, addr, c.keepID(q.Empty), ErrTaken)
		}
	}
	return nil
}

// keepID returns how long the id of a member that nobody reaches is reserved for it. This time ends
// before the member is removed, so that a new machine can take the place of a dead one on the ring.
func (c *local) keepID(empty bool) time.Duration {
	switch {
	case !empty:
		return 0
	case c.cfg.RemoveDownAfter > 0:
		return c.cfg.RemoveDownAfter / 2
	}
	return keepDefault
}

// nobodyListens reports whether an error shows that no process listens at an address, or that the
// address is gone.
func nobodyListens(err error) bool {
	var name *net.DNSError
	return errors.Is(err, syscall.ECONNREFUSED) || errors.As(err, &name) && name.IsNotFound
}

func taken(id, addr string) error {
	return fmt.Errorf("member %s already runs at %s; give this process a node_id and a data_dir of its own, or stop the other one: %w", id, addr, ErrTaken)
}
