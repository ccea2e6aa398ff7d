package host

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/due"
	"chainmail/engine/kinds"
	"chainmail/engine/protocol"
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

	schema int // the schema version of its type
}

const (
	// MaxValueBytes is the maximum size of an indexed value. With the name of its index, it must fit into
	// the name of a page, even if each byte is escaped.
	MaxValueBytes = 400
	// maxValues is the maximum number of values that one key has in one index. Each write compares all of them.
	maxValues = 1000
	// maxIndexes keeps a protocol.IndexSet below the maximum length of a page's name.
	maxIndexes = 12
)

// DefineIndex adds a secondary index to the actor type d. An invalid index is recorded as an error
// in the definition of d.
func (d *Type) DefineIndex(x *Index, hasFunction bool) {
	switch {
	case !IsIndexName(x.Name):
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
		d.claims = newClaimType(d)
		if d.claims.err != nil {
			d.Fail("%w", d.claims.err)
		}
	}
	x.schema = d.SchemaVersion
	d.indexes = append(d.indexes, x)
	slices.SortFunc(d.indexes, func(a, b *Index) int { return strings.Compare(a.Name, b.Name) })
}

// IsIndexName reports whether an index may have the given name.
func IsIndexName(name string) bool {
	return name != "" && len(name) <= maxTypeName && !strings.ContainsAny(name, "/@ \t\n\x00")
}

// Mark returns the label that a key stores in its protocol.IndexSet to record that it is fully indexed
// by x. For a unique index, it differs from termsMark, because a key can be found under its values
// before it has claimed them.
func (x *Index) Mark() string {
	if x.IsUnique {
		return x.termsMark() + protocol.ClaimedSuffix
	}
	return x.termsMark()
}

// termsMark returns the label of a key that queries of x can find.
func (x *Index) termsMark() string { return protocol.IndexMark(x.Name, x.schema) }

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
// the common prefix of protocol.TermPrefix and protocol.IndexSetPrefix.
const indexPages = "@index"

// indexUpdate is the update of a key's index pages at the end of one turn.
type indexUpdate struct {
	e         *protocol.Execute
	x         *protocol.Executed
	isWrite   bool     // the handler has changed the state
	unindexed []string // the result of unindexedTerms before the handler

	placement *membership.Placement
	obsolete  map[string]bool // the stored index pages that no index has asked for so far
}

// updateIndexes appends to u.x.Changes what makes the key's index pages match its state. That includes removing
// the pages of indexes that this program does not have, because they would become wrong.
//
// If the key cannot be added to an index, a write of the handler (isWrite) fails. Other messages succeed, and
// leave the key unindexed until BuildIndexes or a write tries again.
func (i *instance) updateIndexes(ctx context.Context, u *indexUpdate) error {
	e, x := u.e, u.x
	u.placement = i.h.cfg.Caller.Placements.Placement()
	if err := checkConstraints(i, e, u.placement); err != nil {
		return err
	}
	if len(i.d.indexes) == 0 && !e.State.HasPrefix(indexPages) || due.Deletes(x.Changes) {
		return nil
	}
	u.obsolete = map[string]bool{}
	set := protocol.IndexSetPrefix
	for p := range e.State.Under(indexPages, "") {
		u.obsolete[p.Name] = true
	}
	for _, index := range i.d.indexes {
		mark, err := i.addTerms(ctx, u, index)
		if err != nil && u.isWrite {
			return err
		} else if err != nil {
			i.h.indexProblems.Store(i.d.Name+"/"+index.Name, fmt.Sprintf("key %q: %s", i.key.Name, i.redact(err)))
		}
		if mark != "" {
			set += mark + "/"
		}
	}
	// Claims may have taken long. An index that was enforced meanwhile has not seen this write.
	if haveConstraintsChanged(i.d.Name, u.placement, i.h.cfg.Caller.Placements.Placement()) {
		return protocol.Errorf(protocol.AppRetry, "a rollout has changed the unique indexes of %s during the write", i.key)
	}
	if set != protocol.IndexSetPrefix && !u.obsolete[set] {
		x.Changes = append(x.Changes, protocol.Change{Name: set})
	}
	delete(u.obsolete, set)
	for _, page := range slices.Sorted(maps.Keys(u.obsolete)) {
		x.Changes = append(x.Changes, protocol.Change{Name: page, Delete: true})
	}
	return nil
}

