package status

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// Progress returns the progress of a change. The id "" means the running change.
func (r *Reporter) Progress(ctx context.Context, id string) (admin.ChangeProgress, error) {
	return r.progress(ctx, id, nil)
}

// progress returns how far a membership change is, and what it waits for. members has the status
// of all members, or is nil to fetch that when needed.
func (r *Reporter) progress(ctx context.Context, id string, members []admin.MemberStatus) (admin.ChangeProgress, error) {
	ch, err := r.Log.Change(ctx, id)
	if err != nil {
		return admin.ChangeProgress{}, err
	}
	p := r.Log.Placement()
	if !slices.ContainsFunc(p.Changes(), func(x membership.Change) bool { return x.ID == ch.ID }) { // the change has just begun
		if p, err = r.Log.LeaderPlacement(ctx); err != nil {
			return admin.ChangeProgress{}, err
		}
	}
	out := admin.ChangeProgress{Change: ch, Version: p.Version, Stage: p.Stage.String()}
	out.Goal, _ = p.Goal(ch.ID)
	out.Leavers = p.Leavers(ch)
	if all := p.Changes(); len(all) == 0 || all[0].ID != ch.ID {
		// The steps and waits in the placement belong to the newest change only.
		return out, nil
	}
	if p.Running == nil {
		// The change has ended, but the members that it has removed may still be needed.
		if slices.ContainsFunc(p.Members, isRemovedButListed) {
			out.Waiting = r.view(p, r.Members(ctx)).waits()
		}
		return out, nil
	}
	steps := membership.Steps(p)
	out.Inherits = membership.Inheritances(steps)
	for _, s := range steps {
		out.Chain = append(out.Chain, s.String())
	}
	for _, s := range p.Shifts() {
		out.Chain = append(out.Chain, s.String())
	}
	if len(out.Chain) > 0 {
		out.Step = out.Chain[0]
	}
	// Members that are down may leave together, see JointSteps.
	if leaving := len(p.Base) - len(p.Next); p.Stage != membership.StageStable && leaving > 1 {
		out.Step = strings.Join(out.Chain[:leaving], " ")
	}
	// The first step of the chain is not always the active one: it may belong to a member that
	// came back after the active step began.
	if p.Shift != nil {
		out.Step = p.Shift.String()
	}
	if members == nil {
		members = r.Members(ctx)
	}
	v := r.view(p, members)
	out.Waiting = v.waits()
	for _, m := range members {
		if len(m.Filling) > 0 {
			out.Filling = append(out.Filling, m)
		}
		// A silent member is an error of the change only if the change waits for it.
		if !m.Reachable && slices.ContainsFunc(out.Waiting, func(w admin.Wait) bool { return w.Member == m.ID }) {
			out.Errors = append(out.Errors, admin.ProgressError{Member: m.ID, Seen: r.ID, What: "not reachable: " + m.Error})
		}
	}
	if !slices.ContainsFunc(out.Waiting, func(w admin.Wait) bool { return isStalled(v.members[w.Member]) }) {
		out.EstimateTimeLeft()
	}
	out.Errors = append(out.Errors, sourceErrors(out.Filling)...)
	// Several receivers may report the same source. Keep only the newest error of each member.
	slices.SortStableFunc(out.Errors, func(a, b admin.ProgressError) int { return cmp.Compare(a.Age, b.Age) })
	isListed := map[string]bool{}
	out.Errors = slices.DeleteFunc(out.Errors, func(e admin.ProgressError) (isOlder bool) {
		isOlder = isListed[e.Member]
		isListed[e.Member] = true
		return isOlder
	})
	return out, nil
}

// isStalled reports whether a member takes no copies now, so that its speed so far says nothing.
func isStalled(m admin.MemberStatus) bool { return !m.Reachable || m.Problem != "" || m.Store.Full }

// sourceErrors returns the last error of each source from which a member fetches copies.
func sourceErrors(filling []admin.MemberStatus) (out []admin.ProgressError) {
	for _, m := range filling {
		for _, f := range m.Filling {
			for _, s := range f.Sources {
				if s.LastError != "" {
					out = append(out, admin.ProgressError{Member: s.Member, Seen: m.ID, What: s.LastError, Age: s.ErrorAge})
				}
			}
		}
	}
	return out
}
