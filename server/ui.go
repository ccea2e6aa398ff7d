package server

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
)

func uiCmd(c *cli) *cobra.Command {
	cmd := newCommand("ui", cobra.NoArgs, "Print the address of the console, a page for browsers")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		if _, err := api.Livez.Call(ctx, cl, nil); err != nil {
			return err
		}
		address := cl.Endpoints()[0] + "/ui/" // the first endpoint is the one that answered
		return c.Print(map[string]string{"address": address}, func(w io.Writer) { fmt.Fprintln(w, address) })
	})
	return cmd
}
