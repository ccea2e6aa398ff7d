package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/codec"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/status"
	"chainmail/internal/syncx"
	"chainmail/server/internal/config"
)

func changeCmd(c *cli) *cobra.Command {
	return newGroup("change", "Change the members of the ring",
		changePlanCmd(c), changeApplyCmd(c), changeStatusCmd(c), changeWatchCmd(c), changeListCmd(c),
		steerCmd(c, "pause", "Keep a change at its current stage"), steerCmd(c, "resume", "Continue a paused change"),
		steerCmd(c, "abort", "End a change; finished steps are kept"))
}

// changeFlags are the command-line flags that describe a membership change, such as --add and
// --remove.
type changeFlags struct {
	add, remove, replace []string
	members              []string // nil if the flag is not given
	replicas, weights    []string
	accept               []string
	retarget             bool
}

func (f *changeFlags) bind(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&f.add, "add", nil, "member to add; may be repeated")
	cmd.Flags().StringSliceVar(&f.remove, "remove", nil, "member to remove; may be repeated")
	cmd.Flags().StringSliceVar(&f.replace, "replace", nil, "OLD=NEW: remove OLD and add NEW")
	cmd.Flags().StringSliceVar(&f.members, "members", nil, "all members that the ring should have, instead of --add and --remove")
	cmd.Flags().StringSliceVar(&f.replicas, "replicas", nil,
		"number of copies of each key, not of members: TYPE=N for one actor type, or N for all without their own count")
	cmd.Flags().StringSliceVar(&f.weights, "weight", nil, "MEMBER=N: its new weight; may be repeated")
	cmd.Flags().BoolVar(&f.retarget, "retarget", false, "replace the running change")
	addAcceptFlag(cmd, &f.accept)
}

// addAcceptFlag adds the flag with which an operator accepts the warnings of a change.
func addAcceptFlag(cmd *cobra.Command, accept *[]string) {
	cmd.Flags().StringSliceVar(accept, "accept", nil,
		"go ahead despite these warnings: "+strings.Join(membership.WarningsExcept(), ", "))
}

func (f *changeFlags) request() (admin.ChangeRequest, error) {
	q := admin.ChangeRequest{Add: f.add, Remove: f.remove, Retarget: f.retarget, Accept: f.accept}
	for _, r := range f.replace {
		old, next, ok := strings.Cut(r, "=")
		if !ok || old == "" || next == "" {
			return q, usage("--replace %s: write OLD=NEW", r)
		}
		q.Remove = append(q.Remove, old)
		q.Add = append(q.Add, next)
	}
	for _, r := range f.replicas {
		typ, count, named := strings.Cut(r, "=")
		if !named {
			typ = ""
			count = r
		}
		n, err := strconv.Atoi(count)
		if err != nil || named && typ == "" {
			return q, usage("--replicas %s: write TYPE=N for one actor type, or N for all types without their own count", r)
		}
		q.Replicas = append(q.Replicas, membership.Count{Type: typ, Replicas: n})
	}
	for _, w := range f.weights {
		id, weight, _ := strings.Cut(w, "=")
		n, err := strconv.Atoi(weight)
		if err != nil || id == "" {
			return q, usage("--weight %s: write MEMBER=N, with a whole number", w)
		}
		q.Weights = append(q.Weights, membership.Weight{Member: id, Weight: n})
	}
	q.Members = slices.Clone(f.members)
	slices.Sort(q.Members) // targetChange compares it with a sorted list
	switch {
	case q.Members == nil && len(q.Add)+len(q.Remove)+len(q.Replicas)+len(q.Weights) == 0:
		return q, usage("specify a change: use --add, --remove, --replace, --members, --weight or --replicas")
	case q.Members != nil && len(q.Add)+len(q.Remove) > 0:
		return q, usage("--members names the whole ring, so it cannot be combined with --add, --remove or --replace")
	}
	return q, nil
}

// dash returns s, or "-" for an empty table cell.
func dash(s string) string { return cmp.Or(s, "-") }

