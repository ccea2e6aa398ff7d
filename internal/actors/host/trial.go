package host

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
)

const (
	// A program is refused if Migrate fails for more than one state, and for more than one in
	// statesPerFailure. A few bad keys must not keep a program from all others.
	statesPerFailure = 10
	// maxCountedKeys bounds the keys that Findings keeps in order to count each only once. It keeps as
	// many again of those that fail.
	maxCountedKeys = 1000
	// trialTimeout is how long the program may take for one state. Each timeout leaves a goroutine behind,
	// so after maxHangs of them all further states of the type count as failed.
	trialTimeout = 5 * time.Second
	maxHangs     = 3
)

// Findings collects what this member's program makes of stored states. It stores nothing, and activates no
// actor. It is not safe for concurrent use.
type Findings struct {
	// Witnesses has for each type some keys whose states show all its disputes.
	Witnesses map[string][]string

	h           *Host
	disputes    []membership.Build
	unindexable map[membership.Build]string      // the first key for which the function of the index has failed
	changes     map[conversionID]map[string]bool // see membership.Conversion
	migrations  map[*Type]*MigrateResult
	hangs       map[*Type]int // see maxHangs
	samples     []membership.Sample
}

type conversionID struct {
	d    *Type
	from int // a schema version
}

// NeedsTrial reports whether d has functions of the application that a trial can run.
func (d *Type) NeedsTrial() bool {
	return d.library() == "" && (d.SchemaVersion > 0 || len(d.indexes) > 0)
}

// NewFindings returns findings that have only what the program makes of sample states.
func (h *Host) NewFindings() *Findings {
	f := &Findings{h: h, Witnesses: map[string][]string{}, unindexable: map[membership.Build]string{},
		changes: map[conversionID]map[string]bool{}, migrations: map[*Type]*MigrateResult{}, hangs: map[*Type]int{}}
	for _, d := range h.cfg.Types {
		for from := max(d.SchemaVersion-maxSampledVersions, 0); from < d.SchemaVersion; from++ {
			x := f.await(d, func() stateTrial { return d.trySample(from) })
			f.addChanges(conversionID{d, from}, x.changes) // Migrate need not accept the sample
		}
		if d.NeedsTrial() {
			f.migrations[d] = &MigrateResult{Type: d, hasFailed: map[string]bool{}}
			x := f.await(d, func() stateTrial { return stateTrial{samples: d.sampleIndexes()} })
			f.samples = append(f.samples, x.samples...)
		}
	}
	return f
}

func (f *Findings) addChanges(id conversionID, changes map[string]bool) {
	if f.changes[id] == nil {
		f.changes[id] = map[string]bool{}
	}
	maps.Copy(f.changes[id], changes)
}

// Try converts a stored state of type d. It returns the builds in which the state has other entries than this
// program would write, except for those that are disputed already.
func (f *Findings) Try(d *Type, key string, pages protocol.Pages) []membership.Build {
	from, err := kinds.SchemaVersion(pages.Data(schemaPage))
	builds := d.buildsIn(protocol.IndexSetOf(pages))
	isOld := from < d.SchemaVersion
	if err != nil || !pages.HasState() || from > d.SchemaVersion || !isOld && len(builds) == 0 {
		return nil
	}
	k := protocol.Key{Type: d.Name, Name: key}
	x := f.await(d, func() stateTrial { return d.tryState(k, pages, builds) })
	if isOld {
		f.addChanges(conversionID{d, from}, x.changes)
		f.countConversion(f.migrations[d], k, x.err)
	}
	for _, b := range x.unindexable {
		// One bad key must not cost all others their index.
		f.unindexable[b] = cmp.Or(f.unindexable[b], key)
		if f.unindexable[b] != key {
			x.differing = append(x.differing, b)
		}
	}
	return slices.DeleteFunc(x.differing, func(b membership.Build) bool { return slices.Contains(f.disputes, b) })
}

// Dispute notes that a key shows a build to be wrong, after Try has returned that build.
func (f *Findings) Dispute(b membership.Build, key string) {
	f.disputes = append(f.disputes, b)
	f.Witnesses[b.Type] = slices.Compact(slices.Concat(f.Witnesses[b.Type], []string{cmp.Or(f.unindexable[b], key), key}))
}

// await returns the result of run, which calls functions of the application. If these do not return, the
// state has failed. Otherwise one key could keep the member from starting, or from stopping.
func (f *Findings) await(d *Type, run func() stateTrial) stateTrial {
	noResult := stateTrial{err: errors.New("a function of the program does not return")}
	if f.hangs[d] >= maxHangs {
		return noResult
	}
	result := make(chan stateTrial, 1)
	go func() {
		growStack(0) // saves a tenth of the row bulk/found/unique
		result <- run()
	}()
	timeout := time.NewTimer(trialTimeout)
	defer timeout.Stop()
	select {
	case x := <-result:
		return x
	case <-timeout.C:
	case <-f.h.ctx.Done():
	}
	f.hangs[d]++
	return noResult
}

