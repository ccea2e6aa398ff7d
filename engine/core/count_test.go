package core

import (
	"fmt"
	"maps"
	"testing"

	"chainmail/ring"
)

// TestCount checks that Count works in steps of any size and counts each copy exactly once.
func TestCount(t *testing.T) {
	c := New(Config{}, 0, nil)
	want := map[string]TypeCount{}
	for i := range 500 {
		s := c.copies.slot(Key{[]string{"kv", "counter"}[i%2], fmt.Sprint("k", i)})
		c.copies.use(s).above = Epoch{Version: 1, Number: 1}
		switch {
		case i%10 == 0: // only a promise, or a deleted key
		case i%10 == 1:
			s.stamp.Seq = 1
		default:
			c.copies.hold(s, NewPages([]Page{{Name: "a", Data: make([]byte, i)}, {Name: "b", Data: make([]byte, 3)}}), false)
			x := want[s.id.Type]
			want[s.id.Type] = TypeCount{x.Keys + 1, x.Bytes + int64(i) + 3}
		}
		c.copies.touch(s)
	}
	for _, maximum := range []int{1, 7, 100, 499, 500, 10000} {
		got := map[string]TypeCount{}
		steps, from, more := 0, ring.Token(0), true
		for ; more; steps++ {
			from, more = c.Count(from, maximum, got)
		}
		if !maps.Equal(got, want) {
			t.Errorf("in steps of %d: %v, not %v", maximum, got, want)
		}
		if minimum := 500 / maximum; steps < minimum {
			t.Errorf("%d steps of %d", steps, maximum)
		}
	}
}
