package server

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/spf13/cobra"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/api"
	"chainmail/internal/backup/destination"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
)

func snapshotCmd(c *cli) *cobra.Command {
	return newGroup("snapshot", "Back up all keys, and restore them",
		snapshotSaveCmd(c), snapshotListCmd(c), snapshotVerifyCmd(c), snapshotRestoreCmd(c), snapshotAbortCmd(c))
}

func snapshotSaveCmd(c *cli) *cobra.Command {
	cmd := newCommand("save FILE", cobra.ExactArgs(1), "Write all keys of all types to a file; -: standard output")
	since := cmd.Flags().String("since", "", "write only what has changed since this earlier snapshot; a restore needs both files")
	overwrite := cmd.Flags().Bool("overwrite", false, "replace the file if it exists")
	only := cmd.Flags().StringSlice("type", nil, "only keys of this type; may be repeated")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s := saveCommand{cli: c, options: snapshot.SaveOptions{ID: coordinator.NewKey(), Chainmail: Version, Only: *only}}
		if destination.IsURL(args[0]) {
			return usage("snapshot save writes only files; to back up into a bucket, see docs/operate/backup.md")
		}
		isStream := args[0] == stdio
		if isStream && c.isTerminal {
			return usage("a snapshot is not text; redirect standard output, or name a file")
		}
		if isStream {
			signal.Ignore(syscall.SIGPIPE) // if the reader fails, the cluster must still learn that the snapshot has ended
		}
		if *since != "" {
			*since = followLink(*since)
			base, err := snapshot.Open(*since)
			if err != nil {
				return fail(exitUsage, "name a snapshot that verify accepts", "%w", err)
			}
			defer base.Close()
			dir, file := filepath.Split(filepath.Clean(args[0]))
			if old, _ := filepath.Split(filepath.Clean(*since)); old != dir && !isStream {
				return usage("%s and %s must be in one folder, because a restore needs both", *since, args[0])
			}
			s.baseFiles = base.Files()
			if slices.Contains(s.baseFiles, file) {
				return usage("%s cannot be replaced, because a restore of the new snapshot needs it; name another file", args[0])
			}
			s.options.BaseFile = filepath.Base(*since)
			if s.options.Base, err = base.Index(); err != nil {
				return badSnapshot(err)
			}
		}
		// An empty file holds no snapshot. replaceFile refuses anything that is not a regular file.
		if old, err := os.Stat(args[0]); err == nil && old.Mode().IsRegular() && old.Size() > 0 && !*overwrite && !isStream {
			return usage("%s exists, and later snapshots may need it; name another file, or add --overwrite", args[0])
		}
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			s.client = cl
			for {
				err := s.save(ctx, args[0])
				if !errors.Is(err, snapshot.ErrFinalized) {
					return err
				}
				if isStream {
					return fail(exitFailed, "discard the output, and save again", "%w", err)
				}
				c.say("%v, so it starts over", err)
			}
		})
	}
	return cmd
}

// followLink resolves path if it is a symlink to a file in the same directory, and returns other
// paths unchanged. An incremental snapshot must record the real name of its base, because a link
// such as "latest" will later point to another snapshot.
func followLink(path string) string {
	file, err := filepath.EvalSymlinks(path)
	if err != nil {
		return path
	}
	here, errHere := os.Stat(filepath.Dir(path))
	there, errThere := os.Stat(filepath.Dir(file))
	if errHere != nil || errThere != nil || !os.SameFile(here, there) {
		return path
	}
	return filepath.Join(filepath.Dir(path), filepath.Base(file))
}

// placement fetches the placement from a member within --timeout. The snapshot commands have no
// overall timeout, so without this limit they would wait forever for a frozen member.
func (c *cli) placement(ctx context.Context, cl *api.Client) (membership.Placement, error) {
	ctx, done := context.WithTimeout(ctx, c.timeout)
	defer done()
	return api.GetPlacement.Call(ctx, cl, nil)
}

