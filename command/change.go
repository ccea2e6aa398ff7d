package command

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/command/internal/config"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
)

func changeCmd(c *cli) *cobra.Command {
	return newGroup("change", "Change the members of the ring",
		changePlanCmd(c), changeApplyCmd(c), changeStatusCmd(c), changeWatchCmd(c), changeListCmd(c),
		steerCmd(c, "pause", "Keep a change at its current stage"), steerCmd(c, "resume", "Continue a paused change"),
		steerCmd(c, "abort", "End a change; finished steps are kept"))
}

// changeFlags are the flags that describe a change.
type changeFlags struct {
	add, remove, replace []string
	replicas             []string
	retarget, dropPinned bool
	allowMissingTypes    bool
}

func (f *changeFlags) bind(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&f.add, "add", nil, "member to add; may be repeated")
	cmd.Flags().StringSliceVar(&f.remove, "remove", nil, "member to remove; may be repeated")
	cmd.Flags().StringSliceVar(&f.replace, "replace", nil, "OLD=NEW: remove OLD and add NEW")
	cmd.Flags().StringSliceVar(&f.replicas, "replicas", nil,
		"TYPE=N: keep N copies of each key of an actor type; N: the same for all types without their own count")
	cmd.Flags().BoolVar(&f.retarget, "retarget", false, "replace the running change")
	cmd.Flags().BoolVar(&f.dropPinned, "drop-pinned", false, "give up the pinned keys of removed members")
	cmd.Flags().BoolVar(&f.allowMissingTypes, "allow-missing-types", false,
		"add members even if they lack actor types that the others have")
}

func (f *changeFlags) request() (admin.ChangeRequest, error) {
	q := admin.ChangeRequest{Add: f.add, Remove: f.remove,
		Retarget: f.retarget, DropPinned: f.dropPinned, AllowMissingTypes: f.allowMissingTypes}
	for _, r := range f.replace {
		old, next, ok := strings.Cut(r, "=")
		if !ok || old == "" || next == "" {
			return q, usage("--replace %s: write OLD=NEW", r)
		}
		q.Remove, q.Add = append(q.Remove, old), append(q.Add, next)
	}
	for _, r := range f.replicas {
		typ, count, named := strings.Cut(r, "=")
		if !named {
			typ, count = "", r
		}
		n, err := strconv.Atoi(count)
		if err != nil || named && typ == "" {
			return q, usage("--replicas %s: write TYPE=N for one actor type, or N for all types without their own count", r)
		}
		q.Replicas = append(q.Replicas, membership.Count{Type: typ, Replicas: n})
	}
	if len(q.Add)+len(q.Remove)+len(q.Replicas) == 0 {
		return q, usage("say what changes: use --add, --remove, --replace or --replicas")
	}
	return q, nil
}

func changePlanCmd(c *cli) *cobra.Command {
	var f changeFlags
	cmd := newCommand("plan", cobra.NoArgs, "Show what a change would do, without changing anything")
	f.bind(cmd)
	detailed := cmd.Flags().Bool("detailed-exitcode", false, "exit with 8 if there is something to do")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q, err := f.request()
		if err != nil {
			return err
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			p, err := cl.Plan(ctx, q)
			if err != nil {
				return err
			}
			if err := c.Print(p, func(w io.Writer) { planTable(w, p) }); err != nil {
				return err
			}
			if err := preflight(p); err != nil {
				return err
			}
			if *detailed && len(p.Steps) > 0 {
				next := fmt.Sprintf("cluster change apply --expect-version %d, with the same flags", p.Version)
				return fail(exitChanges, next, "the plan has %s", plural.Of(len(p.Steps), "step", "steps"))
			}
			return nil
		})
	}
	return cmd
}

// preflight returns an error for the first check of the plan that failed and is not only a warning.
func preflight(p admin.ChangePlan) error {
	for _, x := range p.Checks {
		if !x.OK && !x.Warning {
			return fail(exitPreflight, "cluster members --detailed", "preflight %s: %s", x.Name, x.Why)
		}
	}
	return nil
}

