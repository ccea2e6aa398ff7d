package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"time"

	"chainmail/internal/syncx"
)

// The first entry of the Raft log lists the first voters, the founders. Only a majority of them can
// change that list, so a mistake in it could only be undone by deleting the data directory.
// Bootstrap therefore checks each founder before it writes the entry.

// minFounderTimeout limits the first check of the founders, so that a silent one does not hide a
// wrong one. Each later check also gets the time that has passed, to allow for slow founders.
const minFounderTimeout = time.Second

// validateFounders finds the mistakes in a list of voters that show without asking them.
func (c *discovery) validateFounders(voters map[string]string) error {
	self := c.cfg.Self
	if voters[self.ID] == "" {
		return fmt.Errorf("%w: member %s is not among the voters; name it as %s=%s, or ask one of them",
			ErrWrongVoter, self.ID, self.ID, self.Address)
	}
	_, ownPort, _ := net.SplitHostPort(self.Address)
	idAt := map[string]string{}
	for _, id := range sortedKeys(voters) {
		addr := voters[id]
		host, port, _ := net.SplitHostPort(addr) // both are empty after an error
		number, err := strconv.ParseUint(port, 10, 16)
		switch {
		case host == "" || err != nil || number == 0:
			return wrongVoter(id, addr, "write its cluster address as HOST:PORT")
		case id == self.ID && port != ownPort:
			return wrongVoter(id, addr, "its cluster address is %s; name each voter's cluster port, not its HTTP port",
				self.Address)
		case idAt[addr] != "":
			return wrongVoter(id, addr, "voter %s has the same address; give each voter its own", idAt[addr])
		}
		idAt[addr] = id
	}
	return nil
}

// founderCheck is the result of checking each voter once.
type founderCheck struct {
	advertised  map[string]string // by ID; the given address for a voter that has failed the check
	statuses    map[string]Status // by the given address; zero if nobody has answered
	anyHasState bool              // a voter has a Raft log
	err         error             // of the first wrong voter, or else of the first silent one
}

// checkFounders asks all voters concurrently who they are.
func (c *discovery) checkFounders(ctx context.Context, voters map[string]string, timeout time.Duration) founderCheck {
	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()
	out := founderCheck{advertised: maps.Clone(voters), statuses: map[string]Status{}}
	errs := map[string]error{}
	check := func(ctx context.Context, id string) (Status, error) { return c.checkFounder(ctx, id, voters[id]) }
	for _, r := range syncx.FanOut(ctx, sortedKeys(voters), check) {
		id, s := r.Target, r.Value
		out.statuses[voters[id]] = s
		out.anyHasState = out.anyHasState || s.HasState
		errs[id] = r.Err
		if r.Err == nil {
			out.advertised[id] = s.Address
		}
	}
	for _, id := range sortedKeys(errs) {
		if errors.Is(errs[id], ErrWrongVoter) {
			out.err = errs[id]
			break
		}
		out.err = cmp.Or(out.err, errs[id])
	}
	return out
}

// checkFounder checks that the member id answers at addr. If that is an alias, such as localhost
// for 127.0.0.1, it also checks the advertised address, which the other members will dial.
func (c *discovery) checkFounder(ctx context.Context, id, addr string) (Status, error) {
	s, err := c.identifyFounder(ctx, id, addr)
	if err != nil || s.Address == addr {
		return s, err
	}
	if _, err := c.identifyFounder(ctx, id, s.Address); err != nil {
		return s, fmt.Errorf(`member %s answers at %s, but check its "advertise" setting: %w`, id, addr, err)
	}
	return s, nil
}

// identifyFounder returns the status of the process at addr. Unless that is the member id, it also
// returns ErrWrongVoter, or ErrSilentVoter if the member may still be starting.
func (c *discovery) identifyFounder(ctx context.Context, id, addr string) (s Status, err error) {
	self := c.cfg.Self
	if addr == self.Address {
		s = c.Status() // behind NAT, a member may be unable to dial itself
	} else {
		s, err = c.statusAt(ctx, addr)
	}
	isOtherProcess := err == nil && s.Process != c.process
	switch {
	case id == self.ID && (nobodyListens(err) || isOtherProcess):
		// This process is listening, so waiting would not help.
		return s, wrongVoter(id, addr, "its cluster address is %s; name that one", self.Address)
	case errors.Is(err, ErrHandshake), errors.Is(err, ErrRemoved):
		// Something answers there, but it will never accept this member.
		return s, wrongVoter(id, addr, "%v; name its cluster port, not its HTTP port, "+
			`and give all voters the same "cluster_name", cluster key and CA`, err)
	case nobodyListens(err):
		return s, fmt.Errorf("%w %s at %s: nobody listens there; start it, or correct the address",
			ErrSilentVoter, id, addr)
	case err != nil:
		return s, fmt.Errorf("%w %s at %s: check that it runs, and that this is its cluster port (%v)", ErrSilentVoter, id, addr, err)
	case s.ClusterName != c.cfg.ClusterName:
		return s, wrongVoter(id, addr, `its "cluster_name" is %q, want %q; correct that setting or the address`,
			s.ClusterName, c.cfg.ClusterName)
	case s.Member != id:
		return s, wrongVoter(id, addr, "the member there is %s; correct the ID or the address", s.Member)
	case s.ClusterID != "" && !s.HasState:
		// This voter would refuse to vote in a new cluster. Wait instead of failing, because a
		// founder learns the cluster ID shortly before it receives the Raft log.
		return s, fmt.Errorf("%w %s at %s: it belongs to cluster %s, but has no Raft log; start a member that "+
			"has that log, or give this voter an empty data directory and store",
			ErrSilentVoter, id, addr, s.ClusterID)
	}
	return s, nil
}

func wrongVoter(id, addr, format string, args ...any) error {
	return fmt.Errorf("%w %s at %s: %s", ErrWrongVoter, id, addr, fmt.Sprintf(format, args...))
}
