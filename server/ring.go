package server

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/api"
	"chainmail/internal/balance"
	"chainmail/internal/plural"
	"chainmail/ring"
)

func ringCmd(c *cli) *cobra.Command {
	return newGroup("ring", "Show which members hold which keys", ringShowCmd(c), ringLocateCmd(c))
}

// ringRow describes one member in the output of "ring show".
type ringRow struct {
	Member    string  `json:"member"`
	Zone      string  `json:"zone"`
	Weight    int     `json:"weight"`
	Tokens    int     `json:"tokens"`
	Owns      float64 `json:"owns"` // fraction of the token space
	Holds     float64 `json:"holds"`
	FairOwns  float64 `json:"fair_owns"` // by its weight and its zone
	FairHolds float64 `json:"fair_holds"`
}

func ringShowCmd(c *cli) *cobra.Command {
	cmd := newCommand("show", cobra.NoArgs, "Show the members of the ring and their shares")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		p, err := api.GetPlacement.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		r, err := ring.New(p.Ring, p.Base)
		if err != nil {
			return err
		}
		shares := balance.Shares(r, p.Replicas[""])
		rows := []ringRow{}
		maximum := 0.0
		for _, m := range r.Members() {
			s := shares[m.ID]
			rows = append(rows, ringRow{Member: m.ID, Zone: m.Zone, Weight: m.Weight, Tokens: m.Weight * p.Ring.VNodes,
				Owns: s.Owns.Actual, Holds: s.Holds.Actual, FairOwns: s.Owns.Fair, FairHolds: s.Holds.Fair})
			maximum = max(maximum, s.Owns.Ratio(), s.Holds.Ratio())
		}
		return c.Print(rows, func(w io.Writer) {
			fmt.Fprintln(w, "MEMBER\tZONE\tWEIGHT\tTOKENS\tOWNS\tHOLDS")
			for _, x := range rows {
				s := shares[x.Member]
				fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s\t%s\n", x.Member, x.Zone, x.Weight, x.Tokens, shareText(s.Owns), shareText(s.Holds))
			}
			fmt.Fprintf(w, "\nversion %d, %s, digest %016x, largest share %.2f times the fair one\n",
				p.Version, plural.Of(p.Replicas[""], "replica", "replicas"), r.Digest(), maximum)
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
			q := url.Values{"type": {args[0]}, "key": {key}}
			l, err := api.Locate.Query(q).Call(ctx, cl, nil)
			if err != nil {
				return err
			}
			out = append(out, l)
		}
		// Validate the type last, so that a member that has not joined a cluster reports that
		// instead of an unknown type.
		p, err := api.GetPlacement.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		if err := checkClusterType(p.Replicas, args[0]); err != nil {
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
