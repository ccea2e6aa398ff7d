package command

import (
	"reflect"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
)

func TestCommandsHaveNoMapsOfStructs(t *testing.T) {
	if err := msgpack.CheckType(reflect.TypeFor[membership.Command]()); err != nil {
		t.Error(err)
	}
}

func TestEmptyListsDifferFromNil(t *testing.T) {
	for _, want := range []membership.Command{
		{Format: 1, Change: &membership.ChangeCommand{}},
		{Format: 1, Change: &membership.ChangeCommand{Members: []string{}}},
		{Format: 1, Register: &membership.Register{}},
		{Format: 1, Register: &membership.Register{Types: []membership.Type{}}},
		{Format: 1, Delivery: &membership.DeliveryCommand{}},
		{Format: 1, HoldBack: &membership.HeldBack{}},
	} {
		b, err := Encode(want)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := Decode(b); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v, want %+v", b, got, err, want)
		}
	}
}

func TestUndecodableCommandsAreNotEncoded(t *testing.T) {
	for _, c := range []membership.ChangeCommand{{Why: "\xff"}, {Add: make([]string, 1<<16+1)}} {
		if _, err := Encode(membership.Command{Change: &c}); err == nil {
			t.Errorf("reason %q, %d members: got no error", c.Why, len(c.Add))
		}
	}
}

func TestCommandsOfOtherVersionsAreNotSkipped(t *testing.T) {
	for entry, want := range map[string]bool{
		"":                                  true,
		"\x01hello":                         true,
		"\x63\x81\xa6Format\x62":            true,
		"\x63\x82\xa6Format\x63\xa3New\x80": false,
	} {
		if got := IsUndecodable([]byte(entry)); got != want {
			t.Errorf("%q: got %t, want %t", entry, got, want)
		}
	}
}