// saveCommand is one run of "snapshot save", and the snapshot.Source of its saver.
type saveCommand struct {
	*cli
	client    *api.Client
	options   snapshot.SaveOptions
	baseFiles []string // the names of the base and of the files that it needs
	saver     *snapshot.Saver
	running   api.SnapshotRef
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

// uncoordinatedSuffix ends the name of a snapshot that is saved without a leader. That may rescue the keys of a
// broken cluster, but must not take the place of a good snapshot.
const uncoordinatedSuffix = ".uncoordinated"

// save writes a snapshot to path, and prints its content.
func (s *saveCommand) save(ctx context.Context, path string) (err error) {
	if s.saver, err = s.newSaver(ctx); err != nil {
		return err
	}
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.end(ctx)
	isUncoordinated := s.running.Snapshot == 0
	if isUncoordinated && path == stdio { // a stream has no name that could warn of it
		return fail(exitNoLeader, "name a file to rescue the keys, or see: cluster status", "nothing was saved, because there is no leader")
	}
	file := path
	if isUncoordinated {
		file = s.rescuePath(path)
	}
	s.client.FailFast = false // from now on, wait for members that restart
	s.client.IsBulk = true
	x := &content{File: file, Summary: restore.Summary{Types: []restore.TypeSummary{}}}
	s.saver.Count = x.Add
	s.saver.Progress = func(keys, percent int) { s.progress("%d keys so far, about %d%%", keys, percent) }
	err = s.writeOutput(file, func(w io.Writer) error {
		_, err := s.saver.Save(ctx, s, s.running.Snapshot, w)
		if errors.Is(err, snapshot.ErrDamaged) { // the base
			return badSnapshot(err)
		}
		return err
	})
	if err != nil {
		return err
	}
	x.Head = s.saver.Head
	summary := *s.cli
	if file == stdio {
		summary.stdout = s.stderr
	}
	if err := summary.printContent(x, "not included"); err != nil || !isUncoordinated {
		return err
	}
	return fail(exitNoLeader, "save again when there is a leader; see: cluster status",
		"%s was not saved, because there is no leader; %s has all keys, but after its restore %s", path, file, restore.UncoordinatedRisk)
}

// rescuePath returns where to save a snapshot without a leader. That is neither path nor a file of the base.
func (s *saveCommand) rescuePath(path string) string {
	path += uncoordinatedSuffix
	for slices.Contains(s.baseFiles, filepath.Base(path)) {
		path += uncoordinatedSuffix
	}
	return path
}

func (s *saveCommand) newSaver(ctx context.Context) (*snapshot.Saver, error) {
	p, err := s.CurrentPlacement(ctx)
	if err != nil {
		return nil, err
	}
	if p.ClusterID == "" {
		return nil, fail(exitNoLeader, "set --http-addr to members of the cluster",
			"nothing was saved, because the asked member knows no cluster")
	}
	isUnlisted := func(typ string) bool { return typ == protocol.OutcomeType }
	if _, err := clusterTypes(p.Replicas, slices.DeleteFunc(slices.Clone(s.options.Only), isUnlisted)...); err != nil {
		return nil, err
	}
	saver, err := snapshot.NewSaver(p, s.options)
	switch {
	case errors.Is(err, snapshot.ErrBaseVersion):
		return nil, fail(exitUsage, "save a full snapshot, without --since", "%w", err)
	case err != nil:
		return nil, fail(exitFailed, "use the binary that the members run", "nothing was saved, because %w", err)
	}
	return saver, nil
}

// CurrentPlacement implements snapshot.Source.
func (s *saveCommand) CurrentPlacement(ctx context.Context) (membership.Placement, error) {
	return s.currentPlacement(ctx, s.client)
}

// ReadChanges implements snapshot.Source.
func (s *saveCommand) ReadChanges(ctx context.Context, q snapshot.Query) (snapshot.Page, error) {
	page, err := s.client.Snapshot(ctx, q, s.saver.Head.ClusterVersion)
	if why, ok := errors.AsType[*api.Problem](err); ok && why.Code == "cluster-version" {
		return page, snapshot.ErrFinalized
	}
	page.Keys = slices.DeleteFunc(page.Keys, s.isOfOtherType)
	return page, err
}

// isOfOtherType reports whether k is a record of an actor whose type is not saved.
func (s *saveCommand) isOfOtherType(k snapshot.Key) bool {
	only := s.options.Only
	isAllWanted := len(only) == 0 || len(s.saver.Head.SavedTypes) == 1
	return k.Type == protocol.OutcomeType && !isAllWanted && !restore.IsOfTypes(k, only)
}

// begin tells the cluster that a snapshot starts, so that the saved keys agree on durable
// messages. Without a leader it gets no snapshot ID, and returns no error.
func (s *saveCommand) begin(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, s.timeout)
	defer done()
	var err error
	s.running, err = api.BeginSnapshot.Call(ctx, s.client, nil)
	if why, ok := errors.AsType[*api.Problem](err); ok && (exitCodeOf(why) == exitNoLeader || why.UnknownOutcome) {
		return nil
	}
	return err
}

// end tells the cluster that the snapshot is over, so that it frees the data kept for it. It works
// even after an interrupt. If it fails, the leader ends the snapshot a day later.
func (s *saveCommand) end(ctx context.Context) {
	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), s.timeout)
	defer done()
	if s.running.Snapshot == 0 {
		return
	}
	if _, err := api.EndSnapshot.Call(ctx, s.client, s.running); err != nil {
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
