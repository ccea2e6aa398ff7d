package save

import (
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/backup/destination"
	"chainmail/internal/disk"
	"chainmail/internal/errorx"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
)

// Cluster is the cluster that Run reads. Each method has a timeout.
type Cluster interface {
	// CurrentPlacement returns the leader's placement, or any other if there is no leader.
	CurrentPlacement(ctx context.Context) (membership.Placement, error)
	// Begin tells the cluster that a snapshot starts, so that the saved keys agree on durable messages. Without a
	// leader it returns 0, and no error.
	Begin(ctx context.Context) (running uint64, _ error)
	// ReadChanges returns a page for a file of the given cluster version. It may fail with snapshot.ErrFinalized.
	ReadChanges(ctx context.Context, q snapshot.Query, clusterVersion int) (snapshot.Page, error)
	// End lets the cluster free the data that it keeps for the snapshot. If that fails, the leader does it a day later.
	End(ctx context.Context, running uint64)
}

// Options say what Run saves.
type Options struct {
	Path      string
	Stream    io.Writer // takes the place of the file at Path, unless it is nil
	Base      string    // the path of an earlier snapshot; "" for a full one
	Types     []string  // empty for all
	Overwrite bool      // the file may exist
	Chainmail string    // see snapshot.Head

	// These may be nil.
	Progress   func(keys, percent int)
	StartsOver func(why error)
}

// Result describes the keys that Run has written.
type Result struct {
	File string // Options.Path, unless there was no leader
	restore.Summary
	Flaw error // why the file is no good backup, or nil
}

// job is one call of Run.
type job struct {
	Options
	Cluster
	base      *snapshot.Index
	baseFiles []string // the names of the base and of the files that it needs
	saver     *snapshot.Saver
}

