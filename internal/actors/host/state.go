package host

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/schema"
)

// field describes a persisted field of an actor's state struct. It has one page, or several if it
// is a container (a Map, List or Blob).
type field struct {
	name         string // of its page; the pages of a container begin with this name and "/"
	jsonName     string // in ShowState; "" if the tag json:"-" hides it
	exportedName string // in Portable.State; "" for a log, and if an earlier field has the same jsonName
	index        []int  // see reflect.Value.FieldByIndex
	typ          reflect.Type
	isContainer  bool
	isLog        bool          // it is a container too
	isComparable bool          // comparing with == detects every change, see codec.IsComparable
	page         *codec.Page   // encodes it, or a container's values; nil for a Blob
	merger       *codec.Merger // nil: neither it nor its values can have unknown fields
	elem         reflect.Type  // of a container's values; nil: bytes
}

// maxPageName is the maximum length of a field's page name. That name is also the prefix of a
// container's page names, whose total length is limited.
const maxPageName = 128

// hiddenPrefix begins the names of the only internal pages that a field may have. Workflow runs and cron
// jobs keep encoded values there, because watches and listings omit internal pages.
const hiddenPrefix = "@hidden:"

// makePlan works out how the actor type's state struct maps to pages: it validates the struct, and
// lists its persisted fields in d.plan.
func (d *Type) makePlan() error {
	if d.State.Kind() != reflect.Struct {
		return fmt.Errorf("the state %s is not a struct", d.State)
	}
	err := d.addFields(d.State, field{}, map[string]string{})
	isTaken := map[string]bool{}
	for i, f := range d.plan {
		if !f.isLog && !isTaken[f.jsonName] {
			d.plan[i].exportedName = f.jsonName
		}
		isTaken[f.jsonName] = true
	}
	return err
}

// addFields validates the persisted fields of the struct t, names their pages, and adds them to
// d.plan. t is the state, or the type of the nested field that parent describes. A nested struct
// that holds a container is not one page. Each of its fields has a page whose name begins with
// that of the struct and a dot. seen maps the page names in use to their fields.
func (d *Type) addFields(t reflect.Type, parent field, seen map[string]string) error {
	for f := range t.Fields() {
		d.hasCache = d.hasCache || isCache(f)
		tag, hasTag := f.Tag.Lookup("page")
		if tag == "-" { // the application does not want it stored
			continue
		}
		if !f.IsExported() {
			if err := checkUnexported(t, f); err != nil {
				return err
			}
			continue
		}
		if why := schema.TagProblem(f); why != "" {
			return fmt.Errorf("field %s of %s %s", f.Name, t, why)
		}
		if !hasTag {
			tag = f.Name
		}
		x := field{name: tag, jsonName: jsonName(f, tag, parent), index: slices.Concat(parent.index, f.Index), typ: f.Type}
		if parent.name != "" {
			x.name = parent.name + "." + tag
		}
		// Such a name could collide with the entry of a container, or with an internal page.
		isReserved := strings.ContainsAny(strings.TrimPrefix(tag, hiddenPrefix), "/@")
		if tag == "" || len(x.name) > maxPageName || isReserved {
			return fmt.Errorf("field %s of %s: a page name must be 1 to %d bytes, without / and @: %q",
				f.Name, t, maxPageName, x.name)
		}
		if other, isTaken := seen[x.name]; isTaken {
			return fmt.Errorf("fields %s and %s of %s both have the page name %q", other, f.Name, t, x.name)
		}
		seen[x.name] = f.Name
		pageType := f.Type // what one page holds; nil for the bytes of a Blob
		// A struct that embeds a container implements anyContainer too. Stored as a container, it would
		// lose its other fields.
		if c, ok := reflect.New(f.Type).Interface().(anyContainer); ok && isOnlyContainer(f.Type) {
			x.isContainer = true
			x.isLog = layoutOf(c) == logLayout
			x.elem = elemOf(c.types())
			d.hasCache = d.hasCache || slices.ContainsFunc(reflect.VisibleFields(f.Type), isCache)
			pageType = x.elem
		} else if f.Type.Kind() == reflect.Struct && hasContainer(f.Type) {
			d.groups = append(d.groups, x.name)
			if err := d.addFields(f.Type, x, seen); err != nil {
				return err
			}
			continue
		}
		if pageType != nil {
			if hasContainer(pageType) { // a page cannot hold other pages
				return fmt.Errorf("field %s of %s contains a container; "+
					"containers must be fields of the state or of its nested structs", f.Name, t)
			}
			if why := cmp.Or(codec.Problem(d.Codec, pageType), codec.IgnoredPageTag(d.Codec, pageType)); why != "" {
				return fmt.Errorf("field %s of %s cannot be kept: %s; to leave out all of %[1]s, tag it `page:\"-\"`",
					f.Name, t, why)
			}
			x.page = codec.PageOf(d.Codec, pageType)
			d.hasCache = d.hasCache || !x.isContainer && x.page.HasCache()
			if !x.isLog { // its entries are never written again
				x.merger = codec.MergerOf(d.Codec, pageType)
			}
		}
		x.isComparable = !x.isContainer && codec.IsComparable(f.Type)
		d.plan = append(d.plan, x)
	}
	return nil
}

