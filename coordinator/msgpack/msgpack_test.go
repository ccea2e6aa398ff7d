package msgpack

import (
	"errors"
	"io"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"chainmail/coordinator/membership"
)

func TestLimitsAreCheckedBeforeAllocating(t *testing.T) {
	longest := string(Marshal(make([]bool, maxElements)))
	for name, c := range map[string]struct {
		input string
		want  error
	}{
		"string of 4 GiB":  {"\xdb\xff\xff\xff\xff", io.ErrUnexpectedEOF},
		"binary of 4 GiB":  {"\xc6\xff\xff\xff\xff", io.ErrUnexpectedEOF},
		"missing elements": {"\xdc\xff\xff", io.ErrUnexpectedEOF},
		"long array":       {"\xdd\x00\x01\x00\x01", errTooLong},
		"long map":         {"\xdf\xff\xff\xff\xff", errTooLong},
		"deep":             {strings.Repeat("\x91", maxDepth) + "\x90", errTooDeep},
		"many values":      {"\xdc\x00\x10" + strings.Repeat(longest, 16), errTooMany},
		"reserved type":    {"\xc1", errBadType},
		"number as key":    {"\x81\x01\x01", errBadKey},
		"two values":       {"\x80\x80", errTrailing},
	} {
		b := []byte(c.input)
		var v any
		var err error
		allocs := testing.AllocsPerRun(3, func() { err = Unmarshal(b, &v) })
		if !errors.Is(err, c.want) || allocs > 0 {
			t.Errorf("%s: got %v after %v allocations, want %v after none", name, err, allocs, c.want)
		}
	}
}

func TestEachTypeIsScannedToItsEnd(t *testing.T) {
	values := []any{nil, true, float32(1), 1.5, time.Unix(1, 0), time.Unix(1, 1), time.Unix(-1, 1)}
	for shift := range 63 {
		values = append(values, uint64(1)<<shift, int64(-1)<<shift)
	}
	for _, n := range []int{0, 15, 32, 256, maxElements} {
		pairs := map[string]int{}
		for i := range n {
			pairs[strconv.Itoa(i)] = i
		}
		values = append(values, strings.Repeat("x", n), make([]byte, n), make([]int, n), pairs)
	}
	for _, v := range values {
		b := Marshal(v)
		if err := Unmarshal(b, new(any)); err != nil {
			t.Errorf("type %#x: %v", b[0], err)
		}
		if err := Unmarshal(b[:len(b)-1], new(any)); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("type %#x, truncated: got %v, want %v", b[0], err, io.ErrUnexpectedEOF)
		}
	}
}

func TestMapsOfStructsAreRefused(t *testing.T) {
	var v struct{ ByName map[string]membership.Type }
	if err := Unmarshal([]byte{0x80}, &v); err == nil {
		t.Error("got no error")
	}
}

func TestEmptyListsDifferFromNil(t *testing.T) {
	for _, want := range []membership.Command{
		{Format: 1, Change: &membership.ChangeCommand{}},
		{Format: 1, Change: &membership.ChangeCommand{Members: []string{}}},
		{Format: 1, Register: &membership.Register{}},
		{Format: 1, Register: &membership.Register{Types: []membership.Type{}}},
		{Format: 2, Delivery: &membership.DeliveryCommand{}},
		{Format: 1, HoldBack: &membership.HeldBack{}},
	} {
		b, err := EncodeCommand(want)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := DecodeCommand(b); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v, want %+v", b, got, err, want)
		}
	}
}

func TestUndecodableCommandsAreNotEncoded(t *testing.T) {
	for _, c := range []membership.ChangeCommand{{Why: "\xff"}, {Add: make([]string, maxElements+1)}} {
		if _, err := EncodeCommand(membership.Command{Change: &c}); err == nil {
			t.Errorf("reason %q, %d members: got no error", c.Why, len(c.Add))
		}
	}
}

func TestCommandsOfOtherVersionsAreNotMeaningless(t *testing.T) {
	for entry, want := range map[string]bool{
		"":                                  true,
		"\x01hello":                         true,
		"\x63\x81\xa6Format\x62":            true,
		"\x63\x82\xa6Format\x63\xa3New\x80": false,
		"\x01{\"Format\":1}":                false,
	} {
		if got := Meaningless([]byte(entry)); got != want {
			t.Errorf("%q: got %t, want %t", entry, got, want)
		}
	}
}
