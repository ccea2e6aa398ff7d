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
	h           *Host
	disputes    map[membership.Build][]string // see Witnesses
	unindexable map[membership.Build]string   // the first key for which the function of the index has failed
	conversions map[conversionID]*conversionTrial
	hangs       map[*Type]int // see maxHangs
	samples     []membership.Sample
}

type conversionID struct {
	d    *Type
	from int // a schema version
}

// conversionTrial is what Migrate has made of the states of one type and schema version.
type conversionTrial struct {
	changes       map[string]bool // see membership.Conversion
	tried, failed int
	hasFailed     map[string]bool // by the name of a counted key; see maxCountedKeys
	failure       string          // the first one, without the names of keys
}

// NeedsTrial reports whether d has functions of the application that a trial can run.
func (d *Type) NeedsTrial() bool {
	return d.library() == "" && (d.SchemaVersion > 0 || len(d.indexes) > 0)
}

// NewFindings returns findings that have only what the program makes of sample states.
func (h *Host) NewFindings() *Findings {
	f := &Findings{h: h, disputes: map[membership.Build][]string{}, unindexable: map[membership.Build]string{},
		conversions: map[conversionID]*conversionTrial{}, hangs: map[*Type]int{}}
	for _, d := range h.cfg.Types {
		for from := max(d.SchemaVersion-maxSampledVersions, 0); from < d.SchemaVersion; from++ {
			x := f.await(d, func() stateTrial { return d.trySample(from) })
			maps.Copy(f.conversion(d, from).changes, x.changes) // Migrate need not accept the sample
		}
		if d.NeedsTrial() {
			x := f.await(d, func() stateTrial { return stateTrial{samples: d.sampleIndexes()} })
			f.samples = append(f.samples, x.samples...)
		}
	}
	return f
}

func (f *Findings) conversion(d *Type, from int) *conversionTrial {
	id := conversionID{d, from}
	if f.conversions[id] == nil {
		f.conversions[id] = &conversionTrial{changes: map[string]bool{}, hasFailed: map[string]bool{}}
	}
	return f.conversions[id]
}

// Try is Compare for a state that this member stores. It also counts it in MigrateResults.
func (f *Findings) Try(d *Type, key string, pages protocol.Pages) {
	if c, err := f.compare(d, key, pages); c != nil {
		f.countConversion(c, protocol.Key{Type: d.Name, Name: key}, err)
	}
}

// Compare converts a stored state of type d, and compares its entries in the indexes with this program's.
func (f *Findings) Compare(d *Type, key string, pages protocol.Pages) {
	_, _ = f.compare(d, key, pages)
}

// compare returns the trial of the conversion that the state needs, or nil, and why it cannot be loaded.
func (f *Findings) compare(d *Type, key string, pages protocol.Pages) (c *conversionTrial, _ error) {
	from, err := kinds.SchemaVersion(pages.Data(schemaPage))
	builds := d.buildsIn(protocol.IndexSetOf(pages))
	isOld := from < d.SchemaVersion
	if err != nil || !pages.HasState() || from > d.SchemaVersion || !isOld && len(builds) == 0 {
		return nil, nil
	}
	k := protocol.Key{Type: d.Name, Name: key}
	x := f.await(d, func() stateTrial { return d.tryState(k, pages, builds) })
	if isOld {
		c = f.conversion(d, from)
		maps.Copy(c.changes, x.changes)
	}
	for _, b := range x.differing {
		f.dispute(b, key)
	}
	for _, b := range x.unindexable {
		// One bad key must not cost all others their index.
		if first, hasFailed := f.unindexable[b]; !hasFailed {
			f.unindexable[b] = key
		} else if first != key {
			f.dispute(b, first, key)
		}
	}
	return c, x.err
}

// dispute notes that some keys show a build to be wrong. The first ones stay its witnesses.
func (f *Findings) dispute(b membership.Build, keys ...string) {
	if f.disputes[b] == nil {
		f.disputes[b] = keys
	}
}

// Witnesses returns for each type some keys whose states show all its disputes.
func (f *Findings) Witnesses() map[string][]string {
	keys := map[string][]string{}
	for b, witnesses := range f.disputes {
		keys[b.Type] = append(keys[b.Type], witnesses...)
	}
	return keys
}

// await returns the result of run, which calls functions of the application. If these do not return, the
// state has failed. Otherwise one key could keep the member from starting, or from stopping.
func (f *Findings) await(d *Type, run func() stateTrial) stateTrial {
	noResult := stateTrial{err: errors.New("a function of the program does not return")}
	if f.hangs[d] >= maxHangs {
		return noResult
	}
	result := make(chan stateTrial, 1)
	go func() { result <- run() }()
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
func (f *Findings) countConversion(c *conversionTrial, k protocol.Key, err error) {
	hadFailed, isCounted := c.hasFailed[k.Name]
	if !isCounted {
		c.tried++
		if c.tried <= maxCountedKeys {
			c.hasFailed[k.Name] = false
		}
	}
	if err == nil || hadFailed {
		return
	}
	c.failed++
	if c.failed <= maxCountedKeys {
		c.hasFailed[k.Name] = true
	}
	if c.failure == "" {
		c.failure = (&instance{h: f.h, key: k}).redact(err)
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
	t.Disputes = slices.SortedFunc(maps.Keys(f.disputes), func(a, b membership.Build) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Mark(), b.Mark()))
	})
	for _, id := range f.sortedConversions() {
		// One conversion is reported even without changes. It tells readers that Migrate was tried.
		if changes := f.conversions[id].changes; len(changes) > 0 || id.from == id.d.SchemaVersion-1 {
			t.Conversions = append(t.Conversions, membership.Conversion{Type: id.d.Name, From: id.from,
				To: id.d.SchemaVersion, Changes: slices.Sorted(maps.Keys(changes))})
		}
	}
	return t
}

func (f *Findings) sortedConversions() []conversionID {
	return slices.SortedFunc(maps.Keys(f.conversions), func(a, b conversionID) int {
		return cmp.Or(cmp.Compare(a.d.Name, b.d.Name), cmp.Compare(a.from, b.from))
	})
}

// MigrateResult counts the stored states of one type and schema version on which Migrate was tried.
type MigrateResult struct {
	Type          *Type
	Tried, Failed int
	Failure       string // the first one
}

// IsBroken reports whether Migrate fails for more than a few bad keys.
func (r MigrateResult) IsBroken() bool { return r.Failed > 1 && r.Failed*statesPerFailure > r.Tried }

// MigrateResults returns a result for each type and earlier schema version of which states were tried.
func (f *Findings) MigrateResults() (all []MigrateResult) {
	for _, id := range f.sortedConversions() {
		if c := f.conversions[id]; c.tried > 0 {
			all = append(all, MigrateResult{Type: id.d, Tried: c.tried, Failed: c.failed, Failure: c.failure})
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
