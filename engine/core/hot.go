package core

import (
	"cmp"
	"slices"
)

// hot estimates which keys get the most messages. It counts in a few places, by the algorithm
// Space-Saving (Metwally, Agrawal, El Abbadi 2005), so the number of keys does not matter. With
// little load it counts every message. With more load it counts fewer of them, each for several
// others, so that most messages cost one subtraction.
type hot struct {
	skip   int // messages until the next one that is counted
	weight int // for how many messages one of them counts
	taken  int // messages counted with this weight
	random uint64

	now, last window
}

// window has the counts of hotWindow.
type window struct {
	began  Time
	places []place
}

type place struct {
	key    Key
	count  float64 // messages, and those of other keys that had the place before
	others float64 // the part of count that may belong to other keys
	seen   int     // how many messages were counted
}

const (
	hotWindow = 10 * 1000 * ms
	hotPlaces = 32
	// hotTaken is how many messages are counted before the weight doubles. Each shard counts so many.
	hotTaken = 128
	// hotSeen is how often a key must have been counted. With many keys and equal load, no key is.
	hotSeen = 4
)

// add counts a message for a key.
func (h *hot) add(k *Key, now Time) {
	if h.skip--; h.skip <= 0 {
		h.take(k, now)
	}
}

func (h *hot) take(k *Key, now Time) {
	h.turn(now)
	h.now.add(k, float64(h.weight))
	if h.taken++; h.taken == hotTaken {
		h.taken, h.weight = 0, 2*h.weight
	}
	// The distance is random, because callers may use their keys in turn.
	h.random = h.random*6364136223846793005 + 1442695040888963407
	h.skip = 1 + int(h.random>>33)%(2*h.weight-1)
}

// turn begins a new window when the current one is over.
func (h *hot) turn(now Time) {
	if h.weight != 0 && now-h.now.began < hotWindow {
		return
	}
	h.last = h.now
	if now-h.last.began >= 2*hotWindow {
		h.last = window{began: now}
	}
	h.now, h.weight, h.taken, h.skip = window{began: now}, 1, 0, 0
}

func (w *window) add(k *Key, n float64) {
	minimum := 0
	for i := range w.places {
		p := &w.places[i]
		if p.key == *k {
			p.count, p.seen = p.count+n, p.seen+1
			return
		}
		if p.count < w.places[minimum].count {
			minimum = i
		}
	}
	if len(w.places) < hotPlaces {
		w.places = append(w.places, place{key: *k, count: n, seen: 1})
		return
	}
	others := w.places[minimum].count
	w.places[minimum] = place{key: *k, count: others + n, others: others, seen: 1}
}

// HotKey is a key that gets many messages.
type HotKey struct {
	Key  Key
	Rate float64 // messages per second, estimated from the last 10 to 20 seconds
}

// Hot returns the keys that this member owns and that get the most messages, the busiest first.
func (c *Core) Hot() []HotKey {
	h := &c.owner.hot
	h.turn(c.now)
	sum := map[Key]place{}
	for _, w := range []window{h.last, h.now} {
		for _, p := range w.places {
			s := sum[p.key]
			sum[p.key] = place{count: s.count + p.count - p.others, seen: s.seen + p.seen}
		}
	}
	seconds := max(float64(c.now-h.last.began)/float64(1000*ms), 1)
	var out []HotKey
	for k, p := range sum {
		if p.seen >= hotSeen && k.Type != FeedType {
			out = append(out, HotKey{k, p.count / seconds})
		}
	}
	SortHot(out)
	return out
}

// SortHot sorts keys by their load, the busiest first.
func SortHot(keys []HotKey) {
	slices.SortFunc(keys, func(a, b HotKey) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Key.Type, b.Key.Type), cmp.Compare(a.Key.Name, b.Key.Name))
	})
}
