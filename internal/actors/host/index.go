package host

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// Index is the definition of a secondary index; see actor.Index. Its values are strings that sort like the
// application's values.
type Index struct {
	Name     string
	IsUnique bool
	Values   func(state any) []string
	Parse    func(text string) (value string, err error) // for callers that are not Go programs
	Show     func(value string) (any, error)             // the inverse of Parse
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
		d.Fail("an index name must be 1 to %d bytes, without spaces, / and @: %q", maxTypeName, x.Name)
	case d.Index(x.Name) != nil:
		d.Fail("index %q is defined twice", x.Name)
	case !hasFunction:
		d.Fail("index %q has no function", x.Name)
	case len(d.indexes) == maxIndexes:
		d.Fail("a type may have at most %d indexes", maxIndexes)
	case x.IsUnique && d.claims.err != nil:
		d.Fail("%w", d.claims.err)
	}
	d.indexes = append(d.indexes, x)
	slices.SortFunc(d.indexes, func(a, b *Index) int { return strings.Compare(a.Name, b.Name) })
}

// IsIndexName reports whether an index may have the given name.
func IsIndexName(name string) bool {
	return name != "" && len(name) <= maxTypeName && !strings.ContainsAny(name, "/@ \t\n\x00")
}

// indexMarks are the labels with which a key records in its protocol.IndexSet how the current build of an
// index has processed it.
type indexMarks struct {
	added    string // it has its entries
	complete string // it has also claimed its values, if the index is unique
	failed   string // it could not be added with all its values
}

func (d *Type) marksOf(p *membership.Placement, x *Index) indexMarks {
	mark := p.BuildOf(d.Name, x.Name).Build.Mark()
	m := indexMarks{added: mark, complete: mark, failed: protocol.FailedPrefix + mark}
	if x.IsUnique {
		m.complete += protocol.ClaimedSuffix
	}
	return m
}

func (h *Host) placement() *membership.Placement { return h.cfg.Caller.Placements.Placement() }

