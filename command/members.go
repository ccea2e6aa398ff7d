package command

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/command/internal/config"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/report"
)

func bootstrapCmd(c *cli) *cobra.Command {
	cmd := newCommand("bootstrap --voter ID=HOST:PORT ...", cobra.NoArgs, "Form a new cluster")
	voters := cmd.Flags().StringSlice("voter", nil, "a first member, as ID=HOST:PORT of its cluster port; may be repeated")
	ifNeeded := cmd.Flags().Bool("if-needed", false, "do nothing if the cluster exists already")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q := api.BootstrapRequest{Voters: map[string]string{}, IfNeeded: *ifNeeded}
		for _, v := range *voters {
			id, addr, ok := strings.Cut(v, "=")
			if !ok || id == "" || addr == "" {
				return usage("--voter %s: write ID=HOST:PORT of the cluster port", v)
			}
			if old := q.Voters[id]; old != "" {
				return usage("--voter %s: member %s is named twice", v, id)
			}
			q.Voters[id] = addr
		}
		if len(q.Voters) == 0 {
			return usage("name the voters with --voter ID=HOST:PORT")
		}
		c.addrs = c.addrs[:min(len(c.addrs), 1)] // use one address only: a retry at another member could form a second cluster
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			cl.FailFast = false // the agent may still be starting
			if err := cl.Do(ctx, http.MethodPost, "/v1/bootstrap", q, nil, *ifNeeded); err != nil {
				return err
			}
			return c.waitReady(ctx, cl)
		})
	}
	return cmd
}

func joinCmd(c *cli) *cobra.Command {
	cmd := newCommand("join ADDR...", cobra.MinimumNArgs(1), "Let the agent at --http-addr join a cluster as a standby")
	wait := cmd.Flags().Bool("wait", false, "wait until it has caught up with the log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askOne(cmd, func(ctx context.Context, cl *api.Client) error {
			cl.FailFast = false // the agent may still be starting
			if err := cl.Do(ctx, http.MethodPost, "/v1/join", api.JoinRequest{Addresses: args}, nil, true); err != nil {
				return err
			}
			if *wait {
				return c.waitReady(ctx, cl)
			}
			s, err := c.waitRegistered(ctx, cl)
			switch {
			case err != nil:
				return err
			case slices.Contains(s.Ring, s.Member):
				c.say("member %s is back on the ring; wait until it has its copies with: cluster status --wait-ready", s.Member)
			default:
				c.say("member %s has joined; add it to the ring with: cluster change apply --add %s", s.Member, s.Member)
			}
			return nil
		})
	}
	return cmd
}

const lookEvery = 50 * time.Millisecond

