package core

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/budget"
)

// env holds what all components of a Core share: the configuration, the time of the current Step,
// the effects produced so far, and the timers.
type env struct {
	cfg        Config
	portion           // the shard of this Core
	run        uint64 // identifies this process; differs for each start of the member
	now        protocol.Time
	out        []Effect
	given      int      // number of effects at the start of out that belong to earlier steps
	saves      *Persist // collects this step's records; nil: the next record starts a new Persist
	isResuming bool     // a Resume is unanswered
	ops        uint64   // last operation number; also the source of activation and request IDs
	number     uint64   // last epoch number
	timers     wheel
	wallOffset protocol.Time // Tick.Wall minus the time of the last tick
	tickedAt   protocol.Time // the last tick, or the last Step that found the Core idle
	tickGap    protocol.Time // from tickedAt to the last tick; a long one shows an overloaded machine
	fatal      Effect        // a Corrupt or a ReadFailed; once it is set, the Core ignores all input
	stopped    bool          // fatal has been returned by Step
	cost       int           // see Core.Cost
	noWork     work          // shared by all idle activations; it must stay empty

	lastType   string
	lastConfig protocol.TypeConfig // cached configuration of lastType, see configOf
}

func newEnv(cfg Config, now protocol.Time, p portion) *env {
	e := &env{cfg: cfg, portion: p, now: now, timers: newWheel(now), run: processID(cfg)}
	e.ops = firstOp(e.run) + uint64(p.shard)
	return e
}

// opShift gives each process its own range of 2^40 operation numbers, the IDs that match answers
// to requests. The shards interleave their numbers, so the lowest bits of a number identify its
// shard.
const opShift = 40

// Config holds the parameters of a Core.
type Config struct {
	Self        string
	Incarnation uint64
	// Boot increases with each start of an incarnation, and must be durable before the Core is
	// created. This ensures that two processes never use the same epoch.
	Boot uint64
	// Start is a random number that identifies this start of the member. Unlike Boot, it differs
	// even between two starts from the same backup of a store.
	Start uint64
	// Durable reports that the store survives a restart, so that acknowledgements must wait for
	// writes. Otherwise it is in memory: nothing waits, and there are no Load effects.
	Durable bool
	Types   map[string]protocol.TypeConfig
	Limits  protocol.Limits
	Budget  *budget.Budget // counts what Limits bounds; nil: one that only the Cores see
	Sizes   Sizes
	Spans   bool // emit Span effects, for tracing
	// PurgeAfter is the minimum time for which the tombstone of a deleted key is kept. It must
	// exceed half a second, after which a refused copy is offered again. 0 selects a default above
	// MaxRetryAge, so that the key's dedup table outlives all retries.
	PurgeAfter time.Duration
	// SweepEvery is the pause between two passes over the keys with background work, while the
	// placement does not change. 0 means 5 s.
	SweepEvery time.Duration
}

// Sizes limits the size of single protocol messages, such as pulls and commits, and the work that
// one scan does at a time. Zero fields take the defaults. Only tests set other values, so that
// messages are split often.
type Sizes struct {
	PullBytes, PullEntries, PullScan int
	SpoolBytes                       int
	FetchKeys                        int
	OfferEntries, OfferBytes         int
	BatchMessages, BatchBytes        int
	Walk                             int
	BucketBits                       int
	CacheEntries                     int // if not 0, it replaces Limits.CacheBytes with this many entries for each shard
}

func (z Sizes) withDefaults() Sizes {
	z.PullBytes = cmp.Or(z.PullBytes, pullBytes)
	z.PullEntries = cmp.Or(z.PullEntries, pullEntries)
	z.PullScan = cmp.Or(z.PullScan, pullScan)
	z.SpoolBytes = cmp.Or(z.SpoolBytes, maxSpoolBytes)
	z.FetchKeys = cmp.Or(z.FetchKeys, fetchKeys)
	z.OfferEntries = cmp.Or(z.OfferEntries, offerEntries)
	z.OfferBytes = cmp.Or(z.OfferBytes, offerBytes)
	z.BatchMessages = cmp.Or(z.BatchMessages, batchMessages)
	z.BatchBytes = cmp.Or(z.BatchBytes, batchBytes)
	z.BucketBits = cmp.Or(z.BucketBits, protocol.BucketBits)
	z.Walk = cmp.Or(z.Walk, maxWalkPerTick)
	return z
}

// divide returns the sizes for one of a member's shards, with a smaller scan budget. Together the
// shards then do as much background work per tick as a single shard would, so messages are not
// delayed any longer. Fetches get smaller too, because many shards may fetch at the same time.
func (z Sizes) divide(shards int) Sizes {
	z.Walk = max(1, z.Walk/shards)
	z.FetchKeys = max(1, z.FetchKeys/max(1, shards/4))
	return z
}

