package codec

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"chainmail/internal/test/testenv"
)

type Wide struct{ Numbers [128]int }

type wideMessage struct {
	Slice    []Wide `json:"list" cbor:"1,keyasint"`
	Pointers []*Wide
	Map      map[string]Wide
	Nested   [][1][]Wide
	Embedded []struct{ *Wide }
	Any      any
	Small    []byte
}

// The estimate is compared with what the decoders allocate. That includes the slices that they outgrow.
func TestSizeIsWhatDecodingTakes(t *testing.T) {
	const n = 2000
	list := func(element string) string { return "[" + strings.Repeat(element+",", n-1) + element + "]" }
	entries := map[string]struct{}{}
	for i := range n {
		entries[fmt.Sprint(i)] = struct{}{}
	}
	object, _ := json.Marshal(entries)
	for _, text := range []string{
		`{"list":` + list("{}") + `}`,
		`{ "LIST" : ` + list(" null ") + `}`,
		`{"pointer\u017f":` + list("{}") + `}`,
		`{"Pointers":` + list("1") + `}`,
		`{"Map":` + string(object) + `}`,
		`{"Nested":` + list("[[{}]]") + `}`,
		`{"Embedded":` + list(`{"Numbers":[]}`) + `}`,
		`{"Any":` + list(`{"a":1}`) + `}`,
	} {
		got := MeasureJSON([]byte(text), reflect.TypeFor[wideMessage]()).Bytes
		allocated := testenv.AllocatedBytes(func() { json.Unmarshal([]byte(text), new(wideMessage)) })
		if got < allocated/6 || got > 2*allocated {
			t.Errorf("%.30s: got %d bytes, and decoding allocates %d", text, got, allocated)
		}
		var c JSONCounter
		c.Add([]byte(text))
		if bound := (c.Values + 1) * MaxValueBytes(reflect.TypeFor[wideMessage]()); got > bound {
			t.Errorf("%.30s: got %d bytes, above the bound of %d", text, got, bound)
		}
	}
	// Cheap elements do not count as the largest one of their message.
	for _, text := range []string{`{"Pointers":` + list("null") + `}`, `{"Small":` + list("1") + `}`, `{"Other":` + list("{}") + `}`} {
		if got := MeasureJSON([]byte(text), reflect.TypeFor[wideMessage]()).Bytes; got > 8*n {
			t.Errorf("%.30s: got %d bytes, want at most %d", text, got, 8*n)
		}
	}
}

func TestLargeMessageIsNotDecoded(t *testing.T) {
	const n = 1 << 17
	emptyMaps := "\x9a\x00\x02\x00\x00" + strings.Repeat("\xa0", n)
	type positional struct {
		_     struct{} `cbor:",toarray"`
		First int
		Wides []Wide
	}
	for name, c := range map[string]struct {
		message *Message
		body    string
	}{
		"CBOR":             {messageFor[[]Wide](CBOR), emptyMaps},
		"with a tag":       {messageFor[[]Wide](CBOR), "\xd8\x63" + emptyMaps},
		"without a length": {messageFor[[]*Wide](CBOR), "\x9f" + strings.Repeat("\xa0", n) + "\xff"},
		"keyasint":         {messageFor[wideMessage](CBOR), "\xa1\x01" + emptyMaps},
		"toarray":          {messageFor[positional](CBOR), "\x82\x00" + emptyMaps},
		"a name in chunks": {messageFor[wideMessage](CBOR), "\xa1\x7f\x63Poi\x65nters\xff" + emptyMaps},
		"JSON":             {messageFor[[]Wide](JSON), "[" + strings.Repeat("{},", n) + "{}]"},
		"Protobuf":         {messageFor[*structpb.ListValue](Protobuf), strings.Repeat("\x0a\x00", 4*n)},
	} {
		var err error
		var again []byte
		body := []byte(c.body)
		allocated := testenv.AllocatedBytes(func() {
			err = c.message.Measure(body).Check(MaxDecodedBytes)
			again = c.message.Reencode(body)
		})
		if err == nil || again != nil || allocated > 1<<20 {
			t.Errorf("%s: got %v after %d allocated bytes, want a refusal within 1 MiB", name, err, allocated)
		}
	}
}

func TestSmallOrFlatMessageIsNotMeasured(t *testing.T) {
	type flat struct {
		Name    string
		At      time.Time
		Numbers [4]Wide
	}
	if got := MaxValueBytes(reflect.TypeFor[flat]()); got != 0 {
		t.Errorf("a value of a flat type may take %d bytes, want 0", got)
	}
	if got := messageFor[[]Wide](JSON).Measure([]byte("[{},{}]")); got != (Size{}) {
		t.Errorf("got %+v for a short message, want that it is not measured", got)
	}
}

func FuzzMeasure(f *testing.F) {
	f.Add([]byte(`{"list":[{}],"Any":[{"a":null}],"Map":{"a":{"Numbers":[1]}}}`))
	f.Add([]byte("\xa2\x01\x81\xa0\x63Any\xd8\x63\x9f\xbf\x01\xf6\xff\xff"))
	messages := []*Message{messageFor[wideMessage](CBOR), messageFor[wideMessage](JSON), messageFor[*structpb.Value](Protobuf)}
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, m := range messages {
			if got := m.Measure(body).Bytes; got < 0 || got > (len(body)+1)*2*int(reflect.TypeFor[Wide]().Size()) {
				t.Errorf("got %d bytes for %q", got, body)
			}
		}
	})
}
