package coordinator

import (
	"bytes"
	"reflect"
	"testing"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
)

// sampleMessages returns a pointer to a request or an answer of each type.
func sampleMessages() []any {
	process := membership.Process{ID: "a", Incarnation: 1<<63 + 5, Starts: []uint64{1, 2}}
	claim := idRequest{ID: "a", Address: "a:1", Empty: true, Store: process}
	servers := []Server{{ID: "a", Address: "a:1", Voter: true}, {ID: "b"}}
	types := []membership.Type{{Name: "x", Methods: []string{"get"}}, {Name: "y", Methods: []string{"put"}}}
	p := &membership.Placement{Stage: membership.StageCopy, Replicas: map[string]int{"": 3, "x": membership.Pinned},
		Members:  []membership.Member{{ID: "a", State: membership.Active}},
		TypeSets: []membership.TypeSet{{ID: 1, Types: types}}}
	return []any{
		&claim, &joinRequest{claim, "default", "c1"}, &map[string]string{"a": "a:1", "b": "b:1"},
		&VerdictRequest{process, "a:1", "c1"}, &VerdictAnswer{Verdict: membership.Duplicate, RunsAt: "a:2"},
		&digestRequest{Member: "a", Digest: 1 << 63}, &digestAnswer{Known: true},
		&Status{Servers: servers, LastContact: time.Second, Recovered: &membership.Recovery{Version: 5}},
		&survivor{Written: time.Unix(1700000000, 5).UTC(), Servers: servers, Placement: p},
		&newLog{Servers: servers, Snapshot: []byte{0xff}}, &membership.Result{Code: membership.CodeStale, Text: "ü"},
	}
}

func newMessageLike(m any) any { return reflect.New(reflect.TypeOf(m).Elem()).Interface() }

func TestMessagesRoundTrip(t *testing.T) {
	for _, want := range sampleMessages() {
		b := msgpack.Marshal(want)
		for i := range b {
			if msgpack.Unmarshal(b[:i], newMessageLike(want)) == nil {
				t.Errorf("%T: got no error for %d of %d bytes", want, i, len(b))
			}
		}
		got := newMessageLike(want)
		err := msgpack.Unmarshal(b, got)
		clear(b) // the result must not refer to the input
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v, want %+v", got, err, want)
		}
	}
}

func FuzzMessages(f *testing.F) {
	samples := sampleMessages()
	for i, m := range samples {
		f.Add(uint8(i), msgpack.Marshal(m))
	}
	f.Fuzz(func(t *testing.T, i uint8, b []byte) {
		m := newMessageLike(samples[int(i)%len(samples)])
		if msgpack.Unmarshal(b, m) != nil {
			return
		}
		want := msgpack.Marshal(m)
		again := newMessageLike(m)
		if err := msgpack.Unmarshal(want, again); err != nil {
			t.Fatal(err)
		}
		if got := msgpack.Marshal(again); !bytes.Equal(got, want) {
			t.Fatalf("got %x, want %x", got, want)
		}
	})
}
