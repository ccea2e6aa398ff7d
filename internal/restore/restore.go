package restore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/batch"
	"chainmail/internal/member"
	"chainmail/internal/plural"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
)

// Cluster is the cluster to which Run writes. Each method has a timeout, within which it repeats what is safe to
// repeat. Write is called concurrently.
type Cluster interface {
	// CurrentPlacement returns the leader's placement, or any other if there is no leader.
	CurrentPlacement(ctx context.Context) (membership.Placement, error)
	BeginPause(ctx context.Context, p Pause) error
	EndPause(ctx context.Context, p Pause) error
	Write(ctx context.Context, b Batch) (Restored, error)
}

// Options say what Run restores.
type Options struct {
	Type, Key string // "" stands for all
	Prefix    string // of the names of keys, without a Key; topics have none, so it selects nothing of them
	Overwrite bool   // also replace the keys that have another state
	DryRun    bool   // change nothing; Result.Kept then also has the keys that Overwrite would replace
	// Progress gets the numbers of keys that were verified and sent, unless it is nil. It is not called concurrently.
	Progress func(verified, sent int)
}

// Result tells what a restore has done, or would do.
type Result struct {
	Written int `json:"written"`
	Same    int `json:"same"`
	// Kept has the keys that have another state and were not replaced, as TYPE/KEY, sorted.
	Kept []string `json:"kept"`
	// Parts counts the outcome records and log segments that were written. The other numbers leave them out.
	Parts int `json:"parts"`

	// These keys were skipped.
	Expired int `json:"expired"` // their TTL has passed
	Erased  int `json:"erased"`  // they were erased after the snapshot
	Feeds   int `json:"feeds"`   // they are partitions of change feeds, and have later events

	// Continues reports whether the saved work goes on by itself. Otherwise an operator decides on the
	// DeadLetters and the PausedRuns.
	Continues   bool `json:"continues"`
	DeadLetters int  `json:"dead_letters"`
	PausedRuns  int  `json:"paused_runs"`
	// SkippedTicks counts the reminders that repeat, and go on with their next tick in place of a past one.
	SkippedTicks int `json:"skipped_ticks"`

	// AbandonedTypes are the restored types that no member has, sorted.
	AbandonedTypes []string `json:"abandoned_types"`
	// MissingMembers are those that saved keys are pinned to, but that the cluster lacks, sorted.
	MissingMembers []string `json:"missing_members"`

	Flaw   error               `json:"-"` // see Summary.Flaw
	Pause  *Pause              `json:"-"` // nil if the restore has none of its own
	Before membership.Delivery `json:"-"` // the pauses that were there before
}

// Incomplete returns an error if a restore with the options o has left out keys that it was asked for, or if the
// snapshot has a flaw.
func (r Result) Incomplete(o Options) error {
	switch {
	case len(r.MissingMembers) > 0:
		return &MissingMembersError{r.MissingMembers}
	case len(r.Kept) > 0 && !o.DryRun:
		return &KeptError{r.Kept}
	}
	return r.Flaw
}

// restorer is one call of Run.
type restorer struct {
	Options
	cluster   Cluster
	in        *snapshot.Chain
	placement membership.Placement
	hasMethod snapshot.HasMethod // the same in all passes, so that they convert the keys alike

	summary  *Summary       // of the selected keys
	newTypes map[string]int // see membership.RunningRestore
	version  int            // the cluster version that the pages need
	holds    bool           // see kinds.RestoreOptions.Hold
	feeds    []string       // the change feeds that are not overwritten

	mu             sync.Mutex
	result         Result
	verified, sent int // keys of any type
}

