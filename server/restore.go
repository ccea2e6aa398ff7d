package server

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/api"
	"chainmail/internal/batch"
	"chainmail/internal/plural"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
)

// restored is the output of "snapshot restore".
type restored struct {
	Written int `json:"written"`
	Same    int `json:"same"`
	// Kept has the keys that have another state and were not replaced, as TYPE/KEY, sorted.
	Kept []string `json:"kept"`
	// Parts counts the outcome records and log segments that were written. They are keys only to the store, so
	// Written and Same leave them out.
	Parts   int     `json:"parts"`
	Seconds float64 `json:"seconds"`

	missing []string // members that keys are pinned to, but that the cluster does not have
	flaw    error    // see content.flaw
}

func snapshotRestoreCmd(c *cli) *cobra.Command {
	cmd := newCommand("restore FILE|DESTINATION [TYPE [KEY]]", cobra.RangeArgs(1, 3),
		"Bring back all keys of a snapshot, or those of one type, or one key")
	cmd.Long = "Bring back all keys of a snapshot, or those of one type, or one key. A restore merges: keys that were created after\n" +
		"the snapshot stay. Without --overwrite, so do keys that have another state now. The command then names them,\n" +
		"and exits with 5. Meanwhile, the restored keys get no durable messages and no calls with an idempotency key.\n" +
		"DESTINATION is the directory or the s3://BUCKET/PREFIX of scheduled backups."
	var o api.RestoreOptions
	cmd.Flags().BoolVar(&o.Overwrite, "overwrite", false, "also replace the state of keys that have another one now")
	cmd.Flags().BoolVar(&o.DryRun, "plan", false, "dry run: name the keys that would be replaced or kept, without changing anything")
	c.addYesFlag(cmd)
	addAsOfFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if args[0], err = c.chooseSnapshot(cmd, args[0]); err != nil {
			return err
		}
		// Each pass catches signals only while it runs, so that one ends the question between them.
		pass := func(o api.RestoreOptions) (out restored, err error) {
			err = c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) (err error) {
				out, err = c.restoreSnapshot(ctx, cl, args, o)
				return err
			})
			return out, err
		}
		if o.Overwrite && !o.DryRun && !c.yes {
			plan, err := pass(api.RestoreOptions{Overwrite: true, DryRun: true})
			if err != nil {
				return err
			}
			if err := c.confirm(overwriteQuestion(plan.Kept), "overwrite"); err != nil {
				return err
			}
		}
		out, err := pass(o)
		if err != nil {
			return err
		}
		if err := c.Print(out, func(w io.Writer) { restoreTable(w, out, o) }); err != nil {
			return err
		}
		return out.incomplete(o)
	}
	return cmd
}

func overwriteQuestion(keys []string) string {
	if len(keys) == 0 {
		return "Replaces keys that have another state; none has one now"
	}
	return fmt.Sprintf("Permanently replaces the state of %s (--plan lists all): %s",
		plural.Of(len(keys), "key", "keys"), oneLine(plural.List(keys, ", ")))
}

func restoreTable(w io.Writer, r restored, o api.RestoreOptions) {
	written, elapsed, differing := "restored", fmt.Sprintf(" in %.1f s", r.Seconds), "kept"
	if o.DryRun {
		written = "would be restored"
		elapsed = ""
		differing = "would be kept"
		if o.Overwrite {
			differing = "would be replaced"
		}
	}
	for _, key := range r.Kept {
		fmt.Fprintf(w, "%s: %s\n", differing, oneLine(key))
	}
	fmt.Fprintln(w, plural.Of(r.Written, "key", "keys"), written+elapsed)
	if r.Parts > 0 {
		fmt.Fprintln(w, plural.Of(r.Parts, "log segment or outcome record", "log segments or outcome records"), written)
	}
	fmt.Fprintln(w, plural.Of(r.Same, "key", "keys"), "had the same state already")
	if len(r.Kept) > 0 {
		fmt.Fprintln(w, plural.Of(len(r.Kept), "key", "keys"), "with another state", differing)
	}
}

