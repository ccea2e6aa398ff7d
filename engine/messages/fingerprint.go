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
	// may have run it, so the call gets that outcome. Otherwise it fails with core.AppBadBody.
	IsRepeatOnly bool
}

// Field describes one field of a message.
type Field struct {
	Path  uint64 // hash of its name, and of the names of the fields that contain it
	Value uint64 // hash of its value, without the fields that it contains
	IsSet bool   // the value is not zero
}

func (f *Fingerprint) code(c *coder) {
	number(c, &f.JSON)
	number(c, &f.Type)
	list(c, &f.Fields)
	c.flag(&f.IsRepeatOnly)
}

func (f *Field) code(c *coder) {
	fixed(c, &f.Path)
	fixed(c, &f.Value)
	c.flag(&f.IsSet)
}

// Matches reports whether two messages are the same request, although their encodings differ. They
// are if they agree in each field that both programs have. A Go caller cannot send a field that
// its program lacks, so such a field does not count. It counts between two JSON texts, which do
// not depend on the program.
func (f *Fingerprint) Matches(other *Fingerprint) bool {
	areJSON := f.JSON != 0 && other.JSON != 0
	switch {
	case areJSON && f.JSON == other.JSON:
		return true
	case f.Type == 0 || other.Type == 0:
		return false
	case f.Type == other.Type: // the encodings decide, because a codec may see more than the fields
		return false
	}
	unpaired := map[uint64]Field{}
	for _, field := range f.Fields {
		unpaired[field.Path] = field
	}
	for _, field := range other.Fields {
		switch own, isShared := unpaired[field.Path]; {
		case !isShared:
			unpaired[field.Path] = field
		case own.Value != field.Value:
			return false
		default:
			delete(unpaired, field.Path)
		}
	}
	for _, field := range unpaired {
		if areJSON && field.IsSet {
			return false
		}
	}
	return true
}
