package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// This file completes an erasure outside its key. While the key has protocol.ErasurePage, the core sends it
// protocol.ResumeMethod each second, on whichever member owns it. That starts an attempt to do the rest:
//
//  1. Erase the outcomes in records; see package dedup.
//  2. Wait for the durable messages that drop segments, release unique values and tell change feeds.
//  3. Wait until no feed is missed, and all have rewritten their segments; see erasedfeeds.go.
//  4. Drop the segments that no log or partition lists.
//  5. Remove the page.
//
// Each step may be repeated, also by an earlier owner at the same time. So any error just ends the attempt.
//
// An erasure that takes long moves to protocol.WaitingErasurePage. Its key is then woken for an attempt whenever
// its age has doubled. A request for its status starts one too, so nobody who waits is kept waiting.

const (
	// maxErasures is the number of attempts that a member makes at the same time. Each asks all members for records.
	maxErasures = 16
	// maxErasedRecords is the number of records that one attempt writes at the same time.
	maxErasedRecords = 32
	// An erasure begins to sleep at the age of minErasureSleep, which most never reach.
	minErasureSleep = 10 * time.Second
	maxErasureSleep = time.Hour
	// erasureStatusTimeout is how long a request for the status waits for feeds. Their silence is a status too.
	erasureStatusTimeout = 2 * time.Second
)

// erasure is the content of protocol.ErasurePage. The zero value stands for none.
type erasure struct {
	cutoff     uint64         // see dedup.EraseOutcomes; it also identifies the erasure
	hasRecords bool           // step 1 is not done
	partitions []protocol.Key // of the feeds that were told
	wakeAt     due.Wall       // not 0 in protocol.WaitingErasurePage, which has it before the rest
}

func (x erasure) encode() []byte {
	b := binenc.AppendBool(due.Wall(x.cutoff).Append(nil), x.hasRecords)
	for _, k := range x.partitions {
		b = binenc.Append(binenc.Append(b, k.Type), k.Name)
	}
	return b
}

// changes returns the changes that store x in place of the erasure in state.
func (x erasure) changes(state protocol.Pages) (changes []protocol.Change) {
	for _, page := range [...]string{protocol.ErasurePage, protocol.WaitingErasurePage} {
		if _, exists := state.Data(page); exists {
			changes = append(changes, protocol.Change{Name: page, Delete: true})
		}
	}
	switch {
	case x.wakeAt != 0:
		return append(changes, protocol.Change{Name: protocol.WaitingErasurePage, Data: append(x.wakeAt.Append(nil), x.encode()...)})
	case x.cutoff != 0:
		return append(changes, protocol.Change{Name: protocol.ErasurePage, Data: x.encode()})
	}
	return changes
}

// erasureOf returns the erasure that a key has not completed.
func erasureOf(state protocol.Pages) (erasure, error) {
	if page, isWaiting := state.Data(protocol.WaitingErasurePage); isWaiting && len(page) > 8 {
		x, err := parseErasure(page[8:])
		x.wakeAt = due.WallIn(page)
		return x, err
	}
	page, _ := state.Data(protocol.ErasurePage)
	return parseErasure(page)
}

// newErasure returns the pending erasure of a saved key from its first step on, if the live key does not know of it.
// The records and the feeds that were restored before the key may still have its data.
func newErasure(live, saved protocol.Pages) (_ erasure, isNew bool) {
	own, _ := erasureOf(live)
	x, _ := erasureOf(saved)
	isKnown := own.cutoff != 0 || dedup.MarkOf(live).Last() == x.cutoff
	return erasure{cutoff: x.cutoff, hasRecords: true}, x.cutoff != 0 && !isKnown
}

func parseErasure(data []byte) (x erasure, _ error) {
	if len(data) == 0 {
		return x, nil
	}
	r := binenc.NewReader(data)
	x.cutoff = uint64(due.WallIn(r.Take(8)))
	x.hasRecords = r.Byte() == 1
	for r.More() {
		x.partitions = append(x.partitions, protocol.Key{Type: r.Text(), Name: r.Text()})
	}
	if r.Bad() {
		return erasure{}, protocol.Errorf(protocol.AppFailed, "page %q cannot be decoded; erase the key again", protocol.ErasurePage)
	}
	return x, nil
}

// The body of protocol.ErasureMethod is empty, or a cutoff and one of these steps, which is then done.
const (
	recordsStep = iota + 1
	lastStep
)

// erasureReport is the answer to protocol.ErasureMethod with an empty body.
type erasureReport struct {
	erasure
	receiver string         // the type for which a message of step 2 waits, or ""
	inFlight []dedup.Moving // see dedup.ErasedInFlight
}