// incomplete returns an error if some keys of the snapshot were not restored, or if the snapshot has a flaw.
func (r restored) incomplete(o api.RestoreOptions) error {
	switch {
	case len(r.missing) > 0:
		return fail(exitFailed, "add the members, and "+repeatHint(o),
			"keys that are pinned to %s were not restored, because the cluster does not have these members", strings.Join(r.missing, ", "))
	case len(r.Kept) > 0 && !o.DryRun:
		return fail(exitConflict, "to replace that state, add --overwrite", "%s not restored: %s",
			plural.Of(len(r.Kept), "key has another state and was", "keys have another state and were"), oneLine(plural.List(r.Kept, ", ")))
	}
	return r.flaw
}

// restoreSnapshot restores the keys that the arguments FILE [TYPE [KEY]] select.
func (c *cli) restoreSnapshot(ctx context.Context, cl *api.Client, args []string, o api.RestoreOptions) (restored, error) {
	began := time.Now()
	p, err := c.currentPlacement(ctx, cl)
	if err != nil {
		return restored{}, err
	}
	cl.FailFast = false // from now on, wait for members that restart
	cl.IsBulk = true
	missing := map[string]bool{}
	isFound := false
	want := func(k snapshot.Key) bool {
		if !isSelected(k, args[1:]) {
			return isOfAnyActor(k)
		}
		isFound = true
		to := protocol.PinnedTo(protocol.Key{Type: k.Type, Name: k.Key})
		if p.Count(k.Type) == membership.Pinned && !p.Places(to) {
			// No other member can store this key. The rest is restored, and the command fails afterwards.
			missing[to] = true
			return false
		}
		return true
	}
	hasMethod := func(typ, method string) bool { return len(p.Knowing(typ, method)) > 0 }
	x, err := c.verify(args[0], hasMethod, want) // nothing is written if the file is damaged
	if err != nil {
		return restored{}, err
	}
	version := x.PageVersion()
	if x.hasImports {
		version = max(version, upgrade.ImportedOutcomes)
	}
	if err := api.CheckRestore(version, p.Cluster()); err != nil {
		return restored{}, err
	}
	var unknown []string
	for _, t := range x.Types {
		// No program registers the types of records.
		if len(p.Knowing(t.Type, "")) == 0 && !protocol.IsRecordType(t.Type) {
			unknown = append(unknown, t.Type)
		}
	}
	switch {
	case len(unknown) > 0:
		return restored{}, fail(exitFailed,
			"start the members with a program that has these types, or restore one type: cluster snapshot restore FILE TYPE",
			"nothing was restored, because no member has the types %s", strings.Join(unknown, ", "))
	case !isFound && len(args) > 1:
		return restored{}, fail(exitUsage, "check the name; a key that was deleted is only in earlier snapshots, which --as-of chooses",
			"%s does not have %s", args[0], strings.Join(args[1:], "/"))
	}
	r := restorer{cli: c, client: cl, options: o, clusterVersion: version, hasMethod: hasMethod, wasPaused: p.Delivery.Paused,
		done: restored{Kept: []string{}, missing: slices.Sorted(maps.Keys(missing)), flaw: x.flaw()}}
	pause := planPause(&p, x, args[1:])
	switch {
	case pause != nil && o.DryRun:
		c.say("during the restore, %s", oneLine(pause.String()))
	case pause != nil:
		r.pause = pause
	}
	if err := r.restoreAll(ctx, x, want); err != nil {
		return restored{}, err
	}
	out := r.done
	slices.Sort(out.Kept)
	out.Seconds = time.Since(began).Seconds()
	if o.DryRun {
		return out, nil
	}
	c.warnOfOtherPauses(p.Delivery, pause)
	if out.Written > 0 {
		// Restored keys are indexed again, and may share a unique value until that is done.
		c.warnOfUniqueIndexes(ctx, cl, args[1:])
	}
	return out, nil
}