// addTerms brings a key's entries in one secondary index up to date, and claims new unique values.
// It appends the missing pages to u.x.Changes, and removes those that stay from u.obsolete. It
// returns the key's entry for the index in its protocol.IndexSet, or "".
func (i *instance) addTerms(ctx context.Context, u *indexUpdate, index *Index) (mark string, _ error) {
	values, err := i.valuesOf(index)
	if err != nil { // keep the pages, so that no unique value is released
		prefix := protocol.TermPrefix + index.Name + "/"
		maps.DeleteFunc(u.obsolete, func(page string, _ bool) bool { return strings.HasPrefix(page, prefix) })
		return "", err
	}
	mark = index.Mark()
	// Nothing is claimed until the index is enforced, because no member may be able to run the claim.
	_, isEnforced := u.placement.Constraints.Get(i.d.Name, index.Name)
	// The claim of a value that Migrate has not changed stays valid.
	storedMark := protocol.IndexMark(index.Name, kinds.SchemaVersion(u.e.State))
	wasClaimed := !protocol.IndexSetOf(u.e.State).IsMissing(storedMark + protocol.ClaimedSuffix)
	// A page from before Migrate does not show that the key has the value. Another key may have it now.
	wasIndexed := !protocol.IndexSetOf(u.e.State).IsMissing(index.termsMark())
	for _, value := range values {
		term := protocol.Term(index.Name, value)
		page := protocol.Change{Name: protocol.TermPrefix + term}
		exists := u.obsolete[page.Name]
		delete(u.obsolete, page.Name)
		hadValue := exists && wasIndexed || slices.Contains(u.unindexed, term)
		isNew := u.isWrite && !hadValue
		if isEnforced && isNew && err == nil {
			err = checkUnclaimed(ctx, i, u.placement, index, value)
		}
		mustClaim := index.IsUnique && !(exists && wasClaimed)
		if isEnforced && mustClaim && err == nil {
			page.Data, err = i.claim(ctx, index, value)
		}
		if mustClaim && page.Data == nil {
			mark = index.termsMark()
		}
		if !exists || page.Data != nil {
			u.x.Changes = append(u.x.Changes, page)
		}
	}
	return mark, err
}

// canBuild reports whether keys that are added to the index x of d will stay in it, and can claim their
// values. That may be false during a rolling upgrade.
func (h *Host) canBuild(p *membership.Placement, d *Type, x *Index) bool {
	if x.IsUnique {
		_, isEnforced := p.Constraints.Get(d.Name, x.Name)
		return isEnforced
	}
	return len(h.cfg.Caller.OwnersWithout(d.Name, calls.FindPrefix+x.Name)) == 0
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
		err = protocol.Errorf(protocol.AppInvalid, "%s would have %d values in index %s; at most %d are allowed",
			i.key, len(values), index.Name, maxValues)
	case slices.ContainsFunc(values, func(v string) bool { return len(v) > MaxValueBytes }):
		err = protocol.Errorf(protocol.AppInvalid, "%s would have a value of more than %d bytes in index %s; index a hash of it instead",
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
// lack an index after it was added to their type, after a new schema version, and after a restore.
func (h *Host) BuildIndexes(ctx context.Context, copies CopyLister, counter IndexCounter) {
	types := slices.DeleteFunc(slices.Clone(h.cfg.Types), func(d *Type) bool { return len(d.indexes) == 0 })
	for pause := buildInterval; len(types) > 0 && calls.Sleep(ctx, pause); {
		pause = buildInterval
		for _, d := range types {
			p := h.cfg.Caller.Placements.Placement()
			if p.Schemas[d.Name] != d.SchemaVersion { // no query could use what this program indexes
				continue
			}
			h.confirmClaims(ctx, p, d, counter)
			missing := slices.DeleteFunc(slices.Clone(d.indexes), func(x *Index) bool {
				return counter.Unindexed(d.Name, x.Mark()) == 0 || !h.canBuild(p, d, x)
			})
			if len(missing) == 0 {
				continue
			}
			scanning := h.convertAll(ctx, copies, d, func(pages protocol.Pages) bool {
				return slices.ContainsFunc(missing, func(x *Index) bool { return protocol.IndexSetOf(pages).IsMissing(x.Mark()) })
			}, func(key string, err error) {
				for i := 0; i < len(missing) && err != nil; i++ {
					h.indexProblems.Store(d.Name+"/"+missing[i].Name, fmt.Sprintf("key %q: %v", key, err))
				}
			})
			pause += rebuildPause + rebuildCost*scanning
		}
	}
}
