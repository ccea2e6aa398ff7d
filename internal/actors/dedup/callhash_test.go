package dedup

import (
	"reflect"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/upgrade"
)

// At cluster version 1, an outcome has the bytes that version 0.1.0 stores; see TestOutcomeFormat.
func TestOutcomesOfEachVersionAnswerOnlyTheirRepeats(t *testing.T) {
	type (
		order      struct{ PIN, Amount int }
		laterOrder struct {
			PIN, Amount int
			Note        string
		}
	)
	call := func(cluster int, message any) *protocol.Execute {
		body, err := codec.CBOR.Marshal(message)
		if err != nil {
			t.Fatal(err)
		}
		q := protocol.Request{Method: "buy", Body: body, MessageType: uint64(reflect.TypeOf(message).NumField())}
		return &protocol.Execute{Request: q, Cluster: cluster}
	}
	for _, cluster := range []int{1, upgrade.SetFieldHashes} {
		for _, typ := range []reflect.Type{reflect.TypeFor[order](), reflect.TypeFor[laterOrder]()} {
			owner := codec.NewMessage(codec.CBOR, typ)
			outcome := NewOutcome(call(cluster, order{1234, 0}), owner, &firstResult, 100, 80)
			for repeat, want := range map[any]bool{
				order{1234, 0}:           true,
				laterOrder{1234, 0, ""}:  true,
				order{0, 1234}:           false,
				laterOrder{0, 9999, ""}:  false,
				laterOrder{1234, 0, "x"}: false,
			} {
				x := outcome.Repeat(call(upgrade.SetFieldHashes, repeat), owner)
				if got := x.AppCode != protocol.AppKeyReused; got != want {
					t.Errorf("version %d, owner with %s, %+v: got a repeat: %t, want %t", cluster, typ, repeat, got, want)
				}
			}
		}
	}
}
