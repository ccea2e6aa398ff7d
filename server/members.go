package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/status"
	"chainmail/internal/syncx"
	"chainmail/server/internal/agent"
	"chainmail/server/internal/config"
)

// readyTimeout is the default timeout of the commands that wait for agents to start. It allows for
// a busy machine.
const readyTimeout = 30 * time.Second

func joinCmd(c *cli) *cobra.Command {
	cmd := newCommand("join ADDR...", cobra.MinimumNArgs(1), "Let the agent at --http-addr join a cluster as a standby")
	wait := cmd.Flags().Bool("wait", false, "wait until it has caught up with the log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askOne(cmd, func(ctx context.Context, cl *api.Client) error {
			cl.FailFast = false // the agent may still be starting
			if _, err := api.Join.Call(ctx, cl, api.JoinRequest{Addresses: args}); err != nil {
				return err
			}
			if *wait {
				return c.waitReady(ctx, cl)
			}
			s, err := c.waitRegistered(ctx, cl)
			if err != nil {
				return err
			}
			p, err := api.GetPlacement.Call(ctx, cl, nil)
			switch {
			case err != nil:
				return err
			case slices.Contains(s.Ring, s.Member):
				c.say("member %s is back on the ring; wait until it has its copies with: cluster status --wait-ready", s.Member)
			case slices.Contains(p.Wanted(), s.Member):
				c.say("member %s has joined, and the leader puts it back on the ring; see: cluster members", s.Member)
			default:
				c.say("member %s has joined; add it to the ring with: cluster change apply --add %s", s.Member, s.Member)
			}
			return nil
		})
	}
	return cmd
}

const pollInterval = 50 * time.Millisecond

// poll calls f every pollInterval until it reports done or fails, or until ctx is done.
func poll(ctx context.Context, f func() (done bool, err error)) error {
	for {
		done, err := f()
		if done || err != nil {
			return err
		}
		if !syncx.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
}

// waitRegistered waits until the queried member is registered in the cluster, and returns its
// status. A change cannot add a member to the ring before that.
func (c *cli) waitRegistered(ctx context.Context, cl *api.Client) (api.Status, error) {
	var last api.Status
	err := poll(ctx, func() (bool, error) {
		s, err := api.GetLocalStatus.Call(ctx, cl, nil)
		if err != nil {
			return false, err
		}
		last = s
		return slices.ContainsFunc(s.Checks, func(x admin.Check) bool { return x.Name == "registered" && x.OK }), nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return last, fail(exitGaveUp, "cluster status", "member %s is still joining after %s: %s",
			last.Member, c.timeout, agent.FirstFailed(last.Checks))
	}
	return last, err
}

// waitReady waits until the queried member is ready and the members agree on the owners of keys.
// It keeps trying if the member is not listening yet. The member must have caught up with the
// leader, so a stale placement cannot make it look ready.
func (c *cli) waitReady(ctx context.Context, cl *api.Client) error {
	var failed error
	waits, hint := "", "cluster status"
	err := poll(ctx, func() (bool, error) {
		q, done := context.WithTimeout(ctx, pollTimeout)
		defer done()
		why := ""
		s, err := api.GetCurrentStatus.Call(q, cl, nil)
		if err == nil {
			why, err = whyNotReady(q, cl, s)
		}
		if ctx.Err() != nil {
			return false, nil // keep the previous reason: the timeout may have made this attempt's checks fail
		}
		failed = err
		if isTransient(err) {
			return false, nil
		}
		waits = why
		hint = "cluster status"
		if s.ClusterID == "" && s.NotJoined == "" {
			// No cluster has refused the member, so the operator has yet to run join or bootstrap.
			hint = api.NoClusterHint
		}
		return why == "", err
	})
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	var p *api.Problem
	switch {
	case errors.Is(failed, api.ErrNoEndpoint):
		// The address may be wrong, and this error has its own exit code and hint.
		return failed
	case errors.As(failed, &p):
		return fail(exitGaveUp, "cluster status", "not ready after %s: %w", c.timeout, failed)
	}
	return fail(exitGaveUp, hint, "not ready after %s: %s", c.timeout, waits)
}

// whyNotReady returns why the queried member is not ready or the members disagree on the owners of
// keys, or "" if all is well.
func whyNotReady(ctx context.Context, cl *api.Client, s api.Status) (string, error) {
	if !s.Ready {
		return agent.FirstFailed(s.Checks), nil
	}
	members, err := api.ListMembers.Call(ctx, cl, nil)
	if err != nil {
		return "", err
	}
	for _, m := range members {
		// After a shutdown, the asked member is ready as a standby before the leader has put it back.
		isReturning := m.Cause == admin.CauseDown && s.HeldBack.Check == "" || m.State == admin.Joining
		if m.ID == s.Member && isReturning {
			return "member " + m.ID + " is not on the ring yet; see: cluster change status", nil
		}
	}
	if err := status.CheckOwnership(members); err != nil {
		return err.Error(), nil
	}
	return "", nil
}

// pollTimeout is the timeout of each status check while a command waits for a member to be ready.
const pollTimeout = 2 * time.Second

// isTransient reports whether a later attempt may succeed after err.
func isTransient(err error) bool {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.Code == "no-leader" || p.Code == "not-ready" || p.Code == "unavailable" || p.Code == "closed"
	}
	return errors.Is(err, api.ErrNoEndpoint)
}

func membersCmd(c *cli) *cobra.Command {
	cmd := newCommand("members", cobra.NoArgs, "List the members")
	detailed := cmd.Flags().Bool("detailed", false, "also show what each member holds and waits for")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		ms, err := api.ListMembers.Call(ctx, cl, nil)
		if err := c.printResult(ms, err, func(w io.Writer) { membersTable(w, ms, *detailed) }); err != nil {
			return err
		}
		p, err := api.GetPlacement.Call(ctx, cl, nil)
		if away := status.AwayMembers(&p); len(away) > 0 && c.format == formatTable {
			c.say("away, and back on the ring when started again: %s", plural.List(away, ", "))
		}
		return err
	})
	return cmd
}

