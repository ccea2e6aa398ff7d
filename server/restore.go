package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
)

// restored is the output of "snapshot restore".
type restored struct {
	restore.Result
	Seconds float64 `json:"seconds"`
}

func snapshotRestoreCmd(c *cli) *cobra.Command {
	cmd := newCommand("restore FILE|DESTINATION [TYPE [KEY]]", cobra.RangeArgs(1, 3),
		"Bring back all keys of a snapshot, or those of one type, or one key")
	cmd.Long = "Bring back all keys of a snapshot, or those of one type, or one key. A restore merges: keys that were created after\n" +
		"the snapshot stay. Without --overwrite, so do keys that have a different state now. " +
		"The command then names them,\n" +
		"and exits with 5. Meanwhile, the restored keys get no durable messages and no calls with an idempotency key.\n" +
		"Saved messages and runs go on by themselves only if a whole snapshot is restored into a new cluster.\n" +
		"DESTINATION is the directory or the s3://BUCKET/PREFIX of scheduled backups."
	o := restore.Options{Progress: c.restoreProgress}
	cmd.Flags().StringVar(&o.Prefix, "prefix", "", "only the keys that begin with this, such as those of a tenant, in all types or in TYPE")
	cmd.Flags().BoolVar(&o.Overwrite, "overwrite", false, "also replace the state of keys whose state differs now")
	cmd.Flags().BoolVar(&o.DryRun, "plan", false, "dry run: name the keys that would be replaced or kept, without changing anything")
	c.addYesFlag(cmd)
	addAsOfFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		only := slices.Concat(args[1:], []string{"", ""})
		o.Type = only[0]
		o.Key = only[1]
		// Elsewhere an empty prefix stands for all keys. Here, a variable that is not set would restore everything.
		if cmd.Flags().Changed("prefix") && (o.Prefix == "" || o.Key != "") {
			return usage("--prefix is empty, or comes with a KEY; give it a value, or leave it out")
		}
		// A cluster that does not answer is noticed before a long download.
		if err := c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			_, err := c.placement(ctx, cl)
			return err
		}); err != nil {
			return err
		}
		in, err := c.openSnapshot(cmd, args[0])
		if err != nil {
			return err
		}
		defer in.Close()
		return c.confirmAndRestore(cmd.Context(), in.Chain, in.Path, o)
	}
	return cmd
}

func (c *cli) restoreProgress(verified, sent int) {
	if sent == 0 {
		c.progress("%d keys verified so far", verified)
	} else {
		c.progress("%d keys, segments and records so far", sent)
	}
}

func (c *cli) confirmAndRestore(ctx context.Context, in *snapshot.Chain, file string, o restore.Options) error {
	if o.Overwrite && !o.DryRun && !c.yes {
		dryRun := o
		dryRun.DryRun = true
		plan, err := c.restoreSnapshot(ctx, in, file, dryRun)
		if err != nil {
			return err
		}
		if err := c.confirm(overwriteQuestion(plan.Kept), "overwrite"); err != nil {
			return err
		}
	}
	out, err := c.restoreSnapshot(ctx, in, file, o)
	if err != nil {
		return err
	}
	if err := c.Print(out, func(w io.Writer) { restoreTable(w, out, o) }); err != nil {
		return err
	}
	c.sayWhatWaits(out.Result)
	err = out.Incomplete(o)
	switch {
	case errors.As(err, new(*restore.MissingMembersError)):
		return fail(exitFailed, "add the members, and "+repeatHint(o), "%s", oneLine(err.Error()))
	case errors.As(err, new(*restore.KeptError)):
		return fail(exitConflict, "to replace that state, add --overwrite", "%s", oneLine(err.Error()))
	}
	return flawError(file, err)
}

func overwriteQuestion(keys []string) string {
	if len(keys) == 0 {
		return "Replaces keys that have another state; none has one now"
	}
	return fmt.Sprintf("Permanently replaces the state of %s (--plan lists all): %s",
		plural.Of(len(keys), "key", "keys"), oneLine(plural.List(keys, ", ")))
}