// countConversion counts keys, and not their trials. A key is tried again after each write, so a few busy
// ones would otherwise hide that Migrate fails for the others.
func (f *Findings) countConversion(r *MigrateResult, k protocol.Key, err error) {
	hadFailed, isCounted := r.hasFailed[k.Name]
	if !isCounted {
		r.Tried++
		if r.Tried <= maxCountedKeys {
			r.hasFailed[k.Name] = false
		}
	}
	if err == nil || hadFailed {
		return
	}
	r.Failed++
	if r.Failed <= maxCountedKeys {
		r.hasFailed[k.Name] = true
	}
	if r.Failure == "" {
		r.Failure = (&instance{h: f.h, key: k}).redact(err)
	}
}

// stateTrial is what the program makes of one stored state.
type stateTrial struct {
	err         error               // why it cannot be loaded
	changes     map[string]bool     // the fields that Migrate changes
	differing   []membership.Build  // in which it has other entries than the program would write
	unindexable []membership.Build  // for which the function of the index fails
	samples     []membership.Sample // only in the result for the sample states
}

// tryState loads a state, and compares its values with its entries in some builds.
func (d *Type) tryState(k protocol.Key, pages protocol.Pages, builds []membership.Build) (x stateTrial) {
	var st *state
	x.err = try(func() (err error) {
		var changes []protocol.Change
		st, changes, err = d.loadAndMigrate(k, pages)
		x.changes = d.changedFields(pages, changes)
		return err
	})
	if x.err != nil { // the key keeps its entries
		return x
	}
	for _, b := range builds {
		var values, stored []string
		err := try(func() error {
			values = d.Index(b.Index).distinctValues(st)
			return nil
		})
		for p := range pages.Under(protocol.TermPrefix+b.Index+"/", "") {
			_, value := protocol.ParseTerm(p.Name[len(protocol.TermPrefix):])
			stored = append(stored, value)
		}
		if err != nil || len(values) > maxValues {
			x.unindexable = append(x.unindexable, b)
		} else if !slices.Equal(values, stored) { // terms sort like their values
			x.differing = append(x.differing, b)
		}
	}
	return x
}

// buildsIn returns the builds of d's indexes that have added a key with all its values.
func (d *Type) buildsIn(marks protocol.IndexSet) (builds []membership.Build) {
	for mark := range strings.SplitSeq(string(marks), "/") {
		name, number, _ := strings.Cut(mark, membership.MarkSeparator)
		if d.Index(name) != nil && !marks.Has(protocol.FailedPrefix+mark) {
			n, _ := strconv.Atoi(number) // build 0 has none
			builds = append(builds, membership.Build{Type: d.Name, Index: name, Number: n})
		}
	}
	return builds
}

// Report returns the findings, without the member that has made them.
func (f *Findings) Report() (t membership.Trial) {
	t.Samples = f.samples
	t.Disputes = slices.Clone(f.disputes)
	byName := func(a, b conversionID) int {
		return cmp.Or(cmp.Compare(a.d.Name, b.d.Name), cmp.Compare(a.from, b.from))
	}
	for _, id := range slices.SortedFunc(maps.Keys(f.changes), byName) {
		// One conversion is reported even without changes. It tells readers that Migrate was tried.
		if changes := f.changes[id]; len(changes) > 0 || id.from == id.d.SchemaVersion-1 {
			t.Conversions = append(t.Conversions, membership.Conversion{Type: id.d.Name, From: id.from,
				To: id.d.SchemaVersion, Changes: slices.Sorted(maps.Keys(changes))})
		}
	}
	return t
}

// MigrateResult counts the stored states of one type on which Migrate was tried. All earlier schema versions
// count together, because the oldest one keeps only the keys for which Migrate has failed before.
type MigrateResult struct {
	Type          *Type
	Tried, Failed int
	Failure       string          // the first one, without the names of keys
	hasFailed     map[string]bool // by the name of a counted key; see maxCountedKeys
}

// IsBroken reports whether Migrate fails for more than a few bad keys.
func (r MigrateResult) IsBroken() bool { return r.Failed > 1 && r.Failed*statesPerFailure > r.Tried }

// MigrateResults returns a result for each type of which earlier states were tried.
func (f *Findings) MigrateResults() (all []MigrateResult) {
	for _, d := range f.h.cfg.Types {
		if r := f.migrations[d]; r != nil && r.Tried > 0 {
			all = append(all, *r)
		}
	}
	return all
}

// try calls f, and turns a panic into an error. Unlike that of a handler, the panic is not logged or counted.
func try(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return f()
}
