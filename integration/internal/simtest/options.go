package simtest

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// Options holds the sizes and fault rates of one run. Draw derives them from a seed, or a test may
// set them itself. Where a duration gives the rate of an event, it is the mean interval between
// two such events, and 0 means never.
type Options struct {
	Seed    uint64
	Roll    uint64        // selects another random sequence for the same options
	Length  time.Duration // of the first phase
	Cluster Cluster
	Load    Load
	Net     Net
	Log     Log
	Disk    Disk
	Faults  Faults
}

// Cluster describes the members.
type Cluster struct {
	Members  int // total number of members, on the ring or not
	Start    int // members in the first ring
	Replicas int
	Counters int // replica count of the type cnt; 0: Replicas
	Acts     int // replica count of the type act; 0: Replicas
	VNodes   int
	Zones    int // 0: none
	Weights  bool
	Durable  bool  // copies survive crashes
	Shards   int   // shards per member
	Rate     int64 // transfer limit in bytes per second; 0: none
	Limits   protocol.Limits
	Sizes    core.Sizes

	PurgeAfter time.Duration // tombstone retention; 0: as in production
	SweepEvery time.Duration // 0: as in production
	OlderFor   time.Duration // its version stays below upgrade.TokenParts for at least so long
	Probes     bool          // the method get may run without an epoch
}

// Load describes the client workload.
type Load struct {
	Keys    int
	Clients int           // at most 8, because histories of more clients cannot be checked
	Gap     time.Duration // mean pause between two calls of a client
	Handler time.Duration // maximum execution time of a handler
	Limit   time.Duration // deadline of a call
	Deletes float64       // fraction of deletes in the calls of types that have them
	Others  bool          // use other actor types besides lists
	Repeats float64       // fraction of writes that have a request ID and are retried
	Window  int           // capacity of each key's dedup table
	Body    int           // maximum size of a call's body in bytes
	// Looks is the fraction of calls that are sent, as reads, to a member that is cut off from
	// placement updates, if there is one.
	Looks    float64
	Reads    float64       // fraction of calls that are turned into reads
	Cancels  float64       // fraction of the calls whose caller gives up early
	TTL      time.Duration // of the values of the method lend; 0: it is not called
	Local    bool          // all keys are of a type with local reads
	Extra    bool          // some keys are of the type with many local reads
	Fresh    float64       // fraction of calls that use a new key
	Crowds   int           // number of actors of a type whose records its keys are; 0: no key is a record
	Watchers int           // number of single-key watchers
	Messages bool          // some keys exchange durable messages
	// Conditions is the fraction of the writes to counters, registers and boxes whose effect depends
	// on the state.
	Conditions float64
	Busy       bool // simulate high load: most ticks have core.Tick.Busy set
}

// Net describes network latency and faults.
type Net struct {
	Delay, Jitter time.Duration
	Loss, Dup     float64
	Echo          float64 // fraction of redirects that arrive twice
	Stragglers    float64 // fraction of messages that are delayed by up to 3 s
	// Cuts is how often one direction between two members is cut.
	Cuts       time.Duration
	Isolations time.Duration // all links of a member are cut, one way or both
	// Exiles is how often a key's owner is partitioned from all other members, for longer than its
	// read lease lasts.
	Exiles time.Duration
	Clogs  time.Duration // a link stalls, and later delivers all queued messages at once
	Wire   bool          // messages are encoded and parsed
	// Together is the maximum time for which messages to one member wait to be batched into one
	// frame. 0 disables batching.
	Together time.Duration
	Flips    float64 // fraction of bulk transfers in which the sender corrupts a page
	BulkGaps float64 // probability that a bulk copy leaves a key out
	// LostPurges is the probability that a replica misses the collection of a tombstone just before a change.
	LostPurges float64
	// Backlog is the longest time for which a message of a transfer waits in the queue of its
	// recipient, as on a busy member. It waits at least half as long, and keeps its place in that queue.
	Backlog time.Duration
}

// Log describes the latency and faults of the simulated Raft log.
type Log struct {
	Lag     time.Duration // maximum delay until a member receives a placement
	Skip    float64       // fraction of placements that Raft does not deliver to a member
	Lost    float64       // fraction of proposals that are lost
	Late    float64       // fraction of proposals that are delayed by up to 5 s
	Dup     float64       // fraction of proposals that are applied twice
	Outages time.Duration // Raft has no leader for a while
	Behind  time.Duration // for a while, a member hears neither Raft nor about half of its peers
	Leave   float64       // fraction of new versions that trigger Behind for a ring member
	// Blind is the fraction of new versions at which a member is cut off from all placement
	// updates for a while. Often it is a member that has just left the ring.
	Blind float64
	// Left is the fraction of leaving members that are cut off from all placement updates for a
	// while, just before they would learn that the switch stage has begun.
	Left float64
	// Bloc is the fraction of completed steps after which a majority of an old replica set is
	// partitioned off for a while, without learning that the step has ended.
	Bloc float64
	// Spread makes members fetch each new placement at once, as after a heartbeat of the leader.
	Spread bool
}

// Disk describes the behavior of a durable store.
type Disk struct {
	Fsync  time.Duration // maximum duration of a normal sync
	Stalls time.Duration // the disk hangs for up to 2 s
	Flips  float64       // fraction of crashes after which a byte of a page is damaged
	Older  float64       // fraction of crashes after which the disk is restored from an old backup
	Torn   float64       // fraction of syncs in which the member crashes
	// Pieces lets an interrupted sync persist only a prefix of its changes. Otherwise it persists
	// all or none of them, as a store's Apply does.
	Pieces     bool
	ReadErrors float64 // fraction of reads and of scanned entries that fail
}