func restoreTable(w io.Writer, r restored, o restore.Options) {
	would, elapsed, differing := "", fmt.Sprintf(" in %.1f s", r.Seconds), "kept"
	if o.DryRun {
		would = "would be "
		elapsed = ""
		if o.Overwrite {
			differing = "replaced"
		}
	}
	for _, key := range r.Kept {
		fmt.Fprintf(w, "%s: %s\n", would+differing, oneLine(key))
	}
	count := func(n int, one, many, what string) {
		if n > 0 {
			fmt.Fprintln(w, plural.Of(n, one, many), what)
		}
	}
	fmt.Fprintln(w, plural.Of(r.Written, "key", "keys"), would+"restored"+elapsed)
	count(r.Parts, "log segment or outcome record", "log segments or outcome records", would+"restored")
	fmt.Fprintln(w, plural.Of(r.Same, "key", "keys"), "had the same state already")
	count(len(r.Kept), "key", "keys", "with another state "+would+differing)
	count(r.Expired, "expired key", "expired keys", would+"skipped")
	count(r.Erased, "erased key", "erased keys", would+"skipped")
	count(r.Feeds, "partition of a change feed", "partitions of change feeds", "with later events "+would+"skipped")
	count(r.DeadLetters, "dead letter", "dead letters", would+"made of saved messages and reminders")
	count(r.SkippedTicks, "reminder that repeats", "reminders that repeat", would+"moved to the next tick")
	count(r.PausedRuns, "run", "runs", would+"paused")
	count(len(r.AbandonedTypes), "type", "types", would+"restored as abandoned: "+oneLine(strings.Join(r.AbandonedTypes, ", ")))
}

// sayWhatWaits names the commands for the work that a restore leaves to the operator.
func (c *cli) sayWhatWaits(r restore.Result) {
	if r.DeadLetters > 0 {
		c.say("the dead letters may have run since the snapshot; see: cluster messages list --dead")
		c.say("if one has not run, or the restore has set its receiver back too, run: cluster messages retry TYPE KEY ID")
		c.say("if its receiver still has its effect, run: cluster messages discard TYPE KEY ID")
	}
	if r.PausedRuns > 0 {
		c.say("the paused runs may have gone on since the snapshot; see: cluster workflow list --status paused")
		c.say("then for each, run: cluster workflow resume TYPE ID, or: cluster workflow terminate TYPE ID")
	}
	if len(r.AbandonedTypes) > 0 {
		c.say("no member has an abandoned type, but a later program with it finds its keys; to see them, run: cluster actors list TYPE")
	}
}

// restoreSnapshot calls restore.Run. It catches signals only while that runs, so that one ends a question.
func (c *cli) restoreSnapshot(ctx context.Context, in *snapshot.Chain, file string, o restore.Options) (out restored, err error) {
	err = c.askUntilSignal(ctx, func(ctx context.Context, cl *api.Client) (err error) {
		began := time.Now()
		out.Result, err = restore.Run(ctx, remoteCluster{c, cl}, in, o)
		out.Seconds = time.Since(began).Seconds()
		switch {
		case err != nil:
			return restoreError(err, file, out.Result, o)
		case o.DryRun && out.Pause != nil:
			c.say("during the restore, %s", oneLine(out.Pause.String()))
		case !o.DryRun:
			c.warnOfOtherPauses(out.Before, out.Pause)
			if out.Written > 0 {
				c.warnOfUniqueIndexes(ctx, cl, o.Type)
			}
		}
		return nil
	})
	return out, err
}