// runErasure runs protocol.ErasureMethod.
func (h *Host) runErasure(e *protocol.Execute) *protocol.Executed {
	pending, err := erasureOf(e.State)
	if err != nil {
		return failed(e, err)
	}
	x, request := e.Outcome(), binenc.NewReader(e.Body)
	switch cutoff, step := request.Number(), request.Number(); {
	case pending.cutoff == 0:
	case len(e.Body) == 0:
		x.Body = binenc.Append(binenc.Append(nil, pending.encode()), h.awaitedReceiver(e, pending))
		if pending.hasRecords {
			x.Body = dedup.AppendMoving(x.Body, dedup.ErasedInFlight(e, h.Now())...)
		}
	case cutoff != pending.cutoff: // the key was erased again, which begins with the first step
	case step == recordsStep:
		pending.hasRecords = false
		x.Changes = pending.changes(e.State)
	case step == lastStep:
		x.Changes = erasure{}.changes(e.State)
	}
	return h.finishWrite(e, x)
}

// isOfErasure reports whether step 2 waits for a message.
func isOfErasure(m *messages.Message) bool {
	return m.Method == EraseEventsMethod || m.Method == releaseMethod || m.Method == logs.DropMethod
}

// awaitedReceiver returns the type of a key that still lacks a message of step 2, or "". A dead letter counts too.
// So does a change for a feed that was not told, which step 3 must find there.
func (h *Host) awaitedReceiver(e *protocol.Execute, x erasure) string {
	for p := range e.State.Under(protocol.MessagePrefix, "") {
		m, _, _ := messages.Parse(p.Name, p.Data)
		if isOfErasure(&m) || h.placement().SourceOf(m.To.Type) == e.Key.Type && !x.hasTold(m.To.Type) {
			return m.To.Type
		}
	}
	return ""
}

// maintainErasure adds to a write what the pending erasure of its key needs: the time of the next attempt, and
// the messages that an operator has just discarded, or for which an earlier owner lacked the feed.
func (h *Host) maintainErasure(e *protocol.Execute, x *protocol.Executed) {
	pending, err := erasureOf(e.State)
	if err != nil || pending.cutoff == 0 || e.IsReadOnly { // an attempt reports err
		return
	}
	stored, now, isWaiting := pending, h.Now(), pending.wakeAt != 0
	var again []messages.Message
	switch {
	case e.Method == protocol.ControlMethod:
		again = pending.takeDiscarded(e.State, x.Changes)
	case e.Method == protocol.ErasureMethod && len(e.Body) == 0 && isWaiting:
		h.startErasure(e.Key)
	case e.Method == protocol.DueMethod && isWaiting && pending.wakeAt <= now:
		h.startErasure(e.Key)
		pending.sleep(now)
	case e.Method == protocol.ResumeMethod && !isWaiting:
		// With its mark, the erasure is one of a cluster version that knows the page for waiting.
		if pending.age(now) >= minErasureSleep && dedup.MarkOf(e.State).Last() == pending.cutoff {
			pending.sleep(now)
		}
	default:
		return
	}
	again = append(again, pending.tell(h.feeds[e.Key.Type], e.Key)...)
	if len(again) > 0 && pending.wakeAt != 0 { // the end may be near
		pending.wakeAt = now.Add(minErasureSleep)
	}
	if len(again) > 0 || pending.wakeAt != stored.wakeAt || len(pending.partitions) != len(stored.partitions) {
		x.Changes = messages.AppendSent(e, h.env(nil), append(x.Changes, pending.changes(e.State)...), again)
	}
}

func (x erasure) age(now due.Wall) time.Duration { return now.Time().Sub(due.Wall(x.cutoff).Time()) }

func (x *erasure) sleep(now due.Wall) {
	x.wakeAt = now.Add(min(max(x.age(now), minErasureSleep), maxErasureSleep))
}

// takeDiscarded returns the messages of step 2 that some changes remove. For those to feeds, it only forgets that
// they were told, because the feed may be gone.
func (x *erasure) takeDiscarded(state protocol.Pages, changes []protocol.Change) (again []messages.Message) {
	for _, ch := range changes {
		data, _ := state.Data(ch.Name)
		switch m, _, _ := messages.Parse(ch.Name, data); {
		case !ch.Delete || !isOfErasure(&m):
		case m.Method == EraseEventsMethod:
			x.partitions = slices.DeleteFunc(slices.Clone(x.partitions), func(k protocol.Key) bool { return k == m.To })
		default:
			again = append(again, messages.Message{To: m.To, Method: m.Method, Body: m.Body, ReplyTo: m.ReplyTo})
		}
	}
	return again
}

// readErasure asks a key for its committed erasure.
func (h *Host) readErasure(ctx context.Context, key protocol.Key) (report erasureReport, _ error) {
	answer, err := h.ask(ctx, key, protocol.ErasureMethod, nil)
	if err != nil {
		return report, err
	}
	r := binenc.NewReader(answer.Body)
	if report.erasure, err = parseErasure(r.Bytes()); err != nil {
		return report, err
	}
	report.receiver = r.Text()
	report.inFlight, err = dedup.ParseMoving(r.Rest())
	return report, err
}