func planTable(w io.Writer, p admin.ChangePlan) {
	fmt.Fprintf(w, "for placement version %d, target %s\n\n", p.Version, strings.Join(p.Target, " "))
	fmt.Fprintln(w, "STEP\tRANGES\tFROM\tTO\tSHARE\tKEYS\tBYTES")
	for _, s := range p.Steps {
		name, n := s.Step, fmt.Sprint(s.Ranges)
		for _, m := range s.Moves {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%.2f %%\t%s\n",
				name, n, dash(m.From), dash(m.To), 100*m.Fraction, estimateCells(p, m.Keys, m.Bytes))
			name, n = "", ""
		}
		if name != "" {
			fmt.Fprintf(w, "%s\t%s\n", name, n)
		}
	}
	if e := p.Estimate; e != nil {
		fmt.Fprintf(w, "\nestimated total: %s, %s\n",
			plural.Of(e.Keys, "copy of a key moves", "copies of keys move"), config.FormatSize(e.Bytes))
		if e.Dropped > 0 {
			fmt.Fprintf(w, "%s dropped, because no other member needs one\n", plural.Of(e.Dropped, "copy is", "copies are"))
		}
		if len(e.Silent) > 0 {
			fmt.Fprintf(w, "no answer from %s: estimated from the other members\n", strings.Join(e.Silent, ", "))
		}
	} else {
		fmt.Fprintln(w, "\nno member has reported its copies, so keys and bytes are unknown")
	}
	fmt.Fprintln(w, "\nMEMBER\tOWNS\tTHEN")
	ids := slices.AppendSeq(slices.Collect(maps.Keys(p.BalanceBefore)), maps.Keys(p.BalanceAfter))
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		fmt.Fprintf(w, "%s\t%.2f %%\t%.2f %%\n", id, 100*p.BalanceBefore[id], 100*p.BalanceAfter[id])
	}
	fmt.Fprintln(w)
	for _, s := range p.Raft {
		fmt.Fprintf(w, "raft\t%s\n", s)
	}
	for _, x := range p.Checks {
		mark := "ok"
		if !x.OK {
			mark = x.Why
		}
		fmt.Fprintf(w, "check %s\t%s\n", x.Name, mark)
	}
}

// estimateCells formats an estimated number of keys and bytes as two table cells.
func estimateCells(p admin.ChangePlan, keys int, bytes int64) string {
	if p.Estimate == nil {
		return "?\t?"
	}
	return fmt.Sprintf("~%d\t~%s", keys, config.FormatSize(bytes))
}

// dash returns s, or "-" for an empty table cell.
func dash(s string) string { return cmp.Or(s, "-") }

func changeApplyCmd(c *cli) *cobra.Command {
	var f changeFlags
	cmd := newCommand("apply [plan.json]", cobra.MaximumNArgs(1), "Submit one change, which may add and remove several members")
	f.bind(cmd)
	expect := cmd.Flags().Uint64("expect-version", 0, "refuse the change if the placement has another version")
	key := cmd.Flags().String("idempotency-key", "", "a repeat with the same key returns the same change")
	wait := cmd.Flags().Bool("wait", true, "show the progress until the change has ended")
	detach := cmd.Flags().Bool("detach", false, "return as soon as the change is in the log")
	c.addYesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		q, err := f.requestToApply(args)
		if err != nil {
			return err
		}
		if *expect != 0 {
			q.ExpectVersion = *expect
		}
		q.Key = *key
		return c.apply(cmd.Context(), q, *wait && !*detach)
	}
	return cmd
}

// requestToApply returns the change request to apply: from the saved plan in args[0], or from the
// flags if args is empty. A saved plan applies only to the placement version for which it was made.
func (f *changeFlags) requestToApply(args []string) (admin.ChangeRequest, error) {
	if len(args) == 0 {
		return f.request()
	}
	b, err := os.ReadFile(args[0])
	if err != nil {
		return admin.ChangeRequest{}, usage("%v", err)
	}
	var p admin.ChangePlan
	if err := json.Unmarshal(b, &p); err != nil {
		return admin.ChangeRequest{}, usage("%s is not a plan: %v", args[0], err)
	}
	if p.Version == 0 || len(p.Add)+len(p.Remove)+len(p.Replicas) == 0 {
		return admin.ChangeRequest{}, usage("the plan in %s changes nothing; create a plan with cluster change plan --format json", args[0])
	}
	return admin.ChangeRequest{Add: p.Add, Remove: p.Remove, Replicas: p.Replicas, ExpectVersion: p.Version,
		Retarget: f.retarget, DropPinned: f.dropPinned, AllowMissingTypes: f.allowMissingTypes}, nil
}

