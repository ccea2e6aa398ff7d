package ring

// tabled is the largest replica count whose sets are computed in advance. Looking them up allocates
// nothing.
const tabled = 3

// table has the replica set of each entry of the token table. A set has size ids, and the next one
// begins stride ids later.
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

// tabulate computes the sets that are looked up most. Usually a smaller set is the beginning of a
// larger one, and both share a table. They differ if there are several zones and the larger set has
// places left after the first member of each zone.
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

// table returns the sets of n replicas, with the same limits on n as Replicas. Sets larger than
// tabled are computed on each call.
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

// appendSet appends the n replicas of table entry i to dst. n must be at most MaxReplicas and at
// most the number of members. Only the members taken are remembered: a member that was passed over
// once is passed over again.
func (r *Ring) appendSet(dst []string, i, n int) []string {
	var taken [MaxReplicas]uint32
	others := max(0, n-r.nzones) // places for members of zones that are represented
	for k := 0; k < n; {
		m := r.owner[i]
		if i++; i == len(r.tokens) {
			i = 0
		}
		again, represented := false, false
		for _, x := range taken[:k] {
			again = again || x == m
			represented = represented || r.zones[x] == r.zones[m]
		}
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
