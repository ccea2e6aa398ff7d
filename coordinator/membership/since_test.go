package membership

import "testing"

func TestMemberSharesTheRevisionInWhichItsProgramAppeared(t *testing.T) {
	p := &draft{}
	p.Revision = 20
	p.Members = []Member{{ID: "a", Code: 1, Since: 3}, {ID: "b", Code: 2, Since: 7}}
	for code, want := range map[uint32]uint64{0: 0, 1: 3, 2: 7, 3: 21} { // code 0 is an unknown program
		if got := p.registered(p.Members[0], Member{ID: "a", Code: code}).Since; got != want {
			t.Errorf("code %d: got revision %d, want %d", code, got, want)
		}
	}
}
