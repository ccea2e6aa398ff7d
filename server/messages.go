package server

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/api"
)

func messagesCmd(c *cli) *cobra.Command {
	deadLetter := func(args []string) api.MessageRef {
		return api.MessageRef{From: admin.Address{Type: args[0], Key: args[1]}, ID: args[2]}
	}
	queue := func(args []string) api.MessageRef {
		return api.MessageRef{From: admin.Address{Type: args[0], Key: args[1]}, To: &admin.Address{Type: args[2], Key: args[3]}}
	}
	none := func([]string) api.NoBody { return nil }
	return newGroup("messages", "Durable messages that wait or have failed", messagesListCmd(c),
		messagesActionCmd(c, "retry TYPE KEY ID", 3, "Send a dead letter of a key again", api.RetryMessage,
			deadLetter),
		messagesActionCmd(c, "discard TYPE KEY ID", 3,
			"Delete a dead letter of a key", api.DiscardMessages, deadLetter),
		messagesActionCmd(c, "discard-queue TYPE KEY TO-TYPE TO-KEY", 4,
			"Delete all messages that wait between two keys; the first ones may have run", api.DiscardMessages, queue),
		messagesActionCmd(c, "pause", 0,
			"Stop all durable messages, and refuse calls with an idempotency key", api.PauseMessages, none),
		messagesActionCmd(c, "resume", 0,
			"End all pauses of delivery; if a restore was interrupted, run that again instead", api.ResumeMessages, none))
}

// messagesActionCmd returns a command that builds a request from its arguments, and sends it.
func messagesActionCmd[In any](
	c *cli, use string, args int, short string, route api.Route[In, struct{}], request func(args []string) In,
) *cobra.Command {
	cmd := newCommand(use, cobra.ExactArgs(args), short)
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		_, err := route.Call(ctx, cl, request(args))
		return err
	})
	return cmd
}

func messagesListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list [TYPE [KEY]]", cobra.MaximumNArgs(2),
		"List the queues between keys and why they wait; for one key, also its delayed messages and reminders")
	dead := cmd.Flags().Bool("dead", false, "list dead letters with their messages; --format json does not shorten those")
	limit := cmd.Flags().Int("limit", 100, "stop after about this many lines; 0: all")
	cmd.RunE = c.withWalk(func(ctx context.Context, cl *api.Client, args []string) error {
		sender := append(args, "", "")
		all, page := []admin.Message{}, admin.MessagePage{}
		for more := true; more; more = page.Next != "" && (*limit == 0 || len(all) < *limit) {
			q := url.Values{"dead": {strconv.FormatBool(*dead)}, "type": {sender[0]}, "key": {sender[1]}, "after": {page.Next}}
			var err error
			page, err = api.ListMessages.Query(q).Call(ctx, cl, nil)
			if err != nil {
				return err
			}
			all = append(all, page.Messages...)
		}
		if page.Next != "" {
			defer c.say("there may be more than these %d; to see all, use --limit 0", len(all))
		}
		if *dead {
			return c.Print(all, func(w io.Writer) { printDeadLetters(w, all) })
		}
		defer c.say("to see dead letters, add --dead")
		return c.Print(all, func(w io.Writer) { printQueues(w, all) })
	})
	return cmd
}

func printQueues(w io.Writer, all []admin.Message) {
	fmt.Fprintln(w, "TYPE\tKEY\tQUEUED\tTO\tMETHOD\tSINCE\tWHY")
	for _, m := range all {
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\t%s\t%s\n", m.From.Type, oneLine(m.From.Key), m.Queued,
			oneLine(m.To.String()), m.Method, m.Since.Format(time.RFC3339), dash(oneLine(m.Why)))
	}
}

func printDeadLetters(w io.Writer, all []admin.Message) {
	fmt.Fprintln(w, "TYPE\tKEY\tID\tTO\tMETHOD\tMESSAGE\tSINCE\tWHY")
	for _, m := range all {
		body := dash(truncate(oneLine(string(m.Body)+string(m.RawBody)), maxCellWidth))
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", m.From.Type, oneLine(m.From.Key), oneLine(m.ID),
			oneLine(m.To.String()), m.Method, body, m.Since.Format(time.RFC3339), dash(oneLine(m.Why)))
	}
}
