package host

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
)

// schemaPage is the name of the page that holds a state's schema version.
const schemaPage = kinds.SchemaPage

// Migration gives an actor type's Migrate function access to a state that was stored in an earlier
// schema version; see actor.PreviousState.
type Migration struct {
	From int // the schema version of the stored state

	d    *Type
	into *state // the new state
	base protocol.Pages
	read []field // fields of the structs that Read was called with
}

// Read decodes the stored state into the struct that state points to, which has the fields of the
// earlier schema version.
func (o *Migration) Read(state any) error {
	v := reflect.ValueOf(state)
	if v.Kind() != reflect.Pointer || v.IsNil() {
		return fmt.Errorf("%T is not a pointer to a struct", state)
	}
	d := &Type{Name: o.d.Name, Codec: o.d.Codec, State: v.Elem().Type()}
	if err := d.makePlan(); err != nil {
		return err
	}
	o.read = append(o.read, d.plan...)
	was, err := d.loadInto(v, o.base, nil)
	if err == nil {
		o.into.dropIncompatible(was)
	}
	return err
}

// dropIncompatible removes the old pages of each Map, List or Blob field that a migration has
// changed to another kind or key type, because it could not read them. was is the state in the old
// schema. Pages that Migrate has already written stay.
func (s *state) dropIncompatible(was *state) {
	for i, f := range s.d.plan {
		j := slices.IndexFunc(was.d.plan, func(x field) bool { return x.isContainer && x.name == f.name })
		if !f.isContainer || j < 0 || layoutOf(s.container(i)) == layoutOf(was.container(j)) {
			continue
		}
		p := s.containers[i]
		for _, name := range s.names(p.prefix) {
			if _, isDirty := p.dirty[name]; !isDirty {
				p.Put(strings.TrimPrefix(name, p.prefix), nil)
			}
		}
		p.Header = Header{}
	}
}

// schemaVersionIn returns the schema version of a state, given as its pages by name.
func schemaVersionIn(pages map[string][]byte) (int, error) {
	data, isStored := pages[schemaPage]
	return kinds.SchemaVersion(data, isStored)
}

// IsNewer reports whether a state, given as its pages by name, has a later schema version than d.
func (d *Type) IsNewer(pages map[string][]byte) bool {
	stored, err := schemaVersionIn(pages)
	return err == nil && stored > d.SchemaVersion
}

// AsOwnVersion relabels a state of a later schema version with the version of d, for a reader, if that
// version has kept all fields of d with their meaning. Otherwise it returns pages. So a program can still
// read while its successor is rolled out, and never takes a missing field for zero, or cents for euros.
func (d *Type) AsOwnVersion(p *membership.Placement, pages map[string][]byte) map[string][]byte {
	stored, err := schemaVersionIn(pages)
	if err != nil || stored <= d.SchemaVersion || !membership.CanRead(p, d.Name, d.SchemaVersion, stored, d.stateFields()) {
		return pages
	}
	pages = maps.Clone(pages)
	pages[schemaPage] = d.schemaChange().Data
	return pages
}

// IsOld reports whether a state, given as its pages by name, exists and has an earlier schema
// version than d.
func (d *Type) IsOld(pages map[string][]byte) bool {
	return d.SchemaVersion > 0 && d.isOld(protocol.PagesFrom(pages))
}

// IsOldCopy is like IsOld for the sorted pages of a copy.
func (d *Type) IsOldCopy(pages []protocol.Page) bool { return d.isOld(protocol.NewPages(pages)) }

// isOld reports whether a state exists and has an earlier schema version than d.
func (d *Type) isOld(pages protocol.Pages) bool {
	stored, err := kinds.SchemaVersion(pages.Data(schemaPage))
	return err == nil && pages.HasState() && stored < d.SchemaVersion
}

// loadAndMigrate decodes a state from its pages, and migrates it if it has an earlier schema
// version. It returns the page changes of the migration, or nil if none was needed. A later schema
// version is an error.
func (d *Type) loadAndMigrate(k protocol.Key, base protocol.Pages) (*state, []protocol.Change, error) {
	have, err := kinds.SchemaVersion(base.Data(schemaPage))
	switch {
	case err != nil: // at version 0, Migrate would convert the state a second time
		return nil, nil, err
	case have > d.SchemaVersion:
		return nil, nil, protocol.Errorf(protocol.AppNewerSchema, "%s is stored in schema version %d, "+
			"and this member's program knows only schema version %d: "+
			"start the member with the later program, or stop it", k, have, d.SchemaVersion)
	case have == d.SchemaVersion || !base.HasState():
		s, err := d.load(base)
		return s, nil, err
	}
	s, changes, err := d.convert(base, have)
	if err != nil {
		return nil, nil, fmt.Errorf("convert %s from schema version %d to %d: %w; fix Migrate and restart the members",
			k, have, d.SchemaVersion, err)
	}
	return s, changes, nil
}

// anyKey returns a placeholder key for error messages, for use where the key's name is not known.
func (d *Type) anyKey() protocol.Key { return protocol.Key{Type: d.Name, Name: "*"} }

// migratedPages returns a copy of pages, migrated to the current schema version.
func (d *Type) migratedPages(pages map[string][]byte) (map[string][]byte, error) {
	_, changes, err := d.loadAndMigrate(d.anyKey(), d.readerPages(pages))
	pages = maps.Clone(pages)
	for _, ch := range changes {
		pages[ch.Name] = ch.Data
		if ch.Delete {
			delete(pages, ch.Name)
		}
	}
	return pages, err
}