// isSelected reports whether the arguments [TYPE [KEY]] select a saved key. They also select the records with
// the outcomes of those actors, without which a repeated call would run again, and the segments of their logs.
func isSelected(k snapshot.Key, only []string) bool {
	if len(only) == 0 {
		return true
	}
	actor := protocol.Key{Type: only[0]}
	if len(only) > 1 {
		actor.Name = only[1]
	}
	isNamed := func(x protocol.Key) bool { return x.Type == actor.Type && (len(only) == 1 || x.Name == actor.Name) }
	isOldRecord := k.Type == protocol.OutcomeType && strings.HasPrefix(k.Key, dedup.RecordPrefix(actor))
	receiver, isPending := pendingCall(k)
	key := protocol.Key{Type: k.Type, Name: k.Key}
	isSegment := k.Type == actor.Type+protocol.SegmentSuffix && (len(only) == 1 || strings.HasPrefix(k.Key, logs.SegmentPrefix(actor.Name)))
	return isNamed(key) || isNamed(key.Actor()) || isSegment || isOldRecord || isPending && isNamed(receiver)
}

// isOfAnyActor reports whether k is an imported outcome. That does not name its actor, so it may be that of a
// selected one.
func isOfAnyActor(k snapshot.Key) bool {
	_, isPending := pendingCall(k)
	return dedup.IsImported(k.Type, k.Key) && !isPending
}

// pendingCall returns the receiver of the call that an imported record has yet to send, if there is one.
func pendingCall(k snapshot.Key) (receiver protocol.Key, isPending bool) {
	if !dedup.IsImported(k.Type, k.Key) {
		return receiver, false
	}
	for page, data := range k.Pages {
		if m, status, _ := messages.Parse(page, data); status != "" {
			return m.To, true
		}
	}
	return receiver, false
}

// warnOfUniqueIndexes says what a restore means for unique indexes, if the restored types have any.
// only has the arguments [TYPE [KEY]]. Errors are ignored, because the keys are restored.
func (c *cli) warnOfUniqueIndexes(ctx context.Context, cl *api.Client, only []string) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	isAffected := func(x admin.IndexStatus) bool { return x.Unique && (len(only) == 0 || x.Type == only[0]) }
	if all, _ := api.ListIndexes.Call(ctx, cl, nil); slices.ContainsFunc(all, isAffected) {
		c.say("unique indexes are rebuilt from the keys, and two keys may share a value until they are ready; see cluster index status")
	}
}

// repeatHint returns the advice to the user on how to complete a restore that ended early.
func repeatHint(o api.RestoreOptions) string {
	if o.Overwrite && !o.DryRun {
		return "run the same command again, but stop the writers first: it starts over, and replaces what was written since"
	}
	return "run the same command again: it skips the keys that exist"
}

// restorer writes the keys of a snapshot to a cluster.
type restorer struct {
	*cli
	client         *api.Client
	options        api.RestoreOptions
	clusterVersion int // of the snapshot's pages
	hasMethod      snapshot.HasMethod
	wasPaused      bool          // by "messages pause", before the restore
	pause          *restorePause // nil if the restore has none of its own

	mu   sync.Mutex
	done restored
	sent int // keys of any type
}

// restoreAll restores the keys of a verified file that want selects, under r.pause.
func (r *restorer) restoreAll(ctx context.Context, x *content, want func(snapshot.Key) bool) error {
	control := func(step func(context.Context, *api.Client) error) error {
		ctx, done := context.WithTimeout(ctx, r.timeout)
		defer done()
		return step(ctx, r.client)
	}
	var err error
	if r.pause != nil {
		err = control(r.pause.begin)
	}
	// The records of outcomes come first. A restored actor may get the repeat of a call with an
	// idempotency key, which would otherwise count as new.
	if err == nil && x.hasType(protocol.IsRecordType) {
		err = r.restoreRecords(ctx, x, want)
	}
	if err == nil {
		err = r.restore(ctx, x.File, r.options, func(k snapshot.Key) bool {
			return !protocol.IsRecordType(k.Type) && !protocol.IsSegmentType(k.Type) && want(k)
		})
	}
	// The segments of logs come last, because each accepts only what its key lists.
	if err == nil && x.hasType(protocol.IsSegmentType) {
		err = r.restore(ctx, x.File, r.options, func(k snapshot.Key) bool { return protocol.IsSegmentType(k.Type) && want(k) })
	}
	// After an error, messages stay paused, because some keys are not restored yet.
	if err == nil && r.pause != nil {
		err = control(r.pause.end)
	}
	if err != nil && !r.options.DryRun {
		hint := afterProxyHint(err, repeatHint(r.options))
		switch {
		case r.wasPaused || r.pause != nil && r.pause.isShared:
			hint += "; durable messages stay paused until you run: cluster messages resume"
		case r.pause != nil && !isStale(err):
			hint += "; until then, " + oneLine(r.pause.String()) + ", unless you give up with: cluster messages resume"
		}
		return fail(exitFailed, hint, "%s restored: %w", plural.Of(r.done.Written, "key was", "keys were"), err)
	}
	return err
}

