package member

import (
	"slices"
	"time"
)

// interval bounds the origin of a clock; see Clock. Its width is the round trip of the request that
// has read the clock.
type interval struct{ earliest, latest time.Time }

func (i interval) contains(t time.Time) bool { return !t.Before(i.earliest) && !t.After(i.latest) }

func byLatest(a, b interval) int { return a.latest.Compare(b.latest) }

// nearest returns the time in i that is closest to t.
func (i interval) nearest(t time.Time) time.Time {
	switch {
	case t.Before(i.earliest):
		return i.earliest
	case t.After(i.latest):
		return i.latest
	}
	return t
}

// clockVote decides the cluster time from the clocks of the ring. It is pure. Clocks are origins.
type clockVote struct {
	majority int
	own      time.Time  // this member's wall clock
	clocks   []interval // of the members that have answered, and own if this member is on the ring
	times    []interval // the cluster time at those other members that know it
	saved    time.Time  // the latest time in the ClockFiles of these members; no origin
}

// bounds returns the interval in which the median of the ring's clocks lies, whatever the silent
// members show. A majority is at or after its beginning, and a majority is at or before its end.
// So no minority can move both ends. ok is false if no majority has answered.
func (v *clockVote) bounds() (_ interval, ok bool) {
	if len(v.clocks) < v.majority {
		return interval{}, false
	}
	var earliest, latest []time.Time
	for _, c := range v.clocks {
		earliest = append(earliest, c.earliest)
		latest = append(latest, c.latest)
	}
	slices.SortFunc(earliest, time.Time.Compare)
	slices.SortFunc(latest, time.Time.Compare)
	return interval{earliest[len(earliest)-v.majority], latest[v.majority-1]}, true
}

// confirmsOwn reports whether a majority shows the same time as this member's clock.
func (v *clockVote) confirmsOwn() bool {
	n := 0
	for _, c := range v.clocks {
		if c.contains(v.own) {
			n++
		}
	}
	return n >= v.majority
}

// isDecided reports whether further answers would make no difference.
func (v *clockVote) isDecided() bool {
	b, ok := v.bounds()
	return v.confirmsOwn() || ok && isNear(b.earliest, b.latest)
}

// isCommon reports whether at least half of the clocks that were read are not far from t.
func (v *clockVote) isCommon(t time.Time) bool {
	n := 0
	for _, c := range v.clocks {
		if !isFarOff(c.nearest(t), t) {
			n++
		}
	}
	return 2*n >= len(v.clocks)
}

// next returns the cluster time that follows current. It moves only as far as a majority demands.
// So if two members disagree, the one whose clock has jumped is wrong.
func (v *clockVote) next(current time.Time) time.Time {
	if v.confirmsOwn() {
		return v.own
	}
	if b, ok := v.bounds(); ok {
		return b.nearest(current)
	}
	return current
}

// first returns the cluster time for a member that has just started. If no majority decides, it
// takes the time that the others have kept. If they have just started too, it takes the median of
// the clocks that have reached passed. Of two, that is the earlier, which expires no stored key early.
func (v *clockVote) first(passed time.Time) time.Time {
	candidates := v.times
	if len(candidates) == 0 {
		candidates = slices.DeleteFunc(slices.Clone(v.clocks), func(c interval) bool { return c.latest.Before(passed) })
	}
	if len(candidates) == 0 {
		candidates = v.clocks
	}
	if len(candidates) == 0 {
		return v.own
	}
	median := slices.SortedFunc(slices.Values(candidates), byLatest)[(len(candidates)-1)/2]
	return v.next(median.nearest(v.own))
}
