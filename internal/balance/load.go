package balance

import (
	"cmp"
	"slices"

	"chainmail/admin"
	"chainmail/internal/view"
)

// slowKeyFactor is by how much the handlers of a key must exceed the usual time on its member, before
// that counts as a property of the key and not as noise.
const slowKeyFactor = 2

// SetLoads computes the Load of members, their types and their hot keys, from rates and handler times.
//
// Handler time alone would mislead. The handlers of an overloaded member wait for processors or
// connections, so all its keys would seem expensive, and cheap again once they have moved. So a call
// costs what its type usually takes in the cluster. Only a key that is slower than the other keys of
// its own member costs more.
func SetLoads(members []admin.MemberUsage) {
	usualTimes := map[string][]float64{}
	for _, m := range members {
		for _, t := range m.Types {
			if t.Rate > 0 {
				usualTimes[t.Type] = append(usualTimes[t.Type], usualTime(t, m.Hot))
			}
		}
	}
	for i := range members {
		m := &members[i]
		for j := range m.Types {
			if t := &m.Types[j]; t.Rate > 0 {
				setTypeLoad(t, m.Hot, median(usualTimes[t.Type]))
				m.Load += t.Load
			}
		}
		SortHot(m.Hot)
	}
}

// setTypeLoad sets the Load of a type on one member, and of its keys among hot. A call of the type takes
// the given number of seconds in the cluster.
func setTypeLoad(t *admin.TypeUsage, hot []admin.HotKey, seconds float64) {
	perCall := seconds + view.CallCost.Seconds()
	t.Load = t.Rate * perCall
	usual := usualTime(*t, hot) + view.CallCost.Seconds()
	for i := range hot {
		k := &hot[i]
		if k.Type != t.Type {
			continue
		}
		k.Load = k.Rate * perCall
		if factor := (k.HandlerTime/k.Rate + view.CallCost.Seconds()) / usual; factor > slowKeyFactor {
			t.Load += k.Load * (factor - 1)
			k.Load *= factor
		}
	}
}

// usualTime returns the seconds that a handler of a type takes on one member, for most of its keys.
func usualTime(t admin.TypeUsage, hot []admin.HotKey) float64 {
	times := []float64{t.HandlerTime / t.Rate}
	for _, k := range hot {
		if k.Type == t.Type {
			times = append(times, k.HandlerTime/k.Rate)
		}
	}
	return median(times)
}

// median returns the lower median of values, which it sorts.
func median(values []float64) float64 {
	slices.Sort(values)
	return values[(len(values)-1)/2]
}

// SortHot sorts keys by their Load, the busiest first.
func SortHot(keys []admin.HotKey) {
	slices.SortStableFunc(keys, func(a, b admin.HotKey) int { return cmp.Compare(b.Load, a.Load) })
}