// convert migrates a state from an earlier schema version with the type's Migrate function. It
// returns the new state and the page changes that store it.
func (d *Type) convert(base protocol.Pages, schemaVersion int) (*state, []protocol.Change, error) {
	var obsolete []string // pages that the new state does not have
	s, err := d.loadInto(reflect.New(d.State), base, &obsolete)
	if err != nil {
		return nil, nil, err
	}
	old := &Migration{From: schemaVersion, d: d, into: s, base: base}
	s.dropUnknownFields() // extra fields of old entries are obsolete, not from a newer version
	if err := d.Migrate(old, s.ptr.Interface()); err != nil {
		return nil, nil, err
	}
	for _, name := range obsolete { // so far, those that the new struct cannot decode
		isRead := func(f field) bool { return f.name == name || strings.HasPrefix(f.name, name+".") }
		if !slices.ContainsFunc(old.read, isRead) {
			return nil, nil, fmt.Errorf("the type of field %s has changed, and Migrate has not read its value; "+
				"pass a struct with that field to PreviousState.Read, even to discard it", name)
		}
	}
	// Handlers go on using this state, and their writes must preserve unknown fields as usual.
	s.keepUnknownFields()
	s.noUnknown = map[string]bool{}
	// What Migrate has read and the new struct lacks is obsolete. Pages that it has not read stay.
	for _, f := range old.read {
		// Otherwise takeChanges would preserve the old struct's fields as unknown ones.
		s.noUnknown[f.name] = true
		for p := range base.Each() {
			storesPage := func(x field) bool { return x.has(p.Name) }
			if storesPage(f) && !slices.ContainsFunc(d.plan, storesPage) {
				obsolete = append(obsolete, p.Name)
			}
		}
	}
	changes, err := s.takeChanges(nil)
	if err != nil {
		return nil, nil, err
	}
	slices.Sort(obsolete)
	for _, name := range slices.Compact(obsolete) {
		isRewritten := slices.ContainsFunc(changes, func(ch protocol.Change) bool { return ch.Name == name })
		// The new state may use the same page name, and a delete would remove its new value.
		if !isRewritten {
			ch := protocol.Change{Name: name, Delete: true}
			changes = append(changes, ch)
			s.recent.add([]protocol.Change{ch})
		}
	}
	return s, append(changes, d.schemaChange()), nil
}

// convertedFields returns the sorted names of the fields that Migrate reads from earlier states.
func (d *Type) convertedFields() (names []string) {
	for _, f := range d.earlierFields() {
		names = append(names, f.name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// earlierFields returns the fields that Migrate reads from earlier states. It learns them by calling Migrate for
// an empty state of each version, and ignores its result.
func (d *Type) earlierFields() (fields []field) {
	for version := range d.SchemaVersion {
		s, _ := d.load(protocol.Pages{}) // there is nothing to decode
		old := &Migration{From: version, d: d, into: s}
		_ = try(func() error { return d.Migrate(old, s.ptr.Interface()) }) // Migrate need not expect an empty state
		fields = append(fields, old.read...)
	}
	return fields
}

// dropUnknownFields makes a write of a Map or List entry drop the stored struct fields that this
// program does not know.
func (s *state) dropUnknownFields() {
	for _, p := range s.containers {
		if p != nil {
			p.merger = nil
		}
	}
}

// keepUnknownFields undoes dropUnknownFields.
func (s *state) keepUnknownFields() {
	for i, p := range s.containers {
		if p != nil {
			p.merger = s.d.plan[i].merger
		}
	}
}

// has reports whether the named page stores the state field f, or a part of it.
func (f *field) has(page string) bool {
	if f.isContainer {
		return strings.HasPrefix(page, f.name+"/") || f.isLog && strings.HasPrefix(page, logs.PagePrefix(f.name))
	}
	return page == f.name
}

// schemaChange returns the change that records the schema version of a state.
func (d *Type) schemaChange() protocol.Change {
	return protocol.Change{Name: schemaPage, Data: []byte(strconv.Itoa(d.SchemaVersion))}
}

// stampSchemaVersion adjusts a message's changes to add or remove the schema version page as
// needed. Above version 0, every state has that page. At version 0, a state has it only while it
// has no field pages, so that a key with a zero state still exists.
func (s *state) stampSchemaVersion(base protocol.Pages, changes []protocol.Change) []protocol.Change {
	if len(changes) == 0 || due.Deletes(changes) { // adding the page could create the key
		return changes
	}
	_, hasPage := base.Get(schemaPage)
	hasField := false
	for _, ch := range changes {
		hasPage = hasPage || ch.Name == schemaPage
		if !hasField && !protocol.IsInternal(ch.Name) {
			_, hasField = s.page(ch.Name) // a later change may have deleted it again
		}
	}
	needsPage := s.d.SchemaVersion > 0 || !hasField && s.isEmpty()
	switch {
	case needsPage && !hasPage:
		return append(changes, s.d.schemaChange())
	case hasPage && !needsPage:
		changes = slices.DeleteFunc(changes, func(ch protocol.Change) bool { return ch.Name == schemaPage })
		if _, stored := base.Get(schemaPage); stored {
			changes = append(changes, protocol.Change{Name: schemaPage, Delete: true})
		}
	}
	return changes
}

// isEmpty reports whether the state has no pages of fields.
func (s *state) isEmpty() bool {
	for p := range s.base.Each() {
		data, changed := s.recent.get(p.Name)
		isRemoved := changed && data == nil
		if !protocol.IsInternal(p.Name) && !isRemoved {
			return false
		}
	}
	for range s.recent.names() { // s.recent holds only pages of fields
		return false
	}
	return true
}

// Read decodes a state from its pages, and migrates it if it has an earlier schema version.
func (d *Type) Read(pages map[string][]byte) (any, error) {
	s, _, err := d.loadAndMigrate(d.anyKey(), d.readerPages(pages))
	if err != nil {
		return nil, err
	}
	return s.ptr.Interface(), nil
}
