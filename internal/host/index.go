package host

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/calls"
)

// Index is the definition of a secondary index; see actor.Index. Its values are strings that sort like the
// application's values.
type Index struct {
	Name     string
	IsUnique bool
	Values   func(state any) []string
	Parse    func(text string) (value string, err error) // for callers that are not Go programs
	Show     func(value string) any                      // the inverse of Parse
}

const (
	// MaxValueBytes is the maximum size of an indexed value. With the name of its index, it must fit into
	// the name of a page, even if each byte is escaped.
	MaxValueBytes = 400
	// maxValues is the maximum number of values that one key has in one index. Each write compares all of them.
	maxValues = 1000
	// maxIndexes keeps a core.IndexSet below the maximum length of a page's name.
	maxIndexes = 12
)

// DefineIndex adds a secondary index to the actor type d. An invalid index is recorded as an error
// in the definition of d.
func (d *Type) DefineIndex(x *Index, hasFunction bool) {
	switch {
	case x.Name == "" || len(x.Name) > maxTypeName || strings.ContainsAny(x.Name, "/@ \t\n\x00"):
		d.Fail("an index's name has 1 to %d bytes, without blanks, / and @: %q", maxTypeName, x.Name)
	case d.Index(x.Name) != nil:
		d.Fail("index %q is defined twice", x.Name)
	case !hasFunction:
		d.Fail("index %q has no function", x.Name)
	case len(d.indexes) == maxIndexes:
		d.Fail("a type has at most %d indexes", maxIndexes)
	case x.IsUnique && d.Inline:
		d.Fail("the unique index %q waits for other keys, so the type cannot be Inline", x.Name)
	}
	if x.IsUnique && d.claims == nil {
		if d.claims = newClaimType(d); d.claims.err != nil {
			d.Fail("%w", d.claims.err)
		}
	}
	d.indexes = append(d.indexes, x)
	slices.SortFunc(d.indexes, func(a, b *Index) int { return strings.Compare(a.Name, b.Name) })
}

// Mark returns the label that a key stores in its core.IndexSet to record that it is fully indexed
// by x. For a unique index, it differs from the name, because a key can be found under its values
// before it has claimed them.
func (x *Index) Mark() string {
	if x.IsUnique {
		return x.Name + "/@"
	}
	return x.Name
}

// Indexes returns the secondary indexes of d, sorted by name.
func (d *Type) Indexes() []*Index { return d.indexes }

// Index returns the secondary index with the given name, or nil.
func (d *Type) Index(name string) *Index {
	if i := slices.IndexFunc(d.indexes, func(x *Index) bool { return x.Name == name }); i >= 0 {
		return d.indexes[i]
	}
	return nil
}

// indexPages begins the names of all pages in which a key stores its secondary index data. It is
// the common prefix of core.TermPrefix and core.IndexSetPrefix.
const indexPages = "@index"

// updateIndexes appends to x.Changes what makes the key's index pages match its state. That includes removing
// the pages of indexes that this program does not have, because they would become wrong.
//
// If the key cannot be added to an index, a write of the handler (isWrite) fails. Other messages succeed, and
// leave the key unindexed until BuildIndexes or a write tries again.
func (i *instance) updateIndexes(ctx context.Context, e *core.Execute, x *core.Executed, isWrite bool) error {
	if len(i.d.indexes) == 0 && !e.State.HasPrefix(indexPages) || kinds.Deletes(x.Changes) {
		return nil
	}
	obsolete, set := map[string]bool{}, core.IndexSetPrefix
	for p := range e.State.Under(indexPages, "") {
		obsolete[p.Name] = true
	}
	for _, index := range i.d.indexes {
		mark, err := i.addTerms(ctx, e, index, obsolete, x)
		if err != nil && isWrite {
			return err
		} else if err != nil {
			i.h.indexProblems.Store(i.d.Name+"/"+index.Name, fmt.Sprintf("key %q: %s", i.key.Name, i.redact(err)))
		}
		if mark != "" {
			set += mark + "/"
		}
	}
	if set != core.IndexSetPrefix && !obsolete[set] {
		x.Changes = append(x.Changes, core.Change{Name: set})
	}
	delete(obsolete, set)
	for _, page := range slices.Sorted(maps.Keys(obsolete)) {
		x.Changes = append(x.Changes, core.Change{Name: page, Delete: true})
	}
	return nil
}