// checkUnexported returns an error if the unexported field f of t has data, which would silently be
// lost when the activation ends.
func checkUnexported(t reflect.Type, f reflect.StructField) error {
	const remedy = "export it or tag it `page:\"-\"`"
	switch {
	case hasContainer(f.Type):
		return fmt.Errorf("field %s of %s is a container but not exported, so it would not be kept; %s",
			f.Name, t, remedy)
	case f.Anonymous && codec.Promotes(f.Type):
		return fmt.Errorf("%s is embedded in %s but not exported, so its fields would not be kept; %s",
			f.Name, t, remedy)
	case codec.HoldsData(f):
		return fmt.Errorf("field %s of %s is not exported, so it would not be kept; %s", f.Name, t, remedy)
	}
	return nil
}

// jsonName returns the name under which a state field is shown as JSON, or "" if its tag hides it.
// page is the name to use if the tag has none. parent is the field that contains f.
func jsonName(f reflect.StructField, page string, parent field) string {
	tag := schema.JSONEncoder.TagOf(f)
	switch isNested := parent.name != ""; {
	case tag.IsIgnored || isNested && parent.jsonName == "":
		return ""
	case isNested:
		return parent.jsonName + "." + cmp.Or(tag.Name, page)
	}
	return cmp.Or(tag.Name, page)
}

var containerType = reflect.TypeFor[anyContainer]()

// hasContainer reports whether a type is, or contains, an actor.Map, List or Blob.
func hasContainer(t reflect.Type) bool { return codec.Contains(t, containerType) }

// isOnlyContainer reports whether t can be stored as a plain Map, List or Blob: it is one, or it
// embeds one and has no other field to persist.
func isOnlyContainer(t reflect.Type) bool {
	return !slices.ContainsFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool {
		excluded := f.Tag.Get("page") == "-" || t.Field(f.Index[0]).Tag.Get("page") == "-"
		isTheContainer := f.Anonymous && reflect.PointerTo(f.Type).Implements(containerType)
		return f.IsExported() && !excluded && !isTheContainer
	})
}

// state is an actor's state in memory, with the pages that store it.
type state struct {
	d          *Type
	ptr        reflect.Value // *S
	last       reflect.Value // value of S when its changes were last taken; used for its comparable fields
	containers []*Pages      // indexed like d.plan; nil for fields that are not containers
	base       protocol.Pages
	recent     changeSet       // changes returned by takeChanges that are not in base yet
	exists     bool            // the key has been written and not deleted
	noUnknown  map[string]bool // pages that this binary has written and that have no unknown fields

	// fingerprints is indexed like d.plan. It has those of the scanned fields as their pages describe them, or
	// zero where that is not known. It is nil until a field needs it.
	fingerprints     []codec.Fingerprint
	omitsAnnotations bool // the cluster version does not allow them yet
}

