package view

import (
	"cmp"
	"slices"
	"time"

	"chainmail/ring"
)

// Steering decides which replica of a key is asked first to own it. It never changes a replica set or
// a quorum, and epochs still decide who commits. So an entry for a member that is down, removed or no
// longer a replica has no effect.
type Steering struct {
	Revision uint64 `json:"revision,omitempty" since:"5"` // of the placement that last changed it
	// Cordoned members own a key only if no other replica can. The IDs are sorted.
	Cordoned    []string     `json:"cordoned,omitempty" since:"5"`
	Preferences []Preference `json:"preferences,omitempty" since:"5"` // sorted by token
	// Reserved members have a key so hot that the leader keeps other keys away. They own those only if the
	// other replicas are cordoned, or cannot. The IDs are sorted.
	Reserved []string `json:"reserved,omitempty" since:"5"`
	IsManual bool     `json:"manual,omitempty" since:"5"` // an operator has disabled the leader's moves
}

// Preference names the replica that should own the key with a token.
type Preference struct {
	Token  ring.Token `json:"token,omitempty" since:"5"`
	Member string     `json:"member,omitempty" since:"5"`
	// Clients do not get the other fields.
	Type     string `json:"type,omitempty" since:"5"`
	Key      string `json:"key,omitempty" since:"5"`      // printable, and possibly abbreviated
	Why      string `json:"why,omitempty" since:"5"`      // the leader's reason; "" if an operator has named the member
	Revision uint64 `json:"revision,omitempty" since:"5"` // at which the leader has made it
}

// Find returns the index of the Preference for a token, or where it would be inserted.
func (s *Steering) Find(t ring.Token) (i int, found bool) {
	return slices.BinarySearchFunc(s.Preferences, t, func(p Preference, t ring.Token) int { return cmp.Compare(p.Token, t) })
}

// Preferred returns the member that should own the key with a token, or "".
func (s *Steering) Preferred(t ring.Token) string {
	if i, found := s.Find(t); found {
		return s.Preferences[i].Member
	}
	return ""
}

// Order returns a replica set in the order in which its members are asked to own a key. preferred is
// the result of Preferred. The result may be set itself.
func (s *Steering) Order(set []string, preferred string) []string {
	rank := func(id string) int {
		switch {
		case slices.Contains(s.Cordoned, id):
			return 3
		case id == preferred:
			return 0
		case slices.Contains(s.Reserved, id):
			return 2
		}
		return 1
	}
	byRank := func(a, b string) int { return cmp.Compare(rank(a), rank(b)) }
	if slices.IsSortedFunc(set, byRank) {
		return set
	}
	return slices.SortedStableFunc(slices.Values(set), byRank)
}

// Routing returns s with only what decides the owners, since names of keys may be personal data.
func (s *Steering) Routing() Steering {
	out := Steering{Revision: s.Revision, Cordoned: s.Cordoned, Reserved: s.Reserved}
	for _, p := range s.Preferences {
		out.Preferences = append(out.Preferences, Preference{Token: p.Token, Member: p.Member})
	}
	return out
}

// CallCost estimates what a message costs its owner apart from the handler. It lets the load of
// cheap handlers be compared with that of expensive ones.
const CallCost = 50 * time.Microsecond
