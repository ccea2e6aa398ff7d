package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/view"
	"chainmail/server/internal/agent"
	"chainmail/server/internal/config"
)

func statusCmd(c *cli) *cobra.Command {
	cmd := newCommand("status", cobra.NoArgs, "Show whether the cluster is healthy")
	wait := cmd.Flags().Bool("wait-ready", false,
		"wait until the asked member serves and has filled everything that it lost, and the members agree on owners")
	// withClient applies the timeout before it calls its function, so the default is changed here.
	cmd.PreRun = func(*cobra.Command, []string) {
		if *wait {
			c.defaultTimeout(cmd, readyTimeout)
		}
	}
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		if *wait {
			if err := c.waitReady(ctx, cl); err != nil {
				return err
			}
		}
		s, err := api.GetStatus.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		if err := c.Print(s, func(w io.Writer) { statusTable(w, s) }); err != nil {
			return err
		}
		if *wait { // a runbook must get past a ready member while the destination is down
			s.Problems = slices.DeleteFunc(s.Problems, func(p admin.StatusProblem) bool { return p.IsOfBackups })
		}
		return firstProblem(s)
	})
	return cmd
}

// firstProblem returns the most urgent problem of a status as an error, or nil if the cluster is healthy.
func firstProblem(s api.Status) error {
	if len(s.Problems) == 0 || s.Problems[0].IsNotice() {
		return nil
	}
	code := exitUnhealthy
	if s.ClusterID == "" || s.Leader == "" {
		code = exitNoLeader
	}
	return fail(code, s.Problems[0].Next, "%s", oneLine(s.Problems[0].Text))
}

func healthCmd(c *cli) *cobra.Command {
	cmd := newCommand("health", cobra.NoArgs, "Show whether the asked member is ready, with a line for each check")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		s, err := api.GetLocalStatus.Call(ctx, cl, nil)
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
			return fail(exitUnhealthy, "cluster status", "member %s is not ready: %s", s.Member, agent.FirstFailed(s.Checks))
		}
		return nil
	})
	return cmd
}

// statusTable prints the problems with their remedies, and then the facts of the cluster.
func statusTable(w io.Writer, s api.Status) {
	for _, p := range s.Problems {
		label := "problem"
		if p.IsNotice() {
			label = "notice"
		}
		fmt.Fprintf(w, "%s\t%s\n", label, oneLine(p.Text))
		if p.Next != "" {
			fmt.Fprintf(w, "  next\t%s\n", oneLine(p.Next))
		}
	}
	fmt.Fprintf(w, "cluster\t%s\n", dash(s.ClusterID))
	fmt.Fprintf(w, "asked\t%s (program %s)\n", s.Member, dash(s.Program))
	if s.ClusterID == "" { // the other rows describe a cluster
		return
	}
	fmt.Fprintf(w, "placement\tversion %d, %s\n", s.Version, s.Stage)
	fmt.Fprintf(w, "leader\t%s\n", dash(s.Leader))
	if s.Leader == "" {
		fmt.Fprintf(w, "members\t%d; without a leader, the log does not know who is up: see cluster members\n", s.Members)
	} else {
		fmt.Fprintf(w, "members\t%d, up %d\n", s.Members, s.Up)
	}
	fmt.Fprintf(w, "ring\t%s\n", plural.List(s.Ring, " "))
	if len(s.Zones) > 1 {
		var zones []string
		for _, zone := range slices.Sorted(maps.Keys(s.Zones)) {
			zones = append(zones, fmt.Sprintf("%s (%d)", dash(zone), s.Zones[zone]))
		}
		fmt.Fprintf(w, "zones\t%s\n", plural.List(zones, ", "))
	}
	fmt.Fprintf(w, "replicas\t%d\n", s.Replicas)
	if s.BalancerDisabled {
		fmt.Fprintln(w, "balancer\tdisabled")
	}
	if len(s.Reserved) > 0 {
		fmt.Fprintf(w, "reserved\t%s, for hot keys; see cluster owner list\n", plural.List(s.Reserved, " "))
	}
	fmt.Fprintf(w, "backup\t%s\n", describeLastBackup(s.Backup))
	if s.Newest > s.Cluster {
		fmt.Fprintf(w, "upgrade\tnot finalized: cluster version %d, newest %d; see cluster upgrade status\n", s.Cluster, s.Newest)
	}
	if s.Running != nil {
		fmt.Fprintf(w, "change\t%s, step %d of %d\n", s.Running.ID, s.Running.StepDone+1, s.Running.Steps)
	}
	if last := s.LastChange; last != nil {
		fmt.Fprintf(w, "last change\t%s\n", oneLine(endingText(*last)))
		leaverRows(w, last.Leavers)
	}
	listRows(w, "", s.Waiting)
}

// listRows prints a table row for each item, or for the first ones if there are many.
func listRows[T any](w io.Writer, label string, items []T) {
	var rows []string
	for _, x := range items {
		rows = append(rows, fmt.Sprint(x))
	}
	if len(rows) > 0 {
		fmt.Fprintf(w, "%s\t%s\n", label, plural.List(rows, "\n"+label+"\t"))
	}
}

func limitsCmd(c *cli) *cobra.Command {
	cmd := newCommand("limits", cobra.NoArgs, "Show or set the transfer limits of all members")
	rate := cmd.Flags().String("rate", "", "bytes per second into one member, and out of it, for example 64MiB; 0: no limit")
	percent := cmd.Flags().Int("cpu-percent", 0, "share of a member's time for transfers while it has calls, 5 to 100")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		read := api.GetLocalStatus
		if cmd.Flags().Changed("rate") || cmd.Flags().Changed("cpu-percent") {
			read = api.GetCurrentStatus // a member that has just started knows no limits yet
		}
		s, err := read.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		// SetLimits replaces both limits, so the one without a flag has to keep its current value.
		l := s.Limits
		if cmd.Flags().Changed("rate") {
			l.Rate, err = config.ParseSize(*rate)
			if err != nil {
				return usage("--rate: %v", err)
			}
		}
		if cmd.Flags().Changed("cpu-percent") {
			if *percent < view.MinCPUPercent || *percent > 100 { // in the API, 0 means the default
				return usage("--cpu-percent is %d, and must be from %d to 100", *percent, view.MinCPUPercent)
			}
			l.CPUPercent = *percent
		}
		if l != s.Limits {
			if _, err := api.SetLimits.Call(ctx, cl, l); err != nil {
				return err
			}
		}
		return c.Print(l, func(w io.Writer) {
			text := "no limit"
			if l.Rate > 0 {
				text = config.FormatSize(l.Rate) + "/s"
			}
			fmt.Fprintf(w, "rate\t%s\ncpu-percent\t%d\n", text, cmp.Or(l.CPUPercent, view.DefaultCPUPercent))
		})
	})
	return cmd
}

func eventsCmd(c *cli) *cobra.Command {
	cmd := newCommand("events", cobra.NoArgs, "Show events that the asked member has seen")
	follow := cmd.Flags().Bool("follow", false, "continue with new events")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			events := func(yield func(admin.Event, error) bool) {
				isFirst := true
				for e, err := range cl.Events(ctx, *follow) {
					if isFirst && e.Seq > 1 {
						c.say("%s no longer kept", plural.Of(e.Seq-1, "older event is", "older events are"))
					}
					isFirst = false
					if !yield(e, err) {
						return
					}
				}
			}
			line := func(e admin.Event) string { return e.At.Format(time.RFC3339) + "  " + oneLine(e.Text) }
			return printStream(ctx, c, events, 0, line)
		})
	}
	return cmd
}
