package server

import (
	"fmt"

	"github.com/spf13/cobra"

	"chainmail/server/internal/agent"
	"chainmail/server/internal/config"
)

func configCmd(c *cli) *cobra.Command {
	return newGroup("config", "Check, show and create configurations",
		configValidateCmd(c), configShowCmd(c), configExampleCmd(c))
}

func configValidateCmd(c *cli) *cobra.Command {
	cmd := newCommand("validate FILE|DIR", cobra.ExactArgs(1), "Report errors in a configuration")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		_, a, err := readConfig(args[0])
		if err != nil {
			return err
		}
		a.Node.Types = c.program.Types
		warnings, err := agent.Validate(a, c.types)
		if err != nil {
			return fail(exitUsage, "", "%s: %w", args[0], err)
		}
		for _, why := range warnings {
			c.say("warning: %s", why)
		}
		c.say("%s is valid", args[0])
		return nil
	}
	return cmd
}

func configShowCmd(c *cli) *cobra.Command {
	cmd := newCommand("show FILE|DIR", cobra.ExactArgs(1), "Print a configuration with all defaults, without passwords")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		f, err := config.Read(args[0])
		if err != nil {
			return fail(exitUsage, seeExample, "%w", err)
		}
		f.HideSecrets()
		if c.format != formatTable {
			return c.Print(f, nil)
		}
		_, err = fmt.Fprint(c.stdout, config.Example(f))
		return err
	}
	return cmd
}

func configExampleCmd(c *cli) *cobra.Command {
	cmd := newCommand("example", cobra.NoArgs, "Print every setting with its default")
	cmd.RunE = func(*cobra.Command, []string) error {
		_, err := fmt.Fprint(c.stdout, config.Example(config.Default()))
		return err
	}
	return cmd
}