// Faults describes what happens to members and to the cluster.
type Faults struct {
	Crashes   time.Duration
	Wipes     float64 // fraction of crashes after which a durable disk is lost
	Twins     float64 // fraction of crashes in which another member crashes too
	Farewells float64 // fraction of crashes before which the member hands its keys over
	Sharp     float64 // fraction of replies to peers right after which the member crashes
	// Ambush is the fraction of a replica's replies to an owner after which the owner is cut off
	// from all other members. Then one of the two crashes, or the owner is marked down.
	Ambush     float64
	Pauses     time.Duration
	WrongMarks time.Duration // a healthy member is marked down
	// Beliefs is how often one member or all of them get a temporary report on reachability
	// (core.Reach), which may be true or false.
	Beliefs      time.Duration
	Apart        bool          // in the second phase, some members wrongly consider one link broken
	Changes      time.Duration // a change is submitted
	Aborts       float64       // fraction of running changes that are aborted or retargeted
	Holds        bool          // changes are paused and resumed
	Dead         bool          // a member stays dead in the second phase, if all keys keep a quorum
	Gone         bool          // in the third phase a member dies permanently while another one joins
	Loss         bool          // more data is lost than the protocol tolerates
	Recounts     float64       // fraction of changes that set new replica counts
	MissingTypes float64       // fraction of starts with a binary that lacks an actor type
	StalledCalls float64       // fraction of the calls with a request ID whose link or owner stalls
	Stages       float64       // fraction of the stages of changes that begin with faults; see disturbStage
	Swaps        float64       // fraction of changes that replace one member; see submitSwap
	Upgrades     bool          // mix old and new binaries until the upgrade ends; for TestUpgrades
}

// optionRand generates random option values.
type optionRand struct{ *rand.Rand }

func (r optionRand) dur(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(r.Int64N(int64(hi-lo)+1))
}

// some returns a random duration in [lo, hi] with probability p, and 0 otherwise.
func (r optionRand) some(p float64, lo, hi time.Duration) time.Duration {
	if d := r.dur(lo, hi); r.Float64() < p {
		return d
	}
	return 0
}

// rate returns a fraction up to maximum with probability p, and 0 otherwise.
func (r optionRand) rate(p, maximum float64) float64 {
	if x := r.Float64() * maximum; r.Float64() < p {
		return x
	}
	return 0
}