// apply checks and submits a change, after confirmation if it removes members. If wait is set, it
// then watches the change until it ends.
func (c *cli) apply(ctx context.Context, q admin.ChangeRequest, wait bool) error {
	var ch membership.Change
	err := c.ask(ctx, func(ctx context.Context, cl *api.Client) error {
		p, err := cl.Plan(ctx, q)
		if err == nil {
			err = preflight(p)
		}
		if err != nil && !isSubmitted(ctx, cl, q.Key) { // if already submitted, Submit returns the existing change
			return err
		}
		for _, x := range p.Checks {
			if x.Warning {
				c.say("Warning: %s", x.Why)
			}
		}
		if gone := removedMembers(q, p); len(gone) > 0 {
			if err := c.confirm("Removes "+strings.Join(gone, ", ")+" from the ring", gone[0]); err != nil {
				return err
			}
		}
		ctx, done := c.afterConfirm(ctx)
		defer done()
		ch, err = cl.Submit(ctx, q)
		return err
	})
	if err != nil {
		return err
	}
	if !wait {
		return c.Print(ch, func(w io.Writer) { fmt.Fprintln(w, ch.ID) })
	}
	return c.askUntilSignal(ctx, func(ctx context.Context, cl *api.Client) error { return c.watch(ctx, cl, ch.ID) })
}

// isSubmitted reports whether a change with the given idempotency key has already been committed.
func isSubmitted(ctx context.Context, cl *api.Client, key string) bool {
	if key == "" {
		return false
	}
	if _, err := cl.CurrentStatus(ctx); err != nil { // makes the member catch up with the leader
		return false
	}
	p, err := cl.Placement(ctx)
	same := func(ch membership.Change) bool { return ch.Key == key }
	return err == nil && slices.ContainsFunc(p.Changes(), same)
}

// removedMembers returns the IDs of the members that a change removes. With --retarget, these can
// include members that q does not name, because the running change already removes them.
func removedMembers(q admin.ChangeRequest, p admin.ChangePlan) []string {
	ids := slices.Clone(q.Remove)
	for _, s := range p.Steps {
		if id, leaves := strings.CutPrefix(s.Step, "-"); leaves && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

func changeStatusCmd(c *cli) *cobra.Command {
	cmd := newCommand("status [ID]", cobra.MaximumNArgs(1), "Show the progress of a change")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		p, err := cl.Progress(ctx, changeID(args))
		return c.printResult(p, err, func(w io.Writer) { progressTable(w, p) })
	})
	return cmd
}

// changeID returns the optional argument ID, or "".
func changeID(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return args[0]
}

func changeTable(w io.Writer, ch membership.Change) {
	fmt.Fprintf(w, "change\t%s, %s\n", ch.ID, outcome(ch))
	fmt.Fprintf(w, "adds\t%s\nremoves\t%s\n", dash(strings.Join(ch.Add, " ")), dash(strings.Join(ch.Remove, " ")))
	if len(ch.Replicas) > 0 {
		fmt.Fprintf(w, "replicas\t%s\n", strings.Join(membership.CountTexts(ch.Replicas), " "))
	}
	fmt.Fprintf(w, "steps\t%d of %d done\n", ch.StepDone, ch.Steps)
	fmt.Fprintf(w, "%s\t%s\n", map[bool]string{true: "took", false: "running for"}[ch.EndedAt != 0], elapsed(ch))
}

func progressTable(w io.Writer, p admin.ChangeProgress) {
	changeTable(w, p.Change)
	if p.EndedAt == 0 {
		fmt.Fprintf(w, "stage\t%s of the step %s\n", p.Stage, p.Step)
		fmt.Fprintf(w, "chain\t%s\n", strings.Join(p.Chain, ", "))
	}
	for _, x := range p.Waiting {
		fmt.Fprintf(w, "waits\t%s\n", x)
	}
	for _, m := range p.Filling {
		for _, f := range m.Filling {
			fmt.Fprintf(w, "filling\t%s: %s\n", m.ID, fillText(f))
		}
	}
	for _, e := range p.Errors {
		fmt.Fprintf(w, "last error\t%s\n", e)
	}
}

func outcome(ch membership.Change) string {
	if ch.Paused {
		return "paused"
	}
	if ch.Because != "" {
		return ch.Outcome.String() + ": " + ch.Because
	}
	return ch.Outcome.String()
}

func elapsed(ch membership.Change) time.Duration {
	end := time.Now()
	if ch.EndedAt != 0 {
		end = time.UnixMilli(ch.EndedAt)
	}
	return end.Sub(time.UnixMilli(ch.StartedAt)).Round(10 * time.Millisecond)
}

// fillText describes the progress of a fill: the fraction of the token space received from each
// source, the keys and bytes received, and an estimate of the rest.
func fillText(f admin.Filling) string {
	var parts []string
	for _, s := range f.Sources {
		t := fmt.Sprintf("%.0f %% of %s", 100*s.Fraction, s.Member)
		if s.Why != "" {
			t += " (" + s.Why + ")"
		}
		parts = append(parts, t)
	}
	left := "rest unknown"
	if f.KeysLeft >= 0 {
		left = fmt.Sprintf("about %s and %s left", plural.Of(f.KeysLeft, "key", "keys"), config.FormatSize(int64(f.BytesLeft)))
	}
	return fmt.Sprintf("%s; %s and %s taken, %s",
		strings.Join(parts, ", "), plural.Of(f.Keys, "key", "keys"), config.FormatSize(int64(f.Bytes)), left)
}

