package host

import (
	"fmt"
	"maps"
	"slices"
	"testing"
)

// names stays a sorted set after any operations.
func TestNames(t *testing.T) {
	want := map[string]bool{}
	s := namesOf(nil)
	for i := range 20_000 {
		n := fmt.Sprint(i * 7919 % 3001)
		if i%3 == 0 {
			s.remove(n)
			delete(want, n)
		} else {
			s.add(n)
			want[n] = true
		}
	}
	all := slices.Sorted(maps.Keys(want))
	if !slices.Equal(s.All(), all) || s.n != len(all) {
		t.Fatalf("%d names (%d said), want %d", len(s.All()), s.n, len(all))
	}
	i := 0
	for n, ok := s.From(""); ok; n, ok = s.After(n) {
		if n != all[i] {
			t.Fatalf("%q follows, want %q", n, all[i])
		}
		i++
	}
	if i != len(all) {
		t.Errorf("%d names in a walk", i)
	}
	for n, ok := s.Last(); ok; n, ok = s.Before(n) {
		if i--; n != all[i] {
			t.Fatalf("%q precedes, want %q", n, all[i])
		}
	}
	if i != 0 {
		t.Errorf("the backward walk has missed %d names", i)
	}
	for _, n := range all {
		s.remove(n)
	}
	if _, ok := s.From(""); ok || s.n != 0 {
		t.Error("names are left")
	}
}