// until polls f every lookEvery until it reports done or fails, or until ctx is done.
func until(ctx context.Context, f func() (done bool, err error)) error {
	for {
		done, err := f()
		if done || err != nil {
			return err
		}
		select {
		case <-time.After(lookEvery):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// waitRegistered waits until the queried member is registered in the cluster, and returns its
// status. A change cannot add a member to the ring before that.
func (c *cli) waitRegistered(ctx context.Context, cl *api.Client) (api.Status, error) {
	var last api.Status
	err := until(ctx, func() (bool, error) {
		s, err := cl.Status(ctx)
		if err != nil {
			return false, err
		}
		last = s
		return slices.ContainsFunc(s.Checks, func(x admin.Check) bool { return x.Name == "registered" && x.OK }), nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return last, fail(exitGaveUp, "cluster status", "member %s is still joining after %s: %s", last.Member, c.timeout, firstFailed(last.Checks))
	}
	return last, err
}

// waitReady waits until the queried member is ready and the members agree on the owners of keys.
// It keeps trying if the member is not listening yet. The member must have caught up with the
// leader, so a stale placement cannot make it look ready.
func (c *cli) waitReady(ctx context.Context, cl *api.Client) error {
	var failed error
	waits := ""
	err := until(ctx, func() (bool, error) {
		q, done := context.WithTimeout(ctx, askEvery)
		defer done()
		why, err := whyNotReady(q, cl)
		if err != nil && ctx.Err() != nil {
			return false, nil // keep the previous error, which is more useful than the timeout
		}
		if failed = err; mayCome(err) {
			return false, nil
		}
		waits = why
		return why == "", err
	})
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	var p *api.Problem
	switch {
	case errors.Is(failed, api.ErrNoEndpoint):
		return failed
	case errors.As(failed, &p):
		return fail(exitGaveUp, "cluster status", "not ready after %s: %w", c.timeout, failed)
	}
	return fail(exitGaveUp, "cluster status", "not ready after %s: %s", c.timeout, waits)
}

// whyNotReady returns the reason why waitReady must keep waiting, or "" if there is none.
func whyNotReady(ctx context.Context, cl *api.Client) (string, error) {
	s, err := cl.CurrentStatus(ctx)
	if err != nil || !s.Ready {
		return firstFailed(s.Checks), err
	}
	members, err := cl.Members(ctx)
	if err != nil {
		return "", err
	}
	if err := report.CheckOwnership(members); err != nil {
		return err.Error(), nil
	}
	return "", nil
}

// askEvery is the timeout of each poll in waitReady.
const askEvery = 2 * time.Second

// mayCome reports whether err is transient, so that a later attempt may succeed.
func mayCome(err error) bool {
	var p *api.Problem
	if errors.As(err, &p) {
		return p.Code == "no-leader" || p.Code == "not-ready" || p.Code == "unavailable" || p.Code == "closed"
	}
	return errors.Is(err, api.ErrNoEndpoint)
}

func firstFailed(checks []admin.Check) string {
	for _, x := range checks {
		if !x.OK {
			return x.Name + ": " + x.Why
		}
	}
	return ""
}

func leaveCmd(c *cli) *cobra.Command {
	cmd := newCommand("leave", cobra.NoArgs, "Let the agent at --http-addr hand over its keys, leave the cluster and stop")
	dropPinned := cmd.Flags().Bool("drop-pinned", false, "give up the member's pinned keys")
	wait := cmd.Flags().Bool("wait", true, "wait until the member has left")
	c.asks(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c.defaultTimeout(cmd, 30*time.Minute)
		return c.askOne(cmd, func(ctx context.Context, cl *api.Client) error {
			s, err := cl.Status(ctx)
			if err != nil {
				return err
			}
			if err := c.confirm("Member "+s.Member+" will leave its cluster", s.Member); err != nil {
				return err
			}
			ctx, done := c.afterConfirm(ctx)
			defer done()
			p, err := cl.Placement(ctx)
			if err != nil {
				return err
			}
			if err := cl.Do(ctx, http.MethodPost, fmt.Sprintf("/v1/leave?drop_pinned=%t", *dropPinned), nil, nil, false); err != nil {
				return err
			}
			if !*wait {
				c.say("member %s is leaving; to follow it, run: cluster change watch", s.Member)
				return nil
			}
			return c.waitGone(ctx, cl, s.Member, p)
		})
	}
	return cmd
}

// waitGone polls the other members until the placement no longer lists member id. If none of them
// has an HTTP API, it returns without waiting.
func (c *cli) waitGone(ctx context.Context, cl *api.Client, id string, p membership.Placement) error {
	var others []string
	for _, m := range p.Members {
		if m.ID != id && m.HTTP != "" {
			others = append(others, cl.Scheme()+m.HTTP)
		}
	}
	if len(others) == 0 {
		c.say("member %s is leaving; no other member has an HTTP API that could tell when it has left", id)
		return nil
	}
	cl.SetEndpoints(others)
	err := until(ctx, func() (bool, error) {
		p, err := cl.Placement(ctx)
		_, listed := p.Member(id)
		return err == nil && !listed, err
	})
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fail(exitGaveUp, "cluster change watch", "member %s has not left after %s; the change continues", id, c.timeout)
	case errors.Is(err, api.ErrNoEndpoint):
		return fail(exitGaveUp, "cluster members, at another member", "member %s is leaving, but no other member says whether it has left: %w", id, err)
	}
	return err
}

func membersCmd(c *cli) *cobra.Command {
	cmd := newCommand("members", cobra.NoArgs, "List the members")
	detailed := cmd.Flags().Bool("detailed", false, "also show what each member holds and waits for")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		ms, err := cl.Members(ctx)
		return c.printResult(ms, err, func(w io.Writer) { membersTable(w, ms, *detailed) })
	})
	return cmd
}

func membersTable(w io.Writer, ms []admin.MemberStatus, detailed bool) {
	fmt.Fprint(w, "ID\tADDRESS\tHTTP\tSTATE\tHEALTH\tRAFT")
	if detailed {
		fmt.Fprint(w, "\tZONE\tWEIGHT\tCOPIES\tACTIVE\tHELD\tORPHANS\tIN\tOUT\tLAG\tCONTACT\tVERSION\tUPTIME")
	}
	fmt.Fprintln(w)
	for _, m := range ms {
		role := m.Role
		if m.Leader {
			role = "leader"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s", m.ID, m.Address, m.HTTP, m.State, stateOf(m, ms), role)
		if detailed {
			fmt.Fprintf(w, "\t%s\t%d\t%d\t%d\t%d\t%d\t%s\t%s\t%d\t%s\t%d\t%s", m.Zone, m.Weight, m.Copies, m.Activations, m.Queued, m.Orphans,
				config.FormatSize(int64(m.BytesIn)), config.FormatSize(int64(m.BytesOut)), m.LogLag, m.LastContact.Round(time.Millisecond), m.Version, m.Uptime.Round(time.Second))
		}
		fmt.Fprintln(w)
	}
}

// stateOf returns the health of m for display: "up", or a short description of its problem.
func stateOf(m admin.MemberStatus, ms []admin.MemberStatus) string {
	switch {
	case m.Down:
		return "down"
	case !m.Reachable:
		return "no answer"
	case m.Wiped:
		return "wiped"
	case m.Refilling:
		return "refilling"
	case m.Phase != membership.Serving:
		return m.Phase.String()
	}
	if ids := unreached(m, ms); len(ids) > 0 {
		return "no link to " + strings.Join(ids, ", ")
	}
	return "up"
}

// unreached returns the IDs of the members that are up, but whose link to m is broken.
func unreached(m admin.MemberStatus, ms []admin.MemberStatus) (ids []string) {
	for _, o := range ms {
		pair := [2]string{min(m.ID, o.ID), max(m.ID, o.ID)}
		if !o.Down && slices.Contains(m.BrokenLinks, pair) {
			ids = append(ids, o.ID)
		}
	}
	return ids
}

func statusCmd(c *cli) *cobra.Command {
	cmd := newCommand("status", cobra.NoArgs, "Show whether the cluster is healthy")
	wait := cmd.Flags().Bool("wait-ready", false, "wait until the asked member serves and has filled everything that it lost, and the members agree on owners")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		if *wait {
			if err := c.waitReady(ctx, cl); err != nil {
				return err
			}
		}
		s, err := cl.Status(ctx)
		if err != nil {
			return err
		}
		if err := c.Print(s, func(w io.Writer) { statusTable(w, s) }); err != nil {
			return err
		}
		switch {
		case s.NotJoined != "":
			return fail(exitNoLeader, "cluster members, on another member", "%s", s.NotJoined)
		case s.ClusterID == "":
			return fail(exitNoLeader, "cluster join ADDR, or for a new cluster: cluster bootstrap --voter ID=HOST:PORT ...", "member %s knows no cluster: %s", s.Member, firstFailed(s.Checks))
		case s.Split() != nil:
			return fail(exitUnhealthy, "cluster status, on the members of both logs", "%v", s.Split())
		case s.Leader == "":
			return fail(exitNoLeader, "cluster members", "member %s reaches no leader: %s", s.Member, firstFailed(s.Checks))
		case !s.Ready:
			return fail(exitUnhealthy, "cluster members --detailed", "member %s is not ready: %s", s.Member, firstFailed(s.Checks))
		case len(s.Down)+len(s.Refilling) > 0:
			return fail(exitUnhealthy, "cluster members --detailed", "down: %v, refilling: %v", s.Down, s.Refilling)
		case len(s.Keepers) > 0:
			return fail(exitUnhealthy, "start them again, or if their disks are lost: cluster operator declare-lost "+strings.Join(s.Keepers, " "),
				"removed members are down, and have the only copies of some keys: %v", s.Keepers)
		case s.MissingMembers > 0:
			return fail(exitUnhealthy, "cluster change apply --add ID", "the ring has %s, %d too few for the replica count of the keys", plural.Of(len(s.Ring), "member", "members"), s.MissingMembers)
		}
		return nil
	})
	return cmd
}

