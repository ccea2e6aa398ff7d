package calls

import (
	"maps"
	"strings"
	"testing"
)

func FuzzMetadata(f *testing.F) {
	f.Add(string(AppendMetadata(nil, map[string]string{"user": "alice", "": "", "long": strings.Repeat("x", 300)})))
	f.Add("\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01")
	f.Fuzz(func(t *testing.T, s string) {
		pairs := ParseMetadata(s)
		if again := ParseMetadata(string(AppendMetadata(nil, pairs))); !maps.Equal(again, pairs) {
			t.Errorf("%q became %q", pairs, again)
		}
	})
}

func TestParseMetadata(t *testing.T) {
	pairs := map[string]string{"user": "alice", "": "", "long": strings.Repeat("x", 300)}
	s := string(AppendMetadata(nil, pairs))
	if got := ParseMetadata(s); !maps.Equal(got, pairs) {
		t.Errorf("%q", got)
	}
	for n := range s {
		for name, value := range ParseMetadata(s[:n]) {
			if pairs[name] != value {
				t.Errorf("cut at byte %d, %q is %q", n, name, value)
			}
		}
	}
}
