package core

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// env is shared by all roles: the configuration, the instant of the current step, the effects
// produced so far, and the timers.
type env struct {
	cfg     Config
	portion        // the shard of this Core
	run     uint64 // number of this run of the member; no other run has it
	now     Time
	out     []Effect
	given   int       // number of effects at the start of out that belong to earlier steps
	saves   *Persist  // takes the further records of this step; nil: the next record needs a new Persist
	ops     uint64    // last operation number; activations and requests take theirs from it too
	number  uint64    // last epoch number
	own     []Message // messages of this member to itself, which this step will take
	timers  wheel
	drained bool     // the sweep starts no more activations here
	corrupt *Corrupt // not nil: this Core has ended

	lastType   string
	lastConfig TypeConfig // of lastType, see configOf
}

func newEnv(cfg Config, now Time, p portion) *env {
	e := &env{cfg: cfg, portion: p, now: now, timers: newWheel(now), run: runOf(cfg)}
	e.ops = firstOp(e.run) + uint64(p.shard)
	return e
}

// opShift leaves 2^40 operation numbers to one run of a member. Its shards use them in turn, so the
// lowest bits of a number are those of its shard.
const opShift = 40

// Config holds the parameters of a Core.
type Config struct {
	Self        string
	Incarnation uint64
	// Boot grows with each start of one incarnation, and is durable before the Core is made. So two
	// runs never use the same epoch.
	Boot uint64
	// Start is a number that no other start has drawn, not even a start from the same state of a
	// store.
	Start uint64
	// Durable reports that there is a store, so that the copies of this incarnation survive a
	// restart. Without a store there are no Persist effects.
	Durable bool
	// Instant reports that nothing has to wait for the store. The simulator has such stores, to see
	// what members keep in memory.
	Instant bool
	Types   map[string]TypeConfig
	Limits  Limits
	Sizes   Sizes
	Spans   bool // there are Span effects
	// PurgeAfter is the least time for which a delete is remembered. It must be longer than the
	// pause before copies are offered again (half a second). 0 means a default longer than
	// MaxRetryAge, so that the key still knows the requests that may be repeated.
	PurgeAfter time.Duration
	// SweepEvery is the pause between two walks of the sweep while the placement does not change. 0
	// means 5 s.
	SweepEvery time.Duration
	// RestAfter is how long a copy does not change before its memory is made smaller. 0 means 5 s.
	RestAfter time.Duration
}

// TypeConfig is what the engine needs to know about an actor type.
type TypeConfig struct {
	Idle    time.Duration // an activation ends after this time without messages; 0: never
	Active  bool          // activations have work of their own: their commits set ActivePage
	Local   bool          // the runner serves local reads: it gets GrantLease and RevokeLeases effects
	All     bool          // a commit needs every replica, not a majority
	Mailbox int           // largest number of messages waiting for one key; 0: Limits.Mailbox

	// Pipeline bounds the messages of a key that have run but are not committed. 0 means as many as
	// two commits carry.
	Pipeline int
}

// Limits bound what a Core holds, and what one other member can make it do. Zero fields take the
// values of DefaultLimits.
type Limits struct {
	Held      int // messages waiting for all keys together
	HeldBytes int // bytes of those messages
	Mailbox   int // messages waiting for one key
	// State bounds the bytes of one key's pages, including their names and pageOverhead for each page.
	// It is at most MaxStateBytes.
	State int
	Name  int // bytes of a key's name

	Starts int // activations that the messages of one other member start in a second
	// The caller of the Core enforces the next two, because they keep messages out of its queue.
	Prepares int // Prepares of one key by one other member in a second
	Pulls    int // pulls and fetches of one other member that wait for one Core
}

// DefaultLimits has the defaults of Limits.
var DefaultLimits = Limits{Held: 65536, HeldBytes: 64 << 20, Mailbox: 1024, State: DefaultState, Name: DefaultName,
	Starts: othersStarts, Prepares: othersPrepares, Pulls: othersPulls}

// WithDefaults returns the limits with DefaultLimits in place of zeros.
func (l Limits) WithDefaults() Limits {
	d := DefaultLimits
	setDefault(&l.Held, d.Held)
	setDefault(&l.HeldBytes, d.HeldBytes)
	setDefault(&l.Mailbox, d.Mailbox)
	setDefault(&l.State, d.State)
	l.State = min(l.State, MaxStateBytes)
	setDefault(&l.Name, d.Name)
	setDefault(&l.Starts, d.Starts)
	setDefault(&l.Prepares, d.Prepares)
	setDefault(&l.Pulls, d.Pulls)
	return l
}