// Run restores the keys of a snapshot that o selects. After an *InterruptedError, the Result has the Pause. After
// any other error, nothing has changed. Without an error, see Result.Incomplete.
func Run(ctx context.Context, c Cluster, in *snapshot.Chain, o Options) (Result, error) {
	if o.Progress == nil {
		o.Progress = func(_, _ int) {}
	}
	r := &restorer{Options: o, cluster: c, in: in, result: Result{Kept: []string{}, AbandonedTypes: []string{}, MissingMembers: []string{}}}
	if err := r.verify(ctx); err != nil {
		return Result{}, err
	}
	if err := r.plan(); err != nil {
		return Result{}, err
	}
	var err error
	if o.DryRun {
		err = r.writeAll(ctx)
	} else if err = r.writePaused(ctx); err != nil {
		err = &InterruptedError{r.result.Written, err}
	}
	slices.Sort(r.result.Kept)
	slices.Sort(r.result.MissingMembers)
	return r.result, err
}

func (r *restorer) isWanted(k snapshot.Key) bool {
	return !IsClaim(k.Type) && (r.isSelected(k) || isOfAnyActor(k))
}

func (r *restorer) isSelected(k snapshot.Key) bool {
	return isSelected(k, protocol.Key{Type: r.Type, Name: r.Key}) && (r.Prefix == "" || hasPrefix(k, r.Prefix, r.hasMethod))
}

