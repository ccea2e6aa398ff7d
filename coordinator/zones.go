package coordinator

import (
	"cmp"
	"slices"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// The voters are spread evenly over the zones, so that Raft keeps its majority when a whole zone
// is down.

// zoneVotes returns a function that counts the voters in the zone of a server.
func zoneVotes(p *membership.Placement, voters []raft.Server) func(raft.Server) int {
	zoneOf := func(s raft.Server) string {
		m, _ := p.Member(string(s.ID))
		return m.Zone
	}
	counts := map[string]int{}
	for _, s := range voters {
		counts[zoneOf(s)]++
	}
	return func(s raft.Server) int { return counts[zoneOf(s)] }
}

// sortByZoneVotes sorts candidates so that those in the zones with the fewest voters come first.
func sortByZoneVotes(p *membership.Placement, candidates, voters []raft.Server) {
	votes := zoneVotes(p, voters)
	slices.SortStableFunc(candidates, func(a, b raft.Server) int { return cmp.Compare(votes(a), votes(b)) })
}

// nextZoneMove returns a non-voter to promote or a voter to demote, so that the voters get closer
// to an even spread. A promotion makes their number even, and the next call demotes a voter of the
// zone with the most. It never returns the leader. It returns nothing while a voter is down or
// leaving.
func nextZoneMove(p *membership.Placement, servers []raft.Server, leader string,
	maxVoters int) (move raft.Server, ok bool) {
	var voters, eligible []raft.Server
	for _, s := range servers {
		isEligible := mayVote(p, string(s.ID))
		switch {
		case s.Suffrage == raft.Voter && !isEligible: // replacing this voter comes first
			return move, false
		case s.Suffrage == raft.Voter:
			voters = append(voters, s)
		case isEligible:
			eligible = append(eligible, s)
		}
	}
	followers := slices.DeleteFunc(slices.Clone(voters), func(s raft.Server) bool { return string(s.ID) == leader })
	if len(followers) == 0 { // the only vote is the leader's, which does not move
		return move, false
	}
	votes := zoneVotes(p, voters)
	byVotes := func(a, b raft.Server) int { return cmp.Compare(votes(a), votes(b)) }
	fullest := slices.MaxFunc(followers, byVotes)
	if len(voters) > maxVoters { // a voter has stayed or returned after its replacement was promoted
		return fullest, true
	}
	if len(voters)%2 == 0 {
		// The second half of a move. If the spread is even already, no vote is taken away.
		return fullest, votes(fullest) > votes(slices.MinFunc(slices.Concat(voters, eligible), byVotes))
	}
	if len(eligible) == 0 {
		return move, false
	}
	move = slices.MinFunc(eligible, byVotes)
	// With a difference of one, the vote would move back and forth forever.
	return move, votes(move)+2 <= votes(fullest)
}
