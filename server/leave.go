package server

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
)

func leaveCmd(c *cli) *cobra.Command {
	cmd := newCommand("leave", cobra.NoArgs, "Let the agent at --http-addr hand over its keys, leave the cluster and stop")
	var accept []string
	addAcceptFlag(cmd, &accept)
	wait := cmd.Flags().Bool("wait", true, "wait until the member has left, or until a --timeout that is given")
	c.addYesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.askOne(cmd, func(ctx context.Context, cl *api.Client) error {
			s, err := api.GetLocalStatus.Call(ctx, cl, nil)
			if err != nil {
				return err
			}
			q := admin.ChangeRequest{Remove: []string{s.Member}, Accept: accept}
			plan := planWarnings(ctx, cl, q)
			if err := preflight(plan); err != nil {
				return err
			}
			c.sayWarnings(plan)
			if err := c.confirm("Member "+s.Member+" will leave its cluster", s.Member); err != nil {
				return err
			}
			ctx, done := c.afterConfirm(ctx)
			defer done()
			// Read this before the request, so that waitGone can tell it from earlier changes.
			p, err := api.GetPlacement.Call(ctx, cl, nil)
			if err != nil {
				return err
			}
			if err := submitLeave(ctx, cl, q); err != nil {
				return err
			}
			if !*wait {
				c.say("member %s is leaving, so do not switch it off yet; to follow it, run: cluster change watch", s.Member)
				return nil
			}
			ctx, cancel := c.withExplicitTimeout(cmd)
			defer cancel()
			return c.waitGone(ctx, cl, departure{member: s.Member, before: &p})
		})
	}
	return cmd
}

// planWarnings returns the plan of a departure with only its warnings. The member itself waits for a
// leader and for the running change. The plan is empty after an error, which api.Leave explains better.
func planWarnings(ctx context.Context, cl *api.Client, q admin.ChangeRequest) admin.ChangePlan {
	plan, err := api.PlanChange.Call(ctx, cl, q)
	if err != nil {
		return admin.ChangePlan{}
	}
	plan.Checks = slices.DeleteFunc(plan.Checks, func(x admin.PlanCheck) bool { return !x.Warning })
	return plan
}

// submitLeave asks the member to submit q, which removes it.
func submitLeave(ctx context.Context, cl *api.Client, q admin.ChangeRequest) error {
	ctx = api.CallOptions{Member: q.Remove[0]}.In(ctx)
	_, err := api.Leave.Query(url.Values{"accept": {strings.Join(q.Accept, ",")}}).Call(ctx, cl, nil)
	switch refusal, _ := errors.AsType[*api.Problem](err); {
	case refusal == nil:
	case refusal.Code == "change-running":
		return fail(exitConflict, "cluster change watch, and then run this command again",
			"member %s stays, and no departure is pending: change %s is still running", q.Remove[0], refusal.Change)
	case refusal.Code == "warning": // another change came first; the plan names the flag for all its warnings
		return cmp.Or(preflight(planWarnings(ctx, cl, q)), err)
	}
	return err
}

// waitGone polls the other members until a member has left, or until it is clear that it stays. If
// none of them has an HTTP API, it returns without waiting.
func (c *cli) waitGone(ctx context.Context, cl *api.Client, d departure) error {
	var others []string
	for _, m := range d.before.Members {
		if m.ID != d.member && m.HTTP != "" {
			others = append(others, cl.Scheme()+m.HTTP)
		}
	}
	if len(others) == 0 {
		c.say("member %s is leaving; no other member has an HTTP API that could tell when it has left", d.member)
		return nil
	}
	cl.SetEndpoints(others) // the member itself stops answering when it has left
	err := poll(ctx, func() (bool, error) {
		ctx, done := context.WithTimeout(ctx, c.timeout)
		defer done()
		p, err := api.GetPlacement.Call(ctx, cl, nil)
		if errors.Is(err, context.DeadlineExceeded) { // the client asks another member next
			c.progress("no answer: %v", err)
			return false, nil
		} else if err != nil {
			return false, err
		}
		m, _ := p.Record(d.member)
		c.progress("%s", departureText(m))
		return d.hasEnded(&p)
	})
	switch {
	case err == nil:
		c.say("member %s has left, and may be switched off", d.member)
	case errors.Is(err, context.DeadlineExceeded):
		return fail(exitGaveUp, "cluster change watch", "member %s has not left after %s; the change continues", d.member, c.timeout)
	case errors.Is(err, api.ErrNoEndpoint):
		return fail(exitGaveUp, "cluster members, at another member",
			"member %s is leaving, but no other member says whether it has left: %w", d.member, err)
	}
	return err
}

// departureText describes how far a member has come with its departure.
func departureText(m membership.Member) string {
	if m.State == membership.Left {
		return "member " + m.ID + " has handed over, and its process is ending"
	}
	return "member " + m.ID + " is " + m.StateText() + "; to see what it waits for: cluster status"
}

// departure is the removal that a member has submitted for itself.
type departure struct {
	member string
	before *membership.Placement // from just before the request
}

// hasEnded reports whether the member has left, according to p. It returns an error if it will not.
func (d departure) hasEnded(p *membership.Placement) (bool, error) {
	old, _ := d.before.Member(d.member)
	m, isListed := p.Member(d.member)
	wasLeaving := old.Cause == membership.CauseRequested && old.State != membership.Active
	wasRecorded := wasLeaving || slices.ContainsFunc(p.Changes(), func(ch membership.Change) bool {
		return ch.Started > d.before.Version && slices.Contains(ch.Remove, d.member)
	})
	switch {
	case p.Revision < d.before.Revision:
		return false, nil
	case !isListed:
		return true, nil
	case wasRecorded && m.State == membership.Active && m.Cause == membership.CauseRequested:
		return false, fail(exitFailed, "cluster change list", "member %s stays for now, in place of a member that is down", m.ID)
	case m.Cause != membership.NoCause:
		return false, nil
	case wasRecorded && m.Incarnation != old.Incarnation && m.State == membership.Standby: // it was started again
		return true, nil
	case wasRecorded:
		return false, fail(exitFailed, "cluster change list",
			"member %s stays and keeps serving: an operator has aborted its departure, or has added it back", m.ID)
	}
	return false, nil // p does not have the change yet
}
