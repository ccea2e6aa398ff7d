package status

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
	"chainmail/internal/syncx"
)

// stopPollInterval is the pause between two rounds of MayStop. Each asks all members.
const stopPollInterval = 100 * time.Millisecond

// MayStop waits until MayStopNow succeeds for the given members, or fails permanently.
func (r *Reporter) MayStop(ctx context.Context, ids ...string) error {
	var reason error
	for {
		_, err := r.MayStopNow(ctx, ids, "")
		if ctx.Err() == nil { // otherwise the members have had no time to answer
			if err == nil || errors.Is(err, coordinator.ErrRefused) {
				return err
			}
			reason = err
		}
		if !syncx.Sleep(ctx, stopPollInterval) {
			return errors.Join(ctx.Err(), reason)
		}
	}
}

// MayStopNow applies checkStop to the given members and those of a zone, and returns their IDs. Without
// either, it is about this member. The error matches coordinator.ErrRefused if waiting cannot help.
func (r *Reporter) MayStopNow(ctx context.Context, ids []string, zone string) (stopping []string, _ error) {
	self := []string{r.ID}
	isAboutSelf := zone == "" && (len(ids) == 0 || slices.Equal(ids, self))
	if isAboutSelf && (!r.hasCluster() || r.Member.IsOut()) {
		return self, nil
	}
	p, err := r.currentPlacement(ctx)
	if err != nil {
		return nil, err
	}
	if isAboutSelf {
		if _, isListed := p.Member(r.ID); !isListed { // it has not registered, so it holds nothing
			return self, nil
		}
		ids = self
	}
	if zone != "" {
		inZone := membersOfZone(p, zone)
		if len(inZone) == 0 {
			return nil, fmt.Errorf("%w: no member is in zone %q; check the name", coordinator.ErrRefused, zone)
		}
		ids = slices.Concat(ids, inZone)
	}
	return ids, checkStop(p, r.membersOf(ctx, p), ids)
}

// hasCluster reports whether this member has ever been admitted to a cluster, even before its restart.
func (r *Reporter) hasCluster() bool { return r.Log.Joined() || r.Log.ClusterID() != "" }

// currentPlacement returns this member's placement if it is as new as the leader's. After a restart, it
// is empty or stale until then.
func (r *Reporter) currentPlacement(ctx context.Context) (*membership.Placement, error) {
	if !r.hasCluster() {
		return nil, fmt.Errorf("member %s knows no cluster yet", r.ID)
	}
	ctx, done := context.WithTimeout(ctx, fanOutTimeout)
	defer done()
	newest, err := r.Log.LeaderPlacement(ctx)
	if err != nil {
		// Not %w: this timeout is not the caller's.
		return nil, fmt.Errorf("member %s reaches no leader, so it does not know who is needed: %v", r.ID, err)
	}
	if r.Log.Await(ctx, func(p *membership.Placement) bool { return p.Revision >= max(newest.Revision, 1) }) != nil {
		return nil, fmt.Errorf("member %s has not received the leader's placement yet", r.ID)
	}
	return r.Log.Placement(), nil
}

