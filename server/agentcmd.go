package server

import (
	"cmp"
	"errors"
	"io/fs"
	"net"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"chainmail"
	"chainmail/engine/store"
	"chainmail/server/internal/agent"
)

func agentCmd(c *cli) *cobra.Command {
	cmd := newCommand("agent", cobra.NoArgs, "Run a member")
	flags := &agentFlags{}
	flags.register(cmd.Flags())
	// The demo and tests pass this flag, so that their members stop even if the parent is killed.
	lifeline := cmd.Flags().Bool("stop-on-stdin-eof", false, "stop when standard input ends")
	cmd.Flags().MarkHidden("stop-on-stdin-eof")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := flags.validate(cmd.Flags()); err != nil {
			return err
		}
		file, cfg, err := flags.Load()
		if err != nil {
			return err
		}
		p := c.program
		cfg.Node.Types = p.Types
		o := agent.Options{
			Config: cfg, File: file,
			Program: agent.Program{
				Version: cmp.Or(p.Version, "chainmail-"+Version), Configure: p.Configure, Setup: p.Setup, OnReady: p.OnReady,
				ConfigureHTTP: p.ConfigureHTTP,
			},
			Log: hclog.NewInterceptLogger(&hclog.LoggerOptions{
				Name: c.name, Level: cfg.LogLevel, JSONFormat: cfg.LogJSON, Output: c.stderr,
			}),
		}
		if !flags.isDev {
			o.Source = flags
		}
		if *lifeline {
			o.Lifeline = c.stdin.Reader
		}
		if c.ownsProcess {
			raiseTimerSlack()
		}
		if err := agent.Run(cmd.Context(), o); err != nil {
			return fail(exitFailed, agentHint(err), "%w", err)
		}
		return nil
	}
	return cmd
}

// The "Next:" hints for a member that has ended, or could not start.
const (
	restartHint    = "do what the error says, then start the member again" // for errors that name their remedy
	removedHint    = "start it again: it returns to the ring by itself, unless an operator has removed it"
	supersededHint = "a restart with this store does not help; see where the member runs: cluster members, on another member"
)

// agentHint returns the "Next:" hint for an error of agent.Run.
func agentHint(err error) string {
	var ended *agent.Error
	switch {
	case !errors.As(err, &ended) || ended.Phase == agent.Starting:
		return startHint(err)
	case ended.Phase == agent.Leaving && errors.Is(err, chainmail.ErrRefused):
		return "start it again"
	case ended.Phase == agent.Leaving:
		return "cluster members, on another member"
	case errors.Is(err, chainmail.ErrRemoved):
		return removedHint
	case errors.Is(err, chainmail.ErrSuperseded):
		return supersededHint
	}
	return restartHint
}

// startHint returns the "Next:" hint for a member that could not start. The error itself names the
// port or the path.
func startHint(err error) string {
	isDenied := errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.ENOTDIR)
	switch {
	case errors.Is(err, syscall.EADDRINUSE), isDenied && errors.As(err, new(*net.OpError)):
		return "choose another port with --http-port or --cluster-port (ports.http, ports.cluster)"
	case isDenied:
		return "give this user access to that path; for data, choose a directory it can write to with --data-dir"
	case errors.Is(err, chainmail.ErrSuperseded):
		return supersededHint
	case errors.Is(err, store.ErrFormat):
		return "do what the error says; this binary cannot start on that store"
	case errors.Is(err, store.ErrIdentity), errors.Is(err, store.ErrInUse):
		return "give each member its own --node-id and --data-dir (node_id, data_dir), the same at every start"
	}
	return restartHint
}
