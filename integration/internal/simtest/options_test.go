package simtest

import (
	"testing"

	"chainmail/internal/test/testenv"
)

// TestWithout checks that each kind of trouble can be turned off by name. For some seed this must
// change the options.
func TestWithout(t *testing.T) {
	for _, k := range Kinds() {
		changed := false
		for seed := uint64(1); seed < 200 && !changed; seed++ {
			o := Draw(seed)
			less, err := o.Without(k)
			if err != nil {
				t.Fatal(err)
			}
			changed = less != o
		}
		if !changed {
			t.Errorf("%s turns nothing off", k)
		}
	}
	if _, err := Draw(1).Without("nothing"); err == nil {
		t.Error("an unknown kind is accepted")
	}
}

// TestShrink gives Shrink a violation that needs no fault. Shrink must then turn off kinds of
// trouble, and the reduced run must still fail.
func TestShrink(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	var o Options
	for seed := uint64(1); ; seed++ {
		if seed > 100 {
			t.Fatal("a call that is made again and was forgotten is not found")
		}
		o = Draw(seed)
		o.Load.Repeats, o.Load.Window = 1, 0 // keys forget requests immediately
		if New(o).Run() != nil {
			break
		}
	}
	less, off := Shrink(o)
	if New(less).Run() == nil {
		t.Fatal("what is left does not fail")
	}
	if len(off) == 0 {
		t.Fatal("nothing was turned off")
	}
}
