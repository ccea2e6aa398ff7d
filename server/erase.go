package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/engine/protocol"
	"chainmail/internal/api"
	"chainmail/internal/upgrade"
)

func actorsEraseCmd(c *cli) *cobra.Command {
	cmd := newCommand("erase TYPE KEY", cobra.ExactArgs(2),
		"Delete a key, and erase its data from outcomes, dead letters and change feeds")
	cmd.Long = cmd.Short + ".\nIt also works if the key is deleted already. It waits until the erasure is complete, " +
		"or for --timeout if that is given.\nThe erasure continues if the command ends first."
	cmd.ValidArgsFunction = c.complete(typeArg)
	c.addYesFlag(cmd)
	detach := cmd.Flags().Bool("detach", false, "do not wait until the erasure is complete")
	status := cmd.Flags().Bool("status", false, "erase nothing; show whether an erasure is pending, and exit with 6 if so")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		x := erasure{c, admin.Address{Type: args[0], Key: args[1]}}
		if *status {
			return c.ask(cmd.Context(), x.printStatus)
		}
		if err := c.confirm("Erases "+x.String()+" permanently", "erase"); err != nil {
			return err
		}
		if err := c.ask(cmd.Context(), x.begin); err != nil {
			return err
		}
		if *detach {
			c.say("erasing %s; see: %s", x, x.statusCommand())
			return nil
		}
		ctx, done := c.withExplicitTimeout(cmd)
		defer done()
		return c.askUntilSignal(ctx, x.wait)
	}
	return cmd
}

// erasure has the steps of the command for one key.
type erasure struct {
	c   *cli
	key admin.Address
}

func (x erasure) String() string { return oneLine(x.key.Type + "/" + x.key.Key) }

func (x erasure) statusCommand() string {
	return fmt.Sprintf("cluster actors erase --status %s %s", x.key.Type, shellQuote(x.key.Key))
}

func (x erasure) begin(ctx context.Context, cl *api.Client) error {
	_, err := api.Erase.At(x.key.Type, x.key.Key).Call(ctx, cl, nil)
	return err
}

func (x erasure) printStatus(ctx context.Context, cl *api.Client) error {
	status, err := api.GetErasure.At(x.key.Type, x.key.Key).Call(ctx, cl, nil)
	err = x.c.printResult(status, err, func(w io.Writer) {
		if !status.Pending {
			fmt.Fprintf(w, "no erasure of %s is pending\n", x)
		}
	})
	if err == nil && status.Pending {
		return fail(exitGaveUp, "cluster messages list", "the erasure of %s waits for %s", x, status.WaitsFor)
	}
	return err
}

// wait returns once the erasure is complete. It outlasts the failures of members, as the erasure does.
func (x erasure) wait(ctx context.Context, cl *api.Client) error {
	cl.FailFast = false
	waitsFor, needsOperator := "an answer", false
	err := poll(ctx, func() (bool, error) {
		status, err := api.GetErasure.At(x.key.Type, x.key.Key).Call(ctx, cl, nil)
		if err != nil && !isTransient(err) && !isMemberInTrouble(err) {
			return false, err
		}
		waitsFor = cmp.Or(status.WaitsFor, waitsFor)
		x.c.progress("waiting for %s", waitsFor)
		needsOperator = status.NeedsOperator
		return err == nil && (!status.Pending || needsOperator), nil
	})
	switch {
	case needsOperator:
		return fail(exitGaveUp, x.statusCommand(), "the erasure of %s is not complete, and waits for %s", x, waitsFor)
	case err == nil:
		x.c.say("erased %s", x)
		if p, err := x.c.placement(ctx, cl); err == nil && p.Cluster() < upgrade.ErasureMarks {
			x.c.say("a restore can still bring it back; to prevent that, erase it again after: cluster upgrade finalize")
		}
		x.warnOfMessages(ctx, cl)
		return nil
	case errors.Is(ctx.Err(), context.Canceled):
		return fail(exitDetached, x.statusCommand(), "detached; the erasure continues")
	}
	return fail(exitGaveUp, x.statusCommand(), "the erasure of %s continues, and waits for %s: %w", x, waitsFor, err)
}

// warnOfMessages says if the key still stores messages that it has sent. Errors are ignored, because it is erased.
func (x erasure) warnOfMessages(ctx context.Context, cl *api.Client) {
	page, _ := api.ListMessages.Query(url.Values{"type": {x.key.Type}, "key": {x.key.Key}}).Call(ctx, cl, nil)
	isOwn := func(m admin.Message) bool { return !protocol.IsInternal(m.Method) && m.To != x.key }
	if slices.ContainsFunc(page.Messages, isOwn) {
		x.c.say("messages that it has sent stay until they are delivered; see: cluster messages list %s %s",
			x.key.Type, shellQuote(x.key.Key))
	}
}
