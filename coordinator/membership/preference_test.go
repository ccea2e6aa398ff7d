package membership_test

import (
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"chainmail/coordinator/membership"
)

func TestListedNameIdentifiesItsKey(t *testing.T) {
	long := strings.Repeat("a", 100)
	keys := []string{"plain", "é …", long, long + "x", long + "y", long[1:] + "é", "bad\xff", "bad\xfe", "\xff", "tab\t", "tab\n",
		membership.NewPreference("kv", long+"x", "").Key, membership.NewPreference("kv", "\xff", "").Key}
	seen := map[string]bool{}
	for i, key := range keys {
		x := membership.NewPreference("kv", key, "m1")
		if seen[x.Key] || !utf8.ValidString(x.Key) || strings.ContainsFunc(x.Key, unicode.IsControl) {
			t.Errorf("key %q is listed as %q, want a printable name of its own", key, x.Key)
		}
		seen[x.Key] = true
		if isPlain := i < 3; isPlain != (x.Key == key) {
			t.Errorf("key %q is listed as %q, want only plain keys unchanged", key, x.Key)
		}
		if got := membership.ParsePreference("kv", x.Key, "m1"); got != x {
			t.Errorf("the listed name of %q selects %+v, want %+v", key, got, x)
		}
	}
}