// ErasureWaitsFor returns what the last erasure of a key has yet to reach. It returns "" if that erasure is
// complete, or if there was none. The text comes with ErrNeedsOperator if it names what an operator must do.
func (h *Host) ErasureWaitsFor(ctx context.Context, key protocol.Key) (string, error) {
	p := h.placement()
	delivery := p.Delivery.View()
	r, err := h.readErasure(ctx, key)
	switch {
	case err != nil || r.cutoff == 0:
		return "", err
	case delivery.IsPaused(key.Type, key.Name):
		return "the end of a restore, or: cluster messages resume", nil
	case r.hasRecords:
		return "the outcomes of its idempotency keys", nil
	case p.IsAbandoned(r.receiver):
		return fmt.Sprintf("its messages to %s, which no member has any more; start a member with that type, or discard them",
			r.receiver), ErrNeedsOperator
	case r.receiver != "":
		return "its messages to " + r.receiver, nil
	}
	ctx, cancel := context.WithTimeout(ctx, erasureStatusTimeout)
	defer cancel()
	waitsFor, err := h.awaitedFeed(ctx, key, r.erasure)
	if !errors.Is(err, ErrNeedsOperator) { // the text says who has not answered
		err = nil
	}
	return cmp.Or(waitsFor, "the segments of its change feeds"), err
}

// resumeErasure starts an attempt to complete the erasure of e's key, if it has one that does not sleep.
func (h *Host) resumeErasure(e *protocol.Execute) {
	// Each fetch of a busy key would start another attempt.
	if e.Method == protocol.ResumeMethod && e.State.HasPrefix(protocol.ErasurePage) {
		h.startErasure(e.Key)
	}
}

// startErasure starts an attempt, unless one is under way.
func (h *Host) startErasure(key protocol.Key) {
	if _, isUnderWay := h.erasing.LoadOrStore(key, true); isUnderWay {
		return
	}
	h.goUnlessClosed(func() {
		defer h.erasing.Delete(key)
		if h.erasures.Acquire(h.ctx, 1) != nil {
			return
		}
		defer h.erasures.Release(1)
		if err := h.completeErasure(key); err != nil && h.ctx.Err() == nil && h.mayLog(key.Type+" erasure") {
			// The text of the error names the key.
			h.log.Warn("erasure is delayed; see: cluster actors erase --status", "key", key.Hashed(), "error", rpc.ClassOf(err))
		}
	})
}

// completeErasure takes the steps of an erasure until one has to wait.
func (h *Host) completeErasure(key protocol.Key) error {
	r, err := h.readErasure(h.ctx, key)
	if err != nil || r.cutoff == 0 {
		return err
	}
	finish := func(step uint64) error {
		_, err := h.ask(h.ctx, key, protocol.ErasureMethod, binenc.AppendNumber(binenc.AppendNumber(nil, r.cutoff), step))
		return err
	}
	if r.hasRecords {
		if err := h.eraseRecords(key, r); err != nil {
			return err
		}
		if err := finish(recordsStep); err != nil {
			return err
		}
	}
	if r.receiver != "" {
		return nil
	}
	if waitsFor, err := h.awaitedFeed(h.ctx, key, r.erasure); waitsFor != "" {
		return err
	}
	if err := h.dropOrphans(key, r.partitions); err != nil {
		return err
	}
	return finish(lastStep)
}

// eraseRecords erases the outcomes that a key has moved to records before its erasure.
func (h *Host) eraseRecords(key protocol.Key, r erasureReport) error {
	var writes []protocol.Request
	for _, m := range r.inFlight {
		writes = append(writes, protocol.Request{Key: dedup.RecordKey(key, m.Branch, m.Page),
			Method: protocol.WriteOutcomeMethod, Body: dedup.AppendMoving(nil, m)})
	}
	// This comes first. Otherwise a delayed write could create its record behind the scan.
	if err := h.askAll(writes); err != nil {
		return err
	}
	for records, err := range h.cfg.Member.Records(h.ctx, key) {
		if err != nil {
			return err
		}
		writes = nil
		for _, record := range records {
			if body, precedes := dedup.PrecedesErasure(record.Pages, r.cutoff); precedes {
				writes = append(writes, protocol.Request{Key: protocol.Key{Type: record.Type, Name: record.Key},
					Method: protocol.EraseOutcomeMethod, Body: body})
			}
		}
		if len(writes) == 0 {
			continue
		}
		// If another owner has completed the erasure meanwhile, these may be the records of a new state.
		if now, err := h.readErasure(h.ctx, key); err != nil || now.cutoff != r.cutoff {
			return err
		}
		if err := h.askAll(writes); err != nil {
			return err
		}
	}
	return nil
}

// askAll sends requests that may be repeated, until one fails.
func (h *Host) askAll(requests []protocol.Request) error {
	ask := func(ctx context.Context, q protocol.Request) (protocol.Result, error) {
		return h.ask(ctx, q.Key, q.Method, q.Body)
	}
	for some := range slices.Chunk(requests, maxErasedRecords) {
		for _, answer := range syncx.FanOut(h.ctx, some, ask) {
			if answer.Err != nil {
				return answer.Err
			}
		}
	}
	return nil
}
