package coordinator

import (
	"context"

	"chainmail/coordinator/membership"
)

// ReportTrial records what a member has found by trying its program on its stored states.
func (c *Coordinator) ReportTrial(ctx context.Context, t membership.Trial) error {
	return c.commit(ctx, "report the trial of a program", membership.Command{Trial: &t})
}

// MarkRebuilt records that all keys are in a build of an index, so that it answers queries again. It fails
// if a member disputes the build.
func (c *Coordinator) MarkRebuilt(ctx context.Context, b membership.Build) error {
	return c.commit(ctx, "mark an index as rebuilt", membership.Command{Rebuilt: &b})
}