func changeApplyCmd(c *cli) *cobra.Command {
	var f changeFlags
	cmd := newCommand("apply [plan.json]", cobra.MaximumNArgs(1), "Submit one change, which may add and remove several members")
	f.bind(cmd)
	expect := cmd.Flags().Uint64("expect-version", 0, "refuse the change if the plan for this placement version is outdated")
	key := cmd.Flags().String("idempotency-key", "", "a repeat with the same key returns the same change")
	detach := cmd.Flags().Bool("detach", false, "return as soon as the change is in the log, instead of showing its progress")
	ifShrinking := cmd.Flags().Bool("if-shrinking", false,
		"with --members: do nothing unless other members hold keys, and wait until those may be stopped")
	cmd.MarkFlagsMutuallyExclusive("if-shrinking", "detach")
	c.addYesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *ifShrinking && f.members == nil {
			return usage("--if-shrinking needs --members")
		}
		q, err := f.requestToApply(c, args)
		if err != nil {
			return err
		}
		q.ExpectVersion = cmp.Or(*expect, q.ExpectVersion)
		q.Key = *key
		// Only --members names the whole ring. Scripts repeat that command, so it needs targetChange,
		// which accepts a change that is already running or done.
		if q.Members == nil {
			return c.apply(cmd.Context(), q, !*detach)
		}
		// The context of ask is not used, because a change may take longer than the default --timeout.
		ctx, done := c.withExplicitTimeout(cmd)
		defer done()
		return c.ask(ctx, func(_ context.Context, cl *api.Client) error {
			t := &targetChange{cli: c, client: cl, request: q, isDetached: *detach, isShrinkOnly: *ifShrinking}
			return t.run(ctx)
		})
	}
	return cmd
}

// requestToApply returns the change request to apply: from the saved plan in args[0], or from the
// flags if args is empty. The cluster refuses a saved plan that is outdated.
func (f *changeFlags) requestToApply(c *cli, args []string) (admin.ChangeRequest, error) {
	if len(args) == 0 {
		return f.request()
	}
	if f.members != nil {
		return admin.ChangeRequest{}, usage("unexpected argument %q; separate the IDs of --members with commas", args[0])
	}
	if len(f.add)+len(f.remove)+len(f.replace)+len(f.replicas)+len(f.weights) > 0 {
		return admin.ChangeRequest{}, usage("the plan %q cannot be combined with --add, --remove, --replace, --weight or --replicas", args[0])
	}
	saved, err := c.readText(args[0])
	if err != nil {
		return admin.ChangeRequest{}, err
	}
	var p admin.ChangePlan
	if err := codec.ReadJSON([]byte(saved), &p); err != nil {
		return admin.ChangeRequest{}, usage("%s is not a plan: %v", args[0], err)
	}
	if p.Version == 0 || len(p.Add)+len(p.Remove)+len(p.Replicas)+len(p.Weights) == 0 {
		return admin.ChangeRequest{}, usage("the plan in %s changes nothing; create a plan with cluster change plan --format json", args[0])
	}
	return admin.ChangeRequest{Add: p.Add, Remove: p.Remove, Replicas: p.Replicas, Weights: p.Weights, ExpectVersion: p.Version,
		Retarget: f.retarget, Accept: f.accept}, nil
}

// apply submits a change. If wait is set, it then watches the change until it ends.
func (c *cli) apply(ctx context.Context, q admin.ChangeRequest, wait bool) error {
	var ch membership.Change
	err := c.ask(ctx, func(ctx context.Context, cl *api.Client) (err error) {
		ch, err = c.submitWhenReady(ctx, cl, q)
		return err
	})
	if err != nil {
		return err
	}
	if !wait {
		return c.printChangeID(ch)
	}
	return c.askUntilSignal(ctx, func(ctx context.Context, cl *api.Client) error { return c.watch(ctx, cl, ch.ID) })
}

// submitWhenReady is like submit, but waits for transient warnings to pass until ctx ends.
func (c *cli) submitWhenReady(ctx context.Context, cl *api.Client, q admin.ChangeRequest) (membership.Change, error) {
	reason := ""
	for {
		ch, err := c.submit(ctx, cl, q)
		if _, mayPass := errors.AsType[*transientWarnings](err); !mayPass {
			return ch, err
		}
		if err.Error() != reason {
			reason = err.Error()
			c.say("waiting for members: %s", reason)
		}
		// Begin no plan that the deadline would interrupt, because its error would hide the reason.
		deadline, _ := ctx.Deadline()
		if !syncx.Sleep(ctx, warningPollInterval) || time.Until(deadline) < warningPollInterval {
			return ch, fail(exitGaveUp, "run the same command again", "no change has been recorded: %w", err)
		}
	}
}

