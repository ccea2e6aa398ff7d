package core

import (
	"cmp"
	"fmt"
	"slices"

	"chainmail/engine/protocol"
)

// parked buffers incoming requests whose sender has a newer placement than this member, until this
// member has caught up.
type parked struct {
	env     *env
	cluster *cluster

	messages []protocol.Message
	expires  protocol.Time           // earliest deadline of an Ask in messages, 0 for none
	ready    queue[protocol.Message] // messages whose placement has arrived
}

// release queues the requests that were waiting for a newer placement to be handled again. It is
// called when one has been adopted.
func (p *parked) release() {
	rest := p.ready // these arrived after the parked messages, so they stay behind them
	p.ready = queue[protocol.Message]{}
	for _, m := range p.messages {
		p.env.total.parked.release(&m)
		p.ready.push(m)
	}
	for rest.len() > 0 {
		p.ready.push(rest.pop())
	}
	p.messages = nil
}

// maxParked is the maximum number of messages that may wait for a newer placement on a member,
// across all shards.
const maxParked = 8192

// add buffers a request until this member has the sender's placement. If the buffer is full, the
// request is dropped. A call (Ask) is then answered with CodeOverloaded, so that its sender knows
// that it did not run. Requests to replicas get no answer, because their senders retry them.
func (p *parked) add(m protocol.Message) {
	b, ask := m.Body.(*protocol.Ask)
	switch {
	case p.env.total.parked.tryAcquire(&m):
		p.messages = append(p.messages, p.withArrivalTime(m))
		if ask {
			p.watch(b.Deadline)
		}
	case ask:
		why := fmt.Sprintf("member %s has too many messages waiting for placement %d", p.env.cfg.Self, m.Version)
		p.cluster.refuse(m.From, b.ID, protocol.CodeOverloaded, why)
	}
}

// addIfRestarted buffers a Probe or a Release while the placement still lists an earlier start of this
// member. Its sender may know of this start already, and no other member can answer in its place.
func (p *parked) addIfRestarted(m *protocol.Message) {
	isRestarted := p.cluster.placement != nil && !p.cluster.registered() &&
		p.cluster.placement.self.Incarnation == p.env.cfg.Incarnation
	if kind := m.Body.Kind(); isRestarted && (kind == protocol.KindProbe || kind == protocol.KindRelease) {
		p.add(*m)
	}
}

// withArrivalTime returns m with the current time as that of its arrival, unless it has one.
func (p *parked) withArrivalTime(m protocol.Message) protocol.Message {
	m.ArrivedAt = cmp.Or(m.ArrivedAt, p.env.now, 1)
	return m
}

// watch sets the timer that expires the calls waiting for a newer placement, unless it already
// fires before deadline. One timer serves all of them.
func (p *parked) watch(deadline protocol.Time) {
	if p.expires == 0 || deadline < p.expires {
		p.expires = max(deadline, 1)
		p.env.timers.set(deadline, timer{kind: timerParked})
	}
}

// expire fails the calls whose deadline has passed while they waited for a newer placement, with
// CodeUnavailable. Many may have the same deadline, so it handles a bounded number and sets the
// timer again for the others.
func (p *parked) expire() {
	if p.expires == 0 || p.expires > p.env.now {
		return // stale timer: its deadline is no longer the earliest one
	}
	p.expires = 0
	left := p.env.memberWalkBudget()
	p.messages = slices.DeleteFunc(p.messages, func(m protocol.Message) bool {
		b, ask := m.Body.(*protocol.Ask)
		if !ask {
			// Only calls have deadlines.
			return false
		}
		if b.Deadline > p.env.now || left == 0 {
			p.watch(b.Deadline)
			return false
		}
		left--
		p.env.total.parked.release(&m)
		why := fmt.Sprintf("member %s does not have placement %d yet", p.env.cfg.Self, m.Version)
		p.cluster.refuse(m.From, b.ID, protocol.CodeUnavailable, why)
		return true
	})
}
