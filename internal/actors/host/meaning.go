package host

import (
	"bytes"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
)

// Migrate may change the meaning of a field and keep its name and type, as from euros to cents. That shows
// only in the values that it returns. This file finds the fields whose values a conversion has changed.

// maxSampledVersions is the number of earlier schema versions for which Migrate is tried on a sample state.
const maxSampledVersions = 16

// trySample tries Migrate on a state whose fields are all set. The stored states may not show what it changes,
// because there may be none, or only zeros.
func (d *Type) trySample(from int) stateTrial {
	return d.tryState(d.anyKey(), d.samplePages(from, d.plan, "Sample"), nil)
}

// samplePages returns a state of a schema version in which the given fields are set. Its strings are text.
func (d *Type) samplePages(version int, fields []field, text string) protocol.Pages {
	pages := map[string][]byte{schemaPage: []byte(strconv.Itoa(version))}
	for _, f := range fields {
		if f.isContainer {
			continue
		}
		v := reflect.New(f.typ)
		d.fillSample(v.Elem(), text, maxShapeDepth)
		_ = try(func() error { // a field that cannot be encoded stays zero
			b, err := f.page.Encode(v.Interface())
			if err == nil {
				pages[f.name] = b
			}
			return err
		})
	}
	return protocol.PagesFrom(pages)
}

// fillSample sets v, and what it contains up to some depth, to values that most computations change.
func (d *Type) fillSample(v reflect.Value, text string, depth int) {
	const sampleNumber = 7
	switch t := v.Type(); {
	case depth == 0 || !v.CanSet():
	case t == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Date(2001, 2, 3, 4, 5, 6, 0, time.UTC)))
	case codec.HasOwnEncoding(codec.Base(d.Codec), t): // it may not accept all values of its fields
	case v.CanInt():
		v.SetInt(sampleNumber)
	case v.CanUint():
		v.SetUint(sampleNumber)
	case v.CanFloat():
		v.SetFloat(sampleNumber)
	case t.Kind() == reflect.Bool:
		v.SetBool(true)
	case t.Kind() == reflect.String:
		v.SetString(text)
	case t.Kind() == reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		d.fillSample(v.Elem(), text, depth-1)
	case t.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(t, 1, 1))
		d.fillSample(v.Index(0), text, depth-1)
	case t.Kind() == reflect.Map:
		key, value := reflect.New(t.Key()).Elem(), reflect.New(t.Elem()).Elem()
		d.fillSample(key, text, depth-1)
		d.fillSample(value, text, depth-1)
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(key, value)
	case t.Kind() == reflect.Struct:
		for i := range v.NumField() {
			d.fillSample(v.Field(i), text, depth-1)
		}
	}
}

// changedFields returns the paths of the fields whose values differ after the changes to base.
func (d *Type) changedFields(base protocol.Pages, changes []protocol.Change) map[string]bool {
	changed := map[string]bool{}
	diff := fieldDiff{d: d, changed: changed}
	for _, ch := range changes {
		i := slices.IndexFunc(d.plan, func(f field) bool { return f.has(ch.Name) })
		if i < 0 { // a reader sees that the field is gone
			continue
		}
		f := d.plan[i]
		before, wasStored := base.Data(ch.Name)
		isSameEntry := f.elem != nil && wasStored && !ch.Delete
		switch {
		case changed[f.name]: // a reader of any part has this field too
		case !f.isContainer:
			diff.comparePages(f.name, f, before, ch.Data)
		case isSameEntry:
			diff.comparePages(f.name+"[]", f, before, ch.Data)
		default:
			changed[f.name] = true
		}
	}
	return changed
}

// fieldDiff finds the innermost registered fields in which two values differ. So a nested struct may gain a
// field in Migrate, and former programs still read its other fields.
type fieldDiff struct {
	d       *Type
	kinds   map[string]string // by path; see membership.Field
	changed map[string]bool
}

// comparePages compares two pages of the field f. nil stands for a zero value.
func (x *fieldDiff) comparePages(path string, f field, before, after []byte) {
	a, errBefore := x.normalize(f, before)
	b, errAfter := x.normalize(f, after)
	if errBefore == nil && errAfter == nil && bytes.Equal(a, b) {
		return
	}
	var valueBefore, valueAfter any
	isGeneric := errBefore == nil && errAfter == nil && codec.Base(x.d.Codec) != nil &&
		x.d.Codec.Unmarshal(a, &valueBefore) == nil && x.d.Codec.Unmarshal(b, &valueAfter) == nil
	if !isGeneric {
		x.changed[path] = true
		return
	}
	if x.kinds == nil {
		x.kinds = map[string]string{}
		for _, f := range x.d.stateFields() {
			x.kinds[f.Path] = f.Kind
		}
	}
	x.compare(path, valueBefore, valueAfter)
}

// normalize encodes a value again as this program would, with its fields only.
func (x *fieldDiff) normalize(f field, page []byte) ([]byte, error) {
	t := f.elem
	if !f.isContainer {
		t = f.typ
	}
	v := reflect.New(t).Interface()
	if page != nil {
		if err := f.page.Decode(page, v); err != nil {
			return nil, err
		}
	}
	return x.d.Codec.Marshal(v)
}

// compare compares two values that were decoded without their types.
func (x *fieldDiff) compare(path string, before, after any) {
	if reflect.DeepEqual(before, after) {
		return
	}
	a, b := partsOf(before), partsOf(after)
	isStruct := x.kinds[path] == membership.KindStruct
	// A struct may omit its zero fields. Anything else has changed as a whole if it has other parts.
	hasSameParts := isStruct || maps.EqualFunc(a, b, func(_, _ any) bool { return true })
	if a == nil || b == nil || !hasSameParts {
		x.changed[path] = true
		return
	}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(a)), slices.Collect(maps.Keys(b))) {
		inner := path + "[]"
		if isStruct {
			inner = path + "." + name
		}
		if _, isRegistered := x.kinds[inner]; isRegistered {
			x.compare(inner, a[name], b[name])
		} else if !reflect.DeepEqual(a[name], b[name]) {
			x.changed[path] = true
		}
		delete(a, name) // it may be named twice
		delete(b, name)
	}
}

// partsOf returns the elements of a map or a list by their keys or positions, and nil for other values.
func partsOf(value any) map[string]any {
	v := reflect.ValueOf(value)
	if v.Kind() != reflect.Map && v.Kind() != reflect.Slice {
		return nil
	}
	parts := map[string]any{}
	for key, part := range v.Seq2() {
		parts[fmt.Sprint(key)] = part.Interface()
	}
	return parts
}
