package ring

// tabled is the largest replica count whose replica sets are precomputed. Looking them up does not
// allocate.
const tabled = 3

// table stores the replica set of each entry of the token table in one flat slice. The set of
// entry i is the size ids that begin at ids[i*stride].
type table struct {
	size, stride int
	ids          []string
}

// at returns the replica set of entry i. The capacity of the slice is its length, so appending to
// it copies.
func (t table) at(i int) []string {
	lo := i * t.stride
	hi := lo + t.size
	return t.ids[lo:hi:hi]
}

// tabulate precomputes the replica sets for all replica counts up to tabled. Usually the set for n
// replicas is a prefix of the set for n+1, and the two tables share their ids. That may not hold
// if there are several zones, but fewer than n+1, so such a table is computed separately.
func (r *Ring) tabulate() {
	maximum := min(tabled, len(r.members))
	for n := maximum; n > 0; n-- {
		if n < maximum && (n == 1 || r.nzones == 1 || n < r.nzones) {
			r.sets[n] = table{n, r.sets[n+1].stride, r.sets[n+1].ids}
		} else {
			r.sets[n] = r.compute(n)
		}
	}
}

// table returns the replica sets of all ranges of the ring for a replica count of n, which is
// capped at MaxReplicas and at the number of members. Sets larger than tabled are computed on each
// call.
func (r *Ring) table(n int) table {
	n = max(0, min(n, len(r.members), MaxReplicas))
	if n <= tabled {
		return r.sets[n]
	}
	return r.compute(n)
}

func (r *Ring) compute(n int) table {
	t := table{n, n, make([]string, 0, n*len(r.tokens))}
	for i := range r.tokens {
		t.ids = r.appendSet(t.ids, i, n)
	}
	return t
}

// appendSet computes the replica set of the ring's i-th token, and appends its n member IDs to
// dst. n must be at most MaxReplicas and at most the number of members. It need not track skipped
// members: a member that was skipped once is skipped again for the same reason.
func (r *Ring) appendSet(dst []string, i, n int) []string {
	var taken [MaxReplicas]uint32
	others := max(0, n-r.nzones) // slots for further members of zones already in the set
	for k := 0; k < n; {
		m := r.owner[i]
		i++
		if i == len(r.tokens) {
			i = 0
		}
		again, represented := false, false
		for _, x := range taken[:k] {
			again = again || x == m
			represented = represented || r.zones[x] == r.zones[m]
		}
		// The remaining slots are needed for the zones that have no member in the set yet.
		if again || represented && others == 0 {
			continue
		}
		if represented {
			others--
		}
		taken[k] = m
		k++
		dst = append(dst, r.members[m].ID)
	}
	return dst
}
