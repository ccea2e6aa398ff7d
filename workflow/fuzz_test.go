package workflow

import (
	"encoding/json"
	"reflect"
	"testing"

	"chainmail/actor"
)

// FuzzHistory reads arbitrary bytes as the header of a run, as a step, and as a value. What can be
// decoded must be shown as JSON.
func FuzzHistory(f *testing.F) {
	for _, v := range []any{header{Status: Waiting, OpenSteps: 1, Started: 1}, step{Kind: KindSleep, Status: Waiting, Due: -1},
		map[string]any{"a": []any{1.5, "b", []byte{1}}}} {
		page, _ := actor.CBOR.Marshal(v)
		f.Add(page)
	}
	f.Fuzz(func(t *testing.T, page []byte) {
		s, x := state{Run: header{OpenSteps: 1}}, step{}
		actor.CBOR.Unmarshal(page, &s.Run)
		actor.CBOR.Unmarshal(page, &x)
		s.Steps.Set("step", x)
		h := History{Info: s.Summarize("flow", "id"), Input: showValue(reflect.TypeFor[any](), string(page))}
		if _, err := json.Marshal(h); err != nil {
			t.Error(err)
		}
	})
}
