package server

import (
	"context"
	"errors"
	"fmt"
	"io"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/status"
)

// leaverRows prints which removed members may be switched off, and which must not.
func leaverRows(w io.Writer, l admin.Leavers) {
	if len(l.Needed) > 0 {
		fmt.Fprintf(w, "still needed\t%s\n", status.NeededText(l.Needed))
	}
	if len(l.Released) > 0 {
		fmt.Fprintf(w, "not needed\t%s\n", status.ReleasedText(l.Released))
	}
}

// endingText describes a change that has ended, whose goal may still be open.
func endingText(p status.Ending) string {
	if p.Goal.Outcome == membership.Running {
		return p.ID + ", not finished: " + p.Goal.Why
	}
	return p.ID + ", " + outcome(p.Change)
}

// progressOf returns the progress of a change. The id "" means the running one, or else the last one
// while its goal is open. If there is none, the error tells how the last one has ended.
func progressOf(ctx context.Context, cl *api.Client, id string) (admin.ChangeProgress, error) {
	p, err := cl.Progress(ctx, id)
	if refusal, _ := errors.AsType[*api.Problem](err); id != "" || refusal == nil || refusal.Code != "unknown-change" {
		return p, err
	}
	s, _ := api.GetLocalStatus.Call(ctx, cl, nil) // if it fails, err is still true
	last := s.LastChange
	if last == nil {
		return p, err
	}
	if last.Goal.Outcome == membership.Running {
		return cl.Progress(ctx, last.ID)
	}
	text := "the last one was " + endingText(*last)
	if len(last.Leavers.Needed) > 0 {
		text += "; " + status.NeededText(last.Leavers.Needed)
	}
	if len(last.Leavers.Released) > 0 {
		text += "; " + status.ReleasedText(last.Leavers.Released)
	}
	// Scripts rely on the exit code. The refusal is not wrapped, because its title says that there is no such change.
	return p, fail(exitFailed, "cluster status, or: cluster change status "+last.ID, "%v; %s", err, text)
}