// addTerms brings a key's entries in one secondary index up to date, and claims new unique values.
// It appends the missing pages to x.Changes, and removes those that stay from the set obsolete. It
// returns the key's entry for the index in its core.IndexSet, or "".
func (i *instance) addTerms(ctx context.Context, e *core.Execute, index *Index, obsolete map[string]bool,
	x *core.Executed) (mark string, _ error) {
	values, err := i.valuesOf(index)
	if err != nil { // keep the pages, so that no unique value is released
		maps.DeleteFunc(obsolete, func(page string, _ bool) bool { return strings.HasPrefix(page, core.TermPrefix+index.Name+"/") })
		return "", err
	}
	mark = index.Mark()
	wasComplete := !core.IndexSetOf(e.State).IsMissing(mark)
	for _, value := range values {
		page := core.Change{Name: core.TermPrefix + core.Term(index.Name, value)}
		exists := obsolete[page.Name]
		delete(obsolete, page.Name)
		mustClaim := index.IsUnique && !(exists && wasComplete)
		if mustClaim && err == nil && i.h.allHave(i.d, index) { // during an upgrade, a claim may have no owner
			page.Data, err = i.claim(ctx, index, value)
		}
		if mustClaim && page.Data == nil {
			mark = index.Name
		}
		if !exists || page.Data != nil {
			x.Changes = append(x.Changes, page)
		}
	}
	return mark, err
}

// allHave reports whether every running member that has the actor type d also defines its index x.
// That may be false during a rolling upgrade.
func (h *Host) allHave(d *Type, x *Index) bool {
	return len(h.cfg.Caller.MembersWithout(d.Name, calls.FindPrefix+x.Name)) == 0
}

// IndexProblem returns the reason for this member's latest failure to add a key to a secondary
// index, or "".
func (h *Host) IndexProblem(typ, index string) string {
	problem, _ := h.indexProblems.Load(typ + "/" + index)
	text, _ := problem.(string)
	return text
}

// valuesOf returns the distinct values under which a secondary index must list the actor's current
// state, sorted.
func (i *instance) valuesOf(index *Index) (values []string, err error) {
	if i.st == nil {
		return nil, fmt.Errorf("the state of %s was discarded after a failure", i.key)
	}
	err = i.protected("index "+index.Name, func() error {
		values = slices.Compact(slices.Sorted(slices.Values(index.Values(i.st.ptr.Interface()))))
		return nil
	})
	values = slices.DeleteFunc(values, func(v string) bool { return v == "" })
	switch {
	case len(values) > maxValues:
		err = core.Errorf(core.AppInvalid, "%s would have %d values in index %s; at most %d are allowed",
			i.key, len(values), index.Name, maxValues)
	case slices.ContainsFunc(values, func(v string) bool { return len(v) > MaxValueBytes }):
		err = core.Errorf(core.AppInvalid, "%s would have a value of more than %d bytes in index %s; index a hash of it instead",
			i.key, MaxValueBytes, index.Name)
	}
	return values, err
}

// IndexCounter counts the copies that a secondary index does not cover yet, which tells a member
// whether it must backfill the index. *store.Store implements it.
type IndexCounter interface {
	Unindexed(typ, index string) int
}

const (
	// buildInterval is the interval at which a member looks for copies that are not in an index.
	buildInterval = 500 * time.Millisecond
	// rebuildPause and rebuildCost bound how often a member scans a type for them: the pause after a scan
	// is rebuildPause plus rebuildCost times its duration, without the time for writes.
	rebuildPause = 2 * time.Second
	rebuildCost  = 20
)

// BuildIndexes adds the keys that this member owns to the indexes that lack them, until ctx is done. Keys
// lack an index after it was added to their type, and after a restore.
func (h *Host) BuildIndexes(ctx context.Context, copies CopyLister, counter IndexCounter) {
	types := slices.DeleteFunc(slices.Clone(h.cfg.Types), func(d *Type) bool { return len(d.indexes) == 0 })
	for pause := buildInterval; len(types) > 0 && calls.Sleep(ctx, pause); {
		pause = buildInterval
		for _, d := range types {
			missing := slices.DeleteFunc(slices.Clone(d.indexes), func(x *Index) bool {
				return counter.Unindexed(d.Name, x.Mark()) == 0 || !h.allHave(d, x)
			})
			if len(missing) == 0 {
				continue
			}
			scanning := h.convertAll(ctx, copies, d, func(pages core.Pages) bool {
				return slices.ContainsFunc(missing, func(x *Index) bool { return core.IndexSetOf(pages).IsMissing(x.Mark()) })
			}, func(key string, err error) {
				for i := 0; i < len(missing) && err != nil; i++ {
					h.indexProblems.Store(d.Name+"/"+missing[i].Name, fmt.Sprintf("key %q: %v", key, err))
				}
			})
			pause += rebuildPause + rebuildCost*scanning
		}
	}
}