// Draw derives the options of a run from its seed.
func Draw(seed uint64) Options {
	r := optionRand{rand.New(rand.NewPCG(seed, 0x5eed))}
	o := Options{Seed: seed, Length: r.dur(4*time.Second, 24*time.Second), Cluster: r.cluster()}
	o.Load = Load{
		Keys: 1 + r.IntN(50), Clients: 1 + r.IntN(8), Gap: r.dur(5*time.Millisecond, 120*time.Millisecond),
		Handler: r.some(0.5, 10*time.Microsecond, 20*time.Millisecond), Limit: r.dur(200*time.Millisecond, 3*time.Second),
		Deletes: r.rate(0.5, 0.25), Others: r.IntN(3) > 0,
	}
	if r.IntN(3) == 0 {
		o.Load.Keys = 1 + r.IntN(4)
	}
	delay := r.dur(50*time.Microsecond, 5*time.Millisecond)
	o.Net = Net{
		Delay: delay, Jitter: r.dur(0, 4*delay), Loss: r.rate(0.5, 0.08), Dup: r.rate(0.5, 0.08), Stragglers: r.rate(0.5, 0.01),
		Cuts: r.some(0.5, 100*time.Millisecond, 4*time.Second), Isolations: r.some(0.3, time.Second, 8*time.Second),
		Clogs: r.some(0.3, 300*time.Millisecond, 4*time.Second), Wire: r.IntN(8) == 0,
	}
	if r.IntN(5) == 0 {
		o.Net.Loss, o.Net.Dup = r.rate(0.7, 0.3), r.rate(0.7, 0.3)
	}
	o.Log = Log{
		Lag: r.dur(time.Millisecond, 300*time.Millisecond), Skip: r.rate(0.4, 0.5), Lost: r.rate(0.5, 0.3), Late: r.rate(0.4, 0.2),
		Dup: r.rate(0.3, 0.2), Outages: r.some(0.3, time.Second, 8*time.Second),
		Behind: r.some(0.4, 500*time.Millisecond, 4*time.Second), Leave: r.rate(0.5, 0.4),
	}
	if r.IntN(10) == 0 {
		o.Log.Lag = r.dur(time.Second, 5*time.Second)
	}
	o.Disk = Disk{Fsync: r.dur(100*time.Microsecond, 5*time.Millisecond), Stalls: r.some(0.2, 500*time.Millisecond, 5*time.Second)}
	o.Faults = Faults{
		Crashes: r.some(0.6, time.Second, 8*time.Second), Wipes: r.rate(0.5, 0.5), Pauses: r.some(0.3, 2*time.Second, 8*time.Second),
		WrongMarks: r.some(0.3, time.Second, 6*time.Second), Changes: r.some(0.85, 500*time.Millisecond, 5*time.Second),
		Aborts: r.rate(0.4, 0.6), Holds: r.IntN(5) == 0, Loss: r.IntN(25) == 0,
		Twins: r.rate(0.4, 0.6), Sharp: r.rate(0.3, 0.004),
	}
	if r.IntN(3) == 0 {
		o.dense(r)
	}
	o.Load.Repeats, o.Load.Window = r.rate(0.6, 1), 1+r.IntN(6)
	// Generate new options after the existing ones, so that a seed keeps its values for the
	// existing options.
	o.Log.Blind = r.rate(0.6, 0.8)
	o.Load.Fresh = r.rate(0.5, 0.1)
	if r.IntN(2) == 0 {
		o.Cluster.Acts = 3 + r.IntN(3)
	}
	o.Net.Echo, o.Faults.Ambush = r.rate(0.4, 1), r.rate(0.4, 0.01)
	if o.Load.Repeats == 0 { // otherwise a retry could arrive after the tombstone was collected
		o.Cluster.PurgeAfter = r.some(0.7, minPurgeAfter, 2*time.Second)
	}
	o.Cluster.SweepEvery = r.some(0.5, 50*time.Millisecond, 2*time.Second)
	// Replicate act on all members, up to 5. A leave then shrinks its replica sets, while the sets
	// of other types gain a member.
	if r.IntN(4) == 0 {
		o.Cluster.Acts = min(o.Cluster.Members, 5)
	}
	o.Disk.Torn, o.Disk.Pieces = r.rate(0.4, 0.03), r.IntN(2) == 0
	o.Net.Flips, o.Disk.Flips = r.rate(0.3, 0.1), r.rate(0.4, 0.4)
	o.Load.Extra = r.IntN(2) == 0
	o.bounds(r)
	dead := r.IntN(6) == 0
	o.applyScenario(r)
	// The garbage collection of tombstones would wait for the dead member forever.
	if dead && !o.Faults.Loss {
		o.Faults.Dead = true
		o.Load.Deletes = 0
	}
	o.Log.Spread = r.IntN(3) == 0
	o.Disk.Older = r.rate(0.4, 0.7)
	o.Faults.MissingTypes = r.rate(0.4, 0.7)
	o.Faults.Farewells = r.rate(0.6, 1)
	o.Faults.Beliefs, o.Faults.Apart = r.some(0.5, 50*time.Millisecond, 3*time.Second), r.IntN(3) == 0
	o.Faults.Gone = r.IntN(3) == 0 && !o.Faults.Loss && !o.Faults.Dead
	o.Faults.Recounts = r.rate(0.5, 0.5)
	if r.IntN(10) == 0 { // keys with one replica, whose members are down while the ring changes
		o.Cluster.Counters = 1
		o.Load.Others = true
		o.Faults.Dead = false
		o.Faults.Crashes = r.dur(300*time.Millisecond, 2*time.Second)
		o.Faults.Changes = r.dur(300*time.Millisecond, 2*time.Second)
		o.Faults.WrongMarks = r.dur(500*time.Millisecond, 3*time.Second)
	}
	o.Net.Together = r.some(0.4, 20*time.Microsecond, 3*time.Millisecond)
	o.Cluster.Shards = 1 << r.IntN(3)
	if r.IntN(3) == 0 {
		o.Load.Watchers = 1 + r.IntN(6)
		if o.Cluster.Limits.QueuedBytes > 0 { // otherwise a watcher's message would never fit into the queue
			o.Cluster.Limits.QueuedBytes = max(o.Cluster.Limits.QueuedBytes, 64)
		}
	}
	o.Load.Busy = r.IntN(8) == 0
	o.Disk.ReadErrors = r.rate(0.3, 0.01)
	if r.IntN(8) > 0 {
		o.Cluster.Sizes.CacheEntries = 1 + r.IntN(8)
	}
	o.Load.Messages = r.IntN(4) == 0 && !o.Faults.Loss
	if o.Load.Messages {
		o.Cluster.Limits = protocol.Limits{} // these keys have larger states and more calls
	}
	o.Cluster.Sizes.BucketBits = r.IntN(8) // few, so that keys share buckets and ranges cut them
	o.Net.BulkGaps = [...]float64{0, 0, 0, 0, 0.3, 1}[r.IntN(6)]
	o.Cluster.Probes = r.IntN(3) > 0
	if o.Cluster.Probes && r.IntN(3) == 0 { // many reads of cold keys, whose owners change
		o.Load.Reads = 0.7
		o.Load.Fresh = 0.1
		o.Cluster.Sizes.CacheEntries = 1 + r.IntN(3)
		o.Faults.Beliefs = r.dur(50*time.Millisecond, 500*time.Millisecond)
	}
	if r.IntN(4) == 0 {
		o.Load.TTL = r.dur(time.Millisecond, 300*time.Millisecond)
	}
	if r.IntN(6) == 0 {
		o.Load.Cancels = 0.05
	}
	if r.IntN(4) == 0 {
		o.Load.Conditions = 0.3 + 0.5*r.Float64()
		o.Load.Repeats = 1
		o.Cluster.PurgeAfter = 0 // see above
		o.Faults.StalledCalls = 0.2 * r.Float64()
	}
	if r.IntN(4) == 0 && o.Faults.Changes > 0 { // many steps, with members to spare for them
		o.Faults.Stages = 0.5 + 0.5*r.Float64()
		o.Faults.Changes = min(o.Faults.Changes, r.dur(100*time.Millisecond, 500*time.Millisecond))
		o.Cluster.Start = max(o.Cluster.Start, min(o.Cluster.Replicas, 4))
		o.Cluster.Members = max(o.Cluster.Members, min(o.Cluster.Start+3, 7))
	}
	o.Net.Backlog = r.some(0.1, 50*time.Millisecond, time.Second)
	if r.IntN(10) == 0 && o.Faults.Changes > 0 {
		o.addSwaps(r)
	}
	if r.IntN(20) == 0 {
		o.losePurges(r)
	} else if r.IntN(6) == 0 {
		o.addCrowds(r)
	}
	return o
}