// submit checks and submits a change, after confirmation if it removes members.
func (c *cli) submit(ctx context.Context, cl *api.Client, q admin.ChangeRequest) (membership.Change, error) {
	p, err := c.plan(ctx, cl, q)
	if err == nil {
		err = preflightToApply(p)
	}
	if err != nil && !isSubmitted(ctx, cl, q.Key) { // if already submitted, Submit returns the existing change
		return membership.Change{}, err
	}
	c.sayWarnings(p)
	if gone := removedMembers(p); len(gone) > 0 {
		if err := c.confirm("Removes "+strings.Join(gone, ", ")+" from the ring", gone[0]); err != nil {
			return membership.Change{}, err
		}
		// The answer is for the ring of the plan. But the version of a running change never stays the same.
		if !c.yes && !q.Retarget {
			q.ExpectVersion = p.Version
		}
	}
	ctx, done := c.afterConfirm(ctx)
	defer done()
	return cl.Submit(ctx, q)
}

func (c *cli) printChangeID(ch membership.Change) error {
	if ch.Outcome == membership.Running && len(ch.Remove) > 0 {
		c.say("%s yet; to learn when you may: cluster change watch %s", status.NeededText(ch.Remove), ch.ID)
	}
	return c.Print(ch, func(w io.Writer) { fmt.Fprintln(w, ch.ID) })
}

// isSubmitted reports whether a change with the given idempotency key has already been committed.
func isSubmitted(ctx context.Context, cl *api.Client, key string) bool {
	if key == "" {
		return false
	}
	p, err := api.GetCurrentPlacement.Call(ctx, cl, nil)
	same := func(ch membership.Change) bool { return ch.Key == key }
	return err == nil && slices.ContainsFunc(p.Changes(), same)
}

