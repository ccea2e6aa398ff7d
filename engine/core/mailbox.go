package core

import (
	"fmt"
	"math"
	"slices"
	"time"

	"chainmail/engine/protocol"
)

// queuedMessage is a message that has arrived at the owner of its key and has not been answered yet.
type queuedMessage struct {
	*protocol.Request
	origin  string        // the member that sent it
	id      uint64        // its ID at origin; 0: nobody waits for an answer
	tried   time.Duration // as in Execute, on arrival
	arrived protocol.Time
	until   protocol.Time // deadline for answering, executed or not; just before the caller's deadline

	refusal     string         // see Execute.Refusal
	isLongPoll  bool           // see Config.IsLongPoll
	isPostponed bool           // see Executed.IsPostponed
	isContinued bool           // a ContinueMethod for it has arrived since it was last executed
	isProbed    bool           // it is a query that had arrived when a Probe was sent
	hasWaited   bool           // it is a long poll for which a quorum has confirmed that nothing is new
	waitStamp   protocol.Stamp // the stamp that was confirmed then
}

// age returns how long ago the request was first made, or 0 for a first attempt (see
// Execute.Tried). The argument opened is when the activation became active. A first attempt also
// gets an age if it waited longer than MaxFreshWait before then, because the caller may have
// retried it elsewhere meanwhile. Waiting after that is harmless, because a later commit elsewhere
// fences this activation.
func (h *queuedMessage) age(opened, now protocol.Time) time.Duration {
	waited := time.Duration(now - h.arrived)
	waitedForActivation := min(waited, time.Duration(opened-h.arrived))
	mayBeRetried := h.RequestID != "" && waitedForActivation > protocol.MaxFreshWait
	if h.tried <= 0 && !mayBeRetried {
		return 0
	}
	return protocol.AddCapped(h.tried, waited)
}

// hasWaitedLong reports whether a caller's message has used half of its time. Long polls do so on
// purpose.
func (h *queuedMessage) hasWaitedLong(now protocol.Time) bool {
	return !protocol.IsInternal(h.Method) && !h.hasWaited && now-h.arrived > h.until-now
}

// mailboxes enforces the capacity limits and the deadlines of the messages that activations hold.
// The messages themselves are in each activation's work.
type mailboxes struct {
	env     *env
	cluster *cluster
	callers *callers

	held, heldBytes int // number and total size of queued messages
	waiting         int // how many of them wait for a state change
}

// ownDeadline is the timeout for the internal messages that the engine sends to activations, such
// as wake-ups. It is long because no caller waits for them.
const ownDeadline = 1000 * 1000 * ms

// addInternal queues an internal message, such as a wake-up, in an activation's mailbox. No capacity
// limit applies to it.
func (m *mailboxes) addInternal(a *activation, method string) {
	r := &protocol.Request{Key: a.slot.id, Method: method, ReadLocal: protocol.MethodOf(method).ReadsLocally}
	a.begin(m.env)
	if protocol.MethodOf(method).IsWakeUp {
		a.woken = m.env.now
	}
	a.mailbox = append(a.mailbox, &queuedMessage{Request: r, origin: m.env.cfg.Self, until: m.env.now + ownDeadline})
	m.held++
	m.env.total.add(1, 0)
}

// refuseLate answers the calls in a mailbox that have used half of their time with r. Those with an
// idempotency key stay until the runner has looked for their outcomes.
func (m *mailboxes) refuseLate(a *activation, r protocol.Result) {
	for _, h := range a.mailbox {
		if h.IdempotencyKey != "" && h.hasWaitedLong(m.env.now) {
			h.refusal = r.Text
		}
	}
	m.remove(a, r, func(h *queuedMessage) bool { return h.refusal == "" && h.hasWaitedLong(m.env.now) })
}

// putBack returns an executed message to the front of its mailbox, so that it runs again (see
// Executed.Again). Nobody waits for the write that it has made.
func (m *mailboxes) putBack(a *activation, h *queuedMessage) {
	a.batch.add(pendingAnswer{held: &queuedMessage{Request: &protocol.Request{Key: h.Key}, origin: m.env.cfg.Self}})
	m.requeue(a, h)
	if a.batch.isFull(&m.env.cfg.Sizes) {
		m.watchDeadline(a, h.until)
	}
}

