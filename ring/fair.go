package ring

// Fair returns the fraction of the circle for which each member would be one of n replicas, if the
// copies were spread exactly by weight. Fair(1) is what each member would own. Compare it with
// [Ring.Held].
//
// The rules of [Ring.Replicas] come before the weights. A member holds at most one copy of a key. So
// does a zone, unless there are fewer zones than replicas, and then it holds at least one.
func (r *Ring) Fair(n int) map[string]float64 {
	n = min(n, len(r.members))
	zones := make([]claim, r.nzones)
	members := make([][]claim, r.nzones)
	for i, m := range r.members {
		z := r.zones[i]
		members[z] = append(members[z], claim{id: m.ID, weight: float64(m.Weight), limit: 1})
		zones[z].weight += float64(m.Weight)
		zones[z].limit = 1
		if r.nzones < n {
			zones[z].floor = 1
			zones[z].limit = float64(len(members[z]))
		}
	}
	out := map[string]float64{}
	for z, copies := range divide(float64(n), zones) {
		for i, part := range divide(copies, members[z]) {
			out[members[z][i].id] = part
		}
	}
	return out
}

// claim is the right of a member or a zone to a part that lies between floor and limit.
type claim struct {
	id                   string
	weight, floor, limit float64
}

// divide divides a total in proportion to the weights of the claims, as far as their bounds allow.
func divide(total float64, claims []claim) []float64 {
	parts := make([]float64, len(claims))
	// The sum of the parts grows with the amount for each unit of weight, so bisection finds that.
	low, high := 0.0, total
	for range 64 {
		perWeight, sum := (low+high)/2, 0.0
		for i, c := range claims {
			parts[i] = min(max(perWeight*c.weight, c.floor), c.limit)
			sum += parts[i]
		}
		if sum < total {
			low = perWeight
		} else {
			high = perWeight
		}
	}
	return parts
}
