package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
)

// hot estimates which keys get the most messages. It uses the Space-Saving algorithm (Metwally,
// Agrawal, El Abbadi 2005) with a fixed number of counters, so its size does not depend on the
// number of keys. At low load it counts every message. At higher load it samples messages and
// weights the samples, so that most messages cost a single decrement.
type hot struct {
	skip   int // messages until the next sample
	weight int // number of messages that one sample stands for
	taken  int // samples taken with this weight
	random uint64

	now, last window
}

// window counts the messages per key during one interval of length hotWindow, to find hot keys.
type window struct {
	began  protocol.Time
	places []place
}

// place counts the messages for one candidate hot key. It is a counter of the Space-Saving
// algorithm.
type place struct {
	key    protocol.Key
	count  float64 // estimated messages, including those of keys evicted from this counter
	others float64 // the part of count inherited from evicted keys
	seen   int     // number of samples of this key
}

const (
	hotWindow = 10 * 1000 * ms
	hotPlaces = 32
	// hotTaken is the number of samples, per shard, after which the weight doubles.
	hotTaken = 128
	// hotSeen is the minimum number of samples for a key to be reported. If the load is spread
	// evenly over many keys, none reaches it.
	hotSeen = 4
)

// add counts a message for a key.
func (h *hot) add(k *protocol.Key, now protocol.Time) {
	h.skip--
	if h.skip <= 0 {
		h.sample(k, now)
	}
}

func (h *hot) sample(k *protocol.Key, now protocol.Time) {
	h.rotate(now)
	h.now.add(k, float64(h.weight))
	h.taken++
	if h.taken == hotTaken {
		h.taken = 0
		h.weight *= 2
	}
	// The sampling interval is pseudo-random, because callers may cycle through their keys.
	h.random = h.random*6364136223846793005 + 1442695040888963407
	h.skip = 1 + int(h.random>>33)%(2*h.weight-1)
}

// rotate starts a new interval of counting messages per key, if the current one has ended.
func (h *hot) rotate(now protocol.Time) {
	if h.weight != 0 && now-h.now.began < hotWindow {
		return
	}
	h.last = h.now
	if now-h.last.began >= 2*hotWindow {
		h.last = window{began: now}
	}
	h.now = window{began: now}
	h.weight = 1
	h.taken = 0
	h.skip = 0
}

func (w *window) add(k *protocol.Key, n float64) {
	minimum := 0
	for i := range w.places {
		p := &w.places[i]
		if p.key == *k {
			p.count += n
			p.seen++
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
	Key  protocol.Key
	Rate float64 // messages per second, estimated from the last 10 to 20 seconds
}

// Hot returns the keys that this member owns and that get the most messages, the busiest first.
func (c *Core) Hot() []HotKey {
	h := &c.owner.hot
	h.rotate(c.env.now)
	sum := map[protocol.Key]place{}
	for _, w := range []window{h.last, h.now} {
		for _, p := range w.places {
			s := sum[p.key]
			sum[p.key] = place{count: s.count + p.count - p.others, seen: s.seen + p.seen}
		}
	}
	seconds := max(float64(c.env.now-h.last.began)/float64(1000*ms), 1)
	var out []HotKey
	for k, p := range sum {
		if p.seen >= hotSeen && !protocol.IsInternal(k.Type) {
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