// nextMessage returns the index of the first message in the mailbox that is not postponed, or the
// length of the mailbox if there is none.
func (a *activation) nextMessage() (i int) {
	for i < len(a.mailbox) && a.mailbox[i].isPostponed {
		i++
	}
	return i
}

// take removes the next message of a mailbox and returns it. If its deadline has passed, take
// answers it and returns nil.
func (m *mailboxes) take(a *activation) *queuedMessage {
	i := a.nextMessage()
	h := a.mailbox[i]
	copy(a.mailbox[1:], a.mailbox[:i]) // shifts the postponed messages back by one place, over h
	a.mailbox[0] = nil
	a.mailbox = a.mailbox[1:]
	m.unreserve(h)
	if m.env.now >= h.until {
		// The caller is about to give up, and can still be told that the message has not run.
		m.callers.answer(h, protocol.Result{Code: protocol.CodeUnavailable, Text: expiredText})
		return nil
	}
	return h
}

// requeue undoes take.
func (m *mailboxes) requeue(a *activation, h *queuedMessage) {
	m.reserve(h, math.MaxInt, math.MaxInt)
	a.mailbox = slices.Insert(a.mailbox, a.nextMessage(), h)
}

// reserve reserves queue capacity for the message h. It reports false, and counts nothing, if the
// member would exceed maxMessages or maxBytes.
func (m *mailboxes) reserve(h *queuedMessage, maxMessages, maxBytes int) bool {
	if !m.env.total.tryReserve(h.Size(), maxMessages, maxBytes) {
		return false
	}
	m.held++
	m.heldBytes += h.Size()
	return true
}

// unreserve releases the queue capacity of the message h.
func (m *mailboxes) unreserve(h *queuedMessage) {
	m.held--
	m.heldBytes -= h.Size()
	m.env.total.add(-1, -h.Size())
}

// queued returns the number of queued messages, excluding those that wait for a state change.
func (m *mailboxes) queued() int { return m.held - m.waiting }

// full returns the overload error for a message that does not fit into the member's queues.
func (m *mailboxes) full() protocol.Result {
	return overloaded("member %s holds %d messages", m.env.cfg.Self, m.env.total.messages.Load())
}

func overloaded(format string, args ...any) protocol.Result {
	return protocol.Result{Code: protocol.CodeOverloaded, Text: fmt.Sprintf(format, args...)}
}

// reserveFraction keeps busy keys from starving the others of queue capacity. One key may use at
// most 1/reserveFraction of the member's limit on queued bytes. The same fraction of the total
// capacity is reserved for keys that are not busy.
const reserveFraction = 4

// limitsFor returns the member-wide limits on queued messages and bytes that apply to a new
// message for an activation, which may be nil. They are lower for a busy activation, so that some
// capacity remains for the others.
func (m *mailboxes) limitsFor(a *activation, h *queuedMessage) (messages, bytes int) {
	messages = m.env.cfg.Limits.Queued
	bytes = m.env.cfg.Limits.QueuedBytes
	isBusy := a != nil && (a.executing != nil || len(a.mailbox) > 0)
	if isBusy {
		messages -= messages / reserveFraction
		bytes -= bytes / reserveFraction
	}
	return messages, bytes + h.extraBytes()
}

// extraBytes returns by how much h may exceed each limit on queued bytes. The requests that deliver
// durable messages carry committed answers and pre-images, and a restore carries a saved key. No caller
// can make those smaller. So such a request is admitted whatever its size, as long as the queue is
// within its limits.
func (h *queuedMessage) extraBytes() int {
	if protocol.MethodOf(h.Method).HasCommittedBody {
		return h.Size()
	}
	return 0
}

// exceedsKeyBytes reports whether adding h would take the mailbox above one key's fraction of
// Limits.QueuedBytes. An empty mailbox always accepts a message.
func (m *mailboxes) exceedsKeyBytes(a *activation, h *queuedMessage) bool {
	freeBytes := m.env.cfg.Limits.QueuedBytes/reserveFraction + h.extraBytes() - h.Size()
	// If the messages of all keys together fit, those of this key need not be added up.
	if len(a.mailbox) == 0 || h.Size() == 0 || m.env.total.Mailboxes.Used() <= freeBytes {
		return false
	}
	for _, x := range a.mailbox {
		freeBytes -= x.Size()
	}
	return freeBytes < 0
}

