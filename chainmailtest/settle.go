package chainmailtest

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/status"
)

// Settle waits until the cluster is stable: no change is running, every running member is serving
// and has the newest placement, and all other members are marked down. In addition, the Raft
// voters are assigned, no member stores copies that belong to other members, and all members agree
// on the owner of each key. Members that cannot reach each other never settle, so call Heal first.
func (c *Cluster) Settle() {
	c.t.Helper()
	c.until("the cluster has settled", func(ctx context.Context) error {
		all := c.all()
		n := newest(all)
		if n == nil {
			return errors.New("no member runs")
		}
		p := coordinator.Of(n).Placement()
		if p.Running != nil || p.Stage != membership.StageStable || len(p.Base) == 0 {
			return fmt.Errorf("placement %s waits for %v", p, membership.Waiting(p))
		}
		for _, m := range all {
			if err := m.checkSettled(ctx, p); err != nil {
				return err
			}
			// The leader is going to remove this member, unless a check holds that change back.
			if c.opts.RemoveDownAfter > 0 && !m.isActive() && p.HeldBack.Check == "" && membership.In(p.Base, m.id) {
				return fmt.Errorf("%s is down and still on the ring", m.id)
			}
		}
		if err := checkVoters(n, p); err != nil {
			return err
		}
		return checkSwept(ctx, n, all)
	})
}

// checkSettled returns an error until the running member m is ready and has placement p. If m is
// not running, it returns an error until p shows m as down or removed.
func (m *member) checkSettled(ctx context.Context, p *membership.Placement) error {
	listed, ok := p.Member(m.id)
	switch {
	case m.removed && ok && membership.In(p.Base, m.id):
		return fmt.Errorf("%s is on the ring", m.id)
	case m.removed || !ok && !m.isActive():
		return nil
	case !m.isActive():
		if !listed.Down {
			return fmt.Errorf("%s is not known to be down", m.id)
		}
		return nil
	case m.node.Err() != nil: // for example, the cluster has refused its program
		return fmt.Errorf("%s has ended: %w", m.id, m.node.Err())
	case listed.Cause == admin.CauseDown && p.HeldBack.Check == "":
		// It was removed while it was down, and the leader is going to put it back.
		return fmt.Errorf("%s is not back on the ring", m.id)
	case listed.Down || listed.Refilling || listed.Phase != membership.Serving:
		return fmt.Errorf("%s is %s, down %t, refilling %t", m.id, listed.Phase, listed.Down, listed.Refilling)
	}
	if mine := coordinator.Of(m.node).Placement(); mine.Revision != p.Revision {
		return fmt.Errorf("%s is at revision %d of %d", m.id, mine.Revision, p.Revision)
	}
	for _, x := range m.node.Admin().Ready(ctx) {
		if !x.OK {
			return fmt.Errorf("%s is not ready: %s: %s", m.id, x.Name, x.Why)
		}
	}
	return nil
}

// checkVoters returns an error while the Raft configuration contains a removed member, or has too
// few voters. The cluster avoids an even number of voters, so one eligible member may remain a
// non-voter.
func checkVoters(n *chainmail.Node, p *membership.Placement) error {
	voters, eligible := 0, 0
	for _, s := range coordinator.Of(n).Status().Servers {
		m, ok := p.Member(s.ID)
		fit := ok && !m.Down && !m.NonVoter && membership.In(p.Base, m.ID)
		switch {
		case !ok || m.State == admin.Draining || m.State == admin.Left:
			return fmt.Errorf("%s is still in the log's group", s.ID)
		case s.Voter:
			voters++
		case fit:
			eligible++
		}
	}
	if more := min(voters+eligible, maxVoters); voters < more-1 || voters < more && more%2 == 1 {
		return fmt.Errorf("%d members vote, %d more could", voters, eligible)
	}
	return nil
}

// checkSwept returns an error while a member still stores copies that belong to other members, or has
// an outdated view of key ownership.
func checkSwept(ctx context.Context, n *chainmail.Node, all []member) error {
	works := func(id string) bool {
		return slices.ContainsFunc(all, func(m member) bool { return m.id == id && m.isActive() })
	}
	members := n.Admin().Members(ctx)
	shouldOwn := func(id string) bool {
		return works(id) && !slices.ContainsFunc(members, func(m admin.MemberStatus) bool { return m.ID == id && status.MayYieldForClock(m) })
	}
	for _, s := range members {
		if !works(s.ID) {
			continue
		}
		if !s.Reachable || !s.Complete && membership.In(coordinator.Of(n).Placement().Base, s.ID) || s.Orphans > 0 || s.Queued > 0 {
			return fmt.Errorf("%s has %d copies of others, holds %d messages, reachable %t, complete %t",
				s.ID, s.Orphans, s.Queued, s.Reachable, s.Complete)
		}
		if s.Sweeping {
			return fmt.Errorf("%s still looks for copies of others", s.ID)
		}
		if err := checkOwnerView(s, works, shouldOwn); err != nil {
			return err
		}
	}
	return status.CheckOwnership(members)
}

// checkOwnerView returns an error while the member with status s still considers a working member
// unreachable or unable to own keys.
func checkOwnerView(s admin.MemberStatus, works, shouldOwn func(id string) bool) error {
	for _, l := range s.BrokenLinks {
		if works(l[0]) && works(l[1]) {
			return fmt.Errorf("%s still considers the link between %s and %s broken", s.ID, l[0], l[1])
		}
	}
	if i := slices.IndexFunc(s.Yielding, shouldOwn); i >= 0 {
		return fmt.Errorf("%s still gives the keys of %s to others", s.ID, s.Yielding[i])
	}
	return nil
}
