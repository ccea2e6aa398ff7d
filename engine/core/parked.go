package core

import (
	"fmt"
	"slices"
)

// parked keeps messages that need a newer placement than this member has.
type parked struct {
	*cluster
	messages []Message
	expires  Time           // earliest deadline of a caller's message in messages, 0 for none
	ready    queue[Message] // messages whose placement has arrived
}

// release makes all messages ready, because a newer placement has arrived.
func (p *parked) release() {
	rest := p.ready // messages that came later; they may still wait when the next placement arrives
	p.ready = queue[Message]{}
	for _, m := range p.messages {
		p.ready.push(m)
	}
	for rest.len() > 0 {
		p.ready.push(rest.pop())
	}
	p.total.parked.leave(len(p.messages))
	p.messages = nil
}

// maxParked is the most messages of a member that wait for a newer placement.
const maxParked = 8192

// add keeps a request until this member has caught up. If there is no room, the request is dropped.
// Requests to replicas are sent again by their sender. The sender of a caller's message is told
// that it was not run.
func (p *parked) add(m Message) {
	b, ask := m.Body.(*Ask)
	switch {
	case p.total.parked.take(maxParked):
		p.messages = append(p.messages, p.kept(m))
		if ask {
			p.watch(b.Deadline)
		}
	case ask:
		p.send(m.From, &Answer{ID: b.ID, Result: p.result(CodeOverloaded, fmt.Sprintf("member %s has %d messages waiting for placement %d", p.cfg.Self, maxParked, m.Version))})
	}
}

// kept returns a message that begins to wait now.
func (p *parked) kept(m Message) Message {
	m.came = max(p.now, 1)
	return m
}

// watch sets the timer for the earliest deadline. One timer serves all parked messages.
func (p *parked) watch(deadline Time) {
	if p.expires == 0 || deadline < p.expires {
		p.expires = max(deadline, 1)
		p.timers.set(deadline, timer{kind: timerParked})
	}
}

// expire answers callers' messages whose deadline has passed while they waited for a placement.
// Many may have the same deadline, so it answers some of them now and the others a little later.
func (p *parked) expire() {
	if p.expires == 0 || p.expires > p.now {
		return // this timer was set for a message that is no longer the first
	}
	p.expires = 0
	left := p.walkAlone()
	p.messages = slices.DeleteFunc(p.messages, func(m Message) bool {
		b, ask := m.Body.(*Ask)
		if !ask {
			return false
		}
		if b.Deadline > p.now || left == 0 {
			p.watch(b.Deadline)
			return false
		}
		left--
		p.total.parked.leave(1)
		p.send(m.From, &Answer{ID: b.ID, Result: p.result(CodeUnavailable, fmt.Sprintf("member %s does not have placement %d yet", p.cfg.Self, m.Version))})
		return true
	})
}
