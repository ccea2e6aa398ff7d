package command

import (
	"strings"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/ring"
)

func TestRingDiffOfOneRange(t *testing.T) {
	var out strings.Builder
	diffTable(&out, []diffRow{{Fraction: 1}}, false)
	if !strings.Contains(out.String(), "\n1 range, ") {
		t.Errorf("one range is shown as %q", out.String())
	}
}

// Two rings can differ by several members. All of them lose or gain a range, not only the first.
func TestRingDiffNamesAllMembers(t *testing.T) {
	p := &membership.Placement{Ring: ring.Params{VNodes: 8, Hash: ring.HashV1}}
	p.Replicas = map[string]int{"": 3}
	for _, id := range []string{"a", "b", "c", "d", "e"} {
		p.Members = append(p.Members, membership.Member{ID: id, Weight: 1})
	}
	for _, x := range []struct{ from, to, want string }{
		{"a,b,c", "a,b,d", "c\td"},
		{"a,b,c", "a,d,e", "b c\td e"},
		{"a,b,c", "a", "b c\t-"},
		{"a", "a,b,c", "-\tb c"},
	} {
		rows, err := diffRows(p, x.from, x.to)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		diffTable(&out, rows, false)
		want := "LOSES\tGAINS\tSHARE\n" + x.want + "\t100.00 %\n\n"
		if !strings.HasPrefix(out.String(), want) {
			t.Errorf("%s..%s prints %q, not %q", x.from, x.to, out.String(), want)
		}
	}
}
