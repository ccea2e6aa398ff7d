package host

import (
	"reflect"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/upgrade"
)

// An activation keeps its Go values between calls. Yet each call must see what it would see after a move,
// when the state is decoded from its pages. Three steps ensure that:
//
//  1. A write copies the memory that fields share (unshareFields).
//  2. It sets each changed field to the value that its page decodes to (codec.Page.Settle), and records a
//     fingerprint of it.
//  3. The next call compares the fingerprints. It decodes again the fields that a query or other code has
//     changed (restoreScanned).
//
// Containers need none of this, because they decode an entry on each read.

// maxInlineFields is the number of fields whose fingerprints a write keeps on its stack.
const maxInlineFields = 16

// isScanned reports whether a field needs a fingerprint. It has pointers, so a comparison with a shallow
// copy would miss changes.
func (f *field) isScanned() bool { return !f.isContainer && !f.isComparable }

// isCache reports whether a field is not stored, and may point into the others.
func isCache(f reflect.StructField) bool {
	isOfContainer := f.Type == reflect.TypeFor[*Pages]() || f.Anonymous && hasContainer(f.Type)
	isUnstored := f.Tag.Get("page") == "-" || !f.IsExported() && !isOfContainer
	return isUnstored && !codec.IsComparable(f.Type)
}

func (s *state) settleOptions() codec.SettleOptions {
	return codec.SettleOptions{OmitsAnnotations: s.omitsAnnotations, HasCache: s.d.hasCache}
}

func (s *state) value(f *field) reflect.Value { return s.ptr.Elem().FieldByIndex(f.index) }

// isStored reports whether field i had the given fingerprint when its page was last written or read.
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

// activate prepares a state that was just loaded for its first call. changes are those of Migrate.
func (s *state) activate(cluster int, changes []protocol.Change) error {
	s.omitsAnnotations = cluster < upgrade.Annotations
	for i := range s.d.plan {
		// Migrate has written annotations in any case, because readers run it without a cluster version.
		if s.omitsAnnotations {
			if err := s.removeAnnotations(i, changes); err != nil {
				return err
			}
		}
		if f := &s.d.plan[i]; f.isScanned() {
			s.setFingerprint(i, f.page.Fingerprint(s.value(f), nil))
		}
	}
	s.last.Set(s.ptr.Elem())
	return nil
}

// removeAnnotations removes the annotations from the changes of field i, and decodes the field again.
func (s *state) removeAnnotations(i int, changes []protocol.Change) error {
	f := &s.d.plan[i]
	for k, ch := range changes {
		if !f.has(ch.Name) {
			continue
		}
		data := s.withoutAnnotation(i, ch.Name, ch.Data)
		if len(data) == len(ch.Data) {
			continue
		}
		changes[k].Data = data
		s.recent.add(changes[k : k+1])
		if f.isContainer {
			continue
		}
		if err := s.decodeField(*f); err != nil {
			return err
		}
	}
	return nil
}

// withoutAnnotation returns the named page of field i as cluster version 1 stores it.
func (s *state) withoutAnnotation(i int, name string, data []byte) []byte {
	f := &s.d.plan[i]
	isHeader := f.isContainer && name == s.containers[i].prefix && layoutOf(s.container(i)) == listLayout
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
		// A reload is expensive with a cache, so check first whether the stored content has changed.
		page, hasPage := s.page(f.name)
		isUnchanged := s.d.hasCache && hasPage && f.page.Stores(page, s.value(f))
		if !isUnchanged {
			if err := s.decodeField(*f); err != nil {
				return false, err
			}
			isCacheStale = s.d.hasCache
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
			f.page.Unshare(s.value(f), aliases, s.settleOptions())
			out[i] = f.page.Fingerprint(s.value(f), nil)
		}
	}
	return out
}