func changeWatchCmd(c *cli) *cobra.Command {
	cmd := newCommand("watch [ID]", cobra.MaximumNArgs(1), "Show the progress of a change until it has ended")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error { return c.watch(ctx, cl, changeID(args)) })
	}
	return cmd
}

// watch follows a change until it ends, and prints a line whenever its state changes. On a
// terminal it updates a single line instead.
func (c *cli) watch(ctx context.Context, cl *api.Client, id string) error {
	last, tty := "", isTTY(c.stderr)
	for {
		q, cancel := context.WithTimeout(ctx, c.timeout)
		p, err := cl.Progress(q, id)
		cancel()
		if ctx.Err() != nil {
			return fail(exitDetached, "cluster change watch "+id, "detached; the change continues")
		}
		if err != nil {
			return err
		}
		id = p.ID
		if p.Outcome != membership.Running {
			if tty && last != "" {
				fmt.Fprintln(c.stderr)
			}
			return c.printOutcome(p)
		}
		line, rest := watchLine(p)
		line, rest = c.withProgramName(line), c.withProgramName(rest)
		switch {
		case tty:
			fmt.Fprintf(c.stderr, "\r\x1b[K%s%s, %s", oneLine(line), oneLine(rest), elapsed(p.Change))
		case line != last:
			c.say("%s%s", line, rest)
		}
		last = line
		select {
		case <-time.After(2 * pollInterval):
		case <-ctx.Done():
		}
	}
}

// watchLine returns the progress line of a change in two parts. line is the state; watch prints a
// new line when it changes. rest has the waiting time, which changes constantly, and a hint.
func watchLine(p admin.ChangeProgress) (line, rest string) {
	line = p.String()
	if len(p.Waiting) > 0 {
		w := p.Waiting[0]
		line += "; " + w.Cause()
		rest = fmt.Sprintf(", for %s; %s", w.For.Round(time.Second), w.Help)
	}
	return line, rest
}

// printOutcome prints a change that has ended. It returns an error unless the change is done.
func (c *cli) printOutcome(p admin.ChangeProgress) error {
	if err := c.Print(p.Change, func(w io.Writer) { changeTable(w, p.Change) }); err != nil {
		return err
	}
	if p.Outcome != membership.Done {
		return fail(exitFailed, "cluster change list", "change %s was %s after %d of %s",
			p.ID, outcome(p.Change), p.StepDone, plural.Of(p.Steps, "step", "steps"))
	}
	return nil
}

func changeListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list", cobra.NoArgs, "List the running change and earlier ones")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		var l api.ChangeList
		if err := cl.Do(ctx, http.MethodGet, "/v1/changes", nil, &l, true); err != nil {
			return err
		}
		if len(l.Changes) >= membership.MaxHistory {
			c.say("only the last %d changes are kept", membership.MaxHistory)
		}
		return c.Print(l.Changes, func(w io.Writer) {
			fmt.Fprintln(w, "ID\tOUTCOME\tSTEPS\tADDS\tREMOVES\tREPLICAS\tTOOK\tBY\tWHY")
			for _, x := range l.Changes {
				fmt.Fprintf(w, "%s\t%s\t%d/%d\t%s\t%s\t%s\t%s\t%s\t%s\n", x.ID, outcome(x), x.StepDone, x.Steps,
					dash(strings.Join(x.Add, ",")), dash(strings.Join(x.Remove, ",")),
					dash(strings.Join(membership.CountTexts(x.Replicas), ",")), elapsed(x), dash(x.By), dash(x.Why))
			}
		})
	})
	return cmd
}

// steerCmd returns the command pause, resume or abort.
func steerCmd(c *cli, what, short string) *cobra.Command {
	cmd := newCommand(what+" [ID]", cobra.MaximumNArgs(1), short)
	if what == "abort" {
		c.addYesFlag(cmd)
	}
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		p, err := cl.Progress(ctx, changeID(args))
		if err != nil {
			return err
		}
		if what == "abort" {
			if err := c.confirm(fmt.Sprintf("Aborts change %s after %d of %d steps", p.ID, p.StepDone, p.Steps), p.ID); err != nil {
				return err
			}
		}
		ctx, done := c.afterConfirm(ctx)
		defer done()
		ch, err := cl.Steer(ctx, p.ID, what)
		return c.printResult(ch, err, func(w io.Writer) { changeTable(w, ch) })
	})
	return cmd
}