// verify reads the whole snapshot, and then the placement, which may have changed meanwhile.
func (r *restorer) verify(ctx context.Context) error {
	p, err := r.cluster.CurrentPlacement(ctx)
	if err != nil {
		return err
	}
	r.hasMethod = func(typ, method string) bool { return len(p.Knowing(typ, method)) > 0 }
	isFound := r.Type == "" && r.Prefix == ""
	want := func(k snapshot.Key) bool {
		isFound = isFound || r.isSelected(k)
		return r.isWanted(k)
	}
	r.summary, err = verify(r.in, r.hasMethod, want, func(snapshot.Key) error {
		r.verified++
		r.Progress(r.verified, 0)
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	if !isFound {
		return ErrNotInSnapshot
	}
	r.placement, err = r.cluster.CurrentPlacement(ctx)
	return err
}

// plan decides how the keys are restored. It returns an error if the cluster cannot do that safely.
func (r *restorer) plan() error {
	s, p := r.summary, &r.placement
	if p.ClusterID == "" { // a member that has just started; any snapshot would seem to be of another cluster
		return member.ErrNoCluster
	}
	if err := r.planVersionAndTypes(); err != nil {
		return err
	}
	if r.Prefix != "" && (s.needsRecords || s.hasImports) { // the names of their records do not contain that of the actor
		return &RefusedError{Reason: "the snapshot has outcomes from cluster version 1 or earlier, which no prefix selects",
			Remedy: "restore them by their types and names"}
	}
	if !r.in.End.WasRestoring(r.Type) {
		s.Restoring = nil
	}
	r.result.Flaw = s.Flaw()
	// The snapshot may be that of a copy of this cluster, and so have work that has run here.
	fillsNewCluster := !slices.Contains(s.clusters(), p.ClusterID) && p.Delivery.IsNew() && r.isWhole()
	// In a flawed snapshot, a receiver may have the effect of a message that its sender has yet to deliver.
	r.result.Continues = fillsNewCluster && r.result.Flaw == nil
	for typ := range p.Replicas {
		// The keys that were created after the snapshot stay, so their events must too.
		if !fillsNewCluster && typ != r.Type && isFeed(p, typ) {
			r.feeds = append(r.feeds, typ)
		}
	}
	if !r.result.Continues {
		if err := r.planHold(); err != nil {
			return err
		}
	}
	r.result.Pause = r.planPause()
	r.result.Before = p.Delivery
	if r.result.Pause != nil && p.Delivery.MixesSnapshots(r.result.Pause.RunningRestore) {
		return &RefusedError{Reason: "this new cluster contains part of another snapshot, whose work would run again",
			Remedy: "finish the restore of that snapshot, or form another cluster"}
	}
	return nil
}

func (r *restorer) planVersionAndTypes() error {
	r.version = r.summary.PageVersion()
	if r.summary.hasImports {
		r.version = max(r.version, upgrade.ImportedOutcomes)
	}
	if have := r.placement.Cluster(); r.version > have {
		return &VersionError{Want: r.version, Have: have}
	}
	return r.planTypes()
}

// isWhole reports whether all keys of the saved cluster are restored.
func (r *restorer) isWhole() bool { return r.Type == "" && r.Prefix == "" && r.summary.IsWhole() }

// planTypes finds the saved types that no member has, and those of them that the cluster has never had.
func (r *restorer) planTypes() error {
	p := &r.placement
	unknown := map[string]bool{}
	for _, t := range r.summary.Types {
		// No program registers the types of records. A segment needs the type of its key.
		for _, typ := range []string{keyOf(snapshot.Key{Type: t.Type}).Actor().Type, actorType(t.Type)} {
			if typ == protocol.OutcomeType || len(p.Knowing(typ, "")) > 0 {
				continue
			}
			unknown[typ] = true
			if _, isListed := r.newTypes[typ]; !isListed && !p.IsAbandoned(typ) {
				r.addType(typ, t)
			}
		}
	}
	types := slices.Sorted(maps.Keys(unknown))
	if len(types) > 0 && p.Cluster() < upgrade.RestoredTypes {
		return &VersionError{Want: upgrade.RestoredTypes, Have: p.Cluster(), Types: types}
	}
	// Members run the segments of their types, even if they have no log.
	r.result.AbandonedTypes = append(r.result.AbandonedTypes, slices.DeleteFunc(types, protocol.IsSegmentType)...)
	return nil
}

// addType adds a type to newTypes, with the replica count that a program with that type would ask for.
func (r *restorer) addType(typ string, keys TypeSummary) {
	if r.newTypes == nil {
		r.newTypes = map[string]int{}
	}
	count, isSaved := r.summary.Replicas[typ]
	if !isSaved && keys.pinned == keys.Keys && keys.Keys > 0 { // older snapshots lack the counts
		count = membership.Pinned
	}
	r.newTypes[typ] = count
}

// planHold prepares a restore whose saved work waits for an operator.
func (r *restorer) planHold() error {
	p := &r.placement
	var old []string
	for _, m := range p.Members {
		if max(m.Supports.Newest, p.Cluster()) < upgrade.HeldWork {
			old = append(old, m.ID)
		}
	}
	r.holds = len(old) == 0
	// An older owner also drops the changes that an overwritten key has yet to send to a feed. It does not
	// register which type that follows.
	overwritesSource := len(r.feeds) > 0 && r.Overwrite && r.Type == ""
	if !r.holds && (r.bringsWork() || overwritesSource) {
		return &RefusedError{Remedy: "upgrade these members; you need not finalize",
			Reason: fmt.Sprintf("the binary of %s would repeat saved work, or lose later changes", plural.List(old, ", "))}
	}
	return nil
}

// bringsWork reports whether a selected key may do anything by itself.
func (r *restorer) bringsWork() bool {
	hasRuns := func(t TypeSummary) bool { return isWorkflow(&r.placement, t.Type) }
	return r.summary.hasWork || slices.ContainsFunc(r.summary.Types, hasRuns)
}

func (r *restorer) writePaused(ctx context.Context) error {
	if err := r.control(ctx, r.cluster.BeginPause); err != nil {
		return err
	}
	if err := r.writeAll(ctx); err != nil {
		return err // messages stay paused, because some keys are not restored yet
	}
	return r.control(ctx, r.cluster.EndPause)
}

func (r *restorer) writeAll(ctx context.Context) error {
	for pass := range passes {
		if !r.summary.hasPass[pass] {
			continue
		}
		keys := func(yield func(snapshot.Key, error) bool) {
			for k, err := range r.in.Converted(r.hasMethod) {
				if (err != nil || passOf(k) == pass && r.isWanted(k) && r.isPlaced(k)) && !yield(k, err) {
					return
				}
			}
		}
		size := func(k snapshot.Key) int { return len(k.Type) + len(k.Key) + snapshot.Size(k) }
		if err := batch.Send(ctx, keys, size, r.send); err != nil {
			return err
		}
	}
	return nil
}

// isPlaced reports whether a member can store k. Otherwise it notes the member that k is pinned to. The other keys
// are restored all the same.
func (r *restorer) isPlaced(k snapshot.Key) bool {
	replicas := r.placement.Count(k.Type)
	if r.newTypes[keyOf(k).Actor().Type] == membership.Pinned {
		replicas = membership.Pinned
	}
	to, isMissing := member.MissingPin(&r.placement, keyOf(k), replicas)
	if !isMissing {
		return true
	}
	if !slices.Contains(r.result.MissingMembers, to) {
		r.result.MissingMembers = append(r.result.MissingMembers, to)
	}
	return false
}

// send restores some keys of one pass.
func (r *restorer) send(ctx context.Context, keys []snapshot.Key) error {
	var ofFeeds, others []snapshot.Key
	var unsent Restored
	for _, k := range keys {
		switch _, isNew := r.newTypes[keyOf(k).Actor().Type]; {
		case isNew && r.DryRun: // the type is not registered, so the cluster has none of its keys
			unsent.Written++
		case !r.holds && !r.result.Continues && hasExpired(k): // an older owner would delete the live key
			unsent.Expired++
		case slices.Contains(r.feeds, actorType(k.Type)):
			ofFeeds = append(ofFeeds, k)
		default:
			others = append(others, k)
		}
	}
	// Also in a new cluster, a partition may have kept its state, and then must not get the saved segments.
	asksPartitions := passOf(keys[0]) == segmentPass && r.placement.Cluster() >= upgrade.ListedSegments
	o := kinds.RestoreOptions{DryRun: r.DryRun, Hold: r.holds || asksPartitions}
	inFeeds, err := r.write(ctx, ofFeeds, o)
	if err != nil {
		return err
	}
	o.Overwrite = r.Overwrite
	n, err := r.write(ctx, others, o)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.add(passOf(keys[0]), unsent, inFeeds, n)
	r.result.Feeds += len(inFeeds.Kept)
	for _, i := range n.Kept {
		r.result.Kept = append(r.result.Kept, others[i].Type+"/"+others[i].Key)
	}
	r.sent += len(keys)
	r.Progress(r.verified, r.sent)
	return nil
}

// hasExpired reports whether the TTL of a saved key has passed, by the clock of this process.
func hasExpired(k snapshot.Key) bool {
	at := due.WallIn(k.Pages[protocol.ExpiryPage])
	return at != 0 && at <= due.WallOf(time.Now())
}

func (r *restorer) write(ctx context.Context, keys []snapshot.Key, o kinds.RestoreOptions) (Restored, error) {
	if len(keys) == 0 {
		return Restored{}, nil
	}
	b := Batch{Keys: keys, Options: o, ClusterVersion: r.version}
	if r.result.Pause != nil && !r.DryRun {
		b.Pause = r.result.Pause.ID
	}
	n, err := r.cluster.Write(ctx, b)
	if err != nil {
		return n, fmt.Errorf("%s/%s and %s: %w", keys[0].Type, keys[0].Key, plural.Of(len(keys)-1, "more key", "more keys"), err)
	}
	return n, nil
}

// add counts the answers for the keys of one pass.
func (r *Result) add(p pass, answers ...Restored) {
	for _, n := range answers {
		r.DeadLetters += n.DeadLetters
		r.PausedRuns += n.PausedRuns
		r.SkippedTicks += n.SkippedTicks
		if p != actorPass {
			r.Parts += n.Written
			continue
		}
		r.Written += n.Written
		r.Same += n.Same
		r.Expired += n.Expired
		r.Erased += n.Erased
	}
}
