package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"chainmail/coordinator/membership"
	"chainmail/internal/api"
)

func cordonCmd(c *cli) *cobra.Command {
	cmd := newCommand("cordon MEMBER", nonEmptyArgs(1), "Let a member own a key only if no other replica can; it keeps its copies")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		if err := cl.Cordon(ctx, args[0]); err != nil {
			return err
		}
		c.say("member %s is cordoned; after the maintenance: cluster uncordon %[1]s", args[0])
		return nil
	})
	return cmd
}

func uncordonCmd(c *cli) *cobra.Command {
	cmd := newCommand("uncordon MEMBER", nonEmptyArgs(1), "Let a cordoned member own its keys again")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		if err := cl.Uncordon(ctx, args[0]); err != nil {
			return err
		}
		c.say("member %s is not cordoned", args[0])
		return nil
	})
	return cmd
}

func ownerCmd(c *cli) *cobra.Command {
	set := newCommand("set TYPE KEY MEMBER", nonEmptyArgs(3), "Name the replica that should own a key")
	set.ValidArgsFunction = c.complete(typeArg)
	set.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		if err := cl.SetOwner(ctx, args[0], args[1], args[2]); err != nil {
			return err
		}
		c.say("member %s owns %s whenever it can", args[2], keyCell(args[0], args[1]))
		return nil
	})
	unset := newCommand("unset TYPE KEY", nonEmptyArgs(2), "Let the cluster choose the owner of a key again")
	unset.ValidArgsFunction = c.complete(typeArg)
	unset.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		p, err := api.GetCurrentPlacement.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		if _, found := p.Steering.Find(membership.ParsePreference(args[0], args[1], "").Token); !found {
			c.say("nothing has changed, because %s has no preferred owner; see: cluster owner list", keyCell(args[0], args[1]))
			return nil
		}
		if err := cl.SetOwner(ctx, args[0], args[1], ""); err != nil {
			return err
		}
		c.say("the cluster chooses the owner of %s", keyCell(args[0], args[1]))
		return nil
	})
	return newGroup("owner", "Choose the owners of single keys", set, unset, ownerListCmd(c))
}

func ownerListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list", cobra.NoArgs, "List the keys that have a preferred owner")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		p, err := api.GetPlacement.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		owners, err := p.PreferredOwners()
		return c.printResult(owners, err, func(w io.Writer) {
			fmt.Fprintln(w, "KEY\tPREFERRED\tOWNER\tWHY")
			for _, x := range owners {
				why := cmp.Or(x.Why, "an operator has named "+x.Member)
				if x.Owner != x.Member {
					why += "; but " + x.Member + " is cordoned, not available, or no longer a replica"
				}
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", keyCell(x.Type, x.Key), x.Member, dash(x.Owner), why)
			}
		})
	})
	return cmd
}

func balancerCmd(c *cli) *cobra.Command {
	action := func(use, short string, call func(*api.Client, context.Context) error) *cobra.Command {
		cmd := newCommand(use, cobra.NoArgs, short)
		cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
			if err := call(cl, ctx); err != nil {
				return err
			}
			c.say("the balancer is %sd", use)
			return nil
		})
		return cmd
	}
	return newGroup("balancer", "Control whether the leader moves hot keys to other replicas",
		action("disable", "Keep the leader from moving hot keys, and undo its moves", (*api.Client).DisableBalancer),
		action("enable", "Let the leader move hot keys again", (*api.Client).EnableBalancer))
}

// nonEmptyArgs is like cobra.ExactArgs, but refuses an empty argument, which an unset variable of a script
// causes. To the API, an empty member means that a preference ends.
func nonEmptyArgs(n int) cobra.PositionalArgs {
	return cobra.MatchAll(cobra.ExactArgs(n), func(_ *cobra.Command, args []string) error {
		if slices.Contains(args, "") {
			return usage("an argument is empty")
		}
		return nil
	})
}
