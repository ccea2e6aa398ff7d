package simtest

import (
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// The faults in this file are aimed at moments that last a few milliseconds, and that faults at
// random times would rarely hit.

// stallCall may stall a link or a process when h sends a call that can be repeated. The stall ends
// before the call's deadline, so the stalled attempt arrives after another one was answered.
func (in injector) stallCall(h *host, m protocol.Message) {
	s := in.s
	ask, isAsk := m.Body.(*protocol.Ask)
	if !isAsk || ask.RequestID == "" || s.calm || !s.chance(s.o.Faults.StalledCalls) {
		return
	}
	l := link{m.From, m.To}
	length := s.between(0, timeLeft(s.now, ask.Deadline))
	notice := func() { h.step(&core.PeerLost{Member: l.to}) }
	switch s.rand.IntN(3) {
	case 0:
		s.fault("stalled-call")
		s.net.stall(l, length)
		h.later(s.between(0, length/2), notice)
	case 1:
		s.fault("stalled-owner")
		in.pauseFor(s.host(l.to), length)
		h.later(s.between(0, length/2), notice)
	default: // the first attempt passes, and its answer may be on its way when the repeat stalls
		s.fault("stalled-repeat")
		h.later(s.between(0, 8*s.o.Net.Delay), func() {
			s.net.stall(l, length)
			h.step(&core.AnswersLost{Member: l.to})
		})
	}
}

const (
	// maxStageFaultDelay is how long after the end of a stage a fault may begin. Some writes are
	// committed between one fault and the next.
	maxStageFaultDelay = 200 * time.Millisecond
	// maxStageFault is the longest time for which such a fault lasts. It is longer than most steps.
	maxStageFault = 3 * time.Second
)

// disturbStage may inject faults when a change has begun or one of its stages has ended. A member
// loses its disk, and some links of another one stall.
func (in injector) disturbStage(p *membership.Placement) {
	s := in.s
	isAnyRefilling := slices.ContainsFunc(p.Members, func(m membership.Member) bool { return m.Refilling })
	// During a refill, more faults would only keep the change from overtaking it.
	if s.calm || isAnyRefilling || !s.chance(s.o.Faults.Stages) {
		return
	}
	anyOnRing := func() *host { return s.host(p.Base[s.rand.IntN(len(p.Base))].ID) }
	slow, victim := anyOnRing(), anyOnRing()
	for _, m := range p.Base {
		if m.ID != slow.id && s.chance(0.3) {
			s.fault("stage-clog")
			s.net.stall(link{slow.id, m.ID}, s.between(0, maxStageFault))
		}
	}
	victim.later(s.between(0, maxStageFaultDelay), func() {
		if !s.calm && s.log.tolerates(victim) {
			s.fault("stage-wipe")
			in.crashFor(victim, true, func() time.Duration { return s.between(time.Millisecond, 50*time.Millisecond) })
		}
	})
}

// stallRefill may stall the links of h when it pulls copies that it has lost. It learns of no
// placement until later. So its sources may be several steps ahead when they answer.
func (in injector) stallRefill(h *host, m protocol.Message) {
	s := in.s
	if !isRefillPull(m.Body) || h.wasRefillStalled || s.calm || !s.chance(s.o.Faults.Stages) {
		return
	}
	s.fault("stalled-refill")
	h.wasRefillStalled = true
	length := s.between(maxStageFault/4, maxStageFault)
	for _, to := range s.hosts {
		if to != h && s.chance(0.8) {
			s.net.stall(link{h.id, to.id}, length)
		}
	}
	h.blind = max(h.blind, s.now.Add(length+s.between(0, maxStageFault)))
	h.deaf = max(h.deaf, h.blind)
}

func isRefillPull(b protocol.Body) bool {
	switch b := b.(type) {
	case *protocol.CopyRanges:
		return b.Mode == protocol.PullRefill
	case *protocol.DiffRanges:
		return b.Mode == protocol.PullRefill
	case *protocol.PullKey:
		return b.Mode == protocol.PullRefill
	}
	return false
}

// losePurge reports whether a message is the Purge of a deleted key, and is lost. A change then begins, in
// which only one source has the tombstone.
func (in injector) losePurge(b protocol.Body) bool {
	s := in.s
	purge, isPurge := b.(*protocol.Purge)
	wasWritten := func(e protocol.SentCopy) bool { return !e.Meta.Stamp.IsZero() }
	if !isPurge || !slices.ContainsFunc(purge.Copies, wasWritten) || !s.chance(s.o.Net.LostPurges) {
		return false
	}
	s.fault("lost-purge")
	s.after(s.between(0, maxStageFaultDelay), func() {
		if !s.calm {
			s.log.submit()
		}
	})
	return true
}
