package plural

import "testing"

func TestOf(t *testing.T) {
	for n, want := range map[int]string{0: "0 copies", 1: "1 copy", 2: "2 copies", 21: "21 copies"} {
		if got := Of(n, "copy", "copies"); got != want {
			t.Errorf("%q, not %q", got, want)
		}
	}
}
