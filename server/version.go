package server

import (
	"cmp"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/upgrade"
)

// Version is the version of Chainmail. An application reports its own with [Program.Version].
const Version = "0.1.0"

func versionCmd(c *cli) *cobra.Command {
	cmd := newCommand("version", cobra.NoArgs, "Print the versions of this program and of Chainmail")
	cmd.RunE = func(*cobra.Command, []string) error {
		v := struct {
			Version   string         `json:"version"`
			Chainmail string         `json:"chainmail"`
			Supports  admin.Versions `json:"supports"`
		}{c.program.Version, Version, upgrade.Supported()}
		return c.Print(v, func(w io.Writer) {
			fmt.Fprintf(w, "%s %s, built with Chainmail %s, supports cluster %s\n",
				c.name, cmp.Or(v.Version, "(no version)"), v.Chainmail, v.Supports)
		})
	}
	return cmd
}

// expandVersionFlag replaces the flag --version of root with the command version. Cobra's own flag
// would ignore --format, and an application's replacement of that command.
func expandVersionFlag(root *cobra.Command, args []string) []string {
	i := slices.Index(args, "--version")
	if cmd, _, _ := root.Find(args); i < 0 || cmd != root {
		return args
	}
	return slices.Concat([]string{"version"}, args[:i], args[i+1:])
}
