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
	"chainmail/internal/plural"
	"chainmail/internal/snapshot"
	"chainmail/server/api"
)

// restored is the output of "snapshot restore": the key counts by outcome, and the time taken.
type restored struct {
	api.Restored
	Seconds float64 `json:"seconds"`
}

func snapshotRestoreCmd(c *cli) *cobra.Command {
	cmd := newCommand("restore FILE [TYPE [KEY]]", cobra.RangeArgs(1, 3),
		"Bring back all keys of a snapshot, or those of one type, or one key")
	overwrite := cmd.Flags().Bool("overwrite", false, "also replace the state of keys that have another one now")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			return c.restoreSnapshot(ctx, cl, args, *overwrite)
		})
	}
	return cmd
}

// restoreSnapshot implements "snapshot restore" with the arguments FILE [TYPE [KEY]].
func (c *cli) restoreSnapshot(ctx context.Context, cl *api.Client, args []string, overwrite bool) error {
	began := time.Now()
	p, err := c.placement(ctx, cl)
	if err != nil {
		return err
	}
	cl.FailFast = false // from now on, wait for members that restart
	var out restored
	missing := map[string]bool{} // members that keys are pinned to, but that the cluster does not have
	want := func(k snapshot.Key) bool {
		if len(args) > 1 && k.Type != args[1] || len(args) > 2 && k.Key != args[2] {
			return false
		}
		to := protocol.PinnedTo(protocol.Key{Type: k.Type, Name: k.Key})
		if p.Count(k.Type) == membership.Pinned && !p.Places(to) {
			missing[to] = true
			return false
		}
		return true
	}
	x, err := verify(args[0], want) // nothing is written if the file is damaged
	if err != nil {
		return err
	}
	var unknown []string
	for _, t := range x.Types {
		if len(p.Knowing(t.Type, "")) == 0 && t.Type != admin.CallRecords {
			unknown = append(unknown, t.Type)
		}
	}
	switch {
	case len(unknown) > 0:
		return fail(exitFailed,
			"start the members with a program that has these types, or restore one type: cluster snapshot restore FILE TYPE",
			"nothing was restored, because no member has the types %s", strings.Join(unknown, ", "))
	case len(x.Types) == 0 && len(args) > 1 && len(missing) == 0:
		return usage("%s does not have %s", args[0], strings.Join(args[1:], "/"))
	}
	r := restorer{cli: c, client: cl, overwrite: overwrite}
	out.Restored, err = r.restoreAll(ctx, x, want, len(args) < 3 && !p.Delivery.Paused)
	if err != nil {
		return err
	}
	out.Seconds = time.Since(began).Seconds()
	if p.Delivery.Paused {
		c.say("durable messages were paused before, and still are; when all keys are restored, run: cluster messages resume")
	}
	if out.Written > 0 {
		c.warnOfUniqueIndexes(ctx, cl, args[1:])
	}
	err = c.Print(out, func(w io.Writer) {
		fmt.Fprintf(w, "%s restored in %.1f s\n", plural.Of(out.Written, "key", "keys"), out.Seconds)
		fmt.Fprintln(w, plural.Of(out.Same, "key", "keys"), "had the same state already")
		fmt.Fprintln(w, plural.Of(out.Kept, "key has another state and was kept", "keys have another state and were kept"))
	})
	switch {
	case err != nil:
		return err
	case len(missing) > 0:
		return fail(exitFailed, "add the members, and "+repeatHint(overwrite),
			"keys that are pinned to %s were not restored, because the cluster does not have these members",
			strings.Join(slices.Sorted(maps.Keys(missing)), ", "))
	case out.Kept > 0 && len(args) == 3:
		return fail(exitConflict, "add --overwrite to replace it", "%s/%s has another state and was kept", args[1], args[2])
	case out.Kept > 0:
		c.say("add --overwrite to replace them")
	}
	return nil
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
func repeatHint(overwrite bool) string {
	if overwrite {
		return "run the same command again, but stop the writers first: it starts over, and replaces what was written since"
	}
	return "run the same command again: it skips the keys that exist"
}

// restorer writes the keys of a snapshot to a cluster.
type restorer struct {
	*cli
	client    *api.Client
	overwrite bool

	mu   sync.Mutex
	done api.Restored
}

// restoreAll restores the keys of a verified file that want selects. If pause is true, it pauses
// the delivery of durable messages meanwhile, so that none reaches a key that is not restored yet.
func (r *restorer) restoreAll(ctx context.Context, x *content, want func(snapshot.Key) bool, pause bool,
) (api.Restored, error) {
	control := func(route api.Route[api.NoBody, struct{}]) error {
		ctx, done := context.WithTimeout(ctx, r.timeout)
		defer done()
		_, err := route.Call(ctx, r.client, nil)
		return err
	}
	var err error
	hint := repeatHint(r.overwrite)
	if pause {
		hint += "; durable messages stay paused until you run: cluster messages resume"
		err = control(api.PauseMessages)
	}
	// The outcomes of calls come first. A restored actor may repeat a call with an idempotency key,
	// which would otherwise count as new.
	hasCalls := slices.ContainsFunc(x.Types, func(t typeContent) bool { return t.Type == admin.CallRecords })
	if err == nil && hasCalls {
		err = r.restore(ctx, x.File, func(k snapshot.Key) bool { return k.Type == admin.CallRecords && want(k) })
	}
	if err == nil {
		err = r.restore(ctx, x.File, func(k snapshot.Key) bool { return k.Type != admin.CallRecords && want(k) })
	}
	if err == nil && pause {
		err = control(api.ResumeMessages)
	}
	if err != nil {
		return r.done, fail(exitFailed, hint, "%s restored: %w", plural.Of(r.done.Written, "key was", "keys were"), err)
	}
	return r.done, nil
}

func (r *restorer) restore(ctx context.Context, path string, want func(snapshot.Key) bool) error {
	in, err := snapshot.Open(path)
	if err != nil {
		return err
	}
	defer in.Close()
	wanted := func(yield func(snapshot.Key, error) bool) {
		for k, err := range in.Keys() {
			if (err != nil || want(k)) && !yield(k, err) {
				return
			}
		}
	}
	return api.SendBatches(ctx, wanted, snapshot.Size, r.send)
}

func (r *restorer) send(ctx context.Context, keys []snapshot.Key) error {
	n, err := r.client.Restore(ctx, keys, r.overwrite)
	if err != nil {
		others := plural.Of(len(keys)-1, "more key", "more keys")
		return fmt.Errorf("%s/%s and %s: %w", keys[0].Type, keys[0].Key, others, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done.Add(n)
	r.progress("%d keys so far", r.done.Sum())
	return nil
}
