package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/api"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
)

func snapshotCmd(c *cli) *cobra.Command {
	return newGroup("snapshot", "Back up all keys, and restore them",
		snapshotSaveCmd(c), snapshotVerifyCmd(c), snapshotRestoreCmd(c), snapshotAbortCmd(c))
}

// content summarizes a snapshot: its header, and the number of keys and bytes of each type.
type content struct {
	File string `json:"file"`
	snapshot.Head
	Types []typeContent `json:"types"`

	needsRecords bool // some key has moved outcomes to keys of protocol.OutcomeType, and they have not expired
	hasImports   bool // some key is under dedup.ImportedPrefix

	receivers map[protocol.Key]bool // of the calls that imported records have yet to send
}

type typeContent struct {
	Type  string `json:"type"`
	Keys  int    `json:"keys"`
	Bytes int    `json:"bytes"` // size of the keys' pages
}

func (x *content) add(k snapshot.Key) {
	byType := func(t typeContent, typ string) int { return strings.Compare(t.Type, typ) }
	i, found := slices.BinarySearchFunc(x.Types, k.Type, byType)
	if !found {
		x.Types = slices.Insert(x.Types, i, typeContent{Type: k.Type})
	}
	if moved := dedup.Outcome(k.Pages[dedup.MovedPage]); moved != nil && moved.ExpiresAt() > due.WallOf(time.Now()) {
		x.needsRecords = true
	}
	x.hasImports = x.hasImports || dedup.IsImported(k.Type, k.Key)
	if receiver, isPending := pendingCall(k); isPending {
		if x.receivers == nil {
			x.receivers = map[protocol.Key]bool{}
		}
		x.receivers[receiver] = true
	}
	x.Types[i].Keys++
	x.Types[i].Bytes += snapshot.Size(k)
}

func (x *content) hasType(matches func(typ string) bool) bool {
	return slices.ContainsFunc(x.Types, func(t typeContent) bool { return matches(t.Type) })
}

// flaw returns an error if a restore of the snapshot may break guarantees, although it writes all keys.
func (x *content) flaw() error {
	const hint = "use another snapshot if you have one"
	switch {
	case x.Uncoordinated:
		return fail(exitFailed, hint, "%s was saved without a leader, so %s", x.File, uncoordinatedRisk)
	case x.needsRecords && !slices.Contains(x.SavedTypes, protocol.OutcomeType): // Chainmail 0.1.0, with --type
		return fail(exitFailed, hint, "%s lacks some outcomes of idempotency keys, so their calls may run again", x.File)
	}
	return nil
}

const uncoordinatedRisk = "durable messages may be lost or run again, and so may calls with an idempotency key"

func (c *cli) printContent(x *content) error {
	return c.Print(x, func(w io.Writer) {
		fmt.Fprintf(w, "snapshot %s of cluster %s, begun %s", x.ID, dash(x.Cluster), x.Began.Format(time.RFC3339))
		if x.Base != nil {
			fmt.Fprintf(w, ", based on %s, whose keys are included below", x.Base.File)
		}
		if x.ClusterVersion != 0 {
			fmt.Fprintf(w, "\ncluster version %d, saved by Chainmail %s", x.ClusterVersion, oneLine(x.Chainmail))
		}
		fmt.Fprint(w, "\n\nTYPE\tKEYS\tBYTES\n")
		for _, t := range x.Types {
			fmt.Fprintf(w, "%s\t%d\t%d\n", t.Type, t.Keys, t.Bytes)
		}
	})
}