// restoreError adds the exit code and the next step to an error of restore.Run.
func restoreError(err error, file string, r restore.Result, o restore.Options) error {
	switch refusal, isRefused := errors.AsType[*restore.RefusedError](err); {
	case isRefused:
		return fail(exitFailed, refusal.Remedy, "%w", err)
	case errors.As(err, new(*restore.InterruptedError)):
		hint := afterProxyHint(err, repeatHint(o))
		p, isProblem := errors.AsType[*api.Problem](err)
		hasLostPause := isProblem && p.Code == "stale"
		switch {
		case r.Before.Paused || r.Pause != nil && r.Pause.IsShared:
			hint += "; durable messages stay paused until you run: cluster messages resume"
		case r.Pause != nil && !hasLostPause:
			hint += "; until then, " + oneLine(r.Pause.String()) + ", unless you give up with: cluster messages resume"
		}
		return fail(exitFailed, hint, "%w", err)
	case errors.As(err, new(*restore.ReadError)):
		return badSnapshot(err)
	case errors.Is(err, restore.ErrNotInSnapshot) && o.Prefix != "":
		return fail(exitUsage, "check the prefix; keys that were deleted are only in earlier snapshots",
			"%s contains no such key that begins with %q", file, o.Prefix)
	case errors.Is(err, restore.ErrNotInSnapshot):
		return fail(exitUsage, "check the name; a key that was deleted is only in earlier snapshots",
			"%s does not contain %s", file, strings.TrimSuffix(o.Type+"/"+o.Key, "/"))
	}
	return api.RestoreProblem(err)
}

// repeatHint returns the advice to the user on how to complete a restore that ended early.
func repeatHint(o restore.Options) string {
	if o.Overwrite && !o.DryRun {
		return "run the same command again, but stop the writers first: it starts over, and replaces what was written since"
	}
	return "run the same command again: it skips the keys that exist"
}

// warnOfOtherPauses names the pauses of d that a restore with the pause own has not ended. own may be nil.
func (c *cli) warnOfOtherPauses(d membership.Delivery, own *restore.Pause) {
	if d.Paused {
		c.say("durable messages were paused before, and still are; when all keys are restored, run: cluster messages resume")
	}
	for _, r := range d.Restores {
		if own == nil || !r.HasSameKeys(own.RunningRestore) {
			c.say("another restore, of %s, was running or interrupted; see: cluster status", oneLine(r.String()))
		}
	}
}

// warnOfUniqueIndexes says what a restore of a type, or of all, means for its unique indexes. Errors are ignored,
// because the keys are restored.
func (c *cli) warnOfUniqueIndexes(ctx context.Context, cl *api.Client, typ string) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	isAffected := func(x admin.IndexStatus) bool { return x.Unique && (typ == "" || x.Type == typ) }
	if all, _ := api.ListIndexes.Call(ctx, cl, nil); slices.ContainsFunc(all, isAffected) {
		c.say("unique indexes are rebuilt from the keys, and two keys may share a value until they are ready; see: " +
			"cluster index status")
	}
}

// remoteCluster is a restore.Cluster behind the HTTP API.
type remoteCluster struct {
	*cli
	client *api.Client
}

func (r remoteCluster) CurrentPlacement(ctx context.Context) (membership.Placement, error) {
	p, err := r.currentPlacement(ctx, r.client)
	r.client.FailFast = false // from now on, wait for members that restart
	r.client.IsBulk = true
	return p, err
}

func (r remoteCluster) BeginPause(ctx context.Context, p restore.Pause) error {
	return r.controlPause(ctx, p, api.BeginRestore, api.PauseMessages)
}

func (r remoteCluster) EndPause(ctx context.Context, p restore.Pause) error {
	return r.controlPause(ctx, p, api.EndRestore, api.ResumeMessages)
}

func (r remoteCluster) controlPause(ctx context.Context, p restore.Pause,
	own api.Route[membership.RunningRestore, struct{}], shared api.Route[api.NoBody, struct{}],
) (err error) {
	ctx, done := context.WithTimeout(ctx, r.timeout)
	defer done()
	if p.IsShared {
		_, err = shared.Call(ctx, r.client, nil)
	} else {
		_, err = own.Call(ctx, r.client, p.RunningRestore)
	}
	return err
}

func (r remoteCluster) Write(ctx context.Context, b restore.Batch) (restore.Restored, error) {
	return r.client.Restore(ctx, b.Keys, b.ClusterVersion, b.Pause, b.Options)
}