// losePurges replaces a run by one in which steps begin while only some replicas have collected a tombstone.
func (o *Options) losePurges(r optionRand) {
	o.Cluster = Cluster{Members: 5, Start: 4, Replicas: 2 + r.IntN(2), VNodes: 1 + r.IntN(4), Durable: true, Shards: 1}
	o.Cluster.PurgeAfter = minPurgeAfter
	o.Load = Load{Keys: 20 + r.IntN(20), Clients: 4, Gap: r.dur(20*time.Millisecond, 60*time.Millisecond), Window: 1,
		Limit: 500 * time.Millisecond, Deletes: 0.4, Others: true, Fresh: 0.3}
	o.Net = Net{Delay: 200 * time.Microsecond, Jitter: time.Millisecond, LostPurges: 0.4, BulkGaps: r.Float64(),
		Cuts: r.some(0.3, time.Second, 4*time.Second)}
	o.Log = Log{Lag: r.dur(time.Millisecond, 20*time.Millisecond)}
	o.Faults = Faults{Crashes: r.some(0.3, 2*time.Second, 6*time.Second)}
}

// bounds picks random body sizes, and limits that are small enough for such calls to reach them.
func (o *Options) bounds(r optionRand) {
	if r.IntN(3) == 0 {
		o.Load.Body = r.IntN(2000)
	}
	if r.IntN(4) == 0 {
		o.Cluster.Limits.QueuedBytes = 1 + r.IntN(4*(o.Load.Body+8))
	}
	if r.IntN(8) == 0 {
		o.Cluster.Limits.State = 200 + r.IntN(8*(o.Load.Body+50))
	}
	if r.IntN(3) == 0 {
		o.Cluster.Sizes = core.Sizes{
			PullBytes: 1 + r.IntN(1+r.IntN(4000)), PullEntries: 1 + r.IntN(20), PullScan: 1 + r.IntN(40),
			FetchKeys:    1 + r.IntN(64),
			OfferEntries: 1 + r.IntN(6), OfferBytes: 1 + r.IntN(4000),
			BatchMessages: 1 + r.IntN(6), BatchBytes: 1 + r.IntN(2000), Walk: 1 + r.IntN(1+r.IntN(200)),
		}
		o.Cluster.Sizes.SpoolBytes = 2 * o.Cluster.Sizes.PullBytes
	}
}

// minPurgeAfter is the minimum tombstone retention. It is longer than the retry interval of
// offers, because a member that still offers a copy from before a delete must find the tombstone.
const minPurgeAfter = 800 * time.Millisecond

