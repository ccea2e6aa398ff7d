package member

import (
	"context"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/status"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
)

const (
	// clockSampleInterval is how often a member reads the clock of one other member. That finds what
	// looks like no jump here: a drift of the whole machine, or a jump of the other clocks.
	clockSampleInterval = time.Second
	// clockTimeout is how long a member waits for the clocks of the others.
	clockTimeout = 2 * time.Second
	// clockRetryInterval is the pause after a request has failed, as on a connection that a suspend
	// has broken.
	clockRetryInterval = 50 * time.Millisecond
)

var requestClock = peer.Request[clockQuery, clockAnswer]{Kind: 0x68, Name: "clock", From: peer.Listed}

type clockQuery struct {
	// HasMoved tells that the sender has found the cluster time moved. A receiver whose clock has
	// stayed behind would otherwise learn that only from its next sample.
	HasMoved bool `json:"has_moved"`
}

type clockAnswer struct {
	Own     time.Time `json:"own"`     // on the member's wall clock
	Cluster time.Time `json:"cluster"` // zero if it does not know the cluster time
	Saved   time.Time `json:"saved"`   // in its ClockFile at its start; zero if it had none
}

// clockReading is a clockAnswer with its clocks as origins.
type clockReading struct {
	own     interval
	cluster *interval
	saved   time.Time
}

// timekeeper compares this member's wall clock with those of the ring, and sets its Clock.
type timekeeper struct {
	*clusterView
	reachability *reachability
}

// run makes the comparisons that the Clock wants, until the member stops.
func (k *timekeeper) run() {
	defer close(k.Clock.stopped)
	for {
		select {
		case <-k.Clock.wanted:
		case <-k.ctx.Done():
			return
		}
		waiting := k.Clock.takeWaiting()
		// Until this process is listed, its placement may have a ring of long ago.
		if p := k.Placement(); k.IsListedIn(p) && len(p.Base) > 0 {
			k.compare(p)
		}
		if k.ctx.Err() != nil {
			return // the comparison was cut short
		}
		for _, f := range waiting {
			f()
		}
	}
}

// compare reads the clocks of the ring, and sets the cluster time.
func (k *timekeeper) compare(p *membership.Placement) {
	old := k.Clock.state.Load()
	v, isAlone := k.vote(p, clockQuery{})
	s := &clockState{own: v.own, isSole: len(p.Base) == 1 && p.Base[0].ID == k.ID}
	if old == nil || old.isGuess {
		s.cluster = v.first(k.passedTime(p, &v))
		s.isGuess = isAlone && !v.confirmsOwn()
	} else {
		s.cluster = k.confirm(p, old.cluster, v.next(old.cluster))
	}
	s.isCommon = v.isCommon(s.cluster)
	// If all clocks have jumped once more during the comparison, only the earlier reading is off.
	own, _ := k.Clock.read()
	s.isWrong = s.isOutlier(s.own) && s.isOutlier(own)
	if k.ctx.Err() != nil {
		return
	}
	k.Clock.state.Store(s)
	switch wasWrong := old != nil && old.isWrong; {
	case s.isWrong && !wasWrong:
		k.Logger.Error("the clock is wrong, so this member uses the cluster time and others own its keys: "+
			"correct the clock",
			"member", k.ID, "offset", s.own.Sub(s.cluster).Round(time.Second))
	case !s.isWrong && wasWrong:
		k.Logger.Info("the clock is correct again", "member", k.ID)
	}
}

// passedTime returns the origin of a time that each right clock has reached.
func (k *timekeeper) passedTime(p *membership.Placement, v *clockVote) time.Time {
	passed := v.saved
	self, _ := p.Member(k.ID)
	isFounder := len(k.Starts) == 1 && !self.Refilling && membership.In(p.Base, k.ID)
	switch n := len(p.History); {
	case !passed.IsZero():
	case isFounder && p.Cluster() >= upgrade.ClusterTime:
		// A new cluster has nothing to expire yet. With the latest clock, it stores no time that is early.
		// Its history is no evidence, because the leader's own clock has dated the first ring.
		return slices.MaxFunc(v.clocks, byLatest).earliest
	case n > 0: // members of 0.1.0 have saved no time, and counted no starts
		passed = time.UnixMilli(p.History[n-1].StartedAt)
	}
	// A right clock may be a little behind. It must not lose against one that is days ahead.
	return passed.Add(-admin.MaxClockOffset - time.Since(k.Clock.began))
}

// confirm returns how far the cluster time moves from current towards next. A jump needs a second
// vote. The clocks are not read at the same instant, so one vote can count two members as wrong that
// were wrong one after the other.
func (k *timekeeper) confirm(p *membership.Placement, current, next time.Time) time.Time {
	if isNear(current, next) {
		return next
	}
	again, _ := k.vote(p, clockQuery{HasMoved: true})
	move := interval{current, next}
	if next.Before(current) {
		move = interval{next, current}
	}
	return move.nearest(again.next(current))
}

