package snapshot

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/raw"
	"chainmail/internal/upgrade"
)

var (
	// ErrBaseVersion means that a snapshot cannot be the base of the next one, which must be a full one.
	ErrBaseVersion = errors.New("the snapshot cannot be a base")
	// ErrFinalized means that the cluster version has risen since the header was written.
	ErrFinalized = errors.New("an upgrade was finalized during the save")
)

// Source is the cluster that a Saver reads. The Saver repeats no call.
type Source interface {
	// CurrentPlacement returns a placement that has the leader's cluster version.
	CurrentPlacement(ctx context.Context) (membership.Placement, error)
	// ReadChanges returns the next page.
	ReadChanges(ctx context.Context, q Query) (Page, error)
}

// SaveOptions describe a snapshot that is to be saved.
type SaveOptions struct {
	ID        string   // see Head
	Chainmail string   // see Head
	Only      []string // the types to save, with their logs and outcomes; empty for all
	Base      *Index   // nil for a full snapshot
	BaseFile  string   // the name of the base's file, without directory

	Now func() time.Time // the clock for Head.Began and End.Ended; default time.Now
}

// Saver saves one snapshot of a cluster.
type Saver struct {
	Head Head
	// Progress is called after each page that another follows, unless it is nil. keys is the number read so far.
	Progress func(keys, percent int)
	// Count is called for each key that is written to the file, unless it is nil.
	Count func(Key)

	base     *Index
	maxParts int // maxIndexParts, except in tests
	now      func() time.Time
}

// NewSaver returns a Saver for the cluster with the current placement p. It fails with ErrBaseVersion if the
// base does not fit the cluster version.
func NewSaver(p membership.Placement, o SaveOptions) (*Saver, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	h := Head{ID: o.ID, Began: o.Now().UTC(), Cluster: p.ClusterID, Version: p.Version,
		SavedTypes: savedTypes(p, o.Only), IsSelection: len(o.Only) > 0, ClusterVersion: p.Cluster(), Chainmail: o.Chainmail}
	h.Origins = p.Delivery.Origins
	h.Replicas = maps.Clone(p.Replicas)
	maps.DeleteFunc(h.Replicas, func(typ string, _ int) bool { return !slices.Contains(h.SavedTypes, typ) })
	h.Indexes = indexSets(&p, h.SavedTypes)
	for _, m := range p.Base {
		h.Members = append(h.Members, m.ID)
	}
	switch base := o.Base; {
	case !upgrade.Supported().Has(h.ClusterVersion):
		return nil, fmt.Errorf("the cluster has version %d, and this binary supports %s", h.ClusterVersion, upgrade.Supported())
	case base == nil:
	case base.PageVersion() != h.ClusterVersion:
		return nil, fmt.Errorf("%w: %s contains pages of cluster version %d, but the cluster has version %d",
			ErrBaseVersion, o.BaseFile, base.PageVersion(), h.ClusterVersion)
	case !base.hasIndex() && base.chain == nil:
		return nil, fmt.Errorf("%w: %s must be read for that under cluster version %d", ErrBaseVersion, o.BaseFile, h.ClusterVersion)
	default:
		h.Base = &Base{ID: base.ID, File: o.BaseFile}
	}
	return &Saver{Head: h, base: o.Base, maxParts: maxIndexParts, now: o.Now}, nil
}

// Save reads the cluster, and streams the snapshot to w. It returns the Index of the new file.
//
// running is the ID of a snapshot that the caller has begun in the cluster, and ends afterwards. With 0, the
// file is Head.Uncoordinated. After an error, w has no trailer. After ErrFinalized, a new Saver can succeed.
func (s *Saver) Save(ctx context.Context, src Source, running uint64, w io.Writer) (*Index, error) {
	s.Head.Uncoordinated = running == 0
	out := NewWriter(w, s.Head, s.base)
	out.count = s.Count
	if err := s.copyPages(ctx, src, running, out); err != nil {
		return nil, err
	}
	out.end.Ended = s.now().UTC()
	// The member that has sent the last pages may have lagged behind their owners.
	p, err := src.CurrentPlacement(ctx)
	if err != nil {
		return nil, err
	}
	if p.Cluster() > s.Head.ClusterVersion {
		return nil, ErrFinalized
	}
	out.end.Restoring = s.restoredTypes(&p, max(running, s.Head.Version))
	if err := out.Close(); err != nil {
		return nil, err
	}
	return out.index, nil
}

