// Package waits measures how long calls take during planned events, such as a change of members.
//
// It runs in a synctest bubble, where computing takes no time. So whatever a call takes longer during
// an event, it has waited for the protocol or for a disk. TestChangeWaits and the rows below "waits"
// of the benchmarks share it.
package waits

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
)

// Setting describes a cluster and its calls.
type Setting struct {
	Name       string
	Replicas   int
	ValueBytes int
	Sync       time.Duration // how long each sync of a disk takes
	Gap        time.Duration // mean time between two calls
	ColdKeys   int           // enough for a receiver to ingest tables

	p99Factor float64 // by which an event may raise p99
}

// Settings are the ordinary setting, and those that differ from it in one respect.
var Settings = []Setting{
	{Name: "small", Replicas: 3, ValueBytes: 1000, Sync: ms, Gap: ms / 2, ColdKeys: 6000, p99Factor: 1.5},
	// An event has so few calls that p99 is about the eighth longest.
	{Name: "large", Replicas: 3, ValueBytes: 256 << 10, Sync: ms, Gap: 2 * ms, ColdKeys: 240, p99Factor: 2},
	// No other replica answers while a member ingests tables, and about 1% of the calls meet that.
	{Name: "single", Replicas: 1, ValueBytes: 1000, Sync: ms, Gap: ms / 2, ColdKeys: 12000, p99Factor: 2},
	{Name: "slow-disk", Replicas: 3, ValueBytes: 1000, Sync: 10 * ms, Gap: ms, ColdKeys: 6000, p99Factor: 1.5},
}

const ms = time.Millisecond

// IsOutage reports whether an event stops the only replica of some keys.
func (s Setting) IsOutage(e Event) bool { return s.Replicas == 1 && e.Away > 0 }

// Event is something that an operator does.
type Event struct {
	Name    string
	Members int           // before the event
	Away    time.Duration // how long a restarted member is stopped; 0 for a change

	change     func(c *chainmailtest.Cluster, subject int) // nil unless members change
	steer      func(ctx context.Context, n *chainmail.Node, subject string) error
	isOfLeader bool // its subject leads Raft
	isCrash    bool // its subject is killed before; the failover is not part of the event
}

// Events are all events. Among five members, a replacement is one step.
var Events = []Event{
	{Name: "replace", Members: 3, change: replace},
	{Name: "replace-leader", Members: 3, change: replace, isOfLeader: true},
	{Name: "swap", Members: 5, change: replace},
	{Name: "grow", Members: 3, change: func(c *chainmailtest.Cluster, _ int) { c.Add(3) }},
	{Name: "shrink", Members: 6, change: func(c *chainmailtest.Cluster, _ int) { c.Remove(3, 4, 5) }},
	{Name: "cordon", Members: 3, steer: cordon},
	{Name: "move", Members: 3, steer: moveHotKeys},
	{Name: "weight", Members: 5, steer: raiseAndLowerWeight},
	{Name: "restart", Members: 3, Away: 200 * ms},
	{Name: "restart-late", Members: 3, Away: 1500 * ms}, // it is marked down meanwhile
	{Name: "restart-crashed", Members: 3, Away: 1500 * ms, isCrash: true},
	restartLeader,
}

var restartLeader = Event{Name: "restart-leader", Members: 3, Away: 200 * ms, isOfLeader: true}

func replace(c *chainmailtest.Cluster, subject int) { c.Change(1, subject) }

func cordon(ctx context.Context, n *chainmail.Node, subject string) error {
	err := n.Coordinator().Cordon(ctx, subject)
	time.Sleep(500 * ms)
	return errors.Join(err, n.Coordinator().Uncordon(ctx, subject))
}

// moveHotKeys moves ten hot keys to their last replicas.
func moveHotKeys(ctx context.Context, n *chainmail.Node, _ string) error {
	for i := range 10 {
		at, err := n.Admin().Locate("kv", key(i))
		if err == nil {
			err = n.Coordinator().SetOwner(ctx, "kv", key(i), at.Replicas[len(at.Replicas)-1])
		}
		if err != nil {
			return err
		}
		time.Sleep(100 * ms)
	}
	return nil
}