// applyScenario may override options to provoke one scenario that is rare with independent random options.
func (o *Options) applyScenario(r optionRand) {
	switch r.IntN(14) {
	case 0: // tombstones are collected while a member that missed the deletes is away
		o.Load.Repeats, o.Load.Deletes, o.Load.Others, o.Load.Keys = 0, 0.25, true, 2+r.IntN(8)
		o.Cluster.Durable = true
		o.Cluster.Members = 4
		o.Cluster.Start = 4
		o.Cluster.Replicas = 3
		o.Cluster.PurgeAfter = r.dur(minPurgeAfter, 1200*time.Millisecond)
		o.Cluster.SweepEvery = r.dur(20*time.Millisecond, 200*time.Millisecond)
		o.Faults.Crashes = r.some(0.5, 300*time.Millisecond, time.Second)
		o.Faults.Wipes = 0
		o.Faults.Loss = false
		o.Faults.Changes, o.Net.Cuts = r.some(0.3, 2*time.Second, 5*time.Second), r.dur(30*time.Millisecond, 300*time.Millisecond)
	case 1:
		// A member that has left the ring keeps using its old placement, in which one replica is
		// enough to serve a key.
		o.Cluster.Members, o.Cluster.Start, o.Cluster.Replicas = 2+r.IntN(3), 2, 1+r.IntN(2)
		o.Cluster.Counters, o.Cluster.Acts, o.Load.Keys, o.Load.Fresh = 0, 0, 2+r.IntN(4), 0
		o.Load.Clients, o.Load.Gap = 8, r.dur(5*time.Millisecond, 20*time.Millisecond)
		o.Log.Blind, o.Log.Lag, o.Log.Outages = 1, r.dur(time.Millisecond, 50*time.Millisecond), 0
		o.Faults.Changes = r.dur(500*time.Millisecond, 2*time.Second)
		o.Faults.Crashes = 0
	case 2: // some replica sets shrink while others change
		o.Cluster.Members = 3 + r.IntN(3)
		o.Cluster.Start = o.Cluster.Members
		o.Cluster.Acts = o.Cluster.Members
		o.Cluster.Replicas, o.Cluster.VNodes = 2+r.IntN(2), 1+r.IntN(4)
		o.Load.Others, o.Load.Keys, o.Net.Cuts = true, 4+r.IntN(12), r.dur(50*time.Millisecond, 300*time.Millisecond)
		o.Faults.Changes = r.dur(300*time.Millisecond, time.Second)
	case 3: // many replicas: some lose their data while others are unreachable
		o.Cluster.Members, o.Cluster.Start, o.Cluster.Replicas = 6, 6, 4+r.IntN(2)
		o.Cluster.Durable = true
		o.Faults.Wipes = 0.5
		o.Faults.Ambush = 0.02
		o.Faults.Loss = false
		o.Faults.Changes, o.Faults.Crashes, o.Log.Lag, o.Load.Limit = 0, 0, r.dur(time.Millisecond, 20*time.Millisecond), 3*time.Second
	case 4: // few replicas know of a key's first use, and they lose their data
		o.Cluster.Members = 4
		o.Cluster.Start = 4
		o.Cluster.Replicas = 3
		o.Cluster.Counters = 0
		o.Cluster.Acts = 0
		o.Load.Others, o.Load.Keys, o.Load.Fresh, o.Faults.Ambush, o.Faults.Loss = true, 4+r.IntN(20), 0.3, 0.02, false
		o.Faults.Changes = r.some(0.3, 2*time.Second, 5*time.Second)
	case 6, 7:
		// Callers ask a former owner that does not know that it has left, while other members have
		// taken its keys over.
		o.Cluster.Members = 3 + r.IntN(3)
		o.Cluster.Start, o.Cluster.Replicas = 2+r.IntN(o.Cluster.Members-1), [...]int{1, 2, 2, 2, 2, 4}[r.IntN(6)]
		o.Cluster.Counters, o.Cluster.Acts, o.Cluster.VNodes, o.Cluster.Rate = 0, 0, 1+r.IntN(4), 0
		o.Cluster.Limits = protocol.Limits{}
		o.Cluster.Sizes = core.Sizes{}
		o.Load.Looks, o.Load.Clients, o.Load.Keys, o.Load.Fresh, o.Load.Others = 0.7, 8, 2+r.IntN(5), 0, r.IntN(2) == 0
		o.Load.Gap = r.dur(4*time.Millisecond, 15*time.Millisecond)
		o.Load.Limit = r.dur(200*time.Millisecond, 400*time.Millisecond)
		o.Load.Body = 0
		o.Load.Handler = 0
		o.Log.Blind = 0
		o.Log.Left = 1
		o.Log.Leave = 0
		o.Log.Behind = 0
		o.Log.Lag = r.dur(time.Millisecond, 20*time.Millisecond)
		o.Log.Outages = 0
		o.Net.Isolations = 0
		o.Net.Delay = 200 * time.Microsecond
		o.Net.Jitter = time.Millisecond
		o.Faults.Changes = r.dur(300*time.Millisecond, 2*time.Second)
		o.Faults.Crashes = 0
		o.Faults.Pauses = 0
		o.Faults.Aborts = 0
	case 8:
		// After a step has ended, the old replicas of a key keep serving it among themselves,
		// while the new replicas take it over.
		o.Cluster.Members, o.Cluster.Replicas, o.Cluster.VNodes, o.Cluster.Rate = 4+r.IntN(2), 3, 1+r.IntN(4), 0
		o.Cluster.Start = 3 + r.IntN(2)
		o.Cluster.Counters = 0
		o.Cluster.Acts = 0
		o.Load.Looks, o.Load.Clients, o.Load.Keys, o.Load.Fresh, o.Load.Others = 0.7, 8, 2+r.IntN(6), 0, r.IntN(2) == 0
		o.Load.Gap = r.dur(4*time.Millisecond, 15*time.Millisecond)
		o.Load.Limit = r.dur(200*time.Millisecond, 600*time.Millisecond)
		o.Load.Body = 0
		o.Load.Handler = 0
		o.Cluster.Limits = protocol.Limits{}
		o.Cluster.Sizes = core.Sizes{}
		o.Log = Log{Lag: r.dur(time.Millisecond, 20*time.Millisecond), Bloc: 0.9}
		o.Net.Isolations = 0
		o.Net.Delay = 200 * time.Microsecond
		o.Net.Jitter = time.Millisecond
		o.Faults.Changes = r.dur(300*time.Millisecond, 2*time.Second)
		o.Faults.Crashes = 0
		o.Faults.Pauses = 0
		o.Faults.Aborts = 0
	case 9:
		// An owner that is cut off still answers local reads, while another member has taken its
		// keys over.
		o.Length = r.dur(12*time.Second, 24*time.Second)
		o.Cluster.Members = 3 + r.IntN(2)
		o.Cluster.Start = 3
		o.Cluster.Replicas = 3
		o.Cluster.Counters = 0
		o.Cluster.Acts = 0
		o.Load.Local, o.Load.Clients, o.Load.Keys, o.Load.Fresh, o.Load.Looks = true, 8, 1+r.IntN(4), 0, 0.5
		o.Load.Gap = r.dur(5*time.Millisecond, 30*time.Millisecond)
		o.Load.Limit = 300 * time.Millisecond
		o.Cluster.Limits = protocol.Limits{}
		o.Net = Net{Delay: 200 * time.Microsecond, Jitter: time.Millisecond, Exiles: r.dur(2*time.Second, 4*time.Second)}
		o.Log = Log{Lag: r.dur(time.Millisecond, 20*time.Millisecond)}
		o.Faults = Faults{}
		o.Disk.Stalls = 0
	case 10:
		// One replica misses writes during a short partition. Soon afterwards, another replica
		// loses its data during handoff.
		o.Cluster.Members, o.Cluster.Start = 4+r.IntN(2), 3+r.IntN(2)
		o.Cluster.Replicas, o.Cluster.VNodes, o.Cluster.Rate = 3, 1+r.IntN(4), 0
		o.Cluster.Counters, o.Cluster.Acts, o.Cluster.Durable, o.Cluster.Limits = 0, 0, r.IntN(3) == 0, protocol.Limits{}
		o.Load.Others, o.Load.Extra, o.Load.Keys, o.Load.Fresh = r.IntN(2) == 0, false, 4+r.IntN(12), r.rate(0.5, 0.2)
		o.Net = Net{Delay: 200 * time.Microsecond, Jitter: r.dur(0, 5*time.Millisecond),
			Cuts: r.dur(30*time.Millisecond, 200*time.Millisecond)}
		o.Log = Log{Lag: r.dur(time.Millisecond, 20*time.Millisecond)}
		o.Faults = Faults{Crashes: r.dur(300*time.Millisecond, 1500*time.Millisecond), Wipes: 1,
			Changes: r.dur(300*time.Millisecond, 1500*time.Millisecond), Aborts: r.rate(0.5, 0.5)}
	case 12:
		// A member is removed from a key's replica set without learning of it, and is soon added
		// again. Meanwhile the others garbage-collect unused keys.
		o.Cluster = Cluster{Members: 3 + r.IntN(2), Start: 3, Replicas: 2, VNodes: 1 + r.IntN(4), Durable: true}
		o.Cluster.PurgeAfter, o.Cluster.SweepEvery = minPurgeAfter, r.dur(50*time.Millisecond, 500*time.Millisecond)
		o.Load = Load{Keys: 10 + r.IntN(20), Clients: 4, Gap: r.dur(50*time.Millisecond, 200*time.Millisecond),
			Limit: 500 * time.Millisecond}
		o.Load.Deletes = 0.3
		o.Load.Others = true
		o.Load.Fresh = 0.15
		o.Load.Window = 1
		o.Net = Net{Delay: 200 * time.Microsecond, Jitter: time.Millisecond}
		o.Log = Log{Lag: r.dur(time.Millisecond, 20*time.Millisecond), Left: 1}
		o.Faults = Faults{Changes: r.dur(700*time.Millisecond, 2*time.Second), Crashes: r.some(0.3, 500*time.Millisecond, 3*time.Second)}
	case 13: // tombstones are collected while single links are cut for seconds
		o.Cluster = Cluster{Members: 3, Start: 3, Replicas: 3, VNodes: 1 + r.IntN(4), Durable: r.IntN(2) == 0}
		o.Cluster.PurgeAfter, o.Cluster.SweepEvery = minPurgeAfter, r.dur(50*time.Millisecond, 500*time.Millisecond)
		o.Load = Load{Keys: 10 + r.IntN(20), Clients: 6, Gap: r.dur(30*time.Millisecond, 100*time.Millisecond),
			Limit: 500 * time.Millisecond}
		o.Load.Deletes = 0.3
		o.Load.Others = true
		o.Load.Fresh = 0.15
		o.Load.Window = 1
		o.Net = Net{Delay: 200 * time.Microsecond, Jitter: time.Millisecond, Cuts: r.dur(500*time.Millisecond, 2*time.Second)}
		o.Log = Log{Lag: r.dur(time.Millisecond, 20*time.Millisecond)}
		o.Faults = Faults{}
		if r.IntN(2) == 0 { // or their polls are slow, and overlap with calls and with new incarnations
			o.Net = Net{Delay: 5 * time.Millisecond, Jitter: r.dur(20*time.Millisecond, 100*time.Millisecond),
				Loss: 0.05, Dup: 0.2, Stragglers: 0.03}
			o.Load.Limit = time.Second
			o.Load.Fresh = 0
			o.Faults = Faults{Crashes: r.some(0.5, 2*time.Second, 5*time.Second), Wipes: 0.5}
		}
	case 5:
		// More data is lost than the protocol tolerates, and members whose disks were wiped
		// restart again with their new disks.
		o.Cluster.Members, o.Cluster.Replicas, o.Cluster.Durable = 2+r.IntN(3), 2+r.IntN(2), true
		o.Cluster.Start = o.Cluster.Members
		o.Faults.Loss = true
		o.Faults.Wipes = 0.5
		o.Faults.Twins = 0.6
		o.Faults.Crashes, o.Faults.Changes = r.dur(200*time.Millisecond, time.Second), r.some(0.3, 2*time.Second, 5*time.Second)
	}
}