func membersTable(w io.Writer, ms []admin.MemberStatus, detailed bool) {
	fmt.Fprint(w, "ID\tADDRESS\tHTTP\tSTATE\tHEALTH\tRAFT")
	if detailed {
		fmt.Fprint(w, "\tZONE\tWEIGHT\tCOPIES\tDISK\tACTIVE\tQUEUED\tORPHANS\tIN\tOUT\tLAG\tCONTACT\tVERSION\tUPTIME")
	}
	fmt.Fprintln(w)
	for _, m := range ms {
		role := m.Role
		if m.Leader {
			role = "leader"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s", m.ID, m.Address, m.HTTP, m.StateText(), healthOf(m, ms), role)
		if detailed {
			fmt.Fprintf(w, "\t%s\t%d\t%d\t%s\t%d\t%d\t%d\t%s\t%s\t%d\t%s\t%d\t%s",
				m.Zone, m.Weight, m.Copies, config.FormatSize(m.Store.DiskBytes), m.Activations, m.Queued, m.Orphans,
				config.FormatSize(int64(m.BytesIn)), config.FormatSize(int64(m.BytesOut)),
				m.LogLag, m.LastContact.Round(time.Millisecond), m.Version, m.Uptime.Round(time.Second))
		}
		fmt.Fprintln(w)
	}
}

// healthOf returns the health of m for display: "up", or a short description of its problem.
func healthOf(m admin.MemberStatus, ms []admin.MemberStatus) string {
	switch {
	case m.StoreMissing:
		return "store missing"
	case m.Down:
		return "down"
	case m.Store.Full:
		return "disk full"
	case !m.Reachable:
		return "no answer"
	case m.Wiped:
		return "wiped"
	case m.Refilling:
		return "refilling"
	case m.Phase != membership.Serving:
		return m.Phase.String()
	}
	if ids := brokenLinks(m, ms); len(ids) > 0 {
		return "no link to " + strings.Join(ids, ", ")
	}
	if m.Cordoned {
		return "cordoned"
	}
	return "up"
}

// brokenLinks returns the IDs of the members that are up, but whose link to m is broken.
func brokenLinks(m admin.MemberStatus, ms []admin.MemberStatus) (ids []string) {
	for _, o := range ms {
		pair := [2]string{min(m.ID, o.ID), max(m.ID, o.ID)}
		if !o.Down && slices.Contains(m.BrokenLinks, pair) {
			ids = append(ids, o.ID)
		}
	}
	return ids
}
