package wire

import (
	"errors"
	"reflect"
	"runtime"
	"strconv"
	"testing"

	"chainmail/engine/protocol"
)

// A client may send only a call. No list in its frame may take memory before it is refused.
func TestClientFramesTakeNoMemory(t *testing.T) {
	const items, maxBytes = 100_000, 64 << 10
	keys, copies := make([]protocol.Key, items), make([]protocol.SentCopy, items)
	accept := &protocol.Accept{Pages: make([]protocol.Page, items)}
	for name, bodies := range map[string][]protocol.Body{
		"copies":          {&protocol.Purge{Copies: copies}},
		"keys":            {&protocol.Fetch{Keys: keys}},
		"pages":           {accept},
		"a call and more": {&protocol.Ask{}, accept},
		"a path":          {&protocol.Ask{Request: protocol.Request{Path: keys}}},
	} {
		var ms []protocol.Message
		for _, b := range bodies {
			ms = append(ms, protocol.Message{Body: b})
		}
		frame := Append(nil, ms, 0)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, err := ParseOne[*protocol.Ask](frame)
		runtime.ReadMemStats(&after)
		if took := after.TotalAlloc - before.TotalAlloc; took > maxBytes || !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: got %v after %d bytes, want %v after at most %d", name, err, took, ErrCorrupt, maxBytes)
		}
	}
}

// Each key of each kind of message must belong to the shard that the message names.
func TestEveryKeyMustBeInItsShard(t *testing.T) {
	own, foreign := protocol.Key{Type: "t", Name: "k"}, protocol.Key{Type: "t"}
	shard := protocol.ShardOf(own, protocol.Shards)
	for i := 0; i == 0 || protocol.ShardOf(foreign, protocol.Shards) == shard; i++ {
		foreign.Name = strconv.Itoa(i)
	}
	for _, m := range samples() {
		m.Shard = uint8(shard)
		keys := keysIn(reflect.ValueOf(m.Body))
		for _, k := range keys {
			*k = own
		}
		if !m.IsInShard() {
			t.Errorf("%T is refused by its own shard", m.Body)
		}
		for i, k := range keys {
			*k = foreign
			if m.IsInShard() {
				t.Errorf("%T: key %d may be of another shard", m.Body, i)
			}
			*k = own
		}
		m.Shard += protocol.Shards
		if m.IsInShard() {
			t.Errorf("%T may be for shard %d", m.Body, m.Shard)
		}
	}
}

// keysIn returns the keys in a message that a Core may look up.
func keysIn(v reflect.Value) (keys []*protocol.Key) {
	switch {
	case v.Type() == reflect.TypeFor[protocol.Key]():
		return []*protocol.Key{v.Addr().Interface().(*protocol.Key)}
	case v.Kind() == reflect.Pointer && !v.IsNil():
		return keysIn(v.Elem())
	case v.Kind() == reflect.Slice:
		for _, item := range v.Seq2() {
			keys = append(keys, keysIn(item)...)
		}
	case v.Kind() == reflect.Struct && v.Type() != reflect.TypeFor[protocol.Position]():
		for field, value := range v.Fields() {
			isBound := field.Name == "FirstKey" || field.Name == "EndKey" || field.Name == "NextKey" // of a scan
			if field.Name != "Path" && !isBound {
				keys = append(keys, keysIn(value)...)
			}
		}
	}
	return keys
}
