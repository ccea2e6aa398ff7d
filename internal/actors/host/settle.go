package host

import (
	"reflect"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/upgrade"
)

// Each call must see the state that it would see after a move, although the activation keeps its Go values.
// So a write leaves each field as its page will be decoded (codec.Page.Settle), and sharing no memory with
// another (unshareFields). The next call checks by their fingerprints that the fields are still so, and decodes
// only those that a query or other code has changed. Containers need none of this: they decode on each read.

// maxInlineFields is the number of fields whose fingerprints a write keeps on its stack.
const maxInlineFields = 16

// isScanned reports whether only a fingerprint detects the changes of a field. A shallow copy of it would
// change too.
func (f *field) isScanned() bool { return !f.isContainer && !f.isComparable }

// hasCache reports whether the state has a field that is not stored, and that may point into the others.
func (d *Type) hasCache() bool {
	isInPage := func(f field) bool { return !f.isContainer && f.page.HasCache() }
	return slices.ContainsFunc(d.plan, isInPage) || hasUnstoredReference(d.State)
}

// hasUnstoredReference is hasCache for the fields of a state, or of a nested struct that holds containers.
func hasUnstoredReference(t reflect.Type) bool {
	for f := range t.Fields() {
		isGroup := f.Type.Kind() == reflect.Struct && hasContainer(f.Type) && !isOnlyContainer(f.Type)
		isUnstored := f.Tag.Get("page") == "-" || !f.IsExported()
		if isUnstored && !codec.IsComparable(f.Type) || isGroup && hasUnstoredReference(f.Type) {
			return true
		}
	}
	return false
}

func (s *state) settleOptions(f *field) codec.SettleOptions {
	return codec.SettleOptions{OmitsAnnotations: s.omitsAnnotations, HasCache: f.hasCache}
}

func (s *state) value(f *field) reflect.Value { return s.ptr.Elem().FieldByIndex(f.index) }

// isStored reports whether the page of field i describes the value with the given fingerprint.
func (s *state) isStored(i int, fingerprint codec.Fingerprint) bool {
	return s.fingerprints != nil && s.fingerprints[i].Matches(fingerprint)
}

func (s *state) setFingerprint(i int, fingerprint codec.Fingerprint) {
	if s.fingerprints == nil {
		if fingerprint == 0 {
			return
		}
		s.fingerprints = make([]codec.Fingerprint, len(s.d.plan))
	}
	s.fingerprints[i] = fingerprint
}

// activate prepares a state that was just loaded for its first call. changes are those of Migrate, which
// readers run too, and so without knowing the cluster version. It removes what that version does not allow.
func (s *state) activate(cluster int, changes []protocol.Change) error {
	s.omitsAnnotations = cluster < upgrade.Annotations
	for i := range s.d.plan {
		f := &s.d.plan[i]
		for k := 0; s.omitsAnnotations && k < len(changes); k++ {
			ch := &changes[k]
			if !f.has(ch.Name) {
				continue
			}
			data := s.withoutAnnotation(i, ch.Name, ch.Data)
			if len(data) == len(ch.Data) {
				continue
			}
			ch.Data = data
			s.recent.add(changes[k : k+1])
			if !f.isContainer {
				if err := s.decodeField(*f); err != nil {
					return err
				}
			}
		}
		if f.isScanned() {
			s.setFingerprint(i, f.page.Fingerprint(s.value(f), nil))
		}
	}
	s.last.Set(s.ptr.Elem())
	return nil
}

// withoutAnnotation returns the named page of field i as cluster version 1 stores it.
func (s *state) withoutAnnotation(i int, name string, data []byte) []byte {
	f := &s.d.plan[i]
	isHeader := f.isContainer && name == s.containers[i].prefix && s.container(i).layout() == listLayout
	if f.page == nil || isHeader { // no codec has written it
		return data
	}
	return f.page.WithoutAnnotation(data)
}

// resume prepares the loaded state for a call. It discards a state that must be loaded again.
func (i *instance) resume(e *protocol.Execute) error {
	var isCacheStale bool
	err := i.protected("load", func() (err error) {
		isCacheStale, err = i.st.resume(e.Cluster)
		return err
	})
	// Writes through a stale cache would be lost, and only the application can build it again.
	if err != nil || isCacheStale {
		i.Discard()
	}
	return err
}

func (s *state) resume(cluster int) (isCacheStale bool, _ error) {
	s.omitsAnnotations = cluster < upgrade.Annotations
	return s.restoreScanned()
}

// restoreScanned decodes the scanned fields that have changed since their pages were written or read. It
// reports whether a field that is not stored may still point into their old values.
func (s *state) restoreScanned() (isCacheStale bool, _ error) {
	for i := range s.d.plan {
		f := &s.d.plan[i]
		if !f.isScanned() || s.isStored(i, f.page.Fingerprint(s.value(f), nil)) {
			continue
		}
		if page, ok := s.page(f.name); !f.hasCache || !ok || !f.page.Stores(page, s.value(f)) {
			if err := s.decodeField(*f); err != nil {
				return false, err
			}
			isCacheStale = f.hasCache
		}
		s.setFingerprint(i, f.page.Fingerprint(s.value(f), nil))
	}
	return isCacheStale, nil
}

// unshareFields gives each pointer, slice and map in the state memory of its own. It appends the
// fingerprints of all fields to out, which must be empty. They are zero for those that are not scanned.
func (s *state) unshareFields(out []codec.Fingerprint) []codec.Fingerprint {
	out = slices.Grow(out, len(s.d.plan))[:len(s.d.plan)]
	var aliases *codec.Aliases
	hasChanged := false
	for i := range s.d.plan {
		if f := &s.d.plan[i]; f.isScanned() {
			if aliases == nil {
				aliases = codec.NewAliases(s.ptr)
			}
			out[i] = f.page.Fingerprint(s.value(f), aliases)
			hasChanged = hasChanged || !s.isStored(i, out[i])
		}
	}
	if aliases == nil {
		return out
	}
	defer aliases.Free()
	if !hasChanged || !aliases.Found() {
		return out
	}
	for i := range s.d.plan {
		if f := &s.d.plan[i]; out[i] != 0 { // otherwise it contains itself, or cannot be encoded
			f.page.Unshare(s.value(f), aliases, s.settleOptions(f))
			out[i] = f.page.Fingerprint(s.value(f), nil)
		}
	}
	return out
}
