package host

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/rpc"
)

// keyPatterns holds the patterns that find keys in the texts of errors and panics, so that log output
// can show hashes instead. Key names may be personal data. The errors themselves must name keys
// for their callers, and handlers often return the error of a call that they made.
type keyPatterns struct {
	called *regexp.Regexp // matches "TYPE/NAME: CLASS" in errors of calls; NAME may contain spaces
	any    *regexp.Regexp // matches "TYPE/NAME" anywhere; NAME ends at a space or delimiter
}

// minRedactedBytes is the minimum length at which a key's name is redacted wherever it occurs. A shorter
// name would match unrelated words and numbers, so it is redacted only as "TYPE/NAME".
const minRedactedBytes = 4

func (h *Host) typeNames() []string {
	return append(slices.Collect(maps.Keys(h.types)), slices.Collect(maps.Keys(builtin))...)
}

func newKeyPatterns(types []string) keyPatterns {
	for i, t := range types {
		types[i] = regexp.QuoteMeta(t)
	}
	of := `(?s)\b(` + strings.Join(types, "|") + `)/`
	var classes []string
	for _, c := range rpc.Classes() {
		classes = append(classes, c.Error())
	}
	called := of + `((?:[^:]|:[^ ])+?): (?:` + strings.Join(classes, "|") + `)`
	return keyPatterns{regexp.MustCompile(called), regexp.MustCompile(of + `([^\s,;:)\]]+)`)}
}

var hashed = regexp.MustCompile(`^#[0-9a-f]{16}$`)

// redact formats an error or panic value for log output, with key names replaced by hashes.
func (i *instance) redact(v any) string {
	text := fmt.Sprint(v)
	keys := []protocol.Key{i.key}
	for _, m := range i.h.keys.called.FindAllStringSubmatch(text, -1) {
		keys = append(keys, protocol.Key{Type: m[1], Name: m[2]})
	}
	for _, k := range keys {
		if len(k.Name) >= minRedactedBytes {
			text = strings.ReplaceAll(text, k.Name, strings.TrimPrefix(k.Hashed(), k.Type+"/"))
		}
	}
	return i.h.keys.any.ReplaceAllStringFunc(text, func(found string) string {
		typ, name, _ := strings.Cut(found, "/")
		if hashed.MatchString(name) {
			return found
		}
		return protocol.Key{Type: typ, Name: name}.Hashed()
	})
}
