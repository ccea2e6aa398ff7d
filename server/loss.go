package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os/user"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
)

func operatorCmd(c *cli) *cobra.Command {
	return newGroup("operator", "Recover from the permanent loss of copies or of the Raft quorum",
		declareLostCmd(c), recoverCmd(c))
}

func declareLostCmd(c *cli) *cobra.Command {
	q := admin.LossRequest{By: userName()}
	cmd := newCommand("declare-lost ID...", cobra.MinimumNArgs(1),
		"Give up the copies of members whose memory or disk is permanently lost")
	cmd.Long = "Give up the copies of members that are down, or back without their memory. Writes that only they had are lost.\n" +
		"The command shows an estimate before it asks. Waiting keys continue with the copies of the other members, once those\n" +
		"that are down are removed from the ring or started again."
	cmd.Flags().StringVar(&q.Why, "why", "", "the reason; the log keeps it")
	cmd.Flags().StringVar(&q.By, "by", q.By, "who decides; the log keeps it")
	cmd.Flags().Uint64Var(&q.ExpectVersion, "expect-version", 0, "refuse the command if the plan for this placement version is outdated")
	plan := cmd.Flags().Bool("plan", false, "show what would be given up, without changing anything")
	c.addYesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, ids []string) error {
		q.Members = ids
		if q.Why == "" && !*plan {
			return usage("use --why to state the reason; the log keeps it")
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			p, err := api.PlanLoss.Call(ctx, cl, q)
			if err != nil {
				return err
			}
			if *plan {
				return c.Print(p, func(w io.Writer) { lossTable(w, p) })
			}
			return c.declareLost(ctx, cl, q, p)
		})
	}
	return cmd
}

func userName() string {
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return ""
}

// declareLost permanently gives up the copies on the members in q, after it has shown the
// estimated loss and asked for confirmation. It does nothing if all were already declared lost.
func (c *cli) declareLost(ctx context.Context, cl *api.Client, q admin.LossRequest, p admin.LossPlan) error {
	if err := writeTable(c.stderr, func(w io.Writer) { lossTable(w, p) }); err != nil {
		return err
	}
	if !slices.ContainsFunc(p.Members, func(m admin.LossMember) bool { return !m.GivenUp }) {
		c.say("all of them were given up before, so there is nothing to do")
		c.sayStillOnRing(p)
		return c.Print(membership.Loss{Version: p.Version, Bans: []membership.Ban{}}, func(io.Writer) {})
	}
	if err := c.confirm("Permanently gives up what only "+strings.Join(q.Members, ", ")+" had", q.Members[0]); err != nil {
		return err
	}
	q.ExpectVersion = p.Version
	ctx, done := c.afterConfirm(ctx)
	defer done()
	l, err := api.DeclareLost.Call(ctx, cl, q)
	if err != nil {
		return err
	}
	defer c.sayStillOnRing(p)
	return c.Print(l, func(w io.Writer) {
		fmt.Fprintf(w, "declared lost at version %d: %s\n", l.Version, strings.Join(q.Members, ", "))
	})
}

// sayStillOnRing names the step that follows a declaration if members are down.
func (c *cli) sayStillOnRing(p admin.LossPlan) {
	var ids []string
	for _, m := range p.Members {
		if m.Down && m.OnRing {
			ids = append(ids, m.ID)
		}
	}
	if len(ids) > 0 {
		c.say("keys that have no majority without %s stay unavailable until you run: cluster change apply --remove %s\n"+
			"or start these members again; they begin without their old copies", strings.Join(ids, ", "), strings.Join(ids, ","))
	}
}

func lossTable(w io.Writer, p admin.LossPlan) {
	fmt.Fprintf(w, "for placement version %d\n\nMEMBER\tNOW\tTHEN\n", p.Version)
	for _, m := range p.Members {
		now, then := "up without its memory", "fills from the others"
		if m.Down {
			now = "down"
			then = "comes back without its old copies, or not at all"
		}
		if m.GivenUp {
			now += ", given up before"
		}
		if m.Pinned > 0 {
			then += "; " + plural.Of(m.Pinned, "key that is pinned to it is lost", "keys that are pinned to it are lost")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", m.ID, now, then)
	}
	fmt.Fprintf(w, "\nother members, up and complete: %s\n\nTYPES\tREPLICAS\tEMPTY AFTERWARDS\tMAY LACK THEIR LAST WRITES\n",
		dash(strings.Join(p.Others, " ")))
	for _, x := range usedTypes(p) {
		name := cmp.Or(x.Type, "all others")
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", name, x.Replicas, formatFraction(x.Empty, x.KeysEmpty), formatFraction(x.Behind, x.KeysBehind))
	}
	if len(p.Silent) > 0 {
		fmt.Fprintf(w, "\nno answer from %s: keys are estimated from the other members\n", strings.Join(p.Silent, ", "))
	}
}

// usedTypes returns the types of a plan that have keys, or may have some that only the lost members know.
func usedTypes(p admin.LossPlan) []admin.LossOfType {
	used := slices.DeleteFunc(slices.Clone(p.Types), func(x admin.LossOfType) bool { return x.Keys == 0 && x.Empty == 0 })
	if len(used) == 0 {
		return p.Types // an empty table would say that nothing can be lost, but the first keys may be
	}
	return used
}

// formatFraction formats a fraction of the keys and their estimated number. A
// negative number of keys means unknown and is omitted.
func formatFraction(fraction float64, keys int) string {
	s := fmt.Sprintf("%.2f %%", 100*fraction)
	if keys >= 0 {
		s += ", ~" + plural.Of(keys, "key", "keys")
	}
	return s
}