// changeSet is a set of page changes by name. Most actors change only a few pages, so the first few
// are stored in a slice, which uses less memory than a map.
type changeSet struct {
	few  []protocol.Change // at most maxInlineChanges, one per page
	many map[string][]byte // the others; nil: removed
}

const maxInlineChanges = 4

// get returns the content of a page that was changed, or nil if it was removed.
func (t *changeSet) get(name string) (data []byte, changed bool) {
	for i := range t.few {
		if t.few[i].Name == name {
			return t.few[i].Data, true
		}
	}
	data, changed = t.many[name]
	return data, changed
}

func (t *changeSet) add(changes []protocol.Change) {
	for _, ch := range changes {
		i := slices.IndexFunc(t.few, func(old protocol.Change) bool { return old.Name == ch.Name })
		switch {
		case i >= 0:
			t.few[i] = ch
		case t.many == nil && len(t.few) < maxInlineChanges:
			t.few = append(t.few, ch)
		default:
			if t.many == nil {
				t.many = map[string][]byte{}
			}
			t.many[ch.Name] = ch.Data
		}
	}
}

// names returns the pages that were changed and not removed.
func (t *changeSet) names() iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, ch := range t.few {
			if ch.Data != nil && !yield(ch.Name) {
				return
			}
		}
		for n, b := range t.many {
			if b != nil && !yield(n) {
				return
			}
		}
	}
}

func (t *changeSet) clear() {
	clear(t.few)
	*t = changeSet{few: t.few[:0]}
}

// load decodes an actor's state from its pages. Pages of unknown fields stay as they are.
func (d *Type) load(base protocol.Pages) (*state, error) {
	return d.loadInto(reflect.New(d.State), base, nil)
}

// loadInto decodes an actor's state from its pages into the struct that ptr points to. If the list
// obsolete is nil, a page that cannot be decoded is an error. A migration passes a list: such a page
// is then removed, its name is added to the list, and its field stays zero.
func (d *Type) loadInto(ptr reflect.Value, base protocol.Pages, obsolete *[]string) (*state, error) {
	s := &state{d: d, ptr: ptr, base: base, containers: make([]*Pages, len(d.plan))}
	s.last = reflect.New(s.ptr.Elem().Type()).Elem()
	isMigrating := obsolete != nil
	for _, name := range d.groups {
		if _, isStored := base.Get(name); !isStored {
			continue
		}
		if !isMigrating { // no field would read that page, so its data would seem lost
			return nil, protocol.Errorf(protocol.AppFailed, "type %s: %s was stored as one page, "+
				"and now has a page for each of its fields, because it has gained a container; "+
				"raise Options.SchemaVersion and convert it with Options.Migrate", d.Name, name)
		}
		*obsolete = append(*obsolete, name)
	}
	for i, f := range d.plan {
		if f.isContainer { // its entries are decoded when they are used
			s.containers[i] = &Pages{read: s.page, each: s.names, codec: d.Codec, page: f.page,
				prefix: f.name + "/", merger: f.merger}
			attach(s.container(i), s.containers[i])
			continue
		}
		if err := s.decodeField(f); err != nil {
			if !isMigrating {
				return nil, err
			}
			// The field has changed its type. Migrate can get the old value with Migration.Read.
			s.ptr.Elem().FieldByIndex(f.index).SetZero()
			s.recent.add([]protocol.Change{{Name: f.name, Delete: true}})
			*obsolete = append(*obsolete, f.name)
		}
	}
	s.last.Set(s.ptr.Elem())
	return s, nil
}

// setMaxBytes tells the state's containers the maximum size of a state, in bytes, which limits how large
// a Blob may grow.
func (s *state) setMaxBytes(maximum int64) {
	for _, p := range s.containers {
		if p != nil {
			p.maximum = maximum
		}
	}
}

func (s *state) container(i int) anyContainer {
	return s.ptr.Elem().FieldByIndex(s.d.plan[i].index).Addr().Interface().(anyContainer)
}

