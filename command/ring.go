package command

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/ring"
)

func ringCmd(c *cli) *cobra.Command {
	return newGroup("ring", "Show which members hold which keys", ringShowCmd(c), ringLocateCmd(c), ringDiffCmd(c))
}

// ringRow describes one member in the output of "ring show".
type ringRow struct {
	Member string  `json:"member"`
	Zone   string  `json:"zone"`
	Weight int     `json:"weight"`
	Tokens int     `json:"tokens"`
	Owns   float64 `json:"owns"` // fraction of the token space
	Holds  float64 `json:"holds"`
}

func ringShowCmd(c *cli) *cobra.Command {
	cmd := newCommand("show", cobra.NoArgs, "Show the members of the ring and their shares")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		p, err := cl.Placement(ctx)
		if err != nil {
			return err
		}
		r, err := ring.New(p.Ring, p.Base)
		if err != nil {
			return err
		}
		owns, holds := r.Owned(), r.Held(p.Replicas[""])
		rows := []ringRow{}
		maximum := 0.0
		for _, m := range r.Members() {
			rows = append(rows, ringRow{m.ID, m.Zone, m.Weight, m.Weight * p.Ring.VNodes, owns[m.ID], holds[m.ID]})
			maximum = max(maximum, owns[m.ID])
		}
		return c.Print(rows, func(w io.Writer) {
			fmt.Fprintln(w, "MEMBER\tZONE\tWEIGHT\tTOKENS\tOWNS\tHOLDS")
			for _, x := range rows {
				fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%.2f %%\t%.2f %%\n", x.Member, x.Zone, x.Weight, x.Tokens, 100*x.Owns, 100*x.Holds)
			}
			fmt.Fprintf(w, "\nversion %d, %s, digest %016x, largest share %.3f times the mean\n",
				p.Version, plural.Of(p.Replicas[""], "replica", "replicas"), r.Digest(), maximum*float64(len(rows)))
		})
	})
	return cmd
}

func ringLocateCmd(c *cli) *cobra.Command {
	cmd := newCommand("locate TYPE KEY...", cobra.MinimumNArgs(2), "Show the owner and the replicas of keys")
	cmd.ValidArgsFunction = c.complete(typeArg)
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		out := []admin.Location{}
		for _, key := range args[1:] {
			var l admin.Location
			q := url.Values{"type": {args[0]}, "key": {key}}
			if err := cl.Do(ctx, http.MethodGet, "/v1/ring/locate?"+q.Encode(), nil, &l, true); err != nil {
				return err
			}
			out = append(out, l)
		}
		// Validate the type last, so that a member that has not joined a cluster reports that
		// instead of an unknown type.
		p, err := cl.Placement(ctx)
		if err != nil {
			return err
		}
		if _, err := clusterTypes(p.Replicas, args[0]); err != nil {
			return err
		}
		return c.Print(out, func(w io.Writer) {
			fmt.Fprintln(w, "KEY\tTOKEN\tOWNER\tREPLICAS\tDESTINATION\tNEXT\tTARGET")
			for _, l := range out {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", oneLine(l.Key), l.Token, dash(l.Owner),
					strings.Join(l.Replicas, " "), dash(l.Destination), strings.Join(l.Next, " "), strings.Join(l.Target, " "))
			}
		})
	})
	return cmd
}

// diffRow describes a range whose replica set differs between two rings.
type diffRow struct {
	Range    string   `json:"range"`
	Fraction float64  `json:"fraction"`
	From     []string `json:"from"`
	To       []string `json:"to"`
	Gains    string   `json:"gains"`
	Loses    string   `json:"loses"`
}

func ringDiffCmd(c *cli) *cobra.Command {
	cmd := newCommand("diff FROM..TO", cobra.ExactArgs(1), "Compare two rings: base, next, target, or lists of ids (a,b,c..a,b,d)")
	ranges := cmd.Flags().Bool("ranges", false, "list every range instead of sums")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		from, to, ok := strings.Cut(args[0], "..")
		if !ok {
			return usage("%s: write FROM..TO", args[0])
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			p, err := cl.Placement(ctx)
			if err != nil {
				return err
			}
			rows, err := diffRows(&p, from, to)
			return c.printResult(rows, err, func(w io.Writer) { diffTable(w, rows, *ranges) })
		})
	}
	return cmd
}

func diffRows(p *membership.Placement, from, to string) ([]diffRow, error) {
	var rings [2]*ring.Ring
	for i, name := range []string{from, to} {
		set, err := namedSet(p, name)
		if err != nil {
			return nil, err
		}
		if rings[i], err = ring.New(p.Ring, set); err != nil {
			return nil, usage("%v", err)
		}
	}
	rows := []diffRow{}
	for _, m := range ring.Diff(rings[0], rings[1], p.Replicas[""]) {
		// m.Gains and m.Loses each name only one member. That is not enough here, because the two
		// rings may be several steps apart.
		gains, loses := without(m.To, m.From), without(m.From, m.To)
		rows = append(rows, diffRow{m.Range.String(), m.Range.Size(), m.From, m.To, gains, loses})
	}
	return rows, nil
}

// without returns the IDs in a that are not in b, sorted and separated by spaces.
func without(a, b []string) string {
	rest := slices.DeleteFunc(slices.Clone(a), func(id string) bool { return slices.Contains(b, id) })
	slices.Sort(rest)
	return strings.Join(rest, " ")
}

func namedSet(p *membership.Placement, name string) ([]ring.Member, error) {
	switch name {
	case "base":
		return p.Base, nil
	case "next":
		return p.Next, nil
	case "target":
		return p.Target, nil
	case "previous":
		return p.Previous, nil
	}
	var out []ring.Member
	for _, id := range strings.Split(name, ",") {
		m, ok := p.Member(id)
		if !ok {
			return nil, usage("no member %q; use base, next, target, previous, or ids separated by commas", id)
		}
		out = append(out, ring.Member{ID: m.ID, Zone: m.Zone, Weight: m.Weight})
	}
	return out, nil
}

func diffTable(w io.Writer, rows []diffRow, ranges bool) {
	if ranges {
		fmt.Fprintln(w, "RANGE\tSHARE\tFROM\tTO\tGAINS\tLOSES")
		for _, r := range rows {
			fmt.Fprintf(w, "%s\t%.4f %%\t%s\t%s\t%s\t%s\n",
				r.Range, 100*r.Fraction, strings.Join(r.From, " "), strings.Join(r.To, " "), dash(r.Gains), dash(r.Loses))
		}
		return
	}
	sums := map[[2]string]float64{}
	var keys [][2]string
	total := 0.0
	for _, r := range rows {
		k := [2]string{r.Loses, r.Gains}
		if _, known := sums[k]; !known {
			keys = append(keys, k)
		}
		sums[k] += r.Fraction
		total += r.Fraction
	}
	slices.SortFunc(keys, func(a, b [2]string) int { return slices.Compare(a[:], b[:]) })
	fmt.Fprintln(w, "LOSES\tGAINS\tSHARE")
	for _, k := range keys {
		fmt.Fprintf(w, "%s\t%s\t%.2f %%\n", dash(k[0]), dash(k[1]), 100*sums[k])
	}
	fmt.Fprintf(w, "\n%s, %.2f %% of the circle\n", plural.Of(len(rows), "range", "ranges"), 100*total)
}
