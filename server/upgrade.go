package server

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"

	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/upgrade"
)

func upgradeCmd(c *cli) *cobra.Command {
	return newGroup("upgrade", "Show or end an upgrade of the members' programs", upgradeFinalizeCmd(c), upgradeStatusCmd(c))
}

func upgradeStatusCmd(c *cli) *cobra.Command {
	cmd := newCommand("status", cobra.NoArgs, "Show the version of the cluster, the members' programs, and what prevents a newer version")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		u, err := api.GetUpgrade.Call(ctx, cl, nil)
		return c.printResult(u, err, func(w io.Writer) { upgradeTable(w, u) })
	})
	return cmd
}

func upgradeFinalizeCmd(c *cli) *cobra.Command {
	cmd := newCommand("finalize", cobra.NoArgs, "Raise the version of the cluster, when all members have the new program")
	cmd.Long = "Raise the version of the cluster to the newest one that its members support. Then the members use what is new in it,\n" +
		"and no older program can be started again."
	typ := cmd.Flags().String("type", "", "instead, make the rollout of this actor type's newest schema version final now")
	c.addYesFlag(cmd)
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		if *typ != "" {
			return c.finalizeSchema(ctx, cl, *typ)
		}
		u, err := api.GetUpgrade.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		// Otherwise the request changes nothing or is refused, so there is nothing to confirm.
		if u.Newest > u.Version && len(u.Prevents) == 0 {
			what := fmt.Sprintf("Raises the cluster from version %d to %d: no older program can be started again", u.Version, u.Newest)
			if err := c.confirm(what, strconv.Itoa(u.Newest)); err != nil {
				return err
			}
		}
		ctx, done := c.afterConfirm(ctx)
		defer done()
		u, err = api.FinalizeUpgrade.Call(ctx, cl, nil)
		return c.printResult(u, err, func(w io.Writer) { upgradeTable(w, u) })
	})
	return cmd
}

func (c *cli) finalizeSchema(ctx context.Context, cl *api.Client, typ string) error {
	what := "Lets members convert the keys of type " + typ + " to its newest schema version: the rollout cannot be undone"
	if err := c.confirm(what, typ); err != nil {
		return err
	}
	ctx, done := c.afterConfirm(ctx)
	defer done()
	u, err := api.FinalizeUpgrade.Query(url.Values{"type": {typ}}).Call(ctx, cl, nil)
	return c.printResult(u, err, func(w io.Writer) { upgradeTable(w, u) })
}

func upgradeTable(w io.Writer, u membership.UpgradeStatus) {
	fmt.Fprintf(w, "cluster version %d, ", u.Version)
	switch {
	case u.Newest == u.Version:
		fmt.Fprintf(w, "the newest that its members support\n")
	case len(u.Prevents) > 0:
		fmt.Fprintf(w, "not %d yet:\n", u.Newest)
	default:
		fmt.Fprintf(w, "and all members support %d; to use it, run: %s\n", u.Newest, "cluster upgrade finalize")
	}
	for _, why := range u.Prevents {
		fmt.Fprintf(w, "- %s\n", why)
	}
	for v := u.Version + 1; v <= u.Newest; v++ {
		if what := upgrade.Allows(v); what != "" {
			fmt.Fprintf(w, "version %d allows: %s\n", v, what)
		}
	}
	for _, r := range u.Rollouts {
		fmt.Fprintln(w, r)
	}
	fmt.Fprintf(w, "\nMEMBER\tPROGRAM\tSUPPORTS CLUSTER\tSTATE\n")
	for _, m := range u.Members {
		state := "up"
		if m.Down {
			state = "down"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", m.Member, dash(m.Version), m.Supports, state)
	}
}