func snapshotSaveCmd(c *cli) *cobra.Command {
	cmd := newCommand("save FILE", cobra.ExactArgs(1), "Write all keys of all types to a file; -: standard output")
	since := cmd.Flags().String("since", "", "write only what has changed since this earlier snapshot; a restore needs both files")
	overwrite := cmd.Flags().Bool("overwrite", false, "replace the file if it exists")
	only := cmd.Flags().StringSlice("type", nil, "only keys of this type; may be repeated")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		head := snapshot.Head{ID: coordinator.NewKey(), Began: time.Now().UTC(), Chainmail: Version}
		isStream := args[0] == stdio
		if isStream && c.isTerminal {
			return usage("a snapshot is not text; redirect standard output, or name a file")
		}
		if isStream {
			signal.Ignore(syscall.SIGPIPE) // if the reader fails, the cluster must still learn that the snapshot has ended
		}
		var base *snapshot.Chain
		if *since != "" {
			*since = followLink(*since)
			var err error
			if base, err = snapshot.Open(*since); err != nil {
				return fail(exitUsage, "name a snapshot that verify accepts", "%w", err)
			}
			defer base.Close()
			dir, file := filepath.Split(filepath.Clean(args[0]))
			if old, _ := filepath.Split(filepath.Clean(*since)); old != dir && !isStream {
				return usage("%s and %s must be in one folder, because a restore needs both", *since, args[0])
			}
			if base.Reads(file) {
				return usage("%s cannot be replaced, because a restore of the new snapshot needs it; name another file", args[0])
			}
			head.Base = &snapshot.Base{ID: base.ID, File: filepath.Base(*since)}
		}
		// An empty file holds no snapshot. replaceFile refuses anything that is not a regular file.
		if s, err := os.Stat(args[0]); err == nil && s.Mode().IsRegular() && s.Size() > 0 && !*overwrite && !isStream {
			return usage("%s exists, and later snapshots may need it; name another file, or add --overwrite", args[0])
		}
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			for {
				s := saver{cli: c, client: cl, base: base, only: *only}
				err := s.save(ctx, args[0], head)
				if !errors.Is(err, errFinalized) {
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

// saver reads the keys of a cluster and writes them to a snapshot file, for "snapshot save".
type saver struct {
	*cli
	client  *api.Client
	base    *snapshot.Chain // base of an incremental snapshot; nil for a full snapshot
	only    []string        // the types to save; empty for all
	content *content
	running api.SnapshotRef
}

// errFinalized means that the cluster version has risen since the header was written.
var errFinalized = errors.New("an upgrade was finalized during the save")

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
func (s *saver) save(ctx context.Context, path string, head snapshot.Head) error {
	if err := s.describeCluster(ctx, &head); err != nil {
		return err
	}
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.end(ctx)
	head.Uncoordinated = s.running.Snapshot == 0
	if head.Uncoordinated && path == stdio { // a stream has no name that could warn of it
		return fail(exitNoLeader, "name a file to rescue the keys, or see: cluster status", "nothing was saved, because there is no leader")
	}
	file := path
	if head.Uncoordinated {
		file = s.rescuePath(path)
	}
	s.client.FailFast = false // from now on, wait for members that restart
	s.client.IsBulk = true
	s.content = &content{File: file, Head: head, Types: []typeContent{}}
	if err := s.writeOutput(file, func(w io.Writer) error { return s.write(ctx, w, head) }); err != nil {
		return err
	}
	summary := *s.cli
	if file == stdio {
		summary.stdout = s.stderr
	}
	if err := summary.printContent(s.content); err != nil || !head.Uncoordinated {
		return err
	}
	return fail(exitNoLeader, "save again when there is a leader; see: cluster status",
		"%s was not saved, because there is no leader; %s has all keys, but after its restore %s", path, file, uncoordinatedRisk)
}

// rescuePath returns where to save a snapshot without a leader. That is neither path nor a file of the base.
func (s *saver) rescuePath(path string) string {
	path += uncoordinatedSuffix
	for s.base != nil && s.base.Reads(filepath.Base(path)) {
		path += uncoordinatedSuffix
	}
	return path
}

// describeCluster adds to head the cluster, and the types to save.
func (s *saver) describeCluster(ctx context.Context, head *snapshot.Head) error {
	p, err := s.currentPlacement(ctx, s.client)
	if err != nil {
		return err
	}
	if p.ClusterID == "" {
		return fail(exitNoLeader, "set --http-addr to members of the cluster",
			"nothing was saved, because the asked member knows no cluster")
	}
	head.ClusterVersion = p.Cluster()
	if err := s.checkVersion(*head); err != nil {
		return err
	}
	// The placement does not list protocol.OutcomeType, which may have records of any type.
	isUnlisted := func(typ string) bool { return typ == protocol.OutcomeType }
	types, err := clusterTypes(p.Replicas, slices.DeleteFunc(slices.Clone(s.only), isUnlisted)...)
	if err != nil {
		return err
	}
	if len(s.only) > 0 {
		isOther := func(typ string) bool {
			return !slices.Contains(s.only, strings.TrimSuffix(typ, protocol.SegmentSuffix))
		}
		types = append(slices.DeleteFunc(types, isOther), s.only...) // with the segments of their logs
	}
	head.SavedTypes = slices.Compact(slices.Sorted(slices.Values(append(types, protocol.OutcomeType))))
	head.Cluster = p.ClusterID
	head.Version = p.Version
	for _, m := range p.Base {
		head.Members = append(head.Members, m.ID)
	}
	return nil
}

// write writes the snapshot to f. It returns errFinalized if head is no longer true.
func (s *saver) write(ctx context.Context, f io.Writer, head snapshot.Head) error {
	err := s.saveKeys(ctx, f, head)
	if why, ok := errors.AsType[*api.Problem](err); ok && why.Code == "cluster-version" {
		return errFinalized
	}
	if err != nil {
		return err
	}
	// The member that has sent the last pages may have lagged behind their owners.
	p, err := s.currentPlacement(ctx, s.client)
	if err == nil && p.Cluster() > head.ClusterVersion {
		return errFinalized
	}
	return err
}

// checkVersion returns an error unless this binary can write a file with the header h.
func (s *saver) checkVersion(h snapshot.Head) error {
	switch {
	case !upgrade.Supported().Has(h.ClusterVersion):
		return fail(exitFailed, "use the binary that the members run",
			"nothing was saved, because the cluster has version %d, and this binary supports %s",
			h.ClusterVersion, upgrade.Supported())
	case s.base != nil && s.base.PageVersion() != h.ClusterVersion:
		return fail(exitUsage, "save a full snapshot, without --since",
			"%s has pages of cluster version %d, and the cluster has version %d",
			h.Base.File, s.base.PageVersion(), h.ClusterVersion)
	}
	return nil
}

// isOfOtherType reports whether k is a record of an actor whose type is not saved.
func (s *saver) isOfOtherType(k snapshot.Key) bool {
	isOf := func(typ string) bool { return typ != protocol.OutcomeType && isSelected(k, []string{typ}) }
	isAllWanted := len(s.only) == 0 || len(s.content.SavedTypes) == 1
	return k.Type == protocol.OutcomeType && !isAllWanted && !isOfAnyActor(k) && !slices.ContainsFunc(s.only, isOf)
}

// begin tells the cluster that a snapshot starts, so that the saved keys agree on durable
// messages. Without a leader it gets no snapshot ID, and returns no error.
func (s *saver) begin(ctx context.Context) error {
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
func (s *saver) end(ctx context.Context) {
	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), s.timeout)
	defer done()
	if s.running.Snapshot == 0 {
		return
	}
	if _, err := api.EndSnapshot.Call(ctx, s.client, s.running); err != nil {
		s.say("warning: the cluster still keeps data for this snapshot: %v; to free it, run: cluster snapshot abort", err)
	}
}

func (s *saver) saveKeys(ctx context.Context, f io.Writer, head snapshot.Head) (err error) {
	var known []snapshot.Fingerprint
	if s.base != nil {
		if known, err = s.base.Fingerprints(head); err != nil {
			return badSnapshot(err)
		}
	}
	keys := 0
	count := func(k snapshot.Key) {
		keys++
		s.content.add(k)
	}
	w := snapshot.NewWriter(f, head, s.base)
	q := raw.SnapshotQuery{Snapshot: s.running.Snapshot, Types: head.SavedTypes}
	for {
		page, err := s.client.Snapshot(ctx, snapshot.NewQuery(q, known), head.ClusterVersion)
		if err != nil {
			return err
		}
		page.Keys = slices.DeleteFunc(page.Keys, s.isOfOtherType)
		switch err := w.Write(&page, count); {
		case errors.Is(err, snapshot.ErrDamaged) || errors.Is(err, snapshot.ErrShort): // the base
			return badSnapshot(err)
		case err != nil:
			return err
		case !page.More:
			return w.Close()
		case snapshot.PositionAt(page.Next).Compare(snapshot.PositionAt(q.From)) <= 0:
			// The loop would ask for the same page forever.
			return fail(exitFailed, "cluster members", "a member's page does not advance beyond token %016x",
				q.From.Token)
		}
		q.From = page.Next
		s.progress("%d keys so far, about %d%%", keys, q.From.Token/(math.MaxUint64/100))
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

func snapshotVerifyCmd(c *cli) *cobra.Command {
	cmd := newCommand("verify FILE", cobra.ExactArgs(1), "Read a whole snapshot and show what it has")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if err := c.saveSnapshotInput(args[0]); err != nil {
			return err
		}
		// Without a cluster, runs and cron jobs stay as they are. That changes no count of keys.
		x, err := c.verify(args[0], func(_, _ string) bool { return false }, func(snapshot.Key) bool { return true })
		if err != nil {
			return err
		}
		if err := c.printContent(x); err != nil {
			return err
		}
		return x.flaw()
	}
	return cmd
}

// verify reads, checks and converts a whole snapshot; see snapshot.Chain.Converted. It returns a summary
// of the keys for which want returns true.
func (c *cli) verify(path string, hasMethod snapshot.HasMethod, want func(snapshot.Key) bool) (*content, error) {
	in, err := c.openSnapshot(path)
	if err != nil {
		return nil, badSnapshot(err)
	}
	defer in.Close()
	x := &content{File: path, Head: in.Head, Types: []typeContent{}}
	for k, err := range in.Converted(hasMethod) {
		if err != nil {
			return nil, badSnapshot(err)
		}
		if want(k) {
			x.add(k)
		}
	}
	return x, nil
}

func badSnapshot(err error) error {
	if errors.Is(err, snapshot.ErrVersion) {
		return fail(exitFailed, "", "%w", err) // it has its own remedy
	}
	code := exitFailed
	if errors.Is(err, os.ErrNotExist) {
		code = exitUsage
	}
	return fail(code, "use another snapshot", "%w", err)
}