// memberWalkBudget returns how many elements a scan may visit in one Step if all its work may fall
// on one shard. That is the budget of the whole member; Sizes.Walk is that of one shard.
func (e *env) memberWalkBudget() int { return e.cfg.Sizes.Walk * e.shards }

// configOf returns the configuration of an actor type. It caches the last result, because
// processing one message looks it up several times.
func (e *env) configOf(typ string) *protocol.TypeConfig {
	if e.lastType != typ {
		e.lastType = typ
		if protocol.IsRecordType(typ) { // this member may lack the type of the actor
			typ = protocol.OutcomeType
		}
		e.lastConfig = e.cfg.Types[typ]
	}
	return &e.lastConfig
}

func (e *env) emit(x Effect) { e.out = append(e.out, x) }

// resume asks for another Step, in which a transfer goes on.
func (e *env) resume() {
	if !e.isResuming {
		e.isResuming = true
		e.emit(&Resume{Shard: e.shard})
	}
}

func (e *env) note(what string, k protocol.Key, peer, text string) {
	e.emit(&Note{What: what, Key: k, Peer: peer, Text: text})
}

// failCorrupt records that a copy or a commit is corrupt, which stops the Core.
func (e *env) failCorrupt(s *slot, what string) {
	e.fatal = cmp.Or[Effect](e.fatal, &Corrupt{Key: s.id, Stamp: s.stamp, What: what})
}

// checkRead stops the Core if err, the result of reading k from the store, is not nil. Its caller
// continues as if nothing was found. That is harmless, because the effects of this Step are discarded.
func (e *env) checkRead(k protocol.Key, err error) {
	if err != nil && e.fatal == nil {
		e.fatal = &ReadFailed{Key: k, Err: err}
	}
}

// put asks for a record to be written to the store. It adds the record to the Persist effect of
// the current Step, and emits one if none is open.
func (e *env) put(x protocol.Put) {
	if e.saves == nil {
		e.saves = new(Persist)
		e.emit(e.saves)
	}
	e.saves.Puts = append(e.saves.Puts, x)
}

// putPlacement asks for a placement to be saved in the store, in a Persist effect of its own.
// Later records go into a new Persist, so that they are written after it.
func (e *env) putPlacement(p *protocol.Placement) {
	e.emit(&Persist{Placement: p})
	e.saves = nil
}

// keepPersists discards all pending effects except writes to the store, which the first Step then
// returns. It is called after a saved placement is adopted at startup. Nothing may be sent to
// other members before a placement from Raft lists this process.
func (e *env) keepPersists() {
	e.out = slices.DeleteFunc(e.out, func(x Effect) bool { _, ok := x.(*Persist); return !ok })
}

// nextNumber returns the number for a new epoch. It is higher than every number that this process
// has used or seen. Its lowest bits hold Config.Boot, so no other process of this member uses the
// same number, however far this one advances to overtake other members' numbers.
func (e *env) nextNumber() uint64 {
	e.number = protocol.EpochNumber(protocol.CountOf(e.number)+1, e.cfg.Boot)
	return e.number
}

// observe records an epoch that another member uses or has promised, so that this member's next
// epoch gets a higher number.
func (e *env) observe(other protocol.Epoch) { e.number = max(e.number, other.Number) }

func (e *env) nextOp() uint64 {
	e.ops += uint64(e.shards)
	return e.ops
}

// processID returns a non-zero process ID that differs for each start of a member.
func processID(c Config) uint64 { return mix(mix(c.Incarnation)^mix(c.Start)) | 1 }

// firstOp returns the number at which a process begins to count its requests to other members,
// given its process ID. Each process starts at a different number, so that it does not mistake
// answers to an earlier process for its own. Two processes start at least 2^opShift apart, except
// with probability 2^-24.
func firstOp(run uint64) uint64 { return run >> opShift << opShift }

// mix hashes x (it is the MurmurHash3 finalizer). It also serves as a source of jitter, because
// this package has no randomness.
func mix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// wallTime returns the Unix time in nanoseconds. It may lag behind the clock, but is never ahead of it.
func (e *env) wallTime() uint64 { return uint64(max(e.now+e.wallOffset, 0)) }

func (e *env) wallSeconds() uint64 { return e.wallTime() / uint64(second) }

// maxSkewSeconds is admin.MaxClockOffset, beyond which a clock counts as wrong.
const maxSkewSeconds = 10

// isSkewed reports whether two times in Unix seconds are far apart. A time of 0 is unknown, and fits any.
func isSkewed(a, b uint64) bool { return min(a, b) != 0 && max(a, b)-min(a, b) > maxSkewSeconds }

const ms, second = protocol.Time(time.Millisecond), protocol.Time(time.Second)

func higher(a, b protocol.Epoch) protocol.Epoch {
	if a.Less(b) {
		return b
	}
	return a
}
