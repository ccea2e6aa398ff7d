package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/subcommand"
	"chainmail/server"
)

func init() { subcommand.Optional = append(subcommand.Optional, newCommand) }

func newCommand(c subcommand.CLI) *cobra.Command {
	var opt Options
	opt.Talk, opt.TTY = c.Stderr()
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Change, kill and restart members under load on this machine, and check that nothing was lost",
		Args:  cobra.NoArgs,
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case opt.Members < 3:
			return c.UsageError("--members is %d; at least 3 are needed, so that one can be killed", opt.Members)
		case !slices.Contains([]string{"memory", "pebble"}, opt.Store):
			return c.UsageError(`--store is %q; use "memory" or "pebble"`, opt.Store)
		case opt.Input != "" && opt.Key == "":
			return c.UsageError("use --key to name the key column of %s", opt.Input)
		case opt.Input == "" && opt.Key == "":
			opt.Key = "id"
		}
		var err error
		opt.Binary, err = os.Executable()
		if err != nil {
			return err
		}
		ctx, done := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
		defer done()
		v, err := Run(ctx, opt)
		if ctx.Err() != nil {
			return fmt.Errorf("interrupted; all members were stopped: %w", context.Canceled)
		}
		if errors.Is(err, ErrInput) {
			return c.UsageError("%v", err)
		}
		if err != nil {
			return errors.New(err.Error()) // errors of the demo's own API client must not select the exit code
		}
		if err := c.Print(v, v.Table); err != nil {
			return err
		}
		if why := v.Why(); why != "" {
			return fmt.Errorf("%s; cluster demo --keep keeps the logs", why)
		}
		return nil
	}
	f := cmd.Flags()
	f.IntVar(&opt.Members, "members", 3, "number of members at the start")
	f.StringVar(&opt.Input, "input", "", "CSV file to import; default: the world's radio navigation aids")
	f.StringVar(&opt.Key, "key", "", "key column of the input")
	f.DurationVar(&opt.Duration, "duration", 20*time.Second, "minimum duration of the load")
	f.StringVar(&opt.Store, "store", "pebble", "where members keep copies: pebble or memory")
	f.BoolVar(&opt.Keep, "keep", false, "keep configurations and logs afterwards")
	cmd.AddCommand(&cobra.Command{Use: "agent", Hidden: true, DisableFlagParsing: true, Run: runAgent})
	return cmd
}

// runAgent runs one member of the demo's cluster in this process. It runs the subcommand "agent"
// with the demo's actor types.
func runAgent(_ *cobra.Command, args []string) {
	os.Args = append([]string{os.Args[0], "agent"}, args...)
	server.Main(accounts, transfer)
}