// removedMembers returns the IDs of the members that a change removes. With --retarget, these can
// include members that it does not name, because the running change already removes them.
func removedMembers(p admin.ChangePlan) []string {
	ids := slices.Clone(p.Remove)
	for _, s := range p.Steps {
		for name := range strings.FieldsSeq(s.Step) {
			if id, leaves := strings.CutPrefix(name, "-"); leaves && !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

func changeStatusCmd(c *cli) *cobra.Command {
	cmd := newCommand("status [ID]", cobra.MaximumNArgs(1), "Show the progress of a change")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		p, err := progressOf(ctx, cl, changeID(args))
		return c.printResult(p, err, func(w io.Writer) { progressTable(w, p) })
	})
	return cmd
}

// changeID returns the change ID given on the command line, or "" for the running change.
func changeID(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return args[0]
}

func changeTable(w io.Writer, ch membership.Change) {
	fmt.Fprintf(w, "change\t%s, %s\n", ch.ID, outcome(ch))
	fmt.Fprintf(w, "adds\t%s\nremoves\t%s\n", dash(plural.List(ch.Add, " ")), dash(plural.List(ch.Remove, " ")))
	if len(ch.Replicas) > 0 {
		fmt.Fprintf(w, "replicas\t%s\n", strings.Join(membership.Texts(ch.Replicas), " "))
	}
	if len(ch.Weights) > 0 {
		fmt.Fprintf(w, "weights\t%s\n", strings.Join(membership.Texts(ch.Weights), " "))
	}
	fmt.Fprintf(w, "steps\t%d of %d done\n", ch.StepDone, ch.Steps)
	fmt.Fprintf(w, "%s\t%s\n", map[bool]string{true: "took", false: "running for"}[ch.EndedAt != 0], elapsed(ch))
}

func progressTable(w io.Writer, p admin.ChangeProgress) {
	changeTable(w, p.Change)
	leaverRows(w, p.Leavers)
	if p.EndedAt != 0 && p.Goal.Outcome == membership.Running {
		fmt.Fprintf(w, "not finished\t%s\n", p.Goal.Why)
	}
	if p.EndedAt == 0 {
		fmt.Fprintf(w, "stage\t%s of the step %s\n", p.Stage, p.Step)
		fmt.Fprintf(w, "chain\t%s\n", plural.List(p.Chain, ", "))
		inheritanceRows(w, p.Inherits)
	}
	if p.TimeLeft > 0 {
		fmt.Fprintf(w, "time left\tabout %s\n", p.TimeLeft.Round(time.Second))
	}
	type fill struct {
		member string
		admin.Filling
	}
	var fills []fill
	for _, m := range p.Filling {
		for _, f := range m.Filling {
			fills = append(fills, fill{m.ID, f})
		}
	}
	slices.SortStableFunc(fills, func(a, b fill) int { return cmp.Compare(a.Copied, b.Copied) }) // the list may be cut
	var filling []string
	for _, f := range fills {
		filling = append(filling, f.member+": "+fillText(f.Filling))
	}
	listRows(w, "waits", p.Waiting)
	listRows(w, "filling", filling)
	listRows(w, "last error", p.Errors)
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

// fillText describes the progress of a fill: the fractions copied and compared, the keys and bytes received,
// an estimate of the rest, and the sources that send nothing.
func fillText(f admin.Filling) string {
	var stalled []string
	compared := 1.0
	for _, s := range f.Sources {
		if !s.Done {
			compared = min(compared, s.Fraction)
		}
		if !s.Done && s.Why != "" {
			stalled = append(stalled, s.Member+": "+s.Why)
		}
	}
	text := fmt.Sprintf("%.0f %% copied", 100*f.Copied)
	if compared > 0 && compared < 1 {
		text += fmt.Sprintf(", %.0f %% compared", 100*compared)
	}
	left := "rest unknown"
	if f.KeysLeft >= 0 {
		left = fmt.Sprintf("about %s and %s left", plural.Of(f.KeysLeft, "key", "keys"), config.FormatSize(int64(f.BytesLeft)))
	}
	taken := fmt.Sprintf("%s and %s taken, %s", plural.Of(f.Keys, "key", "keys"), config.FormatSize(int64(f.Bytes)), left)
	return plural.List(append([]string{text, taken}, stalled...), "; ")
}

func changeWatchCmd(c *cli) *cobra.Command {
	cmd := newCommand("watch [ID]", cobra.MaximumNArgs(1), "Show the progress of a change until the ring is as requested")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error { return c.watch(ctx, cl, changeID(args)) })
	}
	return cmd
}

// watch shows the progress of a change, and then its outcome.
func (c *cli) watch(ctx context.Context, cl *api.Client, id string) error {
	p, err := c.followChange(ctx, cl, id)
	if err != nil {
		return err
	}
	return c.printOutcome(p)
}

// followChange waits until the goal of a change is reached or given up; see admin.Goal. It returns the
// result of the request. It prints a line whenever the state of the change that works on it changes. On
// a terminal it updates a single line instead.
func (c *cli) followChange(ctx context.Context, cl *api.Client, id string) (admin.ChangeProgress, error) {
	last, tty := "", isTTY(c.stderr)
	for {
		p, err := c.pollChange(ctx, cl, id)
		id = cmp.Or(id, p.ID) // "" means the running change, which may be another one at the next poll
		requested := p
		if goal := p.Goal; err == nil && goal.Change != id {
			// Another change has replaced the requested one, so show the progress of that.
			p, err = c.pollChange(ctx, cl, goal.Change)
			p.Goal = goal
		}
		if ctx.Err() != nil {
			return p, fail(exitDetached, "cluster change watch "+id, "detached; the change continues")
		}
		if id != "" && isTransient(err) {
			return p, fmt.Errorf("%w; this does not stop change %s", err, id)
		}
		if err != nil {
			return p, err
		}
		if p.Goal.Outcome != membership.Running {
			if tty && last != "" {
				fmt.Fprintln(c.stderr)
			}
			return resultOf(requested, p.Change), nil
		}
		if needed := requested.Leavers.Needed; last == "" && len(needed) > 0 {
			c.say("%s yet; this command tells when you may", status.NeededText(needed))
		}
		line, rest := watchLine(p)
		switch {
		case tty:
			fmt.Fprintf(c.stderr, "\r\x1b[K%s%s, %s", oneLine(line), oneLine(rest), elapsed(p.Change))
		case line != last:
			c.say("%s%s", line, rest)
		}
		last = line
		syncx.Sleep(ctx, 2*pollInterval)
	}
}