// dense configures a run with few keys, many calls, frequent changes and slow propagation of
// placements. Such runs reach situations that need several events to coincide.
func (o *Options) dense(r optionRand) {
	o.Length = r.dur(3*time.Second, 8*time.Second)
	o.Cluster.Replicas = 1 + r.IntN(5)
	o.Cluster.Members = max(2, o.Cluster.Replicas-1+r.IntN(4))
	o.Cluster.Start = 1 + r.IntN(o.Cluster.Members)
	o.Cluster.VNodes = 1 + r.IntN(4)
	o.Cluster.Rate = 0
	o.Load.Keys, o.Load.Clients, o.Load.Gap = 1+r.IntN(8), 3+r.IntN(6), r.dur(5*time.Millisecond, 30*time.Millisecond)
	o.Load.Limit = r.dur(300*time.Millisecond, time.Second)
	o.Net.Delay = r.dur(time.Millisecond, 15*time.Millisecond)
	o.Net.Jitter = r.dur(0, 2*o.Net.Delay)
	o.Net.Cuts, o.Net.Isolations = r.some(0.5, 50*time.Millisecond, time.Second), r.some(0.5, 300*time.Millisecond, 2*time.Second)
	o.Log.Lag, o.Log.Leave, o.Log.Outages = r.dur(time.Millisecond, 500*time.Millisecond), r.rate(0.7, 0.8), 0
	o.Faults.Changes = r.dur(100*time.Millisecond, time.Second)
	if o.Faults.Crashes > 0 {
		o.Faults.Crashes = r.dur(200*time.Millisecond, 2*time.Second)
	}
}

