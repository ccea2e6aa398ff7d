package core

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/view"
)

// Work is a number of messages that have run, and the time that their handlers took.
type Work struct{ Calls, Seconds float64 }

// Plus returns the sum of w and o.
func (w Work) Plus(o Work) Work { return Work{w.Calls + o.Calls, w.Seconds + o.Seconds} }

func (w Work) times(factor float64) Work { return Work{w.Calls * factor, w.Seconds * factor} }

// cost returns the seconds that the owner has spent on w.
func (w Work) cost() float64 { return w.Seconds + w.Calls*view.CallCost.Seconds() }

// meter counts the work of an owner. The counts by type are exact. For those by key it uses the
// Space-Saving algorithm (Metwally, Agrawal, El Abbadi 2005), so that its size does not depend on
// the number of keys. At low load that sees every message. At higher load it sees a weighted sample,
// which contains a message with a probability that is proportional to its cost.
type meter struct {
	threshold float64 // the cost from which a message is always sampled
	taken     int     // samples taken with this threshold
	random    uint64

	now, last window
	earlier   map[string]Work // by type, before last
}

// window has the work of one interval of length hotWindow.
type window struct {
	began  protocol.Time
	types  map[string]*Work
	places []place
}

// place counts the work of one candidate hot key. It is a counter of the Space-Saving algorithm.
type place struct {
	key  protocol.Key
	work Work    // estimated, since the key has got this counter
	rank float64 // the cost of work, plus that of the keys evicted from this counter
	seen int     // number of samples of this key
}

const (
	hotWindow = 10 * 1000 * ms
	hotPlaces = 32
	// hotTaken is the number of samples, per shard, after which the threshold doubles.
	hotTaken = 256
	// hotSeen is the minimum number of samples for a key to be reported. If the load is spread
	// evenly over many keys, none reaches it.
	hotSeen = 4
)

// add counts a message whose handler has taken the given time.
func (m *meter) add(k *protocol.Key, took time.Duration, now protocol.Time) {
	m.rotate(now)
	w := Work{Calls: 1, Seconds: took.Seconds()}
	sum := m.now.types[k.Type]
	if sum == nil {
		sum = new(Work)
		m.now.types[k.Type] = sum
	}
	*sum = sum.Plus(w)

	// The sample is pseudo-random, because callers may cycle through their keys.
	m.random = m.random*6364136223846793005 + 1442695040888963407
	if w.cost() < m.threshold*float64(m.random>>11)/(1<<53) {
		return
	}
	m.now.sample(k, w.times(max(m.threshold/w.cost(), 1)))
	m.taken++
	if m.taken == hotTaken {
		m.taken = 0
		m.threshold *= 2
	}
}

// rotate starts a new window, if the current one has ended.
func (m *meter) rotate(now protocol.Time) {
	if m.now.types != nil && now-m.now.began < hotWindow {
		return
	}
	m.earlier = addTypes(m.earlier, m.last)
	m.last = m.now
	if now-m.last.began >= 2*hotWindow {
		m.earlier = addTypes(m.earlier, m.last)
		m.last = window{began: now}
	}
	m.now = window{began: now, types: map[string]*Work{}}
	m.threshold = view.CallCost.Seconds()
	m.taken = 0
}

// addTypes adds the work of windows to sums, which may be nil, and returns the result.
func addTypes(sums map[string]Work, windows ...window) map[string]Work {
	if sums == nil {
		sums = map[string]Work{}
	}
	for _, w := range windows {
		for typ, work := range w.types {
			sums[typ] = sums[typ].Plus(*work)
		}
	}
	return sums
}

func (w *window) sample(k *protocol.Key, work Work) {
	lowest := 0
	for i := range w.places {
		p := &w.places[i]
		if p.key == *k {
			p.work = p.work.Plus(work)
			p.rank += work.cost()
			p.seen++
			return
		}
		if p.rank < w.places[lowest].rank {
			lowest = i
		}
	}
	p := place{key: *k, work: work, rank: work.cost(), seen: 1}
	if len(w.places) < hotPlaces {
		w.places = append(w.places, p)
		return
	}
	p.rank += w.places[lowest].rank
	w.places[lowest] = p
}

// HotKey is a key that causes much work.
type HotKey struct {
	Key  protocol.Key
	Rate Work // per second
}

// Usage describes the work that a member has done as an owner, and its largest copies. Rates are
// estimated from the last 10 to 20 seconds.
type Usage struct {
	Rates  map[string]Work // per second, by type
	Totals map[string]Work // since the start, by type
	Hot    []HotKey        // the busiest first
	Large  []LargeKey      // the largest first
}

// Usage returns the Usage of this shard.
func (c *Core) Usage() Usage {
	m := &c.owner.meter
	m.rotate(c.env.now)
	perSecond := 1 / max(time.Duration(c.env.now-m.last.began).Seconds(), 1)
	u := Usage{Rates: addTypes(nil, m.last, m.now), Totals: addTypes(maps.Clone(m.earlier), m.last, m.now),
		Large: slices.Clone(c.copies.largest)}
	for typ, work := range u.Rates {
		u.Rates[typ] = work.times(perSecond)
	}
	byKey := map[protocol.Key]place{}
	for _, p := range slices.Concat(m.last.places, m.now.places) {
		byKey[p.key] = place{work: p.work.Plus(byKey[p.key].work), seen: p.seen + byKey[p.key].seen}
	}
	for k, p := range byKey {
		if p.seen >= hotSeen && !protocol.IsInternal(k.Type) {
			u.Hot = append(u.Hot, HotKey{k, p.work.times(perSecond)})
		}
	}
	u.sort()
	return u
}

// JoinUsage merges the Usage of a member's shards.
func JoinUsage(shards []Usage) Usage {
	sum := Usage{Rates: map[string]Work{}, Totals: map[string]Work{}}
	for _, u := range shards {
		for typ, total := range u.Totals {
			sum.Totals[typ] = sum.Totals[typ].Plus(total)
		}
		for typ, rate := range u.Rates {
			sum.Rates[typ] = sum.Rates[typ].Plus(rate)
		}
		sum.Hot = append(sum.Hot, u.Hot...)
		sum.Large = append(sum.Large, u.Large...)
	}
	sum.sort()
	return sum
}

func (u *Usage) sort() {
	slices.SortFunc(u.Hot, func(a, b HotKey) int {
		return cmp.Or(cmp.Compare(b.Rate.cost(), a.Rate.cost()), cmp.Compare(a.Key.String(), b.Key.String()))
	})
	slices.SortStableFunc(u.Large, compareSizes)
}
