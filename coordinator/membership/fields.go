package membership

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Field is one value in a state, a message or an answer, at any depth.
type Field struct {
	Of   string // one of the identifiers below
	Path string // of encoded names, such as "Items[].Price"; "" for the whole value
	Kind string // one of the identifiers below, or a reflect.Kind; no kind can be decoded as another
}

// These identifiers are part of the format of the Raft log, and members of all versions compare
// them. Their spelling never changes. To reword an error, change String or the error itself.
const (
	OfState   = "the state"       // a schema version lets only these fields change
	OfCodec   = "the codec"       // its Kind is the name of the codec
	OfMessage = "the message of " // followed by the name of the method
	OfAnswer  = "the answer of "  // likewise
	OfEntries = "the entries of " // followed by the name of a log
	OfSource  = "the source"      // of a topic; its Kind is the actor type of a change feed, or KindNoSource

	KindNoSource  = "no type"
	KindStruct    = "struct"
	KindList      = "list"
	KindMap       = "map by " // followed by the kind of its keys
	KindBytes     = "bytes"
	KindTime      = "time"
	KindOpaque    = "custom encoding"
	KindContainer = "container (%s)"          // with the layout of its pages
	KindGroup     = "struct with a container" // each of its fields has its own pages
)

// CompareFields orders fields by their place, and ignores their kind.
func CompareFields(a, b Field) int {
	return cmp.Or(cmp.Compare(a.Of, b.Of), cmp.Compare(a.Path, b.Path))
}

func (f Field) isOfState() bool { return f.Of == OfState }

// String returns the place of the field.
func (f Field) String() string {
	if f.Path == "" {
		return f.Of
	}
	return "field " + f.Path + " of " + f.Of
}

// MaxFields is the maximum number of fields in all types of a program. A placement has them once for each
// program and once in its Shapes, and must fit into a request between members.
const MaxFields = 10_000

// Fields is a list that is sorted by CompareFields. Its texts have no control characters.
//
// It is encoded as lines, which takes a third of the space of a list of structs. A line with a tab has a
// Path and a Kind. Any other line has the Of of those that follow.
type Fields []Field

// MarshalText encodes the list.
func (all Fields) MarshalText() (text []byte, _ error) {
	for i, f := range all {
		if i == 0 || f.Of != all[i-1].Of {
			text = fmt.Appendln(text, f.Of)
		}
		text = fmt.Appendf(text, "%s\t%s\n", f.Path, f.Kind)
	}
	return text, nil
}

// UnmarshalText decodes the result of MarshalText.
func (all *Fields) UnmarshalText(text []byte) error {
	*all = nil
	of := ""
	for line := range strings.Lines(string(text)) {
		path, kind, isField := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		if isField {
			*all = append(*all, Field{of, path, kind})
		} else {
			of = path
		}
	}
	return nil
}

// MarshalBinary is MarshalText, for MessagePack.
func (all Fields) MarshalBinary() ([]byte, error) { return all.MarshalText() }

// UnmarshalBinary is UnmarshalText, for MessagePack.
func (all *Fields) UnmarshalBinary(b []byte) error { return all.UnmarshalText(b) }

// SourceOf returns the Kind of a type's field OfSource, also if no member has the type any more. It returns "" if
// no program has registered one: the type is not a topic, or was removed before members registered that field.
func (p *Placement) SourceOf(typ string) string {
	fields := p.storedFields(typ)
	if i, found := slices.BinarySearchFunc(fields, Field{Of: OfSource}, CompareFields); found {
		return fields[i].Kind
	}
	return ""
}

// HasLaterStateFields reports whether a program that came to the cluster after that of a member has more fields
// in the state of a type. If an earlier program has more, they are being removed.
func (p *Placement) HasLaterStateFields(member, typ string) bool {
	if len(p.TypeSets) < 2 {
		return false
	}
	m, _ := p.Member(member)
	own, _ := p.definition(m, typ)
	isAdded := func(f Field) bool { return f.isOfState() && !slices.Contains(own.Fields, f) }
	for _, set := range slices.Backward(p.TypeSets) {
		if set.ID == m.Types {
			break
		}
		if t, _ := findType(set.Types, typ); slices.ContainsFunc(t.Fields, isAdded) {
			return true
		}
	}
	return false
}
