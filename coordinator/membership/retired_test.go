package membership

import "testing"

func TestFieldIsRetiredUntilProgramHasItAgain(t *testing.T) {
	field := func(path string) Field { return Field{Of: OfMessage + "pay", Path: path, Kind: "bool"} }
	program := func(fields ...Field) Type { return Type{Name: "till", Fields: fields} }
	p := &Placement{ClusterVersion: 1, Members: []Member{{ID: "a", Types: 1}},
		TypeSets: []TypeSet{{ID: 1, Types: []Type{program(field("Kept"))}}}}
	p.recordFields(program(field("Gone"), field("Kept")))
	check := func(when string, wantGone bool) {
		t.Helper()
		for path, want := range map[string]bool{"Gone": wantGone, "Next.Gone": wantGone, "Kept": false, "Never": false} {
			if got := p.IsRetired("till", field(path)); got != want {
				t.Errorf("%s: got %s retired: %t, want %t", when, path, got, want)
			}
		}
	}
	check("at version 1", true)
	p.retireFields()
	p.ClusterVersion = 2
	p.TypeSets[0].Types[0] = program()
	check("after a later removal", true)
	p.recordFields(program(field("Gone")))
	check("after a program had it again", false)
}
