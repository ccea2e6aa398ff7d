package whole

import "time"

// link is the direction from one member to another.
type link struct{ from, to string }

// linkStates records which links are broken or slow. world.mu guards it.
type linkStates struct {
	cut      map[link]int // how many events break each link now
	slow     map[link]time.Duration
	healedAt map[link]time.Time
	largest  int // bytes of the largest value, state or answer in the script
}

const (
	// linkWindow is the largest number of bytes under way on a connection of the test network. A
	// delayed link carries that many bytes in each delay.
	linkWindow = 256 << 10
	// maxTransferTime is how long a link may take to carry the largest value. Calls may wait behind
	// several such values.
	maxTransferTime = maxLatency / 4
)

func newLinkStates(s *Script) linkStates {
	return linkStates{cut: map[link]int{}, slow: map[link]time.Duration{}, healedAt: map[link]time.Time{},
		largest: max(s.Big, s.Type.Body, s.Type.Answer)}
}

// anyBroken reports whether some link is broken, and returns one.
func (s *linkStates) anyBroken() (link, bool) {
	for l, events := range s.cut {
		if events > 0 {
			return l, true
		}
	}
	return link{}, false
}

// works reports whether a link is connected, and fast enough for the largest values. No protocol can
// answer in time over a link without the bandwidth for what callers send.
func (s *linkStates) works(l link) bool {
	return s.cut[l] == 0 && time.Since(s.healedAt[l]) > reconnectDelay && !s.tooSlow(l)
}

// bothWork reports whether the links between two members work in both directions.
func (s *linkStates) bothWork(a, b string) bool { return s.works(link{a, b}) && s.works(link{b, a}) }

// tooSlow reports whether a link has too little bandwidth for the largest values.
func (s *linkStates) tooSlow(l link) bool {
	return s.slow[l]*time.Duration(s.largest/linkWindow) > maxTransferTime
}
