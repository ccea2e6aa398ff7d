package core

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"

	"chainmail/engine/protocol"
)

const (
	// The limit changes after admissionInterval if minRoundSamples rounds have ended, and otherwise
	// after maxAdmissionInterval.
	admissionInterval    = slowRound
	maxAdmissionInterval = 1000 * ms
	minRoundSamples      = 16
	// A shard is congested if most of its rounds have a queueing delay above slowRound. With that
	// delay, a call of ten rounds is still well within the default timeout.
	slowRound = 200 * ms
	// minCallLimit is enough calls in a shard for full throughput.
	minCallLimit = 64
	// The first limit is a part of Limits.Queued, because a call in progress takes much more memory
	// than a queued one. It is high enough that a short stall refuses nothing.
	firstLimitDivisor = 8
	minFirstLimit     = 4 * minCallLimit
	// A gap of starvedTick between two ticks sets the first limit. A flood of callers' goroutines
	// can starve the Core before any slow round has ended.
	starvedTick = 50 * ms
)

// admission sheds load, by limiting the busy keys of a shard while its rounds are slow. Without it, an
// overloaded member would spend its time on resends and on calls whose deadlines pass.
//
// The signal is the queueing delay of rounds. As in LEDBAT (RFC 6817), that is their duration minus
// the shortest one seen, so distance alone is no overload. It includes the queues of processors,
// disks and links, but neither slow handlers nor keys without a quorum. As in TCP congestion control,
// the limit falls faster than it rises.
type admission struct {
	env *env

	limit        atomic.Int64  // 0: none
	since        protocol.Time // the last change of the limit
	rounds, slow int           // that have ended since then

	// fastest holds, by member, the shortest round in which its answer completed the quorum. It never
	// rises, or a lasting overload would come to look like distance.
	fastest map[string]protocol.Time
}

// noteRound counts a round or a Probe whose quorum the answer of a member has just completed.
func (a *admission) noteRound(member string, began protocol.Time) {
	a.rounds++
	took := a.env.now - began
	fastest, isKnown := a.fastest[member]
	if !isKnown || took < fastest {
		fastest = took
		a.fastest[member] = took
	}
	queued := took - fastest
	if queued > slowRound {
		a.slow++
	}
	if queued > resendFirst { // do not wait for more samples, because resends now multiply the load
		a.limit.CompareAndSwap(0, a.firstLimit())
	}
}

// dropFormerMembers keeps fastest from growing with each replaced member.
func (a *admission) dropFormerMembers(p *protocol.Placement) {
	maps.DeleteFunc(a.fastest, func(id string, _ protocol.Time) bool {
		_, isListed := p.Member(id)
		return !isListed
	})
}

func (a *admission) firstLimit() int64 {
	return int64(max(a.env.perShard(a.env.cfg.Limits.Queued)/firstLimitDivisor, minFirstLimit))
}

// tick sets, adapts or lifts the limit. busy is the number of activations that have work. Of those,
// inHandlers wait for their handler, and the others for replicas.
func (a *admission) tick(busy, inHandlers int) {
	first := a.firstLimit()
	atMostFirst := min(cmp.Or(a.limit.Load(), first), first)
	// A late tick shows that a flood of callers starves the core, before any slow round has ended.
	if a.env.tickGap > starvedTick {
		a.limit.Store(atMostFirst)
	}
	elapsed := a.env.now - a.since
	hasSamples := a.rounds >= minRoundSamples
	if elapsed < admissionInterval || !hasSamples && elapsed < maxAdmissionInterval {
		return
	}
	limit := a.limit.Load()
	switch {
	case a.slow > max(a.rounds, minRoundSamples)/2:
		// Most rounds have waited long in queues, so the shard is congested.
		limit = max(atMostFirst*3/4, minCallLimit)
	case a.rounds == a.slow && busy-inHandlers >= minCallLimit:
		// No fast round has ended, although many keys wait for replicas. Keep the limit.
	case !hasSamples:
		limit += limit / 2 // the shard is almost idle
	default:
		limit += limit / 8
	}
	if limit > 2*max(first, int64(busy)) { // far above the load, so lift it; 0 means no limit
		limit = 0
	}
	a.limit.Store(limit)
	a.since = a.env.now
	a.rounds = 0
	a.slow = 0
}

// resendFirst returns the pause before the first resend of a request. While there is a limit, late
// answers are more likely queued than lost.
func (a *admission) resendFirst() protocol.Time {
	if a.limit.Load() != 0 {
		return 2 * slowRound
	}
	return resendFirst
}

// sheds reports whether to refuse q while busyKeys keys have calls in progress. It refuses only new
// work. The calls of handlers and of the library finish work that was admitted before.
func (a *admission) sheds(q *protocol.Request, busyKeys int) bool {
	limit := a.limit.Load()
	if limit == 0 || int64(busyKeys) < limit || q.IsFromActor || a.env.cfg.IsLongPoll(q) {
		return false
	}
	return !protocol.IsInternal(q.Method)
}

// IsLongPoll reports whether q normally just waits. Such calls are no sign of overload, and have a
// limit of their own.
func (c *Config) IsLongPoll(q *protocol.Request) bool {
	return protocol.MethodOf(q.Method).IsWatch || slices.Contains(c.Types[q.Key.Type].LongPolls, q.Method)
}

// Sheds reports whether this member is too overloaded for a new local call, while busyKeys keys of
// this shard have local calls other than long polls. Refusing it before Step saves most of its cost.
// Sheds may be called from any goroutine.
func (c *Core) Sheds(q *protocol.Request, busyKeys int) bool {
	return c.owner.admission.sheds(q, busyKeys)
}

// Shed returns the answer to a call that a member refuses because it is overloaded.
func Shed(member string) protocol.Result {
	text := "member " + member + " gets more calls than its replicas can commit; back off, or add members"
	return protocol.Result{Code: protocol.CodeOverloaded, Text: text}
}
