package report

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
)

// ErrZoneCannotStop means that the members of a zone may not stop together, and that waiting will
// not change that. CheckZoneStop wraps it.
var ErrZoneCannotStop = errors.New("the zone cannot be stopped as a whole")

// CheckZoneStop returns nil if all members of a zone may stop together: no change is running, the other
// members are up, reach each other and have all their copies, and they are a majority of the voters and of each
// replica set. Types with fewer than three replicas are ignored, because any restart makes some of their keys wait.
// members is a result of [Reporter.Members].
func CheckZoneStop(p *membership.Placement, members []admin.MemberStatus, zone string) error {
	isInZone := func(id string) bool { m, _ := p.Member(id); return m.Zone == zone }
	if !slices.ContainsFunc(p.Members, func(m membership.Member) bool { return m.Zone == zone }) {
		return fmt.Errorf("%w: no member is in zone %q; check the name", ErrZoneCannotStop, zone)
	}
	if p.Running != nil {
		return fmt.Errorf("change %s is running", p.Running.ID)
	}
	if err := checkZoneReplicas(p, isInZone); err != nil {
		return fmt.Errorf("zone %q: %w", zone, err)
	}
	voters, left := 0, 0
	for _, m := range members {
		isReady := m.Reachable && m.Complete && !m.Down && !m.Refilling && m.Phase == membership.Serving
		if !isReady && m.Zone != zone && membership.In(p.Base, m.ID) {
			return fmt.Errorf("member %s of zone %q is not ready", m.ID, m.Zone)
		}
		for _, link := range m.BrokenLinks {
			if !slices.ContainsFunc(link[:], func(id string) bool { return isInZone(id) || !membership.In(p.Base, id) }) {
				return fmt.Errorf("members %s and %s do not reach each other", link[0], link[1])
			}
		}
		if m.Role == "voter" {
			voters++
			if isReady && m.Zone != zone {
				left++
			}
		}
	}
	if 2*left <= voters {
		return fmt.Errorf("only %d of %d voters would be left without zone %q", left, voters, zone)
	}
	return nil
}

func checkZoneReplicas(p *membership.Placement, isInZone func(id string) bool) error {
	base, _, err := p.Layouts()
	if err != nil {
		return err
	}
	for _, n := range slices.Compact(slices.Sorted(maps.Values(p.Replicas))) {
		if n < 3 {
			continue
		}
		for arc := range base.Ring.Arcs() {
			set := base.Replicas(arc.Hi, n)
			if len(slices.DeleteFunc(slices.Clone(set), isInZone)) < core.W(len(set)) {
				return fmt.Errorf("%w: keys with the replicas %v would lose their quorum; restart one member at a time",
					ErrZoneCannotStop, set)
			}
		}
	}
	return nil
}
