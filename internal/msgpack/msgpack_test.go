package msgpack

import (
	"errors"
	"io"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"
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
	type named struct {
		ByName map[string]struct{ Methods []string }
	}
	if err := CheckType(reflect.TypeFor[[]*named]()); err == nil {
		t.Error("got no error")
	}
}