func raiseAndLowerWeight(ctx context.Context, n *chainmail.Node, subject string) error {
	for _, weight := range []int{2, 1} {
		change, err := n.Coordinator().Submit(ctx, admin.ChangeRequest{Weights: []admin.Weight{{Member: subject, Weight: weight}}})
		if err == nil {
			_, err = n.Coordinator().Wait(ctx, change.ID)
		}
		if err != nil {
			return err
		}
		time.Sleep(500 * ms)
	}
	return nil
}

func (e Event) run(t chainmailtest.TB, c *chainmailtest.Cluster, subject int) {
	if e.steer != nil {
		if err := e.steer(t.Context(), c.Any(), c.Node(subject).ID()); err != nil {
			t.Errorf("%s: %v", e.Name, err)
		}
		c.Settle()
		return
	}
	if e.change != nil {
		e.change(c, subject)
		return
	}
	if !e.isCrash {
		c.Stop(subject)
		time.Sleep(e.Away)
	}
	c.Restart(subject)
	c.Settle()
}

// roles returns the member that the event replaces or restarts, and one that stays and takes calls.
func (e Event) roles(c *chainmailtest.Cluster) (subject, caller int) {
	leader := 0
	for i := range e.Members {
		if coordinator.Of(c.Node(i)).IsLeader() {
			leader = i
		}
	}
	if e.isOfLeader {
		return leader, (leader + 2) % 3
	}
	return (leader + 1) % 3, (leader + 2) % 3
}

// Result has the calls before and during an event, and the bounds for the latter.
type Result struct {
	Before, During     Summary
	MaxP99, MaxLongest time.Duration
}

// maxCall is three times as long as the longest call without an event, if a sync takes a millisecond.
const maxCall = 15 * ms

func newResult(s Setting, e Event, before, during Summary) Result {
	r := Result{Before: before, During: during, MaxP99: time.Duration(float64(before.P99) * s.p99Factor), MaxLongest: maxCall}
	switch {
	case s.IsOutage(e):
		// The keys of the stopped member wait until it has started again, and they are more than 1%.
		r.MaxLongest = e.Away + 10*before.Longest
		r.MaxP99 = r.MaxLongest
	case before.Longest > maxCall:
		r.MaxLongest = 3 * before.Longest
	}
	return r
}

// Measure runs an event under calls, in a synctest bubble. The seed selects the calls and the instant
// of the event.
func Measure(t chainmailtest.TB, s Setting, e Event, seed uint64) Result {
	c := newCluster(t, s, e.Members)
	subject, caller := e.roles(c)
	random := rand.New(rand.NewPCG(seed, 1))
	offset := time.Duration(random.Int64N(int64(200 * ms))) // relative to ticks and heartbeats
	stop := startCalls(c, s, caller, random)
	time.Sleep(500*ms + offset) // until the hot keys are active
	began := time.Now()
	time.Sleep(time.Second)
	ended := time.Now()
	if e.isCrash {
		c.Kill(subject)
		time.Sleep(e.Away)
	}
	eventBegan := time.Now()
	e.run(t, c, subject)
	time.Sleep(100 * ms)
	calls := stop()
	return newResult(s, e, summarize(calls, began, ended), summarize(calls, eventBegan, time.Now()))
}

// Summary describes the calls that have begun in some period.
type Summary struct {
	Calls        int
	P99, Longest time.Duration
	Err          error // of the first call that has failed
}

func (s Summary) String() string {
	return fmt.Sprintf("%d calls, p99 %s, longest %s", s.Calls, s.P99.Round(time.Microsecond), s.Longest.Round(time.Microsecond))
}

func summarize(calls []*call, from, to time.Time) (s Summary) {
	var took []time.Duration
	for _, x := range calls {
		if !x.began.Before(from) && x.began.Before(to) {
			took = append(took, x.took)
			s.Err = cmp.Or(s.Err, x.err)
		}
	}
	slices.Sort(took)
	s.Calls = len(took)
	s.P99 = took[s.Calls*99/100]
	s.Longest = took[s.Calls-1]
	return s
}
