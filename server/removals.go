package server

import (
	"context"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
)

func removalsCmd(c *cli) *cobra.Command {
	action := func(use, short string, route api.Route[api.NoBody, struct{}], result string) *cobra.Command {
		cmd := newCommand(use, cobra.NoArgs, short)
		cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
			if _, err := route.Call(ctx, cl, nil); err != nil {
				return err
			}
			c.say("%s", result)
			return nil
		})
		return cmd
	}
	return newGroup("removals", "Control whether the leader removes members that stay down",
		action("suspend", "Keep members on the ring however long they are down", api.SuspendRemovals,
			"automatic removals are suspended; after the maintenance: cluster removals resume"),
		action("resume", `Remove members again that are down for longer than "remove_down_after"`, api.ResumeRemovals,
			"automatic removals are resumed"))
}