// decodeField sets a field of the state to the value in its page, or to zero if it has no page.
func (s *state) decodeField(f field) error {
	v := s.ptr.Elem().FieldByIndex(f.index)
	v.SetZero()
	b, ok := s.page(f.name)
	if !ok {
		return nil
	}
	if err := f.page.Decode(b, v.Addr().Interface()); err != nil {
		return protocol.Errorf(protocol.AppFailed, "type %s: cannot decode page %q of %d bytes as %s: %v",
			s.d.Name, f.name, len(b), v.Type(), err)
	}
	return nil
}

// rebase replaces the pages behind the in-memory state with the engine's current ones, without
// decoding them again. They must include all changes that state.takeChanges has returned.
func (s *state) rebase(base protocol.Pages) {
	s.base = base
	s.recent.clear()
}

// emptied returns an empty map, reusing m if it is small. A large map is dropped, because clearing
// a map takes time proportional to its peak size.
func emptied(m map[string][]byte) map[string][]byte {
	if len(m) > 64 {
		return map[string][]byte{}
	}
	clear(m)
	return m
}

func (s *state) page(name string) ([]byte, bool) {
	if b, ok := s.recent.get(name); ok {
		return b, b != nil
	}
	return s.base.Data(name)
}

func (s *state) names(prefix string) []string {
	var out []string
	for p := range s.base.Each() {
		if strings.HasPrefix(p.Name, prefix) {
			if b, ok := s.recent.get(p.Name); !ok || b != nil {
				out = append(out, p.Name)
			}
		}
	}
	for n := range s.recent.names() {
		if _, ok := s.base.Get(n); !ok && strings.HasPrefix(n, prefix) {
			out = append(out, n)
		}
	}
	return out
}

// takeChanges returns the page changes that store what was modified in the state since its last call. It
// appends them to out, which must be empty. A field with its zero value has no page. If it
// fails, all changes remain pending.
func (s *state) takeChanges(out []protocol.Change) ([]protocol.Change, error) {
	s.rewriteReplaced() // first, because it may panic
	var inline [maxInlineFields]codec.Fingerprint
	fingerprints := s.unshareFields(inline[:0])
	for i, f := range s.d.plan {
		v := s.ptr.Elem().FieldByIndex(f.index)
		isUnchanged := f.isComparable && v.Equal(s.last.FieldByIndex(f.index)) || s.isStored(i, fingerprints[i])
		if f.isContainer || isUnchanged {
			continue
		}
		ch, changed, err := s.takeField(f, v, &fingerprints[i])
		if err != nil {
			s.noUnknown = nil // it may list pages that will now not be written
			return nil, err
		}
		if changed {
			out = append(out, ch)
		}
	}
	// Containers come last: taking their changes clears them, so nothing may fail afterwards.
	for i := range s.d.plan {
		if s.d.plan[i].isContainer {
			out = s.takeContainer(out, i)
		}
	}
	// s.base lacks these changes until rebase, and reads and undo must see them before that.
	s.recent.add(out)
	s.last.Set(s.ptr.Elem())
	for i, fingerprint := range fingerprints {
		s.setFingerprint(i, fingerprint)
	}
	return out, nil
}

// takeField returns the change that stores the value v of the field f, and reports whether that
// differs from what is stored. It turns v into what the page will be decoded as, and updates its fingerprint.
func (s *state) takeField(f field, v reflect.Value, fingerprint *codec.Fingerprint) (ch protocol.Change, changed bool, err error) {
	old, wasStored := s.page(f.name)
	// During a rolling upgrade, the page may have struct fields that only a newer program knows.
	// They must survive, even if all known fields are zero. A nil pointer, map or slice drops them.
	mayHaveUnknown := wasStored && f.merger != nil && !s.noUnknown[f.name]
	zeroHasFields := v.Kind() == reflect.Struct || v.Kind() == reflect.Array
	needsMerge := mayHaveUnknown && zeroHasFields
	if codec.IsZero(v) && !needsMerge { // a zero value has no page
		return protocol.Change{Name: f.name, Delete: true}, wasStored, nil
	}
	b, isRewritten, err := f.page.Settle(v, s.settleOptions())
	if err != nil {
		return ch, false, protocol.Errorf(protocol.AppFailed, "type %s: cannot encode field %s: %v", s.d.Name, f.name, err)
	}
	if isRewritten && f.isScanned() {
		*fingerprint = f.page.Fingerprint(v, nil)
	}
	hasUnknown := false
	if mayHaveUnknown && !bytes.Equal(old, b) {
		merged := f.page.KeepUnknown(f.merger, old, b)
		hasUnknown = !bytes.Equal(merged, b)
		if s.noUnknown == nil {
			s.noUnknown = map[string]bool{}
		}
		s.noUnknown[f.name] = !hasUnknown // later writes can then skip the merge
		b = merged
	}
	// Only now is it certain that removing the page loses no unknown field.
	if codec.IsZero(v) && !hasUnknown {
		return protocol.Change{Name: f.name, Delete: true}, wasStored, nil
	}
	return protocol.Change{Name: f.name, Data: b}, !wasStored || !bytes.Equal(old, b), nil
}

