package actor

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"
)

// ShowState renders a key's pages as human-readable JSON: fields with their values, and containers
// with the number of their pages. Values that JSON cannot represent are shown as text.
func ShowState(t Registered, kept map[string][]byte) (json.RawMessage, error) {
	d := t.definition()
	if IsNewer(t, kept) {
		return nil, &Error{CodeNewer, fmt.Sprintf("the state has schema version %s of type %s, and this program knows only schema version %d; ask a member with the later program", kept[schemaPage], d.name, d.schemaVersion)}
	}
	if IsOld(t, maps.All(kept)) {
		if converted, err := d.present(kept); err == nil { // if Migrate fails, show the old state to help debug it
			kept = converted
		}
	}
	out := map[string]any{}
	state := d.newState().Elem()
	for _, f := range d.plan {
		if f.box {
			out[f.name] = map[string]int{"pages": countPages(kept, f.name+"/")}
			continue
		}
		v := state.Field(f.index)
		if b, ok := kept[f.name]; ok {
			if err := d.codec.Unmarshal(b, v.Addr().Interface()); err != nil {
				return nil, fmt.Errorf("type %s: page %s of %d bytes: %w", d.name, f.name, len(b), err)
			}
		}
		b, err := marshalJSON(v.Addr().Interface())
		if err != nil { // not every value can be JSON
			out[f.name] = fmt.Sprintf("%+v", v.Interface())
			continue
		}
		out[f.name] = json.RawMessage(b)
	}
	return json.Marshal(out)
}

func countPages(kept map[string][]byte, prefix string) (n int) {
	for name := range kept {
		if strings.HasPrefix(name, prefix) && name != prefix { // the page named prefix holds the bounds
			n++
		}
	}
	return n
}
