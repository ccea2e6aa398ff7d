package server

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
	"chainmail/internal/syncx"
	"chainmail/server/internal/agent"
)

func tokenCmd(c *cli) *cobra.Command {
	cmd := newCommand("token FILE metrics|read|operate|ask TYPE.METHOD", cobra.MinimumNArgs(2),
		"Create a token in a new file, and print the line that allows it in acl.token_file")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if args[0] == stdio {
			return usage("name a file for the token; standard output gets its line for acl.token_file")
		}
		random := make([]byte, 32)
		rand.Read(random)
		token := hex.EncodeToString(random)
		line := fmt.Sprintf("%s sha256:%x", strings.Join(args[1:], " "), api.HashToken(token))
		if _, err := agent.ParseGrant(line); err != nil {
			return usage("%w", err)
		}
		f, err := os.OpenFile(args[0], os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return fail(exitFailed, "", "%w", err)
		}
		_, err = f.WriteString(token + "\n")
		if err = errors.Join(err, f.Close()); err != nil {
			return fail(exitFailed, "", "%w", err)
		}
		c.say("created %s; commands use it after: export CLUSTER_TOKEN=$(cat %s)", args[0], shellQuote(args[0]))
		_, err = fmt.Fprintln(c.stdout, line)
		return err
	}
	return cmd
}

// rotationPollInterval is the pause before a refused --token-file is read again.
const rotationPollInterval = time.Second

// askAcrossRotation is like ask. But while the token of --token-file is refused, it calls f again,
// with pauses of up to maxWait in total. A new token reaches that file and the members at different
// times.
func (c *cli) askAcrossRotation(ctx context.Context, maxWait time.Duration, f func(context.Context, *api.Client) error) error {
	for waited := time.Duration(0); ; waited += rotationPollInterval {
		err := c.ask(ctx, f)
		p, isProblem := errors.AsType[*api.Problem](err)
		isRefused := isProblem && (p.Code == "unauthorized" || p.Code == "forbidden")
		if !isRefused || c.tokenFile == "" || waited >= maxWait {
			return err
		}
		c.progress("waiting for a valid token in %s: %v", c.tokenFile, err)
		if !syncx.Sleep(ctx, rotationPollInterval) {
			return err
		}
	}
}
