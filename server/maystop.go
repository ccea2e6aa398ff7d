package server

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/syncx"
)

func mayStopCmd(c *cli) *cobra.Command {
	cmd := newCommand("may-stop [ID...]", cobra.ArbitraryArgs, "Wait until members can stop without making keys or Raft unavailable")
	cmd.Long = cmd.Short +
		".\n\nThe default is the member at --http-addr. Run this before each step of a rolling update."
	zone := cmd.Flags().String("zone", "", "all members of this zone, together")
	delay := cmd.Flags().Duration("delay", 0, "wait this long first, for load balancers to drop the member; counts toward --timeout")
	c.addTimeoutFlag(cmd, readyTimeout)
	cmd.RunE = func(_ *cobra.Command, ids []string) error {
		if slices.Contains(ids, "") { // it would mean the asked member
			return usage("an ID is empty")
		}
		ctx, done := context.WithTimeout(cmd.Context(), c.timeout)
		defer done()
		if !syncx.Sleep(ctx, *delay) { // not afterwards, when the answer would be outdated
			return usage("--delay must be shorter than --timeout")
		}
		// Kubernetes stops a pod as soon as its hook ends, even with an error. So no failure that may
		// pass must end this command early.
		return c.askAcrossRotation(ctx, c.timeout, func(ctx context.Context, cl *api.Client) error {
			return c.waitMayStop(ctx, cl, url.Values{"members": {strings.Join(ids, ",")}, "zone": {*zone}})
		})
	}
	return cmd
}

// sayIfRolloutEnds tells the operator if a rollout cannot be undone after the members have stopped.
func (c *cli) sayIfRolloutEnds(ctx context.Context, cl *api.Client, members []string) {
	ctx, done := context.WithTimeout(ctx, time.Second)
	defer done()
	u, _ := api.GetUpgrade.Call(ctx, cl, nil) // the members may stop without this hint too
	for _, r := range u.Rollouts {
		if slices.ContainsFunc(members, func(id string) bool { return slices.Contains(r.FinalOnStop, id) }) {
			c.say("this makes the rollout of type %s final", r.Type)
		}
	}
}

// waitMayStop repeats a query of api.MayStop until the members may stop, or it is of no use to ask again.
func (c *cli) waitMayStop(ctx context.Context, cl *api.Client, query url.Values) error {
	cl.FailFast = false // the asked member may be the one that was restarted last
	obstacle := ""
	err := poll(ctx, func() (bool, error) {
		v, err := api.MayStop.Query(query).Call(ctx, cl, nil)
		switch {
		case isMemberInTrouble(err):
			v.Obstacle = err.Error()
		case err != nil:
			return false, err
		case v.Permanent:
			return false, fail(exitPreflight, "cluster members --detailed", "%s", v.Obstacle)
		case v.MayStop:
			c.say("%s may stop", plural.List(v.Members, ", "))
			c.sayIfRolloutEnds(ctx, cl, v.Members)
			return true, nil
		}
		obstacle = v.Obstacle
		c.progress("waiting: %s", obstacle)
		return false, nil
	})
	// The client repeats a request after a transient error, so it returns one only if the time is up.
	isTimeUp := errors.Is(err, context.DeadlineExceeded) || isTransient(err)
	hasNeverAnswered := obstacle == "" && errors.Is(err, api.ErrNoEndpoint)
	if isTimeUp && !hasNeverAnswered {
		return fail(exitGaveUp, "cluster status", "not safe to stop after %s: %s", c.timeout, cmp.Or(obstacle, err.Error()))
	}
	return err
}

// isMemberInTrouble reports whether a member has failed to answer for a reason of its own, such as overload.
func isMemberInTrouble(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && !isTransient(err) && !p.Silent &&
		(p.Status == http.StatusTooManyRequests || p.Status >= http.StatusInternalServerError)
}
