package coordinator

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// TestVotesSpreadOverZones promotes and demotes as the leader does, until nothing is left to do. Each letter is the zone of a member, in
// upper case if it votes. The first member is the leader. Members of zone X have been removed.
func TestVotesSpreadOverZones(t *testing.T) {
	for members, want := range map[string]string{
		"AAAAAbbcc": "AABBC", "AAABBcc": "AABBC", "AABc": "ABC", "AABC": "ABC", "AABBCabc": "AABBC",
		"AAAaaa": "AAAAA", "AAAA": "AAAA", "AAAbb": "AAABB", "Abc": "ABC", "AAABBBc": "AABBC", "XABa": "AABX",
		"AAAAAAA": "AAAAA",
	} {
		p, servers := &membership.Placement{}, []raft.Server(nil)
		for i, letter := range members {
			m := membership.Member{ID: fmt.Sprint("m", i), Zone: strings.ToUpper(string(letter))}
			if m.Zone != "X" {
				p.Base = append(p.Base, ring.Member{ID: m.ID})
			}
			p.Members = append(p.Members, m)
			servers = append(servers, raft.Server{ID: raft.ServerID(m.ID), Suffrage: raft.Nonvoter})
			if m.Zone == string(letter) {
				servers[i].Suffrage = raft.Voter
			}
		}
		p.Target = p.Base
		for moves := 0; ; moves++ {
			s, ok := nextZoneMove(p, servers, "m0", 5)
			if next := nextVoter(p, servers, 5, func(string) bool { return true }); next != nil {
				s = *next
			} else if !ok {
				break
			}
			if moves > 10 || s.ID == "m0" {
				t.Fatalf("%s: move %d is of %s", members, moves, s.ID)
			}
			servers[slices.Index(servers, s)].Suffrage = raft.Voter + raft.Nonvoter - s.Suffrage
		}
		var got []string
		for i, s := range servers {
			if s.Suffrage == raft.Voter {
				got = append(got, p.Members[i].Zone)
			}
		}
		if slices.Sort(got); strings.Join(got, "") != want {
			t.Errorf("%s: got voters in %v, want %s", members, got, want)
		}
	}
}
