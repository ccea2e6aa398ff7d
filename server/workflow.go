package server

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/workflow"
)

func workflowCmd(c *cli) *cobra.Command {
	return newGroup("workflow", "Start, inspect and control the runs of workflows",
		workflowStartCmd(c), addCallFlags(workflowSignalCmd(c), false), workflowAwaitCmd(c), workflowListCmd(c), workflowShowCmd(c),
		workflowControlCmd(c, "cancel", `Ask a run to stop and to compensate its steps; "await" waits for that`),
		workflowControlCmd(c, "terminate", "End a run at once, without its compensations"),
		workflowResumeCmd(c), workflowSkipCmd(c))
}

// askRun calls a method of the workflow run whose workflow name and ID are args[0] and args[1].
// message is empty, or holds the JSON to send as its only element.
func (c *cli) askRun(ctx context.Context, args []string, method string, message []string, answer any) error {
	var in any
	if len(message) > 0 {
		text, err := c.readJSONArg(message[0])
		if err != nil {
			return err
		}
		in = text
	}
	return withRunHint(args, c.ask(ctx, func(ctx context.Context, cl *api.Client) error {
		return cl.Ask(ctx, args[0], args[1], method, false, in, answer)
	}))
}

func showCommand(args []string) string {
	return fmt.Sprintf("cluster workflow show %s %q", args[0], args[1])
}

// withRunHint makes an API error about a workflow run suggest a workflow command as the next step,
// instead of the default advice for actors.
func withRunHint(args []string, err error) error {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		hints := map[string]string{"not-found": "cluster workflow list " + args[0], "handler-failed": showCommand(args)}
		p.Hint = cmp.Or(hints[p.Code], p.Hint)
	}
	return err
}

func (c *cli) printRunStatus(run *workflow.Info, err error) error {
	return c.printResult(run, err, func(w io.Writer) { fmt.Fprintf(w, "%s %s is %s\n", run.Workflow, oneLine(run.ID), run.Status) })
}

func workflowStartCmd(c *cli) *cobra.Command {
	cmd := newCommand("start WORKFLOW ID [JSON]", cobra.RangeArgs(2, 3), "Start a run with an input, unless its ID exists")
	cmd.ValidArgsFunction = c.complete(typeArg)
	wait := cmd.Flags().Bool("wait", false, `wait for the end of the run, as "await" does`)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var run workflow.Info
		err := c.askRun(cmd.Context(), args, "start", args[2:], &run)
		if err == nil && *wait {
			return c.awaitRun(cmd, args)
		}
		return c.printRunStatus(&run, err)
	}
	return cmd
}

func workflowSignalCmd(c *cli) *cobra.Command {
	cmd := newCommand("signal WORKFLOW ID SIGNAL [JSON]", cobra.RangeArgs(3, 4),
		"Send a signal to a run, which keeps it until it awaits it")
	cmd.ValidArgsFunction = c.complete(typeArg)
	wait := cmd.Flags().Bool("wait", false, "wait until the run has taken the signal, and print its answer")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var receipt workflow.Receipt
		if err := c.askRun(cmd.Context(), args, "signal:"+args[2], args[3:], &receipt); err != nil || !*wait {
			return err
		}
		delivery, err := pollRun[struct {
			Answer json.RawMessage `json:"answer"`
		}](c, cmd, args, "answer:"+args[2], receipt)
		return c.printResult(delivery, err, func(w io.Writer) { fmt.Fprintf(w, "%s\n", delivery.Answer) })
	}
	return cmd
}

func workflowSkipCmd(c *cli) *cobra.Command {
	cmd := newCommand("skip WORKFLOW ID COMPENSATION", cobra.ExactArgs(3),
		"Give up a compensation that cannot succeed, so that the earlier ones run")
	cmd.ValidArgsFunction = c.complete(typeArg)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var run workflow.Info
		name, _ := json.Marshal(args[2])
		return c.printRunStatus(&run, c.askRun(cmd.Context(), args, "skip", []string{string(name)}, &run))
	}
	return cmd
}

