package balance

import (
	"chainmail/admin"
	"chainmail/ring"
)

// Shares returns the shares of the members of a ring, by ID, for keys with the given replica count.
func Shares(r *ring.Ring, replicas int) map[string]admin.MemberShares {
	owned, fairOwned := r.Owned(), r.Fair(1)
	held, fairHeld := r.Held(replicas), r.Fair(replicas)
	out := map[string]admin.MemberShares{}
	for id := range owned {
		out[id] = admin.MemberShares{
			Owns:  admin.Share{Actual: owned[id], Fair: fairOwned[id]},
			Holds: admin.Share{Actual: held[id], Fair: fairHeld[id]},
		}
	}
	return out
}

// SetLoadShares sets the LoadShare of members whose Load is set. weights has the weights of those that
// should own keys.
func SetLoadShares(members []admin.MemberUsage, weights map[string]int) {
	var load, weight float64
	for _, m := range members {
		load += m.Load
		weight += float64(weights[m.ID])
	}
	for i := range members {
		m := &members[i]
		m.LoadShare = admin.Share{Actual: fraction(m.Load, load), Fair: fraction(float64(weights[m.ID]), weight)}
	}
}

// SetBytesShares sets the BytesShare of members on the ring r. count returns the replica count of a
// type, or a negative number if the ring does not place its keys.
func SetBytesShares(members []admin.MemberUsage, r *ring.Ring, count func(typ string) int) {
	var total float64
	byCount := map[int]float64{}
	for _, m := range members {
		for _, t := range m.Types {
			total += float64(t.Bytes)
			byCount[count(t.Type)] += float64(t.Bytes)
		}
	}
	for i := range members {
		m := &members[i]
		for _, t := range m.Types {
			m.BytesShare.Actual += fraction(float64(t.Bytes), total)
			if count(t.Type) < 0 { // a pinned key is where it belongs
				m.BytesShare.Fair += fraction(float64(t.Bytes), total)
			}
		}
	}
	for n, bytes := range byCount {
		if n < 0 {
			continue
		}
		// The bytes lack those of the members that have not answered, so the shares must too.
		fair, answered := r.Fair(n), 0.0
		for _, m := range members {
			if m.Error != "" {
				delete(fair, m.ID)
			}
			answered += fair[m.ID]
		}
		for i := range members {
			members[i].BytesShare.Fair += fraction(bytes, total) * fraction(fair[members[i].ID], answered)
		}
	}
}

// fraction returns part/whole, or 0 if whole is 0. JSON cannot encode NaN.
func fraction(part, whole float64) float64 {
	if whole == 0 {
		return 0
	}
	return part / whole
}