func (d *Type) hasUniqueIndex() bool {
	return slices.ContainsFunc(d.indexes, func(x *Index) bool { return x.IsUnique })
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
// the common prefix of protocol.TermPrefix and protocol.IndexSetPrefix.
const indexPages = "@index"

// indexUpdate is the update of a key's index pages at the end of one turn.
type indexUpdate struct {
	i        *instance
	st       *state
	e        *protocol.Execute
	x        *protocol.Executed
	marks    protocol.IndexSet // before the turn
	obsolete map[string]bool   // the stored index pages that no index has asked for so far
}

// updateIndexes appends to x.Changes what makes the key's index pages match st. That includes removing
// the pages of indexes that this program does not have, because they would become wrong.
//
// It fails if the turn has brought a value that cannot be indexed, such as a duplicate. A value that the stored
// state already has never fails a turn, whether it comes from Migrate, a restore or the time before the index.
// No caller could do anything about it, and the key would be unusable. The key is marked as failed instead.
func (i *instance) updateIndexes(ctx context.Context, st *state, e *protocol.Execute, x *protocol.Executed) error {
	// A delete removes the index pages together with all others.
	if len(i.d.indexes) == 0 && !e.State.HasPrefix(indexPages) || due.Deletes(x.Changes) {
		return nil
	}
	if st == nil {
		return fmt.Errorf("the state of %s was discarded after a failure", i.key)
	}
	u := &indexUpdate{i: i, st: st, e: e, x: x, marks: protocol.IndexSetOf(e.State), obsolete: map[string]bool{}}
	for p := range e.State.Under(indexPages, "") {
		u.obsolete[p.Name] = true
	}
	set := protocol.IndexSetPrefix
	for _, index := range i.d.indexes {
		mark, err := u.addTerms(ctx, index)
		if err != nil {
			return err
		}
		set += mark + "/"
	}
	// The marks are the name of a page. If obsolete has that name, they are stored already.
	if set != protocol.IndexSetPrefix && !u.obsolete[set] {
		x.Changes = append(x.Changes, protocol.Change{Name: set})
	}
	delete(u.obsolete, set)
	for _, page := range slices.Sorted(maps.Keys(u.obsolete)) {
		x.Changes = append(x.Changes, protocol.Change{Name: page, Delete: true})
	}
	return nil
}

// addTerms brings a key's entries in one secondary index up to date. It returns the key's mark for that index.
func (u *indexUpdate) addTerms(ctx context.Context, index *Index) (string, error) {
	marks := u.i.d.marksOf(u.i.h.placement(), index)
	storedValues := sync.OnceValues(func() ([]string, error) { return u.i.storedValues(u.e, index) })
	isNew := func(value string) bool {
		stored, _ := storedValues()
		_, found := slices.BinarySearch(stored, value)
		return !found && u.e.Method != convertMethod // there, it comes from a function that is not deterministic
	}
	values, err := u.i.valuesOf(index, u.st)
	if err != nil {
		// The turn fails only if it has caused the error or adds a value. If the stored state has the
		// same problem, failing every turn would make the key unusable.
		if _, storedErr := storedValues(); storedErr == nil || slices.ContainsFunc(values, isNew) {
			return "", err
		}
		// Keep the pages, so that no unique value is released.
		prefix := protocol.TermPrefix + index.Name + "/"
		maps.DeleteFunc(u.obsolete, func(page string, _ bool) bool { return strings.HasPrefix(page, prefix) })
		u.i.h.noteIndexProblem(u.i.key, index, u.i.redact(err))
		return protocol.FailedPrefix + marks.complete, nil
	}
	prefix, mark := "", marks.complete
	for _, value := range values {
		v := indexedValue{index: index, value: value, isNew: func() bool { return isNew(value) }}
		err := u.addTerm(ctx, v, marks)
		if err == nil {
			continue
		}
		// Only a new value may fail the turn. The caller can do nothing about a stored one.
		if isNew(value) {
			return "", err
		}
		// A conversion that succeeds ends its activation, which would then never save its pre-image.
		code := u.i.d.CodeOf(err)
		if code == protocol.AppRetry && u.e.Method == convertMethod {
			return "", err
		}
		u.i.h.noteIndexProblem(u.i.key, index, err.Error()) // it names no value
		if code == protocol.AppInvalid || code == protocol.AppDuplicate {
			// The problem may last. With this mark, the key does not keep the index from being ready.
			prefix = protocol.FailedPrefix
		} else { // the claim is unavailable; without the suffix, BuildIndexes will try again
			mark = marks.added
		}
	}
	return prefix + mark, nil
}

// indexedValue is one value that a key has in an index at the end of a turn.
type indexedValue struct {
	index *Index
	value string
	isNew func() bool // reports whether the stored state lacks it; the first call decodes that state
}

// addTerm makes sure that the key has the page of one value, and claims the value if the index is unique.
// Queries find the key even if the claim fails.
func (u *indexUpdate) addTerm(ctx context.Context, v indexedValue, marks indexMarks) (err error) {
	index, value := v.index, v.value
	if err := index.checkValue(u.i.key, value); err != nil {
		return err
	}
	page := protocol.Change{Name: protocol.TermPrefix + protocol.Term(index.Name, value)}
	token, exists := u.e.State.Data(page.Name)
	delete(u.obsolete, page.Name)
	isClaimed := exists && u.marks.Has(marks.complete) && len(token) > 0 && string(token) != protocol.DuplicateToken
	if index.IsUnique && !isClaimed {
		page.Data, err = u.i.claim(ctx, v)
	}
	if err != nil && u.i.d.CodeOf(err) == protocol.AppDuplicate {
		page.Data = []byte(protocol.DuplicateToken)
	}
	if !exists || page.Data != nil && !bytes.Equal(page.Data, token) {
		u.x.Changes = append(u.x.Changes, page)
	}
	return err
}

// checkValue returns an error if the key k cannot have a value in x.
func (x *Index) checkValue(k protocol.Key, value string) error {
	if len(value) > MaxValueBytes {
		return protocol.Errorf(protocol.AppInvalid, "%s would have a value of more than %d bytes in index %s; "+
			"index a hash of it instead", k, MaxValueBytes, x.Name)
	}
	return nil
}

// distinctValues returns the distinct values under which x must list a state, sorted.
func (x *Index) distinctValues(st *state) []string {
	values := slices.Compact(slices.Sorted(slices.Values(x.Values(st.ptr.Interface()))))
	return slices.DeleteFunc(values, func(v string) bool { return v == "" })
}

// valuesOf is like distinctValues, but fails if the function of the index panics or returns too many.
func (i *instance) valuesOf(index *Index, st *state) (values []string, err error) {
	err = i.protected("index "+index.Name, func() error {
		values = index.distinctValues(st)
		return nil
	})
	if len(values) > maxValues {
		err = protocol.Errorf(protocol.AppInvalid, "%s would have %d values in index %s; at most %d are allowed",
			i.key, len(values), index.Name, maxValues)
	}
	return values, err
}

// storedValues is like valuesOf for the key's stored state, in this program's schema version. It decodes
// that state again, so only turns that have met a problem call it.
func (i *instance) storedValues(e *protocol.Execute, index *Index) ([]string, error) {
	if !e.State.HasState() {
		return nil, nil
	}
	st, _, err := i.load(e)
	if err != nil {
		return nil, err
	}
	return i.valuesOf(index, st)
}