func membersOfZone(p *membership.Placement, zone string) (ids []string) {
	for _, m := range p.Members {
		if m.Zone == zone {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// checkStop returns nil if the given members may stop together: the others that serve are a majority of
// the voters and of each replica set, and agree on the owners of keys. Types with fewer than three
// replicas are ignored, because any restart makes some of their keys wait. members is a result of
// [Reporter.Members].
//
// The error matches coordinator.ErrRefused if waiting cannot help.
func checkStop(p *membership.Placement, members []admin.MemberStatus, ids []string) error {
	for _, id := range ids {
		if _, isKnown := p.Record(id); !isKnown {
			return fmt.Errorf("%w: there is no member %s; see: cluster members", coordinator.ErrRefused, id)
		}
	}
	stops := func(id string) bool { return slices.Contains(ids, id) }
	// This assumes that all other members serve, so waiting cannot help if it fails.
	if set := setWithoutMajority(p, stops, stops); set != nil {
		return fmt.Errorf("%w: keys with the replicas %v would lose their quorum; stop fewer members at a time",
			coordinator.ErrRefused, set)
	}
	// Nothing depends on a standby, or on a member that stays down anyway.
	needed := idsOf(members, func(m admin.MemberStatus) bool {
		return stops(m.ID) && !staysDown(m) && (m.State != membership.Standby || m.Role == "voter")
	})
	if len(needed) == 0 {
		return nil
	}
	// The checks below cover only the base ring, but a change also needs the next one.
	if p.Running != nil && p.Running.Paused {
		return fmt.Errorf("change %s is paused; resume or abort it", p.Running.ID)
	}
	if p.Running != nil {
		return fmt.Errorf("change %s is running", p.Running.ID)
	}
	if draining := idsOf(members, func(m admin.MemberStatus) bool {
		return slices.Contains(needed, m.ID) && m.State == membership.Draining
	}); len(draining) > 0 {
		return fmt.Errorf("member %s hands over its last copies and its vote", draining[0])
	}
	others := slices.DeleteFunc(slices.Clone(members), func(m admin.MemberStatus) bool { return stops(m.ID) })
	// Count only members that a write can rely on now. One with a full disk stores no new data.
	serving := idsOf(others, func(m admin.MemberStatus) bool {
		return m.Reachable && m.Registered && m.Complete && !m.Down && !m.Refilling && !m.Store.Full && m.Phase == membership.Serving
	})
	isMissing := func(id string) bool { return !slices.Contains(serving, id) }
	if set := setWithoutMajority(p, func(id string) bool { return slices.Contains(needed, id) }, isMissing); set != nil {
		notReady := slices.DeleteFunc(slices.Clone(set), func(id string) bool { return stops(id) || !isMissing(id) })
		return fmt.Errorf("keys with the replicas %v would have no quorum, because these are not ready: %s",
			set, plural.List(notReady, ", "))
	}
	if err := checkVotersWithout(members, needed); err != nil {
		return err
	}
	// The remaining replicas form quorums only if they reach each other. The links of missing
	// members, and of those that are not on the ring, do not matter.
	for _, m := range others {
		for _, link := range m.BrokenLinks {
			if !slices.ContainsFunc(link[:], func(id string) bool { return isMissing(id) || !membership.In(p.Base, id) }) {
				return fmt.Errorf("members %s and %s do not reach each other", link[0], link[1])
			}
		}
	}
	return CheckOwnership(others)
}

// staysDown reports whether a member is down, and does not serve again without help. One that has just
// been restarted is listed as down too, but it answers, and may be needed a moment later.
func staysDown(m admin.MemberStatus) bool {
	return m.Down && (!m.Reachable || m.StoreMissing || m.Problem != "")
}

// setWithoutMajority returns a replica set of a type with three or more replicas that has an affected
// member, and no majority without the missing ones. It returns nil if there is none.
func setWithoutMajority(p *membership.Placement, isAffected, isMissing func(id string) bool) []string {
	for _, n := range p.ReplicaCounts() {
		if n < 3 {
			continue
		}
		for set := range p.ReplicaSets(n) {
			if slices.ContainsFunc(set, isAffected) && !membership.HasMajority(set, isMissing) {
				return set
			}
		}
	}
	return nil
}

// checkVotersWithout returns an error if Raft would have no majority because the given members stop.
func checkVotersWithout(members []admin.MemberStatus, stopping []string) error {
	voters := idsOf(members, func(m admin.MemberStatus) bool { return m.Role == "voter" })
	remaining := idsOf(members, func(m admin.MemberStatus) bool {
		return m.Role == "voter" && m.Reachable && !m.Down && !slices.Contains(stopping, m.ID)
	})
	stopsVoter := slices.ContainsFunc(stopping, func(id string) bool { return slices.Contains(voters, id) })
	if stopsVoter && 2*len(remaining) <= len(voters) {
		return fmt.Errorf("only %d of %d voters would be left", len(remaining), len(voters))
	}
	return nil
}

// idsOf returns the IDs of the members that meet a condition.
func idsOf(members []admin.MemberStatus, matches func(admin.MemberStatus) bool) (ids []string) {
	for _, m := range members {
		if matches(m) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}
