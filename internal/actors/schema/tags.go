package schema

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/rangetable"
)

// The characters that two versions of Go know. What is stored depends on these, and not on the toolchain's tables.
var UnicodeOfGo126, UnicodeOfGo127 = rangetable.Assigned("15.0.0"), rangetable.Assigned("17.0.0")

// An Encoder has rules for the tags of fields. Its value is the key of its tags.
type Encoder string

// The encoders whose rules are known.
const (
	JSONEncoder Encoder = "json"
	CBOREncoder Encoder = "cbor"
)

// Tag is the tag of a field for one Encoder. No other code parses these tags.
type Tag struct {
	Name      string // "" if it sets none
	IsIgnored bool   // it is "-"
	// FormerName is the Go name of the field if the JSON of Go 1.26 has that in place of Name.
	FormerName string
	options    string
}

// TagOf returns the tag that e uses for f. CBOR falls back to the json tag only if there is no cbor tag, so one
// without a name takes precedence too.
func (e Encoder) TagOf(f reflect.StructField) Tag {
	text := f.Tag.Get(string(e))
	if text == "" {
		text = f.Tag.Get(string(JSONEncoder))
	}
	name, options, _ := strings.Cut(text, ",")
	t := Tag{Name: name, IsIgnored: text == "-", options: options}
	if name != f.Name && strings.ContainsFunc(name, isInvalidInGo126) {
		t.FormerName = f.Name
	}
	return t
}

const quotes = "\\'\"`" // Go 1.27 may cut a name off at one of them

// isInvalidInGo126 reports whether Go 1.26 ignores a name with r. Beyond ASCII, it takes only the letters and digits
// of Unicode 15.
func isInvalidInGo126(r rune) bool {
	isKnown := unicode.In(r, unicode.Letter, unicode.Digit) && unicode.Is(UnicodeOfGo126, r)
	return !isKnown && (r < ' ' || r > '~' || strings.ContainsRune(quotes, r))
}

// Has reports whether t has an option.
func (t Tag) Has(option string) bool { return slices.Contains(strings.Split(t.options, ","), option) }

// IsOmissible reports whether an empty or zero value is left out.
func (t Tag) IsOmissible() bool { return t.Has("omitempty") || t.Has("omitzero") }

// knownOptions mean the same to all versions of the encoders. Any other option may have or get a meaning that
// StructOf does not know, as embed did in Go 1.27.
var knownOptions = []string{"", "omitempty", "omitzero", "string", "keyasint", "toarray"}

// TagProblem returns why the meaning of a field's tags depends on the version of Go, or "".
func TagProblem(f reflect.StructField) string {
	if !f.IsExported() && !f.Anonymous {
		return ""
	}
	if name := JSONEncoder.TagOf(f).Name; strings.ContainsAny(name, quotes) {
		return fmt.Sprintf("has a quote or a backslash in its JSON name %q, which Go 1.26 replaces by %q, and Go 1.27 "+
			"may cut off there; give it the name that your stored data has", name, f.Name)
	}
	for _, tag := range []Tag{JSONEncoder.TagOf(f), CBOREncoder.TagOf(f)} {
		for option := range strings.SplitSeq(tag.options, ",") {
			// Many libraries write inline where Go's embedding has that effect anyway.
			isRedundant := option == "inline" && f.Anonymous && tag.Name == ""
			switch {
			case option == "embed":
				return `has the tag option "embed", which is not supported; embed the type of the field instead`
			case !slices.Contains(knownOptions, option) && !isRedundant:
				return fmt.Sprintf("has the tag option %q, which is not supported; remove it, or use one of %q", option, knownOptions[1:])
			}
		}
	}
	return ""
}