func healthCmd(c *cli) *cobra.Command {
	cmd := newCommand("health", cobra.NoArgs, "Show whether the asked member is ready, with a line for each check")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		s, err := cl.Status(ctx)
		if err != nil {
			return err
		}
		if err := c.Print(s.Checks, func(w io.Writer) {
			for _, x := range s.Checks {
				fmt.Fprintf(w, "%s\t%s\n", x.Name, cmp.Or(x.Why, "ok"))
			}
		}); err != nil {
			return err
		}
		if !s.Ready {
			return fail(exitUnhealthy, "cluster status", "member %s is not ready: %s", s.Member, firstFailed(s.Checks))
		}
		return nil
	})
	return cmd
}

func statusTable(w io.Writer, s api.Status) {
	fmt.Fprintf(w, "cluster\t%s\n", s.ClusterID)
	fmt.Fprintf(w, "asked\t%s (program %s)\n", s.Member, dash(s.Program))
	fmt.Fprintf(w, "placement\tversion %d, %s\n", s.Version, s.Stage)
	fmt.Fprintf(w, "leader\t%s\n", dash(s.Leader))
	if s.Leader == "" {
		fmt.Fprintf(w, "members\t%d; without a leader, the log does not know who is up: see cluster members\n", s.Members)
	} else {
		fmt.Fprintf(w, "members\t%d, up %d\n", s.Members, s.Up)
	}
	fmt.Fprintf(w, "ring\t%s\n", strings.Join(s.Ring, " "))
	fmt.Fprintf(w, "replicas\t%d\n", s.Replicas)
	if s.MissingMembers > 0 {
		fmt.Fprintf(w, "lacking\t%s on the ring: keys have fewer copies than they should\n", plural.Of(s.MissingMembers, "member", "members"))
	}
	for _, x := range s.Checks {
		mark := "ok"
		if !x.OK {
			mark = x.Why
		}
		fmt.Fprintf(w, "%s\t%s\n", x.Name, mark)
	}
	for _, x := range s.Conflicts {
		fmt.Fprintf(w, "conflict\t%v\n", x)
	}
	if len(s.Down) > 0 {
		fmt.Fprintf(w, "down\t%s\n", strings.Join(s.Down, " "))
	}
	if len(s.Keepers) > 0 {
		fmt.Fprintf(w, "down with only copies\t%s\n", strings.Join(s.Keepers, " "))
	}
	if len(s.Standbys) > 0 {
		fmt.Fprintf(w, "standbys down\t%s\n", strings.Join(s.Standbys, " "))
	}
	if len(s.Refilling) > 0 {
		fmt.Fprintf(w, "refilling\t%s\n", strings.Join(s.Refilling, " "))
	}
	if s.Newest > s.Cluster {
		fmt.Fprintf(w, "upgrade\tnot finalized: cluster version %d, newest %d; see cluster upgrade status\n", s.Cluster, s.Newest)
	}
	if s.Running != nil {
		fmt.Fprintf(w, "change\t%s, step %d of %d\n", s.Running.ID, s.Running.StepDone+1, s.Running.Steps)
	}
	for _, x := range s.Waiting {
		fmt.Fprintf(w, "\t%s\n", x)
	}
}