func setDefault(p *int, d int) {
	if *p == 0 {
		*p = d
	}
}

// Sizes bound single messages, and the work done for one message. Zero fields take the defaults.
// Only tests set other values, so that messages are split often.
type Sizes struct {
	PullBytes, PullEntries, PullScan int
	FetchKeys, SmallDelta            int
	OfferEntries, OfferBytes         int
	BatchMessages, BatchBytes        int
	Walk                             int
}

func (z Sizes) withDefaults() Sizes {
	setDefault(&z.PullBytes, pullBytes)
	setDefault(&z.PullEntries, pullEntries)
	setDefault(&z.PullScan, pullScan)
	setDefault(&z.FetchKeys, fetchKeys)
	setDefault(&z.SmallDelta, smallDelta)
	setDefault(&z.OfferEntries, offerEntries)
	setDefault(&z.OfferBytes, offerBytes)
	setDefault(&z.BatchMessages, batchMessages)
	setDefault(&z.BatchBytes, batchBytes)
	setDefault(&z.Walk, maxWalkPerTick)
	return z
}

// divide adapts the sizes to a member with several shards. They do as much work together as one
// shard alone, so that messages between their steps wait no longer. Many shards may fetch at the
// same time, so the answers are smaller.
func (z Sizes) divide(shards int) Sizes {
	z.Walk = max(1, z.Walk/shards)
	if n := shards / 4; n > 1 {
		for _, p := range [...]*int{&z.FetchKeys, &z.SmallDelta} {
			*p = max(1, *p/n)
		}
	}
	return z
}

// walkAlone replaces Sizes.Walk for walks that are not divided evenly among the shards. All their
// elements may be in one shard. Its steps are then as long as those of a member with one shard.
func (e *env) walkAlone() int { return e.cfg.Sizes.Walk * e.shards }

// configOf returns the configuration of an actor type. A message asks for it several times, so the
// last one is kept.
func (e *env) configOf(typ string) *TypeConfig {
	if e.lastType != typ {
		e.lastType, e.lastConfig = typ, e.cfg.Types[typ]
	}
	return &e.lastConfig
}

// waits reports whether agreements have to wait for a store.
func (c *Config) waits() bool { return c.Durable && !c.Instant }

func (e *env) emit(x Effect) { e.out = append(e.out, x) }

func (e *env) note(what string, k Key, peer, text string) {
	e.emit(&Note{What: what, Key: k, Peer: peer, Text: text})
}

// put makes one record durable, in the same Persist as the records before it in this step.
func (e *env) put(x Put) {
	if !e.cfg.Durable {
		return
	}
	if e.saves == nil {
		e.saves = new(Persist)
		e.emit(e.saves)
	}
	e.saves.Puts = append(e.saves.Puts, x)
}

// keepPersists drops the effects of adopting a saved placement, except those that change the store.
// These are carried out with the first step. Other members are told nothing before the log has
// shown that it lists this run.
func (e *env) keepPersists() {
	e.out = slices.DeleteFunc(e.out, func(x Effect) bool { _, ok := x.(*Persist); return !ok })
}

// nextNumber returns the number for a new epoch. It is above all numbers that this run has used or
// seen, and no other run uses it. The run is in the lowest bits. So when a run goes beyond a number
// of another member, it does not reach the numbers of its own next run.
func (e *env) nextNumber() uint64 {
	e.number = EpochNumber(CountOf(e.number)+1, e.cfg.Boot)
	return e.number
}

func (e *env) nextOp() uint64 {
	e.ops += uint64(e.shards)
	return e.ops
}

// runOf returns the number of a run of a member.
func runOf(c Config) uint64 { return mix(mix(c.Incarnation)^mix(c.Start)) | 1 }

// firstOp returns the number at which a run begins to number its requests to other members. Each
// run begins elsewhere, so that it does not take answers to an earlier run for its own. The numbers
// of two runs are at least 2^opShift apart, except in one of 2^24 cases.
func firstOp(run uint64) uint64 { return run >> opShift << opShift }

// mix spreads a number over 64 bits. It replaces random jitter, because this package has no
// randomness.
func mix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }
