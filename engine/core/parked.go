package core

import (
	"fmt"
	"slices"
)

// parked buffers incoming requests whose sender has a newer placement than this member, until this
// member has caught up.
type parked struct {
	env     *env
	cluster *cluster

	messages []Message
	expires  Time           // earliest deadline of an Ask in messages, 0 for none
	ready    queue[Message] // messages whose placement has arrived
}

// release moves all parked messages to the ready queue. It is called when a newer placement has
// been adopted.
func (p *parked) release() {
	rest := p.ready // these arrived after the parked messages, so they stay behind them
	p.ready = queue[Message]{}
	for _, m := range p.messages {
		p.ready.push(m)
	}
	for rest.len() > 0 {
		p.ready.push(rest.pop())
	}
	p.env.total.parked.leave(len(p.messages))
	p.messages = nil
}

// maxParked is the maximum number of parked messages on a member, across all shards.
const maxParked = 8192

// add parks a request until this member has caught up. If the buffer is full, the request is
// dropped. An Ask is then answered with CodeOverloaded, so that its sender knows that it did not
// run. Requests to replicas get no answer, because their senders retry them.
func (p *parked) add(m Message) {
	b, ask := m.Body.(*Ask)
	switch {
	case p.env.total.parked.take(maxParked):
		p.messages = append(p.messages, p.kept(m))
		if ask {
			p.watch(b.Deadline)
		}
	case ask:
		why := fmt.Sprintf("member %s has %d messages waiting for placement %d", p.env.cfg.Self, maxParked, m.Version)
		p.cluster.refuse(m.From, b.ID, CodeOverloaded, why)
	}
}

// kept returns m with the current time recorded as the start of its wait.
func (p *parked) kept(m Message) Message {
	m.came = max(p.env.now, 1)
	return m
}

// watch sets the expiry timer to deadline, unless it is already set to fire sooner. One timer
// serves all parked messages.
func (p *parked) watch(deadline Time) {
	if p.expires == 0 || deadline < p.expires {
		p.expires = max(deadline, 1)
		p.env.timers.set(deadline, timer{kind: timerParked})
	}
}

// expire answers parked Asks whose deadline has passed with CodeUnavailable. Many may have the
// same deadline, so one call handles a bounded number and sets the timer again for the others.
func (p *parked) expire() {
	if p.expires == 0 || p.expires > p.env.now {
		return // stale timer: its deadline is no longer the earliest one
	}
	p.expires = 0
	left := p.env.walkAlone()
	p.messages = slices.DeleteFunc(p.messages, func(m Message) bool {
		b, ask := m.Body.(*Ask)
		if !ask {
			return false
		}
		if b.Deadline > p.env.now || left == 0 {
			p.watch(b.Deadline)
			return false
		}
		left--
		p.env.total.parked.leave(1)
		why := fmt.Sprintf("member %s does not have placement %d yet", p.env.cfg.Self, m.Version)
		p.cluster.refuse(m.From, b.ID, CodeUnavailable, why)
		return true
	})
}
