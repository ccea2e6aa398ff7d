package protocol

import "testing"

// FuzzTerm checks that no value or key can make an entry pass for that of another value.
func FuzzTerm(f *testing.F) {
	f.Add("a\x00\x01", "a\x00", "\xff\x00\x01k")
	f.Fuzz(func(t *testing.T, a, b, key string) {
		entry := Term("x", a) + key
		term, gotKey := SplitEntry(entry)
		if index, value := ParseTerm(term); index != "x" || value != a || gotKey != key {
			t.Errorf("got %q, %q and %q, want x, %q and %q", index, value, gotKey, a, key)
		}
		if (entry >= Term("x", b)) != (a >= b) || (entry < TermEnd(Term("x", b))) != (a <= b) {
			t.Errorf("the entry of %q and %q is on the wrong side of %q", a, key, b)
		}
	})
}
