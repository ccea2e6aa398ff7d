package workflow

import (
	"strconv"
	"strings"
	"testing"
	"unicode"

	"chainmail/internal/test/testenv"
)

// The values in this file were printed by programs that were built with Go 1.26.3 and Go 1.27.5.

func TestStepIDsAreThoseOfTheReleases(t *testing.T) {
	for _, c := range []struct{ run, step, go126, go127 string }{
		{"order-1", "charge", "6b5283d99e351654078a4a668387e302", "6b5283d99e351654078a4a668387e302"},
		{"a\"\\\n\x7f\xff\u00a0\ufffd", "größe", "96be69f63acb0eb7b02421521cfcb2a5", "96be69f63acb0eb7b02421521cfcb2a5"},
		{"order-\U0001f600", "charge", "63515f07ef801fd9ae874bde46250f81", "63515f07ef801fd9ae874bde46250f81"},
		{"order-\U0003fff0", "charge", "73bd78716285af88769e10a6fb271338", "73bd78716285af88769e10a6fb271338"},
		{"order-\U0001fae9", "charge", "a91e5bf1997bd7a44e9dcd168edb9cf1", "d60ca4562cd46f5dbd81848e1c437e76"},
		{"order-1", "pay \u20c1", "0e74b7997dbf9111b0757c7f633d9cb4", "acaf9eb60939563eb596800f14811c23"},
	} {
		for version, want := range map[string]string{go126: c.go126, go127: c.go127} {
			if got, f := (&header{Nonce: 7, IDsOf: version}).stepID("order", c.run, c.step); got != want || f != nil {
				t.Errorf("%+q, %+q, %s: got %s, %v, want %s", c.run, c.step, version, got, f, want)
			}
		}
		got, f := (&header{Nonce: 7}).stepID("order", c.run, c.step)
		if c.go126 == c.go127 && (got != c.go126 || f != nil) {
			t.Errorf("%+q, %+q in an old run: got %s, %v, want %s", c.run, c.step, got, f, c.go126)
		}
		if c.go126 != c.go127 && (f == nil || !strings.Contains(f.reason, c.go126) || !strings.Contains(f.reason, c.go127)) {
			t.Errorf("%+q, %+q in an old run: got the fault %v, want one with both IDs", c.run, c.step, f)
		}
	}
}

// The sums are of strconv.Quote for each code point. A later Go may escape a character that these two print, if
// Unicode changes its category. hashQuoted must then undo that.
func TestAllCharactersAreHashedAsByEachToolchain(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	var text []byte
	for r := range rune(unicode.MaxRune + 1) {
		text = append(text, strconv.Quote(string(r))...)
	}
	for version, want := range map[string]string{go126: "43460c814caca905", go127: "57d83ba2aab72d21"} {
		if got := hashQuoted(string(text), version); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got the sum %s, want %s...", version, got, want)
		}
	}
}