// Run saves a snapshot. After an error, the file at o.Path is unchanged.
func Run(ctx context.Context, c Cluster, o Options) (Result, error) {
	if destination.IsURL(o.Path) {
		return Result{}, errorx.Errorf(ErrOptions, "snapshot save writes only files; to back up into a bucket, see docs/operate/backup.md")
	}
	j := &job{Options: o, Cluster: c}
	if o.Base != "" {
		j.Base = followLink(o.Base)
		base, err := snapshot.Open(j.Base)
		if err != nil {
			return Result{}, errorx.Errorf(ErrNoBase, "%w", err)
		}
		defer base.Close()
		if err := j.useBase(base); err != nil {
			return Result{}, err
		}
	}
	// An empty file holds no snapshot. disk.Replace refuses anything that is not a regular file.
	if old, err := os.Stat(o.Path); err == nil && old.Mode().IsRegular() && old.Size() > 0 && !o.Overwrite && o.Stream == nil {
		return Result{}, errorx.Errorf(ErrExists, "%s exists, and later snapshots may need it; name another file", o.Path)
	}
	for {
		result, err := j.save(ctx)
		if !errors.Is(err, snapshot.ErrFinalized) || o.Stream != nil {
			return result, err
		}
		if o.StartsOver != nil {
			o.StartsOver(err)
		}
	}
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

func (j *job) useBase(base *snapshot.Chain) (err error) {
	dir, file := filepath.Split(filepath.Clean(j.Path))
	if old, _ := filepath.Split(filepath.Clean(j.Base)); old != dir && j.Stream == nil {
		return errorx.Errorf(ErrOptions, "%s and %s must be in one folder, because a restore needs both", j.Base, j.Path)
	}
	j.baseFiles = base.Files()
	if slices.Contains(j.baseFiles, file) {
		return errorx.Errorf(ErrOptions, "%s cannot be replaced, because a restore of the new snapshot needs it; name another file", j.Path)
	}
	j.base, err = base.Index()
	if err != nil {
		return &restore.ReadError{Err: err}
	}
	return nil
}

// save is one attempt.
func (j *job) save(ctx context.Context) (Result, error) {
	if err := j.newSaver(ctx); err != nil {
		return Result{}, err
	}
	running, err := j.Begin(ctx)
	r := Result{File: j.Path, Summary: restore.Summary{Types: []restore.TypeSummary{}}}
	switch {
	case err != nil:
		return Result{}, err
	case running != 0:
		defer j.End(context.WithoutCancel(ctx), running)
	case j.Stream != nil: // it has no name that could warn
		return Result{}, errorx.Errorf(ErrNoLeader, "nothing was saved, because there is no leader")
	default:
		r.File = j.rescuePath()
		r.Flaw = errorx.Errorf(ErrNoLeader,
			"%s was not saved, because there is no leader; %s contains all keys, but after its restore %s",
			j.Path, r.File, restore.UncoordinatedRisk)
	}
	j.saver.Count = r.Add
	j.saver.Progress = j.Progress
	var index *snapshot.Index
	if j.Stream != nil {
		index, err = j.saver.Save(ctx, source{j}, running, j.Stream)
	} else {
		err = disk.Replace(r.File, func(f *os.File) (err error) {
			index, err = j.saver.Save(ctx, source{j}, running, f)
			return err
		})
	}
	switch {
	case errors.Is(err, snapshot.ErrDamaged): // the base
		return Result{}, &restore.ReadError{Err: err}
	case err != nil:
		return Result{}, err
	case r.Flaw == nil && index.End.WasRestoring(""):
		r.Flaw = errorx.Errorf(ErrRestoring, "%s was saved during a restore, and may contain only part of it", r.File)
	}
	r.Head = j.saver.Head
	r.Restoring = index.End.Restoring
	return r, nil
}

// UncoordinatedSuffix ends the name of a snapshot that is saved without a leader. That may rescue the keys of a
// broken cluster, but must not take the place of a good snapshot.
const UncoordinatedSuffix = ".uncoordinated"

// rescuePath returns where to save a snapshot without a leader. That is neither j.Path nor a file of the base.
func (j *job) rescuePath() string {
	path := j.Path + UncoordinatedSuffix
	for slices.Contains(j.baseFiles, filepath.Base(path)) {
		path += UncoordinatedSuffix
	}
	return path
}

func (j *job) newSaver(ctx context.Context) error {
	p, err := j.CurrentPlacement(ctx)
	if err != nil {
		return err
	}
	if p.ClusterID == "" {
		return errorx.Errorf(ErrNoCluster, "nothing was saved, because the asked member knows no cluster")
	}
	types := slices.DeleteFunc(slices.Sorted(maps.Keys(p.Replicas)), func(typ string) bool { return typ == "" })
	for _, typ := range j.Types {
		if !slices.Contains(types, typ) && typ != protocol.OutcomeType { // the placement does not list that one
			return errorx.Errorf(ErrOptions, "the cluster has no type %q; its types are %s", typ, strings.Join(types, ", "))
		}
	}
	j.saver, err = snapshot.NewSaver(p, snapshot.SaveOptions{ID: coordinator.NewKey(), Chainmail: j.Chainmail, Only: j.Types,
		Base: j.base, BaseFile: filepath.Base(j.Base)})
	if err != nil && !errors.Is(err, snapshot.ErrBaseVersion) {
		return errorx.Errorf(ErrOldBinary, "nothing was saved, because %w", err)
	}
	return err
}

// source is the snapshot.Source of a job.
type source struct{ *job }

func (s source) ReadChanges(ctx context.Context, q snapshot.Query) (snapshot.Page, error) {
	page, err := s.Cluster.ReadChanges(ctx, q, s.saver.Head.ClusterVersion)
	page.Keys = slices.DeleteFunc(page.Keys, s.isOfOtherType)
	return page, err
}

// isOfOtherType reports whether k is a record of an actor whose type is not saved.
func (j *job) isOfOtherType(k snapshot.Key) bool {
	isAllWanted := len(j.Types) == 0 || len(j.saver.Head.SavedTypes) == 1
	return k.Type == protocol.OutcomeType && !isAllWanted && !restore.IsOfTypes(k, j.Types)
}
