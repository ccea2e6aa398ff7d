package codec

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// countingSyntax counts the bytes that are skipped, and the items that are visited.
type countingSyntax struct {
	syntax
	work *int
}

func (s countingSyntax) size(b []byte) int {
	n := s.syntax.size(b)
	*s.work += n
	return n
}

func (s countingSyntax) step(c cursor) (cursor, bool) {
	*s.work++
	return s.syntax.step(c)
}

func TestMessageIsNotReadAgainAtEachLevel(t *testing.T) {
	type node struct {
		Next *node
		Data []int
	}
	deep := &node{Data: make([]int, 10_000)}
	for range 400 {
		deep = &node{Next: deep}
	}
	for _, c := range []Codec{CBOR, JSON} {
		body := encodeMessage(t, c, *deep)
		m, work := messageFor[node](c), 0
		o, _ := m.outline()
		o.syntax = countingSyntax{o.syntax, &work}
		for name, f := range map[string]func(){
			"Dropped":   func() { m.Dropped(body, nil, nil) },
			"Mark":      func() { m.Mark(body) },
			"SetFields": func() { m.SetFields(body) },
		} {
			work = 0
			if f(); work > 2*maxUnsetDepth*len(body) {
				t.Errorf("%T, %s: got %d steps for %d bytes, want at most %d for each", c, name, work, len(body), 2*maxUnsetDepth)
			}
		}
		encodings := 0
		for range m.Encodings(body) {
			encodings++
		}
		if encodings > 4 {
			t.Errorf("%T: got %d encodings of a deep message, want at most 4", c, encodings)
		}
	}
}

func TestFromOtherJSONGraftsEachEntryOfLargeMap(t *testing.T) {
	var entries []string
	sent := newOrder{ByName: map[string]*newLine{}}
	for i := range 5000 {
		entries = append(entries, fmt.Sprintf(`"%d":{"IsFree":true}`, i))
		sent.ByName[fmt.Sprint(i)] = &newLine{IsFree: true}
	}
	owner := messageFor[oldOrder](CBOR)
	got := owner.SetFields(owner.FromOtherJSON([]byte(`{"byName":{` + strings.Join(entries, ",") + "}}")))
	if want := owner.SetFields(encodeMessage(t, CBOR, sent)); !reflect.DeepEqual(got, want) {
		t.Errorf("got %d bytes of fields, want the %d of the same message", len(got), len(want))
	}
}
