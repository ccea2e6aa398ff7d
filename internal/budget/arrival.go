package budget

import (
	"slices"
	"sync"
	"time"
)

// Arrivals is an account for requests that arrive over the network. Only the bytes that have arrived
// count. When it is full, a request evicts unfinished ones that are much slower than itself. So senders
// that stall or trickle keep nobody out, and senders of the same speed do not evict each other.
type Arrivals struct {
	Account
	mu         sync.Mutex
	unfinished map[*Arrival]struct{} // guarded by mu; nil until there is one
}

// Arrival is one request in an account. Set its exported fields, and call Grow as its bytes arrive,
// Finish after the last one, and Close when they are no longer needed.
//
// Its slowness is the longest time that its sender has needed for a step of SmallBytes.
type Arrival struct {
	Account *Arrivals
	Began   time.Time
	// Patience is how long Grow waits for memory. See mayEvict for whom it spares meanwhile.
	Patience time.Duration
	// Interrupt makes the sender's reads fail, or reports false if it cannot. Another arrival calls it
	// with the account's lock held, so it must not block. It is not called after Finish or Close.
	Interrupt func() bool

	// Guarded by Account.mu.
	held        int
	stepBegan   time.Time     // zero before the first Grow
	stepBase    int           // held at stepBegan
	longestStep time.Duration // among the finished steps
	waitBegan   time.Time     // zero unless it is in Grow
	waited      time.Duration // for memory, before waitBegan
	isEvicted   bool
}

const (
	// slownessFactor is how many times slower an arrival must be than the one that evicts it.
	slownessFactor = 2
	// arrivalPollInterval is how often Grow tries again. Time alone can turn another arrival into a victim.
	arrivalPollInterval = 20 * time.Millisecond
)

// Grow records that total bytes have arrived, and reports whether more may be read. That is so while the
// other arrivals hold less than the limit, so that a request of any size can pass. After false, the arrival
// holds nothing, and its bytes must be dropped.
func (a *Arrival) Grow(total int) bool {
	for {
		if ok, isFinal := a.tryGrow(total); isFinal {
			return ok
		}
		time.Sleep(arrivalPollInterval)
	}
}

func (a *Arrival) tryGrow(total int) (ok, isFinal bool) {
	a.Account.mu.Lock()
	defer a.Account.mu.Unlock()
	if a.isEvicted {
		return false, true
	}
	now := time.Now()
	if a.waitBegan.IsZero() {
		a.record(total, now)
	}
	wait := now.Sub(a.waitBegan)
	switch {
	case a.freeCapacity(now):
		a.waitBegan = time.Time{}
		a.waited += wait
		a.stepBegan = a.stepBegan.Add(wait) // it is not the sender's fault
		return true, true
	case wait < a.Patience:
		return false, false
	}
	// To release at once lets the others continue, which may all be waiting too.
	a.evict()
	return false, true
}

// record counts the bytes that have arrived, and begins the wait for capacity. The caller holds the lock.
func (a *Arrival) record(total int, now time.Time) {
	in := a.Account
	if in.unfinished == nil {
		in.unfinished = map[*Arrival]struct{}{}
	}
	in.unfinished[a] = struct{}{}
	in.Charge(total - a.held)
	a.held = total
	a.waitBegan = now
	if a.stepBegan.IsZero() {
		a.stepBegan = a.Began
	}
	if total-a.stepBase >= SmallBytes {
		a.longestStep = a.slowness(now)
		a.stepBegan = now
		a.stepBase = total
	}
}

// slowness returns the longest time of a step, including the current one. The caller holds the lock.
func (a *Arrival) slowness(now time.Time) time.Duration {
	if !a.waitBegan.IsZero() {
		now = a.waitBegan
	}
	return max(a.longestStep, now.Sub(a.stepBegan))
}

// mayEvict reports whether a may take the memory of another unfinished arrival. It spares those that will
// probably finish soon. The newer one is favored, because a burst of uploads looks healthy until each of
// them has stalled, and must not hold up the requests behind it. The caller holds the lock.
func (a *Arrival) mayEvict(other *Arrival, now time.Time) bool {
	isSlower := func(grace time.Duration) bool {
		return other.slowness(now) > max(slownessFactor*a.slowness(now), grace)
	}
	if !other.Began.Before(a.Began) {
		return other != a && isSlower(a.Patience/2)
	}
	// If all wait for memory, one of them must give way.
	isStuck := !other.waitBegan.IsZero() && other.waited+now.Sub(other.waitBegan) > a.Patience/10
	return isStuck || isSlower(a.Patience/10)
}

// freeCapacity reports whether the others hold less than the limit. If it can achieve that by evicting slow
// ones, it does so, beginning with the oldest. The caller holds the lock.
func (a *Arrival) freeCapacity(now time.Time) bool {
	in := a.Account
	limit := in.Limit()
	hasCapacity := func() bool { return in.Used()-a.held < limit }
	if hasCapacity() {
		return true
	}
	var slow []*Arrival
	remaining := in.Used() - a.held
	for other := range in.unfinished {
		if a.mayEvict(other, now) {
			slow = append(slow, other)
			remaining -= other.held
		}
	}
	if remaining >= limit {
		return false
	}
	slices.SortFunc(slow, func(x, y *Arrival) int { return x.Began.Compare(y.Began) })
	for _, other := range slow {
		if !hasCapacity() && other.Interrupt() {
			other.evict()
		}
	}
	return hasCapacity()
}

// evict releases the memory of a, and makes each later Grow fail. The caller holds the lock.
func (a *Arrival) evict() {
	a.isEvicted = true
	a.Account.refusals.Add(1)
	a.release()
}

func (a *Arrival) release() {
	delete(a.Account.unfinished, a)
	a.Account.Release(a.held)
	a.held = 0
}

// Finish protects the arrival from eviction. It reports false if that has happened already.
func (a *Arrival) Finish() bool {
	a.Account.mu.Lock()
	defer a.Account.mu.Unlock()
	delete(a.Account.unfinished, a)
	return !a.isEvicted
}

// Close releases all bytes.
func (a *Arrival) Close() {
	a.Account.mu.Lock()
	defer a.Account.mu.Unlock()
	a.release()
}