func (r optionRand) cluster() Cluster {
	c := Cluster{Members: 1 + r.IntN(7), Replicas: 1 + r.IntN(5), VNodes: 1 + r.IntN(12), Durable: r.IntN(2) == 0, Weights: r.IntN(6) == 0}
	if r.IntN(2) > 0 {
		c.Replicas = 3
	}
	if r.IntN(3) == 0 {
		c.Counters = 1 + r.IntN(5)
	}
	if r.IntN(4) == 0 {
		c.Zones = 1 + r.IntN(3)
	}
	if r.IntN(4) == 0 {
		c.Rate = 32<<10 + r.Int64N(1<<20)
	}
	if r.IntN(8) == 0 {
		c.Limits = protocol.Limits{Queued: 1 + r.IntN(16), Mailbox: 1 + r.IntN(4)}
	}
	c.Start = 1 + r.IntN(c.Members)
	return c
}

// faultSwitches lists the faults and features that can be disabled by name, to find out which of
// them are needed to reproduce a violation.
var faultSwitches = []struct {
	name string
	off  func(*Options)
}{
	{"crashes", func(o *Options) { o.Faults.Crashes = 0 }},
	{"wipes", func(o *Options) { o.Faults.Wipes = 0 }},
	{"twins", func(o *Options) { o.Faults.Twins = 0 }},
	{"ambush", func(o *Options) { o.Faults.Ambush = 0 }},
	{"farewells", func(o *Options) { o.Faults.Farewells = 0 }},
	{"sharp", func(o *Options) { o.Faults.Sharp = 0 }},
	{"stalledcalls", func(o *Options) { o.Faults.StalledCalls = 0 }},
	{"stages", func(o *Options) { o.Faults.Stages = 0 }},
	{"swaps", func(o *Options) { o.Faults.Swaps = 0 }},
	{"conditions", func(o *Options) { o.Load.Conditions = 0 }},
	{"pauses", func(o *Options) { o.Faults.Pauses = 0 }},
	{"marks", func(o *Options) { o.Faults.WrongMarks = 0 }},
	{"beliefs", func(o *Options) {
		o.Faults.Beliefs = 0
		o.Faults.Apart = false
	}},
	{"changes", func(o *Options) { o.Faults.Changes = 0 }},
	{"aborts", func(o *Options) { o.Faults.Aborts = 0 }},
	{"lacks", func(o *Options) { o.Faults.MissingTypes = 0 }},
	{"busy", func(o *Options) { o.Load.Busy = false }},
	{"recounts", func(o *Options) { o.Faults.Recounts = 0 }},
	{"holds", func(o *Options) { o.Faults.Holds = false }},
	{"outages", func(o *Options) { o.Log.Outages = 0 }},
	{"behind", func(o *Options) { o.Log.Behind = 0 }},
	{"leave", func(o *Options) { o.Log.Leave = 0 }},
	{"blind", func(o *Options) {
		o.Log.Blind = 0
		o.Log.Left = 0
		o.Load.Looks = 0
	}},
	{"bloc", func(o *Options) { o.Log.Bloc = 0 }},
	{"spread", func(o *Options) { o.Log.Spread = false }},
	{"lag", func(o *Options) { o.Log.Lag = time.Millisecond }},
	{"skip", func(o *Options) { o.Log.Skip = 0 }},
	{"lost", func(o *Options) { o.Log.Lost = 0 }},
	{"late", func(o *Options) { o.Log.Late = 0 }},
	{"logdup", func(o *Options) { o.Log.Dup = 0 }},
	{"cuts", func(o *Options) { o.Net.Cuts = 0 }},
	{"isolations", func(o *Options) { o.Net.Isolations = 0 }},
	{"exiles", func(o *Options) { o.Net.Exiles = 0 }},
	{"clogs", func(o *Options) { o.Net.Clogs = 0 }},
	{"loss", func(o *Options) { o.Net.Loss = 0 }},
	{"flips", func(o *Options) { o.Net.Flips, o.Disk.Flips = 0, 0 }},
	{"older", func(o *Options) { o.Disk.Older = 0 }},
	{"torn", func(o *Options) {
		o.Disk.Torn = 0
		o.Disk.Pieces = false
	}},
	{"echo", func(o *Options) { o.Net.Echo = 0 }},
	{"lost-purges", func(o *Options) { o.Net.LostPurges = 0 }},
	{"dup", func(o *Options) { o.Net.Dup = 0 }},
	{"stragglers", func(o *Options) { o.Net.Stragglers = 0 }},
	{"backlog", func(o *Options) { o.Net.Backlog = 0 }},
	{"jitter", func(o *Options) { o.Net.Jitter = 0 }},
	{"wire", func(o *Options) { o.Net.Wire = false }},
	{"together", func(o *Options) { o.Net.Together = 0 }},
	{"stalls", func(o *Options) { o.Disk.Stalls = 0 }},
	{"handler", func(o *Options) { o.Load.Handler = 0 }},
	{"deletes", func(o *Options) { o.Load.Deletes = 0 }},
	{"repeats", func(o *Options) { o.Load.Repeats = 0 }},
	{"purge", func(o *Options) { o.Cluster.PurgeAfter = 0 }},
	{"sweeps", func(o *Options) { o.Cluster.SweepEvery = 0 }},
	{"ttl", func(o *Options) { o.Load.TTL = 0 }},
	{"cancels", func(o *Options) { o.Load.Cancels = 0 }},
	{"crowds", func(o *Options) { o.Load.Crowds = 0 }},
	{"older", func(o *Options) { o.Cluster.OlderFor = 0 }},
	{"probes", func(o *Options) { o.Cluster.Probes = false }},
	{"fresh", func(o *Options) { o.Load.Fresh = 0 }},
	{"watchers", func(o *Options) { o.Load.Watchers = 0 }},
	{"messages", func(o *Options) { o.Load.Messages = false }},
	{"acts", func(o *Options) { o.Cluster.Acts = 0 }},
	{"others", func(o *Options) { o.Load.Others = false }},
	{"limits", func(o *Options) { o.Cluster.Limits = protocol.Limits{} }},
	{"sizes", func(o *Options) { o.Cluster.Sizes = core.Sizes{CacheEntries: o.Cluster.Sizes.CacheEntries} }},
	{"bodies", func(o *Options) { o.Load.Body = 0 }},
	{"extra", func(o *Options) { o.Load.Extra = false }},
	{"dead", func(o *Options) { o.Faults.Dead = false }},
	{"gone", func(o *Options) { o.Faults.Gone = false }},
	{"rate", func(o *Options) {
		o.Cluster.Rate = 0
	}},
	{"readerrors", func(o *Options) { o.Disk.ReadErrors = 0 }},
	{"cache", func(o *Options) { o.Cluster.Sizes.CacheEntries = 0 }},
	{"shards", func(o *Options) { o.Cluster.Shards = 1 }},
	{"zones", func(o *Options) { o.Cluster.Zones = 0 }},
	{"weights", func(o *Options) { o.Cluster.Weights = false }},
}