// isMailboxFull reports whether the mailbox is full for h, that is, whether it already holds maximum
// messages. Earlier attempts of the same request, refused calls, long polls and the engine's own
// messages are not counted. Postponed calls count only for calls that may be postponed too.
// Calls and delivery requests are counted separately, so that each kind has room.
//
// Long polls and DeliverMethod are always admitted. Senders keep notifying a key until it has run their messages, so
// notifications could otherwise lock it out forever. NotifyMethod is refused if the mailbox is more than
// half full, with messages of any kind.
func (a *activation) isMailboxFull(h *queuedMessage, maximum int) bool {
	n := len(a.mailbox)
	method := protocol.MethodOf(h.Method)
	if method.Admission == protocol.AdmitUpToHalf {
		return n > maximum/2
	}
	if n < maximum || method.Admission == protocol.AdmitAlways || h.isLongPoll {
		return false // counting for each of thousands of polls would take quadratic time
	}
	for _, x := range a.mailbox {
		queued := protocol.MethodOf(x.Method)
		earlier := h.RequestID != "" && x.RequestID == h.RequestID
		isOutOfTheWay := x.refusal != "" || x.isPostponed && h.IdempotencyKey == ""
		if queued.IsUncounted || x.isLongPoll || earlier || isOutOfTheWay || queued.IsDelivery != method.IsDelivery {
			n--
		}
	}
	return n >= maximum
}

// watchDeadline sets a timer so that the activation's messages are checked for expiry no later
// than the given time. One timer serves all of its messages. Timers cannot be cancelled, so none
// is set more than maxTimerDelay ahead.
func (m *mailboxes) watchDeadline(a *activation, at protocol.Time) {
	at = min(at, m.env.now+maxTimerDelay)
	hasWork := a.work != &m.env.noWork
	isEarliest := a.watched == 0 || at < a.watched
	if hasWork && isEarliest {
		a.watched = max(at, 1)
		m.env.timers.set(at, timer{kind: timerMailbox, id: a.id})
	}
}

// watchDeadlines sets a timer for the earliest deadline of the activation's messages.
func (m *mailboxes) watchDeadlines(a *activation) {
	first := protocol.Time(math.MaxInt64)
	for _, h := range a.mailbox {
		first = min(first, h.until)
	}
	for _, h := range a.waiting {
		first = min(first, h.waitEnd())
	}
	if a.hasSlowRound() {
		for _, x := range slices.Concat(a.round.batch.answers, a.batch.answers) {
			if x.held.id != 0 {
				first = min(first, x.held.until)
			}
		}
	}
	if first != math.MaxInt64 {
		m.watchDeadline(a, first)
	}
}

// expireMailbox fails the unexecuted messages whose deadline has passed.
func (m *mailboxes) expireMailbox(a *activation) {
	isLate := func(h *queuedMessage) bool { return h.until <= m.env.now }
	if slices.ContainsFunc(a.mailbox, isLate) {
		m.remove(a, protocol.Result{Code: protocol.CodeUnavailable, Text: a.waitReason(m.cluster)}, isLate)
	}
}

// remove takes the matching messages out of a mailbox, and answers them with r.
func (m *mailboxes) remove(a *activation, r protocol.Result, matches func(*queuedMessage) bool) {
	if len(a.mailbox) == 0 {
		return // it may have env.noWork
	}
	a.mailbox = slices.DeleteFunc(a.mailbox, func(h *queuedMessage) bool {
		if !matches(h) {
			return false
		}
		m.unreserve(h)
		m.callers.answer(h, r)
		return true
	})
}

// expireSent fails the messages in b whose deadline has passed while they waited for the replicas.
// They stay in the batch, but are not answered again. A message without writes or side effects
// gets CodeUnavailable, as if it had not run. The others get CodeUnknownOutcome.
func (m *mailboxes) expireSent(a *activation, b *batch) {
	for i := range b.answers {
		if x := &b.answers[i]; x.held.id != 0 && x.held.until <= m.env.now {
			code := protocol.CodeUnavailable
			if x.writes || x.result.HasSideEffects {
				code = protocol.CodeUnknownOutcome
			}
			why := a.waitReason(m.cluster)
			m.callers.answer(x.held, protocol.Result{Code: code, Text: why, HasSideEffects: x.result.HasSideEffects})
			x.held.id = 0
		}
	}
}
