package server

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
	"chainmail/server/internal/agent"
)

func tokenCmd(c *cli) *cobra.Command {
	cmd := newCommand("token FILE metrics|read|operate|ask TYPE.METHOD", cobra.MinimumNArgs(2),
		"Create a token in a new file, and print the line that allows it in acl.token_file")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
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