// Without returns o with the named faults and features disabled. Kinds lists the valid names, and
// "all" disables all of them. An unknown name is an error.
func (o Options) Without(names ...string) (Options, error) {
	for _, n := range names {
		found := n == "all"
		for _, k := range faultSwitches {
			if k.name == n || n == "all" {
				k.off(&o)
				found = true
			}
		}
		if !found {
			return o, fmt.Errorf("no kind of trouble is called %q; there are all, %s", n, strings.Join(Kinds(), ", "))
		}
	}
	return o, nil
}

// Kinds returns the names that Without accepts, except "all".
func Kinds() []string {
	var out []string
	for _, k := range faultSwitches {
		out = append(out, k.name)
	}
	return out
}

// shrinkRolls is the number of runs in which Shrink tries to reproduce a violation without a
// fault, before it keeps that fault. One run is not enough, because disabling a fault changes all
// later random choices.
const shrinkRolls = 12

// violationKind classifies a violation by the first words of its message, skipping those that
// contain member IDs, keys or numbers.
func violationKind(err error) string {
	var words []string
	for w := range strings.FieldsSeq(err.Error()) {
		if !strings.ContainsAny(w, "0123456789[{") {
			words = append(words, w)
		}
		if len(words) == kindWords {
			break
		}
	}
	return strings.Join(words, " ")
}

const kindWords = 5

// Shrink minimizes the options of a failing run. It disables each fault that is not needed to
// reproduce the same kind of violation, and reduces the run's length and number of keys. It also
// returns the names of the disabled faults.
func Shrink(o Options) (Options, []string) {
	first := New(o).Run()
	if first == nil {
		return o, nil
	}
	failing := func(o Options) (Options, bool) { return failing(o, violationKind(first)) }
	var off []string
	for _, k := range faultSwitches {
		less := o
		k.off(&less)
		if less == o {
			continue
		}
		if found, ok := failing(less); ok {
			o = found
			off = append(off, k.name)
		}
	}
	for {
		less := o
		less.Load.Keys = max(1, o.Load.Keys/2)
		less.Length = max(2*time.Second, o.Length*2/3)
		found, ok := failing(less)
		if !ok || less == o {
			return o, off
		}
		o = found
	}
}

// failing looks for a run with these options that fails with a violation of the given kind.
func failing(o Options, kind string) (Options, bool) {
	for range shrinkRolls {
		if err := New(o).Run(); err != nil && violationKind(err) == kind {
			return o, true
		}
		o.Roll++
	}
	return o, false
}

func (o Options) String() string {
	type plain Options
	return fmt.Sprintf("%+v", plain(o))
}

// at formats virtual time in milliseconds for traces.
func at(t protocol.Time) string { return fmt.Sprintf("%9.3f", float64(t)/1e6) }
