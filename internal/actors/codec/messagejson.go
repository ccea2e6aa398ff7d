package codec

import (
	"bytes"
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"reflect"
)

// FromOtherJSON encodes a message whose JSON has fields that this program lacks. It keeps those, by
// their names and as far as JSON shows their types. The result is good only for a comparison with another
// message. It is nil if the text is wrong in another way.
func (m *Message) FromOtherJSON(text []byte) []byte {
	to, _ := m.outline()
	v := reflect.New(m.t).Interface()
	if to == nil || !json.Valid(text) || checkJSONSize(text, v) != nil || json.Unmarshal(text, v) != nil {
		return nil
	}
	body, err := m.codec.Marshal(v)
	if err != nil {
		return nil
	}
	from, _ := outlineOf(JSON, m.t)
	return m.graft(from, text, m.Mark(body), maxGraftDepth)
}

// maxGraftDepth bounds the work of graft, which reads a value once for each level.
const maxGraftDepth = 32

// graft adds the fields of text that its outline lacks to body, which encodes the others. It returns nil if
// it finds no place for one that is set.
func (m *Message) graft(o *outline, text, body []byte, depth int) []byte {
	s := syntaxOf(Base(m.codec))
	if o == nil {
		return body
	}
	class, parts := split(o.syntax, text)
	bodyClass, items := split(s, body)
	valueIndex := indexValues(s, bodyClass, items)
	isGrafted := make([]bool, len(items))
	// An unset field may be missing from body, and a map's key may be written differently.
	graftAt := func(i int, o *outline, text []byte) bool {
		if i < 0 || i >= len(isGrafted) || class != bodyClass || depth == 0 {
			return o.dropped(text, nil) == ""
		}
		if isGrafted[i] { // text repeats a name, and each graft would read the results of the others
			return false
		}
		isGrafted[i] = true
		items[i] = m.graft(o, text, items[i], depth-1)
		return items[i] != nil
	}
	for i := range parts {
		isPlaced := true
		switch {
		case class == listClass:
			isPlaced = graftAt(i, o.elem, parts[i])
		case i%2 == 0: // a key
		case o.fields == nil:
			isPlaced = graftAt(valueIndex(o.syntax.name(parts[i-1])), o.elem, parts[i])
		case o.field(parts[i-1]) != nil:
			isPlaced = graftAt(valueIndex(o.syntax.name(parts[i-1])), o.field(parts[i-1]).outline, parts[i])
		default:
			key, value := m.transcode(parts[i-1]), m.transcode(parts[i])
			items = append(items, key, value)
			isPlaced = bodyClass == objectClass && value != nil
		}
		if !isPlaced {
			return nil
		}
	}
	if bodyClass == scalarClass {
		return body
	}
	return withPrefix(body[:len(body)-len(unmarked(s, body))], s.join(bodyClass, items))
}

// indexValues returns a function that finds the index of the value with a name among the items of an
// object, or -1. It prefers a name with the same case.
func indexValues(s syntax, class valueClass, items [][]byte) func(name []byte) int {
	exact, folded := map[string]int{}, map[string]int{}
	for i := 0; class == objectClass && i < len(items); i += 2 {
		name := s.name(items[i])
		exact[string(name)] = i + 1
		folded[string(bytes.ToLower(name))] = i + 1
	}
	return func(name []byte) int { return cmp.Or(exact[string(name)], folded[string(bytes.ToLower(name))], -1) }
}

// transcode converts a JSON value of an unknown type to the codec. It returns nil if that fails.
func (m *Message) transcode(text []byte) []byte {
	var v any
	if jsonv2.Unmarshal(text, &v, json.DefaultOptionsV1(), integersFirst) != nil {
		return nil
	}
	b, _ := Base(m.codec).Marshal(v)
	return b
}

var integersFirst = numbersAs(func(n json.Number) (any, error) {
	if i, err := n.Int64(); err == nil {
		return i, nil
	}
	return n.Float64()
})
