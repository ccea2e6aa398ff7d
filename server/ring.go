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
	"chainmail/internal/plural"
	"chainmail/ring"
)

func ringCmd(c *cli) *cobra.Command {
	return newGroup("ring", "Show which members hold which keys", ringShowCmd(c), ringLocateCmd(c))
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
		p, err := api.GetPlacement.Call(ctx, cl, nil)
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
