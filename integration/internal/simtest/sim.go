package simtest

import (
	"container/heap"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
)

// Sim is one simulation run. It has the virtual clock, the source of randomness, and the parts of
// the simulated cluster. Each part points back to the Sim, because it needs the whole cluster.
type Sim struct {
	o      Options
	rand   *rand.Rand
	now    protocol.Time
	events eventHeap
	seq    uint64
	trace  trace
	bad    error // the first violation

	hosts    []*host
	net      network
	log      oracle
	clients  []*client
	watchers []*watcher
	checks   checks
	inject   injector
	calls    map[callID]*op
	series   dedup.Session   // generates request IDs for calls that bring none
	made     uint32          // number of calls so far; the last op.id
	left     map[uint32]bool // calls whose handler had a side effect on another actor

	calm   bool          // the second phase has begun: no more faults
	healed protocol.Time // when the second phase began
	dead   *host         // the member that died permanently, or nil
	died   protocol.Time // when it died
	toRead int           // keys whose final read has not been sent yet

	Events int            // number of events that were run
	Faults map[string]int // number of injected faults, by kind
	older  int            // starts of the older binary, with Faults.Upgrades
	Reach  map[string]int // how often the run reached each kind of rare situation
	work   work
}

// work counts what the members have done.
type work struct {
	sent         map[protocol.Kind]int
	answers      map[protocol.Code]int // to the calls of clients
	reads        int
	writingReads int // reads for which an activation has acquired an epoch
}

func newWork() work { return work{sent: map[protocol.Kind]int{}, answers: map[protocol.Code]int{}} }

type event struct {
	at  protocol.Time
	seq uint64
	do  func()
}

// eventHeap orders events by (time, sequence).
type eventHeap []event

func (h eventHeap) Len() int { return len(h) }
func (h eventHeap) Less(i, j int) bool {
	return h[i].at < h[j].at || h[i].at == h[j].at && h[i].seq < h[j].seq
}
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

// Push adds an event. It is part of heap.Interface.
func (h *eventHeap) Push(x any) { *h = append(*h, x.(event)) }

// Pop removes the last event. It is part of heap.Interface.
func (h *eventHeap) Pop() any {
	old := *h
	e := old[len(old)-1]
	old[len(old)-1] = event{}
	*h = old[:len(old)-1]
	return e
}

func (s *Sim) after(d time.Duration, do func()) {
	s.seq++
	heap.Push(&s.events, event{s.now.Add(max(d, 0)), s.seq, do})
}

// between returns a random duration in [lo, hi), or lo if that range is empty.
func (s *Sim) between(lo, hi time.Duration) time.Duration {
	if hi <= lo {
		return lo
	}
	return lo + time.Duration(s.rand.Int64N(int64(hi-lo)))
}

// exp returns an exponentially distributed random duration with the given mean.
func (s *Sim) exp(mean time.Duration) time.Duration {
	return time.Duration(s.rand.ExpFloat64() * float64(mean))
}

func (s *Sim) chance(p float64) bool { return p > 0 && s.rand.Float64() < p }

// fail records the first violation.
func (s *Sim) fail(format string, args ...any) {
	if s.bad == nil {
		s.bad = fmt.Errorf(format, args...)
		s.trace.add(s.now, "VIOLATION %v", s.bad)
	}
}

// New prepares a run.
func New(o Options) *Sim {
	s := &Sim{
		o: o, rand: rand.New(rand.NewPCG(o.Seed, 1+o.Roll)), trace: newTrace(), work: newWork(),
		calls: map[callID]*op{}, left: map[uint32]bool{}, Faults: map[string]int{}, Reach: map[string]int{},
	}
	s.inject = injector{s}
	sessions := uint64(0)
	s.series.Draw = func() (b [16]byte) { sessions++; binary.BigEndian.PutUint64(b[:], sessions<<16); return b }
	s.net.init(s)
	s.log.init(s)
	s.checks.init(s)
	for i := range o.Cluster.Members {
		s.hosts = append(s.hosts, newHost(s, i))
	}
	for range o.Load.Clients {
		s.clients = append(s.clients, &client{s: s})
	}
	return s
}

const (
	// tickEvery is how often a core is ticked.
	tickEvery = 10 * time.Millisecond
	// healLimit is the time that the cluster has to recover completely after the last fault.
	healLimit = 60 * time.Second
	// lookEvery is how often a phase checks whether it can end.
	lookEvery = 100 * time.Millisecond
	// lastLimit is the timeout of the final read of each key. lastGap is the interval between
	// these reads. It is long enough that they mostly run one at a time.
	lastLimit = 1500 * time.Millisecond
	lastGap   = 200 * time.Millisecond
)

// Run runs all phases and returns the first invariant violation, or nil. A panic in a core counts
// as a violation.
func (s *Sim) Run() (err error) {
	defer func() {
		if p := recover(); p != nil {
			s.fail("panic: %v\n%s", p, debug.Stack())
			err = s.bad
		}
	}()
	for _, h := range s.hosts {
		h.start()
	}
	s.log.bootstrap()
	for _, c := range s.clients {
		c.next()
	}
	s.watch()
	s.exchangeMessages()
	s.inject.schedule()
	s.until(protocol.Time(0).Add(s.o.Length), func() bool { return false })
	s.heal()
	s.awaitQuiet("everything healed")
	s.runPermanentFailure()
	s.lastReads()
	if s.bad == nil && !s.until(s.now.Add(time.Duration(s.toRead)*lastGap+2*lastLimit), func() bool { return s.toRead+len(s.calls) == 0 }) {
		s.fail("%d last reads were not answered", len(s.calls))
	}
	s.checks.final()
	return s.bad
}

// until processes events up to the virtual time end, or the first violation. It polls ok every
// lookEvery, and returns true as soon as ok does.
func (s *Sim) until(end protocol.Time, ok func() bool) bool {
	look := s.now
	for s.bad == nil && len(s.events) > 0 && s.events[0].at <= end {
		e := heap.Pop(&s.events).(event)
		s.now = e.at
		s.Events++
		e.do()
		if s.now >= look {
			look = s.now.Add(lookEvery)
			if ok() {
				return true
			}
		}
	}
	return false
}

// Hash returns a fingerprint of the trace. Two runs with the same options have the same one.
func (s *Sim) Hash() uint64 { return s.trace.hash.Sum64() }

// Now returns the virtual time that has passed.
func (s *Sim) Now() time.Duration { return time.Duration(s.now) }

// Trace returns the last lines of the trace.
func (s *Sim) Trace() []string { return s.trace.last() }
