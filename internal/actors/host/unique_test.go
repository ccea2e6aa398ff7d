package host

import "testing"

func TestClaimHasTheBytesOfTheReleases(t *testing.T) {
	const encoded = "\x03key\x01t"
	want := claim{Holder: "key", Token: "t"}
	if got := string(want.encode()); got != encoded {
		t.Errorf("got %q, want %q", got, encoded)
	}
	if got, err := parseClaim([]byte(encoded)); got != want || err != nil {
		t.Errorf("got %v and %v, want %v", got, err, want)
	}
	for n := range len(encoded) {
		if got, err := parseClaim([]byte(encoded[:n])); err == nil {
			t.Errorf("got %v from the first %d bytes, want an error", got, n)
		}
	}
}