func limitsCmd(c *cli) *cobra.Command {
	cmd := newCommand("limits", cobra.NoArgs, "Show or set the transfer limits of all members")
	rate := cmd.Flags().String("rate", "", "bytes per second into one member, for example 64MiB; 0: no limit")
	streams := cmd.Flags().Int("max-concurrent", 0, "parallel transfers into one member; 0: the default")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		s, err := cl.Status(ctx)
		if err != nil {
			return err
		}
		l := s.Limits
		if cmd.Flags().Changed("rate") {
			if l.Rate, err = config.ParseSize(*rate); err != nil {
				return usage("--rate: %v", err)
			}
		}
		if cmd.Flags().Changed("max-concurrent") {
			l.MaxConcurrent = *streams
		}
		if l != s.Limits {
			if err := cl.Do(ctx, http.MethodPut, "/v1/limits", l, nil, true); err != nil {
				return err
			}
		}
		return c.Print(l, func(w io.Writer) {
			text := "no limit"
			if l.Rate > 0 {
				text = config.FormatSize(l.Rate) + "/s"
			}
			fmt.Fprintf(w, "rate\t%s\nmax-concurrent\t%d\n", text, l.MaxConcurrent)
		})
	})
	return cmd
}

func eventsCmd(c *cli) *cobra.Command {
	cmd := newCommand("events", cobra.NoArgs, "Show events that the asked member has seen")
	follow := cmd.Flags().Bool("follow", false, "continue with new events")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			body, err := cl.Stream(ctx, fmt.Sprintf("/v1/events?follow=%t", *follow))
			if err != nil {
				return err
			}
			defer body.Close()
			lines := bufio.NewScanner(body)
			for first := true; lines.Scan(); {
				data, ok := strings.CutPrefix(lines.Text(), "data: ")
				if !ok {
					continue
				}
				var e admin.Event
				if err := json.Unmarshal([]byte(data), &e); err != nil {
					return err
				}
				if first && e.Seq > 1 {
					c.say("%s no longer kept", plural.Of(e.Seq-1, "older event is", "older events are"))
				}
				first = false
				if c.format != formatTable {
					fmt.Fprintln(c.stdout, data)
					continue
				}
				fmt.Fprintf(c.stdout, "%s  %s\n", e.At.Format(time.RFC3339), oneLine(e.Text))
			}
			if ctx.Err() != nil {
				return nil
			}
			return lines.Err()
		})
	}
	return cmd
}