// IsRestoring reports whether a restore may be unfinished. Before upgrade.RestorePauses, it pauses as an operator does.
func IsRestoring(p *membership.Placement) bool {
	return len(p.Delivery.Restores) > 0 || p.Delivery.Paused && p.Cluster() < upgrade.RestorePauses
}

// restoredTypes returns End.Restoring for a save that began at the given placement version, and has ended at p.
func (s *Saver) restoredTypes(p *membership.Placement, began uint64) []string {
	restores := p.Delivery.Restores
	isOfAll := func(r membership.RunningRestore) bool { return len(r.Types) == 0 }
	lastEnd := p.Delivery.Restored
	if p.Cluster() < upgrade.RestoreEnds { // any pause may have been that of a restore
		lastEnd = p.Delivery.Resumed
	}
	if lastEnd > began || IsRestoring(p) && (len(restores) == 0 || slices.ContainsFunc(restores, isOfAll)) {
		return []string{AllTypes}
	}
	var types []string
	for _, typ := range s.Head.SavedTypes {
		if slices.ContainsFunc(restores, func(r membership.RunningRestore) bool { return slices.Contains(r.Types, typ) }) {
			types = append(types, typ)
		}
	}
	if encoded, _ := json.Marshal(types); len(encoded) > maxTrailerBytes/2 {
		return []string{AllTypes}
	}
	return types
}

func (s *Saver) copyPages(ctx context.Context, src Source, running uint64, out *Writer) error {
	if s.Progress != nil {
		src = &reportingSource{Source: src, progress: s.Progress}
	}
	known := s.base.knownTo(s.Head)
	q := NewQuery(raw.SnapshotQuery{Snapshot: running, Types: s.Head.SavedTypes}, known)
	write := func(_ context.Context, p *Page) error { return out.Write(p) }
	if s.Head.hasRuns() {
		write = s.newRunDiff(src, running, out).write
	}
	for {
		q.ListsRuns = s.Head.hasRuns()
		page, err := src.ReadChanges(ctx, q)
		if err != nil {
			return err
		}
		if err := cmp.Or(write(ctx, &page), page.checkAdvance(q)); err != nil || !page.More {
			return err
		}
		previous := q.From.Token
		q.From = page.Next
		q = NewQuery(q.SnapshotQuery, known).narrowed(previous)
	}
}

// reportingSource calls Saver.Progress, also for the pages of runs.
type reportingSource struct {
	Source
	progress func(keys, percent int)
	keys     int
}

func (s *reportingSource) ReadChanges(ctx context.Context, q Query) (Page, error) {
	page, err := s.Source.ReadChanges(ctx, q)
	s.keys += len(page.Keys)
	if err == nil && page.More {
		s.progress(s.keys, int(page.Next.Token/(math.MaxUint64/100)))
	}
	return page, err
}

// savedTypes returns the types that a snapshot of the types only has, sorted.
func savedTypes(p membership.Placement, only []string) []string {
	isOmitted := func(typ string) bool {
		isDerived := strings.HasSuffix(typ, membership.ClaimSuffix) // a restore builds them again
		return typ == "" || isDerived || len(only) > 0 && !slices.Contains(only, strings.TrimSuffix(typ, protocol.SegmentSuffix))
	}
	// The placement does not list protocol.OutcomeType, which may have records of any type.
	types := append(slices.DeleteFunc(slices.Collect(maps.Keys(p.Replicas)), isOmitted), protocol.OutcomeType)
	return slices.Compact(slices.Sorted(slices.Values(append(types, only...))))
}
