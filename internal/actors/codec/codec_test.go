package codec

import (
	"math"
	"math/big"
	"reflect"
	"testing"
	"time"
)

// priority is a string that encodes itself, also as the key of a map.
type priority string

func (p priority) MarshalBinary() ([]byte, error)  { return []byte("!" + p), nil }
func (p *priority) UnmarshalBinary(b []byte) error { *p = priority(b[1:]); return nil }

// The default options of the CBOR library would change or refuse each of these values.
func TestCBORRoundTrip(t *testing.T) {
	type cases struct{ ID, Id int }
	for name, v := range map[string]any{
		"invalid UTF-8":        map[string]string{"\xff": "a\xfe"},
		"nanoseconds":          time.Unix(1<<33, 1).UTC(),
		"zero time":            time.Time{},
		"long slice":           make([]bool, 1<<18),
		"infinity":             []float32{float32(math.Inf(-1))},
		"big integer":          new(big.Int).Lsh(big.NewInt(1), 100),
		"key that encodes":     map[priority]int{"high": 1},
		"names differ by case": cases{1, 2},
		"inside of interfaces": []any{int64(1), int64(-1), map[string]any{"at": time.Unix(1, 2).UTC()}},
		"nil and empty differ": [][]int{nil, {}},
	} {
		got := reflect.New(reflect.TypeOf(v))
		b, err := CBOR.Marshal(v)
		if err == nil {
			err = CBOR.Unmarshal(b, got.Interface())
		}
		if err != nil || !reflect.DeepEqual(got.Elem().Interface(), v) {
			t.Errorf("%s: got %.20v, %v; want %.20v", name, got.Elem(), err, v)
		}
	}
}

// Values that could not be decoded again are refused, also if the problem is in the key of a map.
func TestCBORRefusesBadKeys(t *testing.T) {
	type node struct{ Next map[*node]bool }
	cycle := &node{}
	cycle.Next = map[*node]bool{cycle: true}
	for name, v := range map[string]any{"array behind an interface": &map[any]int{[2]int{1, 2}: 3}, "cycle": cycle} {
		if b, err := CBOR.Marshal(v); err == nil {
			t.Errorf("%s: got %x, want an error", name, b)
		}
	}
}
