package messages

// MaxFields is the maximum length of Fingerprint.Fields.
const MaxFields = 1024

// Fingerprint describes the message of a call with an idempotency key, so that a repeat is
// recognized although another version of the program has encoded it. The caller computes it,
// because the member that records the call may run a third version, or lack the actor type.
// The zero value matches nothing.
type Fingerprint struct {
	JSON   uint64  // hash of the JSON text that the message was decoded from; 0: there was none
	Type   uint64  // hash of the declarations of the message's fields; 0: they are not known
	Fields []Field // nested ones too
	// IsRepeatOnly reports that the caller's program cannot decode the JSON text. Another version
	// may have run it, so the call gets that outcome. Otherwise it fails with protocol.AppBadBody.
	IsRepeatOnly bool
}

// Field describes one field of a message.
type Field struct {
	Path  uint64 // hash of its name, and of the names of the fields that contain it
	Value uint64 // hash of its value, without the fields that it contains
	Shape uint64 // like Path, but of their reflect.Kinds, so that a rename keeps it
	IsSet bool   // the value is not zero; false for a struct and for the message itself
}

func (f *Fingerprint) code(c *coder) {
	number(c, &f.JSON)
	number(c, &f.Type)
	repeated(c, &f.Fields, MaxFields)
	c.flag(&f.IsRepeatOnly)
}

func (f *Field) code(c *coder) {
	fixed(c, &f.Path)
	fixed(c, &f.Value)
	fixed(c, &f.Shape)
	c.flag(&f.IsSet)
}

// Matches reports whether two messages are the same request, although their encodings differ. They
// must agree in each field that both programs have, and in each that may have been renamed.
func (f *Fingerprint) Matches(other *Fingerprint) bool {
	areJSON := f.JSON != 0 && other.JSON != 0
	switch {
	case areJSON && f.JSON == other.JSON:
		return true
	case f.Type == 0 || other.Type == 0:
		return false
	case f.Type == other.Type: // with one type, other bytes are another message
		return false
	}
	ours, theirs := f.compare(other), other.compare(f)
	switch {
	case ours.hasConflict:
		return false
	case areJSON: // a text does not depend on the program, so no version explains an extra field
		return len(ours.extra)+len(theirs.extra) == 0
	case len(ours.extra) == 0 || len(theirs.extra) == 0: // fields were only added or only removed
		return true
	}
	// Each message sets a field that the other lacks. Two such fields of one shape may be a renamed
	// one. Refusing a repeat is then safer than giving a new request the outcome of an old one.
	hasCommonValue := ours.hasCommonValue
	for shape, values := range ours.extra {
		renamed := theirs.extra[shape]
		if !containsAll(values, renamed) && !containsAll(renamed, values) {
			return false
		}
		hasCommonValue = hasCommonValue || len(renamed) > 0
	}
	return hasCommonValue
}

// comparison tells how the fields of one message relate to those of another.
type comparison struct {
	hasConflict    bool                // a field has different values in the two
	hasCommonValue bool                // a field is set to the same value in both
	extra          map[uint64][]uint64 // by Shape: the values of the set fields that the other lacks
}

func (f *Fingerprint) compare(other *Fingerprint) comparison {
	values := map[uint64]uint64{}
	for _, field := range other.Fields {
		values[field.Path] = field.Value
	}
	c := comparison{extra: map[uint64][]uint64{}}
	for _, field := range f.Fields {
		switch value, isShared := values[field.Path]; {
		case isShared && value != field.Value:
			c.hasConflict = true
		case isShared && field.IsSet:
			c.hasCommonValue = true
		case field.IsSet:
			c.extra[field.Shape] = append(c.extra[field.Shape], field.Value)
		}
	}
	return c
}

// containsAll reports whether all has each value at least as often as some does.
func containsAll(all, some []uint64) bool {
	count := map[uint64]int{}
	for _, value := range all {
		count[value]++
	}
	for _, value := range some {
		if count[value] == 0 {
			return false
		}
		count[value]--
	}
	return true
}
