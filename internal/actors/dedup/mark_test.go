package dedup

import "testing"

func markWith(cutoffs ...uint64) (m Mark) {
	for _, cutoff := range cutoffs {
		m = m.With(cutoff)
	}
	return m
}

func TestMarkKeepsItsFormat(t *testing.T) {
	const end, first, second = "\x00\x00\x00\x00\x00\x00\x02\x00", "\x00\x00\x00\x00\x00\x00\x00\x07", "\x00\x00\x00\x00\x00\x00\x01\x02"
	got := markWith(7, 258).Until(512)
	if want := end + end + first + second; got.Name != "@outcome/.erased" || string(got.Data) != want {
		t.Errorf("got %q in page %s, want %q", got.Data, got.Name, want)
	}
}

func TestMarkForbidsWhatLacksItsLastErasure(t *testing.T) {
	for name, x := range map[string]struct {
		live, saved Mark
		want        bool
	}{
		"never erased":                            {nil, nil, false},
		"only the snapshot knows of the erasure":  {nil, markWith(5), false},
		"saved before the erasure":                {markWith(5), nil, true},
		"saved after it":                          {markWith(5), markWith(5), false},
		"saved between two":                       {markWith(5, 9), markWith(5), true},
		"saved after a further one":               {markWith(5), markWith(5, 9), false},
		"erased elsewhere, by a clock that leads": {markWith(5), markWith(900), true},
		"the live mark is damaged":                {Mark("short"), markWith(5), true},
	} {
		if got := x.live.Forbids(x.saved); got != x.want {
			t.Errorf("%s: got %t, want %t", name, got, x.want)
		}
	}
}

func TestMarkIsBounded(t *testing.T) {
	var m Mark
	for cutoff := range uint64(100) {
		m = m.With(cutoff + 1)
	}
	if want := lifetimeBytes + maxCutoffs*cutoffBytes; len(m) != want || m.Last() != 100 {
		t.Errorf("got %d bytes and the last cutoff %d, want %d and 100", len(m), m.Last(), want)
	}
}
