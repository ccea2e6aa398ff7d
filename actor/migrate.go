package actor

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// schemaPage is the name of the page that holds a state's schema version.
const schemaPage = kinds.SchemaPage

// convertMethod is an internal method without a body. It loads the state, which migrates it. If
// the key was activated only for this message, the activation then ends.
const convertMethod = "@convert"

// PreviousState is a state that was stored in an earlier schema version.
type PreviousState struct {
	SchemaVersion int // the Options.SchemaVersion of the binary that stored it

	d    *def
	into *state // the new state
	kept core.Pages
	read []field // fields of the structs that Read was called with
}

// Read decodes the old state into state, a pointer to a struct with fields of the old schema
// version. The migration then deletes the pages of those fields that the new state no longer has.
// It also deletes the old pages of a field that has become another kind of container, or a Map
// with another kind of key.
func (o *PreviousState) Read(state any) error {
	v := reflect.ValueOf(state)
	if v.Kind() != reflect.Pointer || v.IsNil() {
		return fmt.Errorf("%T is not a pointer to a struct", state)
	}
	d := &def{name: o.d.name, codec: o.d.codec, newState: func() reflect.Value { return v }}
	var err error
	if d.plan, err = d.planOf(v.Elem().Type()); err != nil {
		return err
	}
	o.read = append(o.read, d.plan...)
	was, err := d.load(o.kept)
	if err == nil {
		o.into.dropForeign(was)
	}
	return err
}

// dropForeign removes the old pages of each container whose layout differs from that of the same
// field in was. Pages that Migrate has already written stay.
func (s *state) dropForeign(was *state) {
	for i, f := range s.d.plan {
		j := slices.IndexFunc(was.d.plan, func(x field) bool { return x.box && x.name == f.name })
		if !f.box || j < 0 || s.box(i).layout() == was.box(j).layout() {
			continue
		}
		p := s.boxes[i]
		for _, name := range s.names(p.prefix) {
			if _, written := p.dirty[name]; !written {
				p.put(strings.TrimPrefix(name, p.prefix), nil)
			}
		}
		p.head = head{}
	}
}

// IsNewer reports whether a state, given as its pages by name, has a later schema version than t.
func IsNewer(t Registered, pages map[string][]byte) bool {
	schemaVersion, _ := strconv.Atoi(string(pages[schemaPage]))
	return schemaVersion > t.definition().schemaVersion
}

// IsOld reports whether a state exists and has an earlier schema version than t. pages yields the
// name and content of each of its pages.
func IsOld(t Registered, pages iter.Seq2[string, []byte]) bool {
	schemaVersion, exists := 0, false
	for name, data := range pages {
		if name == schemaPage {
			schemaVersion, _ = strconv.Atoi(string(data))
		}
		if exists = exists || !core.IsAuxiliaryPage(name); schemaVersion >= t.definition().schemaVersion {
			return false
		}
	}
	return exists
}

// SchemaVersions returns a pseudo method name for each schema version of t above 0. A member
// publishes them in the Raft log along with the type's methods, to show which versions it
// supports. They cannot collide with the names of real methods.
func SchemaVersions(t Registered) (out []string) {
	for n := range t.definition().schemaVersion {
		out = append(out, fmt.Sprint(schemaPage, n+1))
	}
	return out
}

// loadAndMigrate is like load, but first migrates a state of an earlier schema version. It returns
// the page changes of the migration, or nil if none was needed. A later schema version is an
// error.
func (d *def) loadAndMigrate(k core.Key, kept core.Pages) (*state, []core.Change, error) {
	have := kinds.SchemaVersion(kept)
	switch {
	case have > d.schemaVersion:
		return nil, nil, &Error{CodeNewer, fmt.Sprintf("%s is stored in schema version %d, and this member's program knows only schema version %d: start the member with the later program, or stop it", k, have, d.schemaVersion)}
	case have == d.schemaVersion || !kept.HasState():
		s, err := d.load(kept)
		return s, nil, err
	}
	s, changes, err := d.convert(kept, have)
	if err != nil {
		return nil, nil, fmt.Errorf("convert %s from schema version %d to %d: %w", k, have, d.schemaVersion, err)
	}
	return s, changes, nil
}

// anyKey returns a placeholder key for error messages, for use where the key's name is not known.
func (d *def) anyKey() core.Key { return core.Key{Type: d.name, Name: "*"} }