// restoreRecords restores the records that want selects. An imported one with a pending call sends that
// again if it is overwritten. So it is overwritten only together with the receiver, which would otherwise keep
// the effect and get it twice.
func (r *restorer) restoreRecords(ctx context.Context, x *content, want func(snapshot.Key) bool) error {
	isRecord := func(k snapshot.Key) bool { return protocol.IsRecordType(k.Type) && want(k) }
	if !r.options.Overwrite || len(x.receivers) == 0 {
		return r.restore(ctx, x.File, r.options, isRecord)
	}
	staying := maps.Clone(x.receivers)
	_, err := r.verify(x.File, r.hasMethod, func(k snapshot.Key) bool {
		if want(k) && existed(k) {
			delete(staying, protocol.Key{Type: k.Type, Name: k.Key})
		}
		return false
	})
	if err != nil {
		return err
	}
	stays := func(k snapshot.Key) bool {
		receiver, isPending := pendingCall(k)
		return isPending && staying[receiver]
	}
	if err := r.restore(ctx, x.File, r.options, func(k snapshot.Key) bool { return isRecord(k) && !stays(k) }); err != nil {
		return err
	}
	merge := api.RestoreOptions{DryRun: r.options.DryRun}
	return r.restore(ctx, x.File, merge, func(k snapshot.Key) bool { return isRecord(k) && stays(k) })
}

// existed reports whether a saved key has more than outcomes. A restore replaces no other.
func existed(k snapshot.Key) bool {
	for page := range k.Pages {
		if protocol.IsStatePage(page) || strings.HasPrefix(page, protocol.MessagePrefix) {
			return true
		}
	}
	return false
}

func (r *restorer) restore(ctx context.Context, path string, o api.RestoreOptions, want func(snapshot.Key) bool) error {
	in, err := r.openSnapshot(path)
	if err != nil {
		return err
	}
	defer in.Close()
	wanted := func(yield func(snapshot.Key, error) bool) {
		for k, err := range in.Converted(r.hasMethod) {
			if (err != nil || want(k)) && !yield(k, err) {
				return
			}
		}
	}
	send := func(ctx context.Context, keys []snapshot.Key) error { return r.send(ctx, keys, o) }
	size := func(k snapshot.Key) int { return len(k.Type) + len(k.Key) + snapshot.Size(k) }
	return batch.Send(ctx, wanted, size, send)
}

func (r *restorer) send(ctx context.Context, keys []snapshot.Key, o api.RestoreOptions) error {
	n, err := r.client.Restore(ctx, keys, r.clusterVersion, r.pause.id(), o)
	if err != nil {
		others := plural.Of(len(keys)-1, "more key", "more keys")
		return fmt.Errorf("%s/%s and %s: %w", keys[0].Type, keys[0].Key, others, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	// restoreAll sends records and segments in passes of their own, so the first key stands for its batch.
	if typ := keys[0].Type; protocol.IsRecordType(typ) || protocol.IsSegmentType(typ) {
		r.done.Parts += n.Written
	} else {
		r.done.Written += n.Written
		r.done.Same += n.Same
	}
	for _, i := range n.Kept {
		r.done.Kept = append(r.done.Kept, keys[i].Type+"/"+keys[i].Key)
	}
	r.sent += len(keys)
	r.progress("%d keys, segments and records so far", r.sent)
	return nil
}
