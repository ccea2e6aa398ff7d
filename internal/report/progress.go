package report

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
)

// ChangeProgress is the progress of a change. The fields after Stage are set only for a running
// change. As an exception, Waiting is also set for the most recent change until the members that
// it removed have shut down.
type ChangeProgress struct {
	membership.Change
	Version uint64          `json:"version"`
	Stage   string          `json:"stage"`
	Step    string          `json:"step"`              // the active step: +id, -id, TYPE=N (replica count) or "release ID"
	Chain   []string        `json:"chain,omitempty"`   // the remaining steps, beginning with the active one
	Waiting []Wait          `json:"waiting,omitempty"` // what the change is waiting for, for how long, and the remedy
	Filling []MemberStatus  `json:"filling,omitempty"` // members that are fetching copies
	Errors  []ProgressError `json:"errors,omitempty"`  // the last error of each member that the change needs, newest first
}

// ProgressError is the most recent error that a change encountered on one member, with its age.
type ProgressError struct {
	Member string        `json:"member"`  // the member that failed
	Seen   string        `json:"seen_by"` // the member that noticed
	What   string        `json:"what"`
	Age    time.Duration `json:"age_ns"`
}

// String returns the error in one line, with the member that noticed it and its age.
func (e ProgressError) String() string {
	return fmt.Sprintf("%s: %s, seen by %s %s ago", e.Member, e.What, e.Seen, e.Age.Round(100*time.Millisecond))
}

// Progress returns the progress of a change. The id "" means the running change.
func (r *Reporter) Progress(ctx context.Context, id string) (ChangeProgress, error) {
	return r.progress(ctx, id, nil)
}

// progress implements Progress. members is the result of Members, or nil to fetch it when needed.
func (r *Reporter) progress(ctx context.Context, id string, members []MemberStatus) (ChangeProgress, error) {
	ch, err := r.Log.Change(ctx, id)
	if err != nil {
		return ChangeProgress{}, err
	}
	p := r.Log.Placement()
	if !slices.ContainsFunc(p.Changes(), func(x membership.Change) bool { return x.ID == ch.ID }) { // the change has just begun
		if p, err = r.Log.LeaderPlacement(ctx); err != nil {
			return ChangeProgress{}, err
		}
	}
	out := ChangeProgress{Change: ch, Version: p.Version, Stage: p.Stage.String()}
	if all := p.Changes(); len(all) == 0 || all[0].ID != ch.ID {
		return out, nil
	}
	if p.Running == nil {
		if slices.ContainsFunc(p.Members, left) {
			out.Waiting = r.view(p, r.Members(ctx)).waits()
		}
		return out, nil
	}
	for _, s := range membership.Steps(p) {
		out.Chain = append(out.Chain, s.String())
	}
	for _, s := range p.Shifts() {
		out.Chain = append(out.Chain, s.String())
	}
	if len(out.Chain) > 0 {
		out.Step = out.Chain[0]
	}
	// The first step of the chain is not always the active one: it may belong to a member that
	// came back after the active step began.
	if p.Shift != nil {
		out.Step = p.Shift.String()
	}
	if members == nil {
		members = r.Members(ctx)
	}
	out.Waiting = r.view(p, members).waits()
	for _, m := range members {
		if len(m.Filling) > 0 {
			out.Filling = append(out.Filling, m)
		}
		if !m.Reachable && slices.ContainsFunc(out.Waiting, func(w Wait) bool { return w.Member == m.ID }) {
			out.Errors = append(out.Errors, ProgressError{Member: m.ID, Seen: r.ID, What: "not reachable: " + m.Error})
		}
	}
	out.Errors = append(out.Errors, sourceErrors(out.Filling)...)
	slices.SortStableFunc(out.Errors, func(a, b ProgressError) int { return cmp.Compare(a.Age, b.Age) })
	return out, nil
}

// sourceErrors returns the last error of each source from which a member fetches copies.
func sourceErrors(filling []MemberStatus) (out []ProgressError) {
	for _, m := range filling {
		for _, f := range m.Filling {
			for _, s := range f.Sources {
				if s.LastError != "" {
					out = append(out, ProgressError{s.Member, m.ID, s.LastError, s.ErrorAge})
				}
			}
		}
	}
	return out
}

// String returns the progress in one line. Steps look as an operator types them, such as +a or -b.
func (p ChangeProgress) String() string {
	return fmt.Sprintf("change %s %s, step %d of %d %s %s, chain %s", p.ID, p.Outcome, p.StepDone+1, p.Steps, p.Step, p.Stage, strings.Join(p.Chain, ", "))
}