// isReplaced reports whether a handler has assigned another container to field i.
func (s *state) isReplaced(i int) bool { return *s.container(i).slot() != s.containers[i] }

// rewriteReplaced finds the container fields to which a handler has assigned another container, and
// rewrites their pages with the new content. It first copies all new contents, because two
// containers may have been swapped.
func (s *state) rewriteReplaced() {
	var replaced []int
	for i, f := range s.d.plan {
		if f.isLog {
			s.replaceLog(i)
		} else if f.isContainer && s.isReplaced(i) {
			replaced = append(replaced, i)
			if old := *s.container(i).slot(); old != nil {
				attach(s.container(i), old.detachedLike())
			}
		}
	}
	for _, i := range replaced {
		for _, n := range s.containers[i].Names().All() {
			s.containers[i].Put(n, nil)
		}
		attach(s.container(i), s.containers[i])
	}
}

// takeContainer appends the pending page changes of the Map, List or Blob in field i to out, and
// clears them.
func (s *state) takeContainer(out []protocol.Change, i int) []protocol.Change {
	p := s.containers[i]
	for _, n := range slices.Sorted(maps.Keys(p.dirty)) {
		data := p.dirty[n]
		if s.omitsAnnotations {
			data = s.withoutAnnotation(i, n, data)
		}
		old, wasStored := s.page(n)
		staysAbsent := data == nil && !wasStored
		staysEqual := data != nil && wasStored && bytes.Equal(data, old)
		if staysAbsent || staysEqual {
			continue
		}
		out = append(out, protocol.Change{Name: n, Data: data, Delete: data == nil})
	}
	p.dirty = emptied(p.dirty)
	return out
}

// undo rolls back a handler's changes to the in-memory state, by restoring its fields from the
// pages.
func (s *state) undo() error {
	for i, f := range s.d.plan {
		v := s.ptr.Elem().FieldByIndex(f.index)
		switch {
		case f.isContainer:
			s.containers[i].undo()
			if s.isReplaced(i) {
				v.SetZero() // otherwise attach would copy the entries of the replacement
				attach(s.container(i), s.containers[i])
			}
		case f.isComparable:
			v.Set(s.last.FieldByIndex(f.index))
		}
	}
	_, err := s.restoreScanned()
	return err
}

// freeze starts to detect writes to Map, List and Blob fields, for a query, which must not change
// the state.
func (s *state) freeze() {
	for _, p := range s.containers {
		if p != nil {
			p.frozen = true
		}
	}
}

// unfreeze undoes freeze.
func (s *state) unfreeze() {
	for _, p := range s.containers {
		if p != nil {
			p.frozen = false
		}
	}
}

// changedField returns the name of a field that a query has changed, or "" if it detects none.
func (s *state) changedField() string {
	for i, f := range s.d.plan {
		switch {
		case f.isContainer && (s.containers[i].writtenFrozen || s.isReplaced(i)):
			return f.name
		case f.isComparable && !s.ptr.Elem().FieldByIndex(f.index).Equal(s.last.FieldByIndex(f.index)):
			return f.name
		}
	}
	return ""
}