// resultOf returns the result of a request whose goal is reached or given up. last is the last change
// that has worked on it. Its members say little, because it may have been an interim step of the leader.
func resultOf(p admin.ChangeProgress, last membership.Change) admin.ChangeProgress {
	if p.ID != last.ID && p.Goal.Outcome == membership.Done {
		p.Outcome = membership.Done
		p.Because = "continued by " + last.ID
		p.StepDone = p.Steps
		p.Ended = last.Ended
		p.EndedAt = last.EndedAt
	}
	return p
}

// pollChange returns the progress of a change. If a member does not answer within --timeout, it
// asks the next one, until each has had its turn.
func (c *cli) pollChange(ctx context.Context, cl *api.Client, id string) (admin.ChangeProgress, error) {
	for left := len(cl.Endpoints()); ; left-- {
		q, cancel := context.WithTimeout(ctx, c.timeout)
		p, err := progressOf(q, cl, id) // after a failure, the client begins with another endpoint
		cancel()
		if left <= 1 || !errors.Is(err, context.DeadlineExceeded) {
			return p, err
		}
	}
}

// adviceDelay is how long a change may wait for a member that is up before that is worth a hint.
const adviceDelay = 10 * time.Second

// watchLine returns the text that "change watch" shows for a change's progress, in two parts. The
// first has the state, and is printed on a new line when it changes. The second has a hint and the times,
// which change constantly.
func watchLine(p admin.ChangeProgress) (line, rest string) {
	if p.Outcome != membership.Running {
		return "change " + p.ID + " has ended; " + p.Goal.Why, ""
	}
	line = p.String()
	if len(p.Waiting) > 0 {
		w := p.Waiting[0]
		line += "; " + w.Cause()
		switch age := w.For.Round(time.Second); {
		case w.Down || w.Member == "": // a member that is up may only be busy, so its advice would alarm
			rest = fmt.Sprintf(", for %s; %s", age, w.Help)
		case age >= adviceDelay:
			line += " (for advice: cluster change status)" // in the first part, so that a log gets it too
			rest = fmt.Sprintf(", for %s", age)
		}
	}
	if p.TimeLeft > 0 {
		rest += fmt.Sprintf("; about %s left", p.TimeLeft.Round(time.Second))
	}
	return line, rest
}

// printOutcome prints a change that has ended. It returns an error unless its goal is reached.
func (c *cli) printOutcome(p admin.ChangeProgress) error {
	if err := c.Print(p.Change, func(w io.Writer) {
		changeTable(w, p.Change)
		leaverRows(w, p.Leavers)
	}); err != nil {
		return err
	}
	if p.Goal.Outcome != membership.Done {
		return fail(exitFailed, "cluster change list", "%s", p.Goal.Why)
	}
	return nil
}

func changeListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list", cobra.NoArgs, "List the running change and earlier ones")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		l, err := api.ListChanges.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		if len(l.Changes) >= membership.MaxHistory {
			c.say("only the last %d changes are kept", membership.MaxHistory)
		}
		return c.Print(l.Changes, func(w io.Writer) {
			fmt.Fprintln(w, "ID\tOUTCOME\tSTEPS\tADDS\tREMOVES\tREPLICAS\tWEIGHTS\tTOOK\tBY\tWHY")
			for _, x := range l.Changes {
				fmt.Fprintf(w, "%s\t%s\t%d/%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", x.ID, outcome(x), x.StepDone, x.Steps,
					dash(plural.List(x.Add, ",")), dash(plural.List(x.Remove, ",")),
					dash(strings.Join(membership.Texts(x.Replicas), ",")), dash(strings.Join(membership.Texts(x.Weights), ",")),
					elapsed(x), dash(x.By), dash(x.Why))
			}
		})
	})
	return cmd
}

// steerCmd returns the subcommand that pauses, resumes or aborts a membership change.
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
		ch, err := api.SteerChange.At(p.ID+":"+what).Call(ctx, cl, nil)
		return c.printResult(ch, err, func(w io.Writer) {
			changeTable(w, ch)
			leaverRows(w, p.Leavers) // none of these actions releases a member at once
		})
	})
	return cmd
}