func workflowControlCmd(c *cli, method, short string) *cobra.Command {
	cmd := newCommand(method+" WORKFLOW ID", cobra.ExactArgs(2), short)
	cmd.ValidArgsFunction = c.complete(typeArg)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var run workflow.Info
		err := c.askRun(cmd.Context(), args, method, nil, &run)
		if err == nil && method == "cancel" && run.Status == workflow.Succeeded {
			return fail(exitFailed, showCommand(args), "the run has succeeded already, and is not undone")
		}
		if err == nil && method == "cancel" && run.Pivot != "" {
			return fail(exitFailed, showCommand(args), "the run cannot be canceled, because its step %q has begun", run.Pivot)
		}
		return c.printRunStatus(&run, err)
	}
	return cmd
}

func workflowResumeCmd(c *cli) *cobra.Command {
	cmd := workflowControlCmd(c, "resume", "Make paused runs continue now, or replay waiting ones with the current program")
	cmd.Use, cmd.Args = "resume WORKFLOW [ID]", cobra.RangeArgs(1, 2)
	status, resumeOne := cmd.Flags().String("status", "", "resume all runs with this status: paused or waiting"), cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case (len(args) == 2) == (*status != ""):
			return usage("name either the ID of a run or --status")
		case len(args) == 2:
			return resumeOne(cmd, args)
		}
		n := 0
		defer func() { c.say("%s resumed", plural.Of(n, "run was", "runs were")) }()
		// The index may not be ready, because runs are often resumed after a restore.
		return c.eachRun(cmd, url.Values{"workflow": {args[0]}, "status": {*status}, "by_id": {"true"}},
			func(ctx context.Context, cl *api.Client, run api.Run) error {
				err := cl.Ask(ctx, run.Workflow, run.ID, "resume", false, nil, nil)
				if err != nil {
					return err
				}
				n++
				c.progress("%d runs so far", n)
				return nil
			})
	}
	return cmd
}

func workflowAwaitCmd(c *cli) *cobra.Command {
	cmd := newCommand("await WORKFLOW ID", cobra.ExactArgs(2),
		"Wait for the end of a run, without limit unless --timeout is given, and print its output")
	cmd.ValidArgsFunction = c.complete(typeArg)
	cmd.RunE = c.awaitRun
	return cmd
}

// pollRun repeats a query of a run until its answer is not null. It waits without limit, unless
// --timeout is given.
func pollRun[T any](c *cli, cmd *cobra.Command, args []string, method string, message any) (answer *T, _ error) {
	c.defaultTimeout(cmd, 365*24*time.Hour)
	began := time.Now()
	err := c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) (err error) {
		for answer == nil && err == nil {
			err = cl.Ask(ctx, args[0], args[1], method, true, message, &answer)
			cl.FailFast = false // from now on, wait for members that restart
		}
		return err
	})
	if err != nil && time.Since(began) >= c.timeout {
		return nil, fail(exitGaveUp, showCommand(args), "the run has returned no %s within %s; it continues",
			method, c.timeout)
	}
	return answer, withRunHint(args, err)
}

// awaitRun waits for a workflow run to end and prints its output, or fails if the run did not
// succeed.
func (c *cli) awaitRun(cmd *cobra.Command, args []string) error {
	end, err := pollRun[struct {
		Status workflow.Status `json:"status"`
		Output json.RawMessage `json:"output"`
		Error  string          `json:"error,omitempty"`
	}](c, cmd, args, "result", nil)
	if err == nil && end.Status != workflow.Succeeded {
		return fail(exitFailed, showCommand(args), "the run has ended as %s: %s", end.Status, end.Error)
	}
	return c.printResult(end, err, func(w io.Writer) { fmt.Fprintf(w, "%s\n", end.Output) })
}

// eachRun calls f for each run that the query selects.
func (c *cli) eachRun(cmd *cobra.Command, q url.Values, f func(context.Context, *api.Client, api.Run) error) error {
	c.defaultTimeout(cmd, bulkTimeout)
	return c.walk(cmd, func(ctx context.Context, cl *api.Client) error {
		for q.Set("limit", "1000"); ; {
			page, err := api.ListRuns.Query(q).Call(ctx, cl, nil)
			if err != nil {
				return err
			}
			for _, run := range page.Runs {
				run.ID = cmp.Or(string(run.RawID), run.ID)
				if err := f(ctx, cl, run); err != nil {
					return err
				}
			}
			q.Set("after", page.Next)
			if page.Next == "" {
				return nil
			}
		}
	})
}

func workflowListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list [WORKFLOW]", cobra.MaximumNArgs(1), "List runs, newest first, and what they wait for")
	cmd.ValidArgsFunction = c.complete(typeArg)
	status := cmd.Flags().String("status", "", "only runs with these statuses, separated by commas: "+strings.Join(api.RunStatuses, ", "))
	prefix := cmd.Flags().String("prefix", "", "only IDs with this prefix; implies --by-id")
	byID := cmd.Flags().Bool("by-id", false, "sort by ID, which needs no index")
	limit := cmd.Flags().Int("limit", 100, "maximum number of runs; 0: all")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		runs := []api.Run{}
		err := c.eachRun(cmd, url.Values{"workflow": args, "status": {*status}, "prefix": {*prefix}, "by_id": {fmt.Sprint(*byID)}},
			func(_ context.Context, _ *api.Client, run api.Run) error {
				if *limit > 0 && len(runs) == *limit {
					return errLimitReached
				}
				runs = append(runs, run)
				return nil
			})
		if errors.Is(err, errLimitReached) {
			err = nil
			defer c.say("there are more runs than these %d; to see all, use --limit 0", *limit)
		}
		return c.printResult(runs, err, func(w io.Writer) {
			fmt.Fprintln(w, "WORKFLOW\tID\tSTATUS\tSTARTED\tWHY")
			for _, r := range runs {
				why, _, _ := strings.Cut(cmp.Or(r.Error, strings.Join(r.WaitsFor, "; ")), "\n")
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", r.Workflow, oneLine(r.ID), r.Status, timeOrDash(r.Started), dash(oneLine(why)))
			}
		})
	}
	return cmd
}

func timeOrDash(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Format(time.RFC3339)
}

func workflowShowCmd(c *cli) *cobra.Command {
	cmd := newCommand("show WORKFLOW ID", cobra.ExactArgs(2), "Show the steps of a run, and what it waits for")
	cmd.ValidArgsFunction = c.complete(typeArg)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var h workflow.History
		err := c.askRun(cmd.Context(), args, "describe", nil, &h)
		return c.printResult(&h, err, func(w io.Writer) { printHistory(w, &h) })
	}
	return cmd
}

func printHistory(w io.Writer, h *workflow.History) {
	field := func(name, text string) {
		for line := range strings.Lines(text) {
			fmt.Fprintf(w, "%-8s %s\n", name, oneLine(strings.TrimSpace(line)))
			name = ""
		}
	}
	field("status", string(h.Status))
	field("started", timeOrDash(h.Started))
	if !h.Deadline.IsZero() {
		field("deadline", timeOrDash(h.Deadline))
	}
	field("input", string(h.Input))
	field("output", string(h.Output))
	field("error", h.Error)
	field("waits", strings.Join(h.WaitsFor, "\n"))
	for _, s := range h.Signals {
		field("signal", fmt.Sprintf("%s is not taken: %s", s.Name, dash(string(s.Value))))
	}
	fmt.Fprintln(w, "\nSTEP\tKIND\tTARGET\tSTATUS\tATTEMPTS\tTOOK\tRESULT")
	for _, s := range h.Steps {
		kind, attempts, took := string(s.Kind), "-", "-"
		if s.IsCompensation {
			kind = "compensation"
		}
		if s.Status == workflow.Pending && h.Status.HasEnded() {
			s.Status = "not run"
		}
		if s.Attempts > 0 {
			attempts = fmt.Sprint(s.Attempts)
		}
		if !s.Started.IsZero() {
			took = cmp.Or(s.Ended, h.Now).Sub(s.Started).Round(time.Millisecond).String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", oneLine(s.Name), kind, dash(oneLine(s.Target)), s.Status,
			attempts, took, dash(truncate(oneLine(cmp.Or(s.Error, string(s.Result))), maxCellWidth)))
	}
}
