package messages

import (
	"bytes"
	"cmp"
	"fmt"
	"time"

	"chainmail/engine/protocol"
)

const (
	// maxSessions is the number of senders that a key fetches from at the same time, and maxWaiting the
	// number that wait for their turn. Further senders notify it again later.
	maxSessions = 32
	maxWaiting  = 2048
	// maxBatchTime is the time after which the rest of a batch is fetched again. It keeps the calls of a
	// key with slow handlers from waiting for a whole batch.
	maxBatchTime = protocol.Time(100 * time.Millisecond)
)

// inbox tracks the senders from which a key is currently fetching durable messages, with one
// session for each.
type inbox struct {
	sessions map[protocol.Key]*session // by sender
	waiting  []*session                // those without a call in flight
}

// session receives the durable messages of one sender. It alternates between fetching a batch and
// running it. It runs the batch by calling protocol.DeliverMethod of its own key, which is answered
// after the commit. For an empty batch, that call drops the cursor.
type session struct {
	from protocol.Key
	id   string // unique for all time

	// What the next fetch acknowledges.
	cursor     cursor
	version    uint64 // see MayStep
	hasCursor  bool
	isVerified bool // cursor is known to be committed
	continues  bool // see fetch.Continues
	notified   bool // since the last fetch was sent

	steps int   // taken so far
	step  *step // the one in flight, or nil
}

// step tracks one call that a receiver makes to itself in order to run a fetched batch of
// messages, or to read or drop its cursor.
type step struct {
	batch                 // what is left of it
	token   string        // the body of the call
	began   protocol.Time // 0 until it is executed
	isRead  bool          // it only reads the cursor
	changed bool          // it has changed the cursor
	next    afterStep
}

// afterStep tells what a receiver does next after its call to run a batch of messages: fetch more,
// repeat the call, save pre-images first, or stop.
type afterStep uint8

const (
	thenFetch  afterStep = iota
	thenRepeat           // take another step with the same batch
	thenSave             // save the pre-images, then repeat
	thenEnd
)

// notified handles a sender's notification that messages are waiting. It starts to fetch from that
// sender, unless the key is already doing so.
func (p *Endpoint) notified(e *protocol.Execute, from protocol.Key) {
	in := &p.inbox
	if s := in.sessions[from]; s != nil {
		s.notified = true
		return
	}
	if len(in.waiting) >= maxWaiting || isPausedWith(e, from) {
		return
	}
	if in.sessions == nil {
		in.sessions = map[protocol.Key]*session{}
	}
	s := &session{from: from, id: fmt.Sprint(e.Next.Epoch, e.Seq)}
	_, s.hasCursor = e.State.Data(CursorPage(from))
	s.isVerified = !s.hasCursor
	in.sessions[from] = s
	p.schedule(s)
}

// schedule queues s, unless it is nil, for its next fetch. It then starts waiting sessions in
// order, so that the key fetches from at most maxSessions senders at a time.
func (p *Endpoint) schedule(s *session) {
	in := &p.inbox
	if s != nil {
		in.waiting = append(in.waiting, s)
	}
	for len(in.waiting) > 0 && len(in.sessions)-len(in.waiting) < maxSessions {
		s = in.waiting[0]
		in.waiting = in.waiting[1:]
		if s.isVerified {
			p.fetch(s)
		} else {
			p.takeStep(s, &step{isRead: true}) // rule 2
		}
	}
}

func (p *Endpoint) end(s *session) {
	delete(p.inbox.sessions, s.from)
	if len(p.inbox.sessions) == 0 {
		p.inbox = inbox{}
	}
	p.schedule(nil)
}

func (p *Endpoint) fetch(s *session) {
	f := fetch{Receiver: p.key, Ack: s.cursor.Last, Outcomes: s.cursor.Outcomes, Version: s.version, Continues: s.continues,
		OnlyOne: s.cursor.Next.ID != ""}
	s.notified = false
	p.call(protocol.Request{Key: s.from, Method: protocol.FetchMethod, Body: encode(&f)}, func(r *protocol.Result) {
		t := new(step)
		s.version = r.Version
		s.continues = true
		if r.Code != protocol.CodeOK || !decode(r.Body, &t.batch) { // rule 4
			p.end(s)
			return
		}
		switch isEmpty := len(t.Messages) == 0; {
		case isEmpty && s.notified:
			p.schedule(s)
		case isEmpty && !s.hasCursor:
			p.end(s)
		default:
			p.takeStep(s, t)
		}
	})
}

// stepRequest is the request with which a receiver tells itself to run the messages that it has
// fetched from a sender. Token ties it to the activation that fetched them.
type stepRequest struct {
	peer
	Token string
}

func (q *stepRequest) code(c *coder) {
	q.peer.code(c)
	c.text(&q.Token)
}

func (p *Endpoint) takeStep(s *session, t *step) {
	s.steps++
	// With a new token, a delayed call of an earlier step runs nothing (rule 1).
	t.token, t.began, t.next, s.step = fmt.Sprint(s.id, " ", s.steps), 0, thenEnd, t
	p.call(protocol.Request{Key: p.key, Method: protocol.DeliverMethod,
		Body: encode(&stepRequest{peer{s.from}, t.token})}, func(r *protocol.Result) {
		s.step = nil
		switch {
		case r.Code != protocol.CodeOK:
			// s.cursor may not be committed, so it must not be acknowledged (rule 2). A later
			// session reads the cursor again.
			p.end(s)
		case t.next == thenRepeat:
			p.takeStep(s, t)
		case t.next == thenSave:
			p.afterSaving(func(ok bool) {
				if ok {
					p.takeStep(s, t)
				} else {
					p.end(s)
				}
			})
		case t.next == thenFetch || s.notified && !s.hasCursor:
			// The answer has waited for the commit, so the next fetch may acknowledge the cursor.
			// If the step has dropped it, a notification means that new messages may be waiting.
			s.version = r.Version
			s.isVerified = true
			p.schedule(s)
		default:
			p.end(s)
		}
	})
}