// vote asks the members of the ring for their clocks, until the result is decided. isAlone reports
// that none has answered.
func (k *timekeeper) vote(p *membership.Placement, q clockQuery) (v clockVote, isAlone bool) {
	v.own, _ = k.Clock.read()
	v.saved = k.ClockFile.saved
	var others []membership.Member
	voters := 0
	for _, x := range p.Base {
		m, _ := p.Member(x.ID)
		switch {
		case m.ID == k.ID:
			v.clocks = append(v.clocks, interval{v.own, v.own})
		case m.Incarnation == 0 || m.Down && k.reachability.Unreachable(m.ID):
			continue // otherwise half of a ring could not follow a jump of all its clocks
		default:
			others = append(others, m)
		}
		voters++
	}
	// However many members are down, one clock decides only in a ring of one.
	v.majority = max(voters/2+1, min(len(p.Base), 2))

	ctx, done := context.WithTimeout(k.ctx, clockTimeout)
	defer done()
	ask := func(ctx context.Context, m membership.Member) (*clockReading, error) { return k.ask(ctx, m, q), nil }
	isAlone = true
	for _, answer := range syncx.FanOut(ctx, others, ask) {
		r := answer.Value
		if r == nil {
			continue
		}
		isAlone = false
		v.clocks = append(v.clocks, r.own)
		if r.cluster != nil {
			v.times = append(v.times, *r.cluster)
		}
		if r.saved.After(v.saved) {
			v.saved = r.saved
		}
		if v.isDecided() {
			break
		}
	}
	return v, isAlone
}

// ask reads the clock of another member. It returns nil if that is unreachable, or when ctx ends.
func (k *timekeeper) ask(ctx context.Context, m membership.Member, q clockQuery) *clockReading {
	for !k.reachability.Unreachable(m.ID) {
		sent := time.Since(k.Clock.began)
		a, err := k.request(ctx, m, q)
		received := time.Since(k.Clock.began)
		if err == nil {
			originOf := func(t time.Time) interval { return interval{t.Add(-received), t.Add(-sent)} }
			r := &clockReading{own: originOf(a.Own), saved: a.Saved}
			if !a.Cluster.IsZero() {
				r.cluster = new(originOf(a.Cluster))
			}
			return r
		}
		if !syncx.Sleep(ctx, clockRetryInterval) {
			break
		}
	}
	return nil
}

func (k *timekeeper) request(ctx context.Context, m membership.Member, q clockQuery) (clockAnswer, error) {
	if keepsClusterTime(m) {
		return requestClock.Call(ctx, k.To(m.ID), q)
	}
	s, err := status.RequestStatus.Call(ctx, k.To(m.ID), peer.None{})
	return clockAnswer{Own: s.Clock}, err
}

func (k *timekeeper) answer(_ context.Context, q clockQuery) (clockAnswer, error) {
	if q.HasMoved {
		k.Clock.wantComparison()
	}
	return clockAnswer{Own: k.Clock.Own(), Cluster: k.Clock.agreed(), Saved: k.ClockFile.saved}, nil
}

// sampleClocks reads the clocks of the other members in turn, until the member stops. While all
// clocks agree, that replaces the comparisons, whose cost grows with the size of the ring.
func (k *timekeeper) sampleClocks() {
	for turn := 0; syncx.Sleep(k.ctx, clockSampleInterval); turn++ {
		s := k.Clock.state.Load()
		if s == nil {
			continue // the engine's ticks ask for comparisons
		}
		if own, _ := k.Clock.read(); s.isGuess || !isNear(own, s.cluster) {
			k.Clock.wantComparison()
		}
		others := slices.DeleteFunc(slices.Clone(k.Placement().Members), func(m membership.Member) bool {
			return m.ID == k.ID || m.Incarnation == 0 || k.reachability.Unreachable(m.ID)
		})
		if len(others) > 0 {
			k.sample(others[turn%len(others)])
		}
	}
}

// sample begins a comparison if the clock of another member differs from the cluster time.
func (k *timekeeper) sample(m membership.Member) {
	ctx, done := context.WithTimeout(k.ctx, clockTimeout)
	defer done()
	r := k.ask(ctx, m, clockQuery{})
	s := k.Clock.state.Load()
	if r == nil || s == nil || !k.Clock.isCompared() {
		return
	}
	clock := r.own.nearest(s.cluster)
	if !isNear(clock, s.cluster) {
		k.Clock.wantComparison()
	}
	// An older binary goes by its own clock, and does not yield by itself.
	k.reachability.setUnfit(m.ID, !keepsClusterTime(m) && s.isOutlier(clock))
}

func keepsClusterTime(m membership.Member) bool { return m.Supports.Has(upgrade.ClusterTime) }
