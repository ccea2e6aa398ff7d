package whole

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// Script is one test run, drawn from a seed. It is plain data, so that a failure can print it.
type Script struct {
	Seed       uint64
	Founders   int           // members that form the cluster
	Late       time.Duration // how much later the last founder starts
	ByHand     bool          // an operator bootstraps the founders; otherwise they discover each other
	Replicas   int
	Durable    bool
	MustIngest bool // the run fails unless a store ingests a bulk copy; never drawn
	Limits     chainmail.Limits
	Transfer   admin.TransferLimits
	Type       TypeOptions
	Clocks     []Clock // by member
	Callers    int
	Pause      time.Duration // between the calls of one caller
	Keys       int
	Big        int  // bytes of some values
	Keyed      bool // writes have idempotency keys, and callers repeat them
	Length     time.Duration
	Rest       time.Duration // idle time after the workload
	Visitors   int           // members that join and leave afterwards
	Timers     bool          // ledgers set timers
	Events     []Event
	ClockJumps []ClockJump

	RemoveDownAfter time.Duration // 0: the default, which no event outlasts
	Steps           []Step
	HasZones        bool
	HasSmallDisks   bool // a disk has no room for new copies beside an archive

	Workers     int           // they use all features, beside the callers
	WorkerPause time.Duration // between the calls of one worker, on average
	Shards      int           // of each member; 0: as in production
}

// TypeOptions are the options of the script's actor type.
type TypeOptions struct {
	Replicas   int
	Mailbox    int
	LocalReads bool
	Body       int // bytes of the state of each key
	Answer     int // bytes of each answer
	Idle       time.Duration
}

// Clock is the skew and drift of a member's clock.
type Clock struct {
	Offset time.Duration
	Drift  int // nanoseconds per millisecond
}

// Event is one fault or change of a script.
type Event struct {
	At    time.Duration // since the work began
	What  Fault
	Who   int // number of a member, or of replicas
	Whom  int
	Lasts time.Duration
}

// String describes the event in one line.
func (e Event) String() string {
	if e.What == SetReplicas {
		return fmt.Sprintf("%8s  %s to %d", e.At, e.What, e.Who)
	}
	s := fmt.Sprintf("%8s  %s m%d", e.At, e.What, e.Who)
	if e.What == Split {
		s = fmt.Sprintf("%8s  %s", e.At, e.What)
	}
	if e.What == Cut || e.What == CutBoth || e.What == Slow {
		s += fmt.Sprintf(" m%d", e.Whom)
	}
	if e.What == Reweigh {
		s += fmt.Sprintf(" to %d", e.Whom)
	}
	if e.Lasts > 0 {
		s += fmt.Sprintf(" for %s", e.Lasts)
	}
	return s
}

// delay returns how long a slow link delays each message.
func (e Event) delay() time.Duration { return e.Lasts / 60 }

// String describes the script and all its events, for the report of a failure.
func (s *Script) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %d founders, the last %s late, formed by hand %t; %d replicas, durable %t; type %+v\n"+
		"limits %+v, transfers %+v\n",
		s.Seed, s.Founders, s.Late, s.ByHand, s.Replicas, s.Durable, s.Type, s.Limits, s.Transfer)
	fmt.Fprintf(&b, "clocks %v; %d callers, one call each %s, %d keys, values up to %d bytes; "+
		"%s of work, %s idle, %d visitors; timers %t; idempotency keys %t\n",
		s.Clocks, s.Callers, s.Pause, s.Keys, s.Big, s.Length, s.Rest, s.Visitors, s.Timers, s.Keyed)
	fmt.Fprintf(&b, "%d workers; remove_down_after %s; zones %t; small disks %t\n",
		s.Workers, s.RemoveDownAfter, s.HasZones, s.HasSmallDisks)
	for _, e := range s.Events {
		fmt.Fprintf(&b, "%s\n", e)
	}
	for _, j := range s.ClockJumps {
		fmt.Fprintf(&b, "%s\n", j)
	}
	for _, x := range s.Steps {
		fmt.Fprintf(&b, "%s\n", x)
	}
	return b.String()
}

// NewScript draws the script of a seed. The same seed always leads to the same script.
func NewScript(seed uint64) *Script {
	r := rand.New(rand.NewPCG(seed, 1))
	s := &Script{
		Seed: seed, Founders: pick(r, 3, 3, 3, 1, 5), Replicas: pick(r, 3, 3, 2), Durable: r.IntN(4) == 0,
		Callers: 2 + r.IntN(4), Pause: pick[time.Duration](r, 50, 200, 1000) * time.Millisecond, Keys: 2 + r.IntN(8),
		Big: pick(r, 0, 0, 10_000, 1<<20), Length: time.Duration(60+r.IntN(120)) * time.Second,
		Rest: pick[time.Duration](r, 1, 10, 60) * time.Minute,
		Type: TypeOptions{
			Replicas: pick(r, 0, 0, 1, 2, 3), Idle: pick[time.Duration](r, 0, 1, 10) * time.Second,
			LocalReads: r.IntN(4) == 0,
		},
	}
	if s.Founders > 1 && r.IntN(3) == 0 {
		s.Late = time.Duration(1+r.IntN(20)) * time.Second
		s.ByHand = r.IntN(2) == 0
	}
	for range s.Founders + 4 {
		c := Clock{Drift: r.IntN(201) - 100}
		if r.IntN(2) == 0 {
			c.Offset = time.Duration(r.IntN(20_000)-10_000) * time.Millisecond
		}
		s.Clocks = append(s.Clocks, c)
	}
	if r.IntN(6) == 0 { // the largest answers in the dedup table, and a state that fills the rest
		s.Type.Body = 2500 << 10
		s.Type.Answer = 60 << 10
		s.Keys = 1
		if r.IntN(2) == 0 { // or the largest state, which a new member has to take over
			s.Limits.State = chainmail.MaxMessage
			s.Type.Body = chainmail.MaxMessage - 128<<10
			s.Type.Answer = 0
			s.Events = append(s.Events, Event{At: 20 * time.Second, What: JoinRing})
		}
		s.Pause = time.Second // each call moves many bytes
	}
	if r.IntN(4) == 0 {
		s.Visitors = 1 + r.IntN(8)
	}
	s.Timers = r.IntN(12) == 0 && s.Type.Body == 0
	if s.Timers { // messages wait while a handler sleeps; large states need a slower pace
		s.Keys = 1
		s.Pause = 50 * time.Millisecond
		s.Callers = 5
	}
	if seed%rolloutSeeds == 1 {
		s.drawRollouts(r)
		s.drawClockJumps()
		s.drawSuspension()
		s.drawReplacedProgram()
		s.drawSteering()
		return s
	}
	s.drawEvents(r)
	if r.IntN(3) == 0 {
		s.Events = append(s.Events, Event{At: time.Duration(r.IntN(40)) * time.Second, What: SetReplicas, Who: 1 + r.IntN(4)})
	}
	s.Keyed = r.IntN(3) == 0
	if s.Keyed { // callers then repeat calls too
		s.Pause *= 3
	}
	if s.Founders == 5 && r.IntN(2) == 0 {
		s.Events = append(s.Events, Event{At: time.Duration(10+r.IntN(50)) * time.Second, What: Split,
			Lasts: time.Duration(1+r.IntN(60)) * time.Second})
	}
	if r.IntN(2) == 0 {
		s.Events = append(s.Events, Event{At: time.Duration(r.IntN(50)) * time.Second, What: Fill,
			Who: r.IntN(s.Founders), Lasts: time.Duration(1+r.IntN(60)) * time.Second})
	}
	if r.IntN(5) < 3 {
		s.drawSteps(r)
	}
	if !s.Durable { // there is no disk to fill
		s.Events = slices.DeleteFunc(s.Events, func(e Event) bool { return e.What == Fill })
	}
	if r.IntN(2) == 0 {
		s.drawLimits(r)
	}
	// Only without workers does the model know every queued message, and so each wrong refusal.
	// Maintenance needs the types of the workers.
	onlyCallers := s.Limits != (chainmail.Limits{}) && !s.hasStep(maintenanceFaults...) && r.IntN(3) > 0
	if !onlyCallers {
		s.drawWorkers(r)
	}
	if s.Founders > 1 && !s.hasStep(Clone, DistantClone) && r.IntN(3) > 0 { // see prepareLifecycle
		s.drawStalls(r)
	}
	if s.hasStep(lifecycleFaults...) && s.Type.Replicas != 1 && r.IntN(3) > 0 {
		s.drawDiskLoss(r)
	}
	s.drawOutages(r)
	s.drawClockJumps()
	s.drawPinnedKeys()
	s.drawSwaps()
	s.drawSuspension()
	s.drawReplacedProgram()
	s.drawSteering()
	return s
}

// drawStalls adds events that mostly last so long that calls are sent again, and that end within the
// deadline of those calls. So both attempts of a call may arrive, in either order.
func (s *Script) drawStalls(r *rand.Rand) {
	const minStall = time.Second
	at := s.Late
	for range 2 + r.IntN(5) {
		at += time.Duration(3000+r.IntN(6000)) * time.Millisecond
		e := Event{At: at, What: pick(r, stallFaults...), Who: r.IntN(s.Founders)}
		e.Whom = (e.Who + 1 + r.IntN(s.Founders-1)) % s.Founders
		e.Lasts = minStall + time.Duration(r.Int64N(int64(defaultTimeout-minStall))).Truncate(time.Millisecond)
		s.Events = append(s.Events, e)
	}
}