// deliver runs the next message of a fetched batch, and advances the cursor in the same write. It
// also handles the receiver's requests to itself that only read or drop the cursor.
func (p *Endpoint) deliver(e *protocol.Execute, env Env) *protocol.Executed {
	var q stepRequest
	if !decode(e.Body, &q) {
		return malformed(e)
	}
	s := p.inbox.sessions[q.Key]
	if s == nil || s.step == nil || s.step.token != q.Token { // rule 1
		return fail(e, protocol.AppGone, "the activation of %s that has fetched these messages has ended", e.Key)
	}
	t, page := s.step, CursorPage(s.from)
	c := cursor{From: s.from}
	data, hasCursor := e.State.Data(page)
	if hasCursor && !decode(data, &c) {
		return env.undecodable(e, &UndecodableError{page})
	}
	switch {
	case t.isRead:
		// This state may not be committed yet, but the answer waits until it is (rule 2).
		s.cursor = c
		s.hasCursor = hasCursor
		t.next = thenFetch
		return answer(e, nil)
	case c.Last != s.cursor.Last || isPausedWith(e, s.from) || !MayStep(e, s.version): // rule 1
		// A batch that was fetched with another cursor may have run already. A step that MayStep
		// forbids would make a snapshot or a restore inconsistent.
		return fail(e, protocol.AppUnavailable, "%s cannot run messages of %s at version %d", e.Key, s.from, e.Version)
	case !p.hasPreImages(e):
		// A running snapshot must get the state from before this step.
		p.savePreImages(e)
		t.next = thenSave
		return answer(e, nil)
	case len(t.Messages) == 0:
		// The sender has answered a fetch that acknowledges the cursor, so it can go (rule 4).
		s.cursor = cursor{}
		s.hasCursor = false
		return answer(e, nil, protocol.Change{Name: page, Delete: true})
	case c.Next.ID == t.Messages[0].ID && c.Next.isBackingOff(env.Now):
		// Later messages must not overtake this one. The session ends, and resume starts another.
		s.notified = false
		return answer(e, nil)
	}
	if !t.changed {
		c.Outcomes = nil // the fetch has delivered them
	}
	if t.began == 0 {
		t.began = e.Now
	}
	x := t.runNext(e, env, &c)
	data = encode(&c)
	s.cursor = c
	s.hasCursor = true
	t.changed = true
	out := answer(e, nil, append(x.Changes, protocol.Change{Name: page, Data: data})...)
	out.Stop = x.Stop
	out.Reason = x.Reason
	// Run the next message without waiting for this commit, unless this one has to be tried
	// again. The limits keep the cursor small, and other calls of the key from waiting long.
	out.Again = len(t.Messages) > 0 && !x.Stop && c.Next.ID == "" && len(data) < maxBatchBytes && e.Now-t.began < maxBatchTime
	return out
}

// runNext tries to run the first message of the batch. For a retry, it first only records that an
// attempt begins, so that a crash is counted. It updates the cursor c, and returns the changes to
// the actor.
func (t *step) runNext(e *protocol.Execute, env Env, c *cursor) *protocol.Executed {
	m, a := &t.Messages[0], &c.Next
	// A first attempt is not recorded in advance, which saves a commit. If it kills the process,
	// the sender marks the message as a redelivery.
	isFirst := a.ID != m.ID && !t.IsRedelivery
	if a.ID != m.ID {
		*a = Attempts{ID: m.ID, Count: 1} // counts the first attempt, which is never committed in advance
	}
	var x *protocol.Executed
	if m.Method == withdrawnMethod {
		// It keeps its place in the queue, and fails without running; see Withdraw.
		x = fail(e, m.CauseCode, "%s", m.Cause)
	} else if !isFirst && !a.hasBegun(e) {
		x = a.begin(e, env.Process, m.Method)
		if x == nil {
			// The count must be committed before the handler runs, so that takes another step.
			t.next = thenRepeat
			return answer(e, nil)
		}
	}
	verdict := Final
	maxAnswerBytes := 0 // the answer is not needed
	if m.ReplyTo != "" {
		maxAnswerBytes = MaxBodyBytes
	}
	if x == nil {
		// A reply or a failure report already names its origin. Otherwise that is the sender.
		m.Origin = cmp.Or(m.Origin, c.From)
		q := protocol.Request{Key: e.Key, Method: m.Method, Body: bytes.Clone(m.Body), Metadata: m.Metadata, TTL: m.TTL,
			IsExternal: m.IsExternal}
		x, verdict = attempt(e, env.Actor, q, m, maxAnswerBytes)
	}
	t.next = thenFetch
	again := a.end(x, verdict, env.Now)
	env.Stats.noteAttempt(x.AppCode, again)
	// For a retry, c.Last stays, so the sender keeps the message and later ones wait for it.
	if again {
		return x
	}
	// The sender takes a message without an outcome for a success that needs no reply.
	if maxAnswerBytes > 0 || x.AppCode != 0 {
		c.Outcomes = append(c.Outcomes, Outcome{ID: m.ID, AppCode: x.AppCode, Text: x.Text, Body: x.Body})
	}
	c.Last = m.ID
	c.Next = Attempts{}
	t.Messages = t.Messages[1:]
	return x
}
