package actor

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"chainmail/engine/core"
)

// keysIn finds keys in the texts of errors and panics. The log shows hashes in their place, because
// names of keys may be personal data. The errors themselves have to name keys for their callers,
// and handlers often return the error of a call that they made.
type keysIn struct {
	called *regexp.Regexp // in errors of calls, which have "TYPE/NAME at version N": NAME may have blanks
	any    *regexp.Regexp // everywhere: NAME ends at a blank
}

// shortName is the length below which a name is only searched for behind its type. It would be
// found in unrelated words and numbers.
const shortName = 4

func (h *Host) typeNames() []string {
	return append(slices.Collect(maps.Keys(h.types)), slices.Collect(maps.Keys(h.cfg.Plain))...)
}

func newKeysIn(types []string) keysIn {
	for i, t := range types {
		types[i] = regexp.QuoteMeta(t)
	}
	of := `(?s)\b(` + strings.Join(types, "|") + `)/`
	return keysIn{regexp.MustCompile(of + `((?:[^:]|:[^ ])+?) at version `), regexp.MustCompile(of + `([^\s,;:)\]]+)`)}
}

var hashed = regexp.MustCompile(`^#[0-9a-f]{16}$`)

// hidden returns the text of an error, or of the value of a panic, with hashes in place of keys.
func (i *instance) hidden(v any) string {
	text, keys := fmt.Sprint(v), []core.Key{i.key}
	for _, m := range i.h.keys.called.FindAllStringSubmatch(text, -1) {
		keys = append(keys, core.Key{Type: m[1], Name: m[2]})
	}
	for _, k := range keys {
		if len(k.Name) >= shortName {
			text = strings.ReplaceAll(text, k.Name, strings.TrimPrefix(k.Hashed(), k.Type+"/"))
		}
	}
	return i.h.keys.any.ReplaceAllStringFunc(text, func(found string) string {
		typ, name, _ := strings.Cut(found, "/")
		if hashed.MatchString(name) {
			return found
		}
		return core.Key{Type: typ, Name: name}.Hashed()
	})
}
