package server

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/plural"
	"chainmail/internal/report"
	"chainmail/internal/view"
	"chainmail/server/api"
	"chainmail/server/internal/config"
)

func statusCmd(c *cli) *cobra.Command {
	cmd := newCommand("status", cobra.NoArgs, "Show whether the cluster is healthy")
	wait := cmd.Flags().Bool("wait-ready", false,
		"wait until the asked member serves and has filled everything that it lost, and the members agree on owners")
	zone := cmd.Flags().String("may-stop-zone", "", "like --wait-ready, and also wait until all members of this zone may stop together")
	cmd.PreRun = func(*cobra.Command, []string) {
		if *wait || *zone != "" {
			c.defaultTimeout(cmd, readyTimeout)
		}
	}
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		if *zone == "" && cmd.Flags().Changed("may-stop-zone") {
			return usage("--may-stop-zone needs the name of a zone")
		}
		if *wait || *zone != "" {
			if err := c.waitReady(ctx, cl, *zone); err != nil {
				return err
			}
		}
		s, err := api.GetStatus.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		if err := c.Print(s, func(w io.Writer) { statusTable(c.rename.Writer(w), s) }); err != nil {
			return err
		}
		return statusError(s)
	})
	return cmd
}

// statusError returns the most urgent problem in a status, or nil if the cluster is healthy.
func statusError(s api.Status) error {
	switch {
	case s.NotJoined != "":
		return fail(exitNoLeader, "cluster members, on another member", "%s", s.NotJoined)
	case s.Forming:
		return fail(exitNoLeader, "start the other voters, then: cluster status --wait-ready",
			"member %s waits for the first leader of its cluster", s.Member)
	case s.ClusterID == "":
		return fail(exitNoLeader, api.NoClusterHint, "member %s knows no cluster", s.Member)
	case s.Split() != nil:
		return fail(exitUnhealthy, "cluster status, on the members of both logs", "%v", s.Split())
	case s.Leader == "":
		return fail(exitNoLeader, "cluster members", "member %s reaches no leader: %s", s.Member, firstFailed(s.Checks))
	case len(s.StoreMissing) > 0:
		return fail(exitUnhealthy, s.StoreMissingHint(), "%s", s.StoreMissingText())
	case s.HeldBack.Check != "":
		return fail(exitUnhealthy, s.HeldBackHint(), "%s", s.HeldBack)
	case !s.Ready:
		return fail(exitUnhealthy, "cluster members --detailed", "member %s is not ready: %s", s.Member, firstFailed(s.Checks))
	case len(s.Down)+len(s.Refilling) > 0:
		return fail(exitUnhealthy, "cluster members --detailed", "down: [%s], refilling: [%s]",
			plural.List(s.Down, " "), plural.List(s.Refilling, " "))
	case len(s.Keepers) > 0:
		return fail(exitUnhealthy,
			"start them again, or if their disks are lost: "+report.DeclareLostCommand(s.Keepers...),
			"removed members are down, and have the only copies of some keys: %v", s.Keepers)
	case s.DiskWarning() != "":
		return fail(exitUnhealthy, "see docs/operations.md#a-disk-is-full", "%s", s.DiskWarning())
	case s.MissingMembers > 0:
		return fail(exitUnhealthy, s.MissingMembersHint(), "the ring has %s, %d too few for the replica count of the keys",
			plural.Of(len(s.Ring), "member", "members"), s.MissingMembers)
	}
	return nil
}

func healthCmd(c *cli) *cobra.Command {
	cmd := newCommand("health", cobra.NoArgs, "Show whether the asked member is ready, with a line for each check")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		s, err := api.GetStatus.Call(ctx, cl, nil)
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
	// The checks "cluster" and "leader" share their rows with the values that they are about.
	why := map[string]string{}
	for _, x := range s.Checks {
		why[x.Name] = x.Why
	}
	valueRow := func(name, value string) {
		if value != "" && why[name] != "" {
			value += "; "
		}
		fmt.Fprintf(w, "%s\t%s\n", name, dash(value+why[name]))
	}
	valueRow("cluster", s.ClusterID)
	fmt.Fprintf(w, "asked\t%s (program %s)\n", s.Member, dash(s.Program))
	if s.ClusterID == "" { // all rows but these describe a cluster
		fmt.Fprintf(w, "disk\t%s\n", cmp.Or(why["disk"], "ok"))
		listRows(w, "conflict", s.Conflicts)
		return
	}
	fmt.Fprintf(w, "placement\tversion %d, %s\n", s.Version, s.Stage)
	valueRow("leader", s.Leader)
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
	if s.MissingMembers > 0 {
		fmt.Fprintf(w, "lacking\t%s; until the ring is larger, keys have fewer copies than they should\n",
			plural.Of(s.MissingMembers, "member", "members"))
	}
	for _, x := range s.Checks {
		if x.Name != "cluster" && x.Name != "leader" {
			fmt.Fprintf(w, "%s\t%s\n", x.Name, cmp.Or(x.Why, "ok"))
		}
	}
	for _, x := range s.Conflicts {
		fmt.Fprintf(w, "conflict\t%v\n", x)
	}
	list := func(label string, ids []string) {
		if len(ids) > 0 {
			fmt.Fprintf(w, "%s\t%s\n", label, plural.List(ids, " "))
		}
	}
	list("down", s.Down)
	list("store missing", s.StoreMissing)
	list("down with only copies", s.Keepers)
	list("standbys down", s.Standbys)
	list("away until restart", s.Away)
	list("refilling", s.Refilling)
	if s.HeldBack.Check != "" {
		fmt.Fprintf(w, "held back\t%s\n", s.HeldBack)
	}
	if s.Newest > s.Cluster {
		fmt.Fprintf(w, "upgrade\tnot finalized: cluster version %d, newest %d; see cluster upgrade status\n", s.Cluster, s.Newest)
	}
	if s.Running != nil {
		fmt.Fprintf(w, "change\t%s, step %d of %d\n", s.Running.ID, s.Running.StepDone+1, s.Running.Steps)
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
		read := api.GetStatus
		if cmd.Flags().Changed("rate") || cmd.Flags().Changed("cpu-percent") {
			read = api.GetCurrentStatus // a member that has just started knows no limits yet
		}
		s, err := read.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		l := s.Limits
		if cmd.Flags().Changed("rate") {
			l.Rate, err = config.ParseSize(*rate)
			if err != nil {
				return usage("--rate: %v", err)
			}
		}
		if cmd.Flags().Changed("cpu-percent") {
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
			body, err := cl.Stream(ctx, api.StreamEvents.Query(url.Values{"follow": {fmt.Sprint(*follow)}}).Path())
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