// present returns a copy of pages, migrated to the current schema version.
func (d *def) present(pages map[string][]byte) (map[string][]byte, error) {
	_, changes, err := d.loadAndMigrate(d.anyKey(), pagesFrom(pages))
	pages = maps.Clone(pages)
	for _, ch := range changes {
		if pages[ch.Name] = ch.Data; ch.Delete {
			delete(pages, ch.Name)
		}
	}
	return pages, err
}

// convert builds a state from pages of an earlier schema version.
func (d *def) convert(kept core.Pages, schemaVersion int) (*state, []core.Change, error) {
	var gone []string // pages that the new state does not have
	s, err := d.loadBut(kept, &gone)
	if err != nil {
		return nil, nil, err
	}
	old := &PreviousState{SchemaVersion: schemaVersion, d: d, into: s, kept: kept}
	s.keepUnknown(false) // extra fields of old entries are obsolete, not from a newer version
	if err := d.migrate(old, s.ptr.Interface()); err != nil {
		return nil, nil, err
	}
	s.keepUnknown(true)
	s.known = map[string]bool{}
	for _, f := range old.read {
		s.known[f.name] = true // fields missing from the new struct were migrated, so do not preserve them
		for p := range kept.Each() {
			if f.has(p.Name) && !slices.ContainsFunc(d.plan, func(x field) bool { return x.has(p.Name) }) {
				gone = append(gone, p.Name)
			}
		}
	}
	changes, err := s.take(nil)
	if err != nil {
		return nil, nil, err
	}
	slices.Sort(gone)
	for _, name := range slices.Compact(gone) {
		if !slices.ContainsFunc(changes, func(ch core.Change) bool { return ch.Name == name }) {
			ch := core.Change{Name: name, Delete: true}
			changes = append(changes, ch)
			s.recent.add([]core.Change{ch})
		}
	}
	return s, append(changes, d.schemaChange()), nil
}

// keepUnknown sets whether an entry of a container keeps its unknown fields when it is replaced.
func (s *state) keepUnknown(keep bool) {
	for i, p := range s.boxes {
		switch {
		case p == nil:
		case keep:
			p.merger = s.d.plan[i].merger
		default:
			p.merger = nil
		}
	}
}

// has reports whether a page belongs to a field.
func (f *field) has(page string) bool {
	if f.box {
		return strings.HasPrefix(page, f.name+"/")
	}
	return page == f.name
}

// schemaChange returns the change that records the schema version of a state.
func (d *def) schemaChange() core.Change {
	return core.Change{Name: schemaPage, Data: []byte(strconv.Itoa(d.schemaVersion))}
}

// stampSchemaVersion adjusts a message's changes to add or remove the schema version page as
// needed. Above version 0, every state has that page. At version 0, a state has it only while it
// has no field pages, so that a key with a zero state still exists.
func (s *state) stampSchemaVersion(kept core.Pages, changes []core.Change) []core.Change {
	if len(changes) == 0 || deletes(changes) {
		return changes
	}
	_, has := kept.Get(schemaPage)
	hasField := false
	for _, ch := range changes {
		has = has || ch.Name == schemaPage
		if !hasField && !strings.HasPrefix(ch.Name, "@") {
			_, hasField = s.page(ch.Name) // a later change may have deleted it again
		}
	}
	switch needs := s.d.schemaVersion > 0 || !hasField && s.empty(); {
	case needs && !has:
		return append(changes, s.d.schemaChange())
	case has && !needs:
		changes = slices.DeleteFunc(changes, func(ch core.Change) bool { return ch.Name == schemaPage })
		if _, stored := kept.Get(schemaPage); stored {
			changes = append(changes, core.Change{Name: schemaPage, Delete: true})
		}
	}
	return changes
}

// empty reports whether the state has no pages of fields.
func (s *state) empty() bool {
	for p := range s.kept.Each() {
		if data, changed := s.recent.get(p.Name); !strings.HasPrefix(p.Name, "@") && (!changed || data != nil) {
			return false
		}
	}
	for range s.recent.names() { // s.recent holds only pages of fields
		return false
	}
	return true
}

// Convert migrates the state of a key to the current schema version, unless it already has it.
func Convert(ctx context.Context, a Asker, t Registered, key string) error {
	_, err := a.AskActor(ctx, Call{Type: NameOf(t), Key: key, Method: convertMethod, Shown: "convert", made: true})
	return err
}