// drawWorkers adds the workload that uses all features.
func (s *Script) drawWorkers(r *rand.Rand) {
	s.Workers = 2 + r.IntN(3)
	s.WorkerPause = 200 * time.Millisecond
	if s.hasStep(lifecycleFaults...) { // they take long
		s.Workers = 2
		s.WorkerPause *= 3
	}
	if s.Limits.Queued > 0 { // a watcher is always queued, and watchers get only half of the limit
		s.Limits.Queued += 2 * (s.Workers + chatFollowers)
	}
	s.Rest = min(s.Rest, time.Minute) // pays for the workers; other scripts are idle for long
	if r.IntN(2) == 0 {
		clear(s.Clocks) // only then can a worker tell that a key expires late
	}
}

// clocksAgree reports whether all members always have the same time.
func (s *Script) clocksAgree() bool {
	return !slices.ContainsFunc(s.Clocks, func(c Clock) bool { return c != Clock{} }) && !s.hasStep(CorrectClock)
}

// accepted returns the warnings that an operator accepts, who wants a change whatever it leaves of
// the redundancy. A warning about a clock is accepted only if it may be true.
func (s *Script) accepted() []string {
	names := []string{admin.WarnReplicas, admin.WarnZones}
	if !s.clocksAgree() {
		names = append(names, admin.WarnClock)
	}
	return names
}

// isHarmless reports whether all calls must succeed during an event, whichever keys they need.
func (e Event) isHarmless() bool {
	switch e.What {
	case JoinRing, MissingType, Standby, Stray, SetReplicas, Cordon, MoveKeys, Reweigh:
		return true
	}
	return false
}

// withKey returns the option for the idempotency key id. It has no effect unless s.Keyed is set.
func (s *Script) withKey(id string) rpc.Option {
	if !s.Keyed {
		id = ""
	}
	return rpc.WithIdempotencyKey(id)
}

// drawLimits draws limits so low that the work reaches them.
func (s *Script) drawLimits(r *rand.Rand) {
	s.Limits.Queued, s.Limits.Mailbox, s.Type.Mailbox = pick(r, 0, 1, 3, 10), pick(r, 0, 1, 2, 5), pick(r, 0, 0, 1, 3)
	s.Limits.QueuedBytes = pick(r, 0, 2000, 100_000, 2<<20)
	s.Transfer = admin.TransferLimits{Rate: pick[int64](r, 0, 1<<20, 16<<20), CPUPercent: pick(r, 0, 5, 50, 100)}
	if s.Type.Body == 0 {
		s.Limits.State = pick(r, 0, 20_000, 300_000, chainmail.MaxMessage)
	}
	if state := s.Limits.State; state > 0 && state < kinds.MaxValue {
		s.Big = pick(r, s.Big, state-valueOverhead, state+1)
	}
}

// drawEvents draws up to a handful of events, which may overlap.
func (s *Script) drawEvents(r *rand.Rand) {
	at := time.Duration(0)
	if s.Founders == 1 && r.IntN(2) == 0 { // it grows to three members and then loses the first one
		at = 5 * time.Second
		s.Events = append(s.Events, Event{At: time.Second, What: JoinRing}, Event{At: time.Second, What: JoinRing},
			Event{At: 1500 * time.Millisecond, What: Kill})
	}
	for range r.IntN(6) {
		at += time.Duration(r.ExpFloat64() * float64(15*time.Second))
		e := Event{At: at.Truncate(time.Millisecond), What: pick(r, eventFaults...), Who: r.IntN(s.Founders),
			Lasts: time.Duration(1+r.IntN(60)) * time.Second}
		e.Whom = (e.Who + 1 + r.IntN(max(s.Founders-1, 1))) % s.Founders
		switch e.What {
		case Hang, Break:
			s.Durable = true // else there is no disk
			e.Lasts *= 2
		case Kill:
			if r.IntN(3) == 0 {
				e.Lasts = 0
			}
		case JoinRing, MissingType:
			e.Lasts = 0
		case JoinAndDie:
			e.Lasts = time.Duration(r.IntN(2000)) * time.Millisecond
		}
		s.Events = append(s.Events, e)
	}
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// founderAddresses returns the addresses of the founders.
func (s *Script) founderAddresses() (out []string) {
	for i := range s.Founders {
		out = append(out, chainmailtest.Address(fmt.Sprint("m", i)))
	}
	return out
}
