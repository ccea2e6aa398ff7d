package actor

import (
	"bytes"
	"testing"
)

// slowInt is an integer that MsgPack leaves to its library.
type slowInt int64

// The library must not be able to tell that it was left out, whatever the number or the data.
func FuzzInts(f *testing.F) {
	for shift := range 64 {
		for _, n := range []int64{1<<shift - 1, 1 << shift, -1 << shift, -1<<shift - 1} {
			data, _ := MsgPack.Marshal(new(slowInt(n)))
			f.Add(n, data)
			f.Add(n, data[:len(data)-1])
		}
	}
	for first := range 256 {
		f.Add(int64(first), []byte{byte(first), 0x80, 1})
	}
	f.Fuzz(func(t *testing.T, n int64, data []byte) {
		want, _ := MsgPack.Marshal(new(slowInt(n)))
		if got := marshalInt(&n); !bytes.Equal(got, want) {
			t.Errorf("%d is encoded as %x, want %x", n, got, want)
		}
		if got := int64(0); !unmarshalInt(want, &got) || got != n {
			t.Errorf("%x is decoded as %d, want %d", want, got, n)
		}
		if short := int(n); int64(short) == n && !bytes.Equal(marshalInt(&short), want) {
			t.Errorf("the int %d is encoded as %x, want %x", n, marshalInt(&short), want)
		}
		var fast int
		var slow slowInt
		if err := MsgPack.Unmarshal(data, &slow); unmarshalInt(data, &fast) && (err != nil || slowInt(fast) != slow) {
			t.Errorf("%x is decoded as %d; the library returns %d, %v", data, fast, slow, err)
		}
	})
}
