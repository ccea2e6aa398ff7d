package server

import (
	"cmp"
	"context"
	"errors"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/restore"
	"chainmail/internal/save"
	"chainmail/internal/snapshot"
)

func snapshotCmd(c *cli) *cobra.Command {
	return newGroup("snapshot", "Back up all keys, and restore them",
		snapshotSaveCmd(c), snapshotListCmd(c), snapshotVerifyCmd(c), snapshotRestoreCmd(c), snapshotAbortCmd(c))
}

func snapshotSaveCmd(c *cli) *cobra.Command {
	cmd := newCommand("save FILE", cobra.ExactArgs(1), "Write all keys of all types to a file; -: standard output")
	cmd.Long = "Write all keys of all types to a file; -: standard output. Without a leader, the command fails, but rescues\n" +
		"the keys to FILE" + save.UncoordinatedSuffix + "."
	since := cmd.Flags().String("since", "", "write only what has changed since this earlier snapshot; a restore needs both files")
	overwrite := cmd.Flags().Bool("overwrite", false, "replace the file if it exists")
	only := cmd.Flags().StringSlice("type", nil, "only keys of this type; may be repeated")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o := save.Options{Path: args[0], Base: *since, Types: *only, Overwrite: *overwrite, Chainmail: Version,
			Progress:   func(keys, percent int) { c.progress("%d keys so far, about %d%%", keys, percent) },
			StartsOver: func(why error) { c.say("%v, so it starts over", why) }}
		summary := *c
		if o.Path == stdio {
			if c.isTerminal {
				return usage("a snapshot is not text; redirect standard output, or name a file")
			}
			signal.Ignore(syscall.SIGPIPE) // if the reader fails, the cluster must still learn that the snapshot has ended
			o.Stream = c.stdout
			summary.stdout = c.stderr
		}
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			saved, err := save.Run(ctx, savedCluster{c, cl}, o)
			if err == nil {
				err = summary.printContent(&content{saved.File, saved.Summary}, "not included")
			}
			return saveError(cmp.Or(err, saved.Flaw), o)
		})
	}
	return cmd
}

// saveError adds the exit code and the advice to an error of package save.
func saveError(err error, o save.Options) error {
	switch {
	case errors.Is(err, save.ErrExists):
		return usage("%v, or add --overwrite", err)
	case errors.Is(err, save.ErrOptions):
		return usage("%v", err)
	case errors.Is(err, save.ErrNoBase):
		return fail(exitUsage, "name a snapshot that `cluster snapshot verify` accepts", "%w", err)
	case errors.Is(err, snapshot.ErrBaseVersion):
		return fail(exitUsage, "save a full snapshot, without --since", "%w", err)
	case errors.As(err, new(*restore.ReadError)):
		return badSnapshot(err)
	case errors.Is(err, save.ErrOldBinary):
		return fail(exitFailed, "use the binary that the members run", "%w", err)
	case errors.Is(err, snapshot.ErrFinalized):
		return fail(exitFailed, "discard the output, and save again", "%w", err)
	case errors.Is(err, save.ErrNoCluster):
		return fail(exitNoLeader, "set --http-addr to members of the cluster", "%w", err)
	case errors.Is(err, save.ErrNoLeader) && o.Stream != nil:
		return fail(exitNoLeader, "name a file to rescue the keys, or see: cluster status", "%w", err)
	case errors.Is(err, save.ErrNoLeader):
		return fail(exitNoLeader, "save again when there is a leader; see: cluster status", "%w", err)
	case errors.Is(err, save.ErrRestoring):
		return fail(exitFailed, "finish the restore, and save again; see: cluster status", "%w", err)
	case o.Stream == nil:
		return outputError(err)
	}
	return err
}

// placement fetches the placement from a member within --timeout. The snapshot commands have no
// overall timeout, so without this limit they would wait forever for a frozen member.
func (c *cli) placement(ctx context.Context, cl *api.Client) (membership.Placement, error) {
	ctx, done := context.WithTimeout(ctx, c.timeout)
	defer done()
	return api.GetPlacement.Call(ctx, cl, nil)
}

// currentPlacement lets the member catch up with the leader first. One that has just started or is
// partitioned may not know all actor types, or the cluster version. A missing leader is not an
// error, because neither can change without one.
func (c *cli) currentPlacement(ctx context.Context, cl *api.Client) (membership.Placement, error) {
	first, done := context.WithTimeout(ctx, c.timeout)
	defer done()
	// This is one request, because a load balancer could pass a second one to a member that lags.
	p, err := api.GetCurrentPlacement.Call(first, cl, nil)
	if why, ok := errors.AsType[*api.Problem](err); ok && exitCodeOf(why) == exitNoLeader {
		return c.placement(ctx, cl)
	}
	return p, err
}

// savedCluster is the save.Cluster of "snapshot save".
type savedCluster struct {
	*cli
	client *api.Client
}

func (s savedCluster) CurrentPlacement(ctx context.Context) (membership.Placement, error) {
	return s.currentPlacement(ctx, s.client)
}

func (s savedCluster) Begin(ctx context.Context) (running uint64, _ error) {
	ctx, done := context.WithTimeout(ctx, s.timeout)
	defer done()
	ref, err := api.BeginSnapshot.Call(ctx, s.client, nil)
	if why, ok := errors.AsType[*api.Problem](err); ok && (exitCodeOf(why) == exitNoLeader || why.UnknownOutcome) {
		err = nil
	}
	s.client.FailFast = false // from now on, wait for members that restart
	s.client.IsBulk = true
	return ref.Snapshot, err
}

func (s savedCluster) ReadChanges(ctx context.Context, q snapshot.Query, clusterVersion int) (snapshot.Page, error) {
	page, err := s.client.Snapshot(ctx, q, clusterVersion)
	if why, ok := errors.AsType[*api.Problem](err); ok && why.Code == "cluster-version" {
		return page, snapshot.ErrFinalized
	}
	return page, err
}

func (s savedCluster) End(ctx context.Context, running uint64) {
	ctx, done := context.WithTimeout(ctx, s.timeout)
	defer done()
	if _, err := api.EndSnapshot.Call(ctx, s.client, api.SnapshotRef{Snapshot: running}); err != nil {
		s.say("warning: the cluster still keeps data for this snapshot: %v; to free it, run: cluster snapshot abort", err)
	}
}

func snapshotAbortCmd(c *cli) *cobra.Command {
	cmd := newCommand("abort", cobra.NoArgs, "End all running snapshots, such as that of a save that was killed")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		p, err := api.GetPlacement.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		for _, s := range p.Delivery.Snapshots {
			if _, err := api.EndSnapshot.Call(ctx, cl, api.SnapshotRef{Snapshot: s.Version}); err != nil {
				return err
			}
		}
		c.say("snapshots ended: %d", len(p.Delivery.Snapshots))
		return nil
	})
	return cmd
}
