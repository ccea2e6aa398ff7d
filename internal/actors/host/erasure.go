package host

import (
	"context"
	"fmt"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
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
//  3. Wait until the feeds have rewritten their segments.
//  4. Remove the page.
//
// Each step may be repeated, also by an earlier owner at the same time. So any error just ends the attempt.

const (
	// maxErasures is the number of attempts that a member makes at the same time. Each asks all members for records.
	maxErasures = 16
	// maxErasedRecords is the number of records that one attempt writes at the same time.
	maxErasedRecords = 32
)

// erasure is the content of protocol.ErasurePage. The zero value stands for none.
type erasure struct {
	cutoff     uint64         // see dedup.EraseOutcomes; it also identifies the erasure
	hasRecords bool           // step 1 is not done
	partitions []protocol.Key // of the feeds that were told
}

func (x erasure) encode() []byte {
	b := binenc.AppendBool(due.Wall(x.cutoff).Append(nil), x.hasRecords)
	for _, k := range x.partitions {
		b = binenc.Append(binenc.Append(b, k.Type), k.Name)
	}
	return b
}

func (x erasure) change() protocol.Change {
	return protocol.Change{Name: protocol.ErasurePage, Data: x.encode()}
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
	page, _ := e.State.Data(protocol.ErasurePage)
	pending, err := parseErasure(page)
	if err != nil {
		return failed(e, err)
	}
	x, request := e.Outcome(), binenc.NewReader(e.Body)
	switch cutoff, step := request.Number(), request.Number(); {
	case len(page) == 0:
	case len(e.Body) == 0:
		x.Body = binenc.Append(binenc.Append(nil, page), awaitedReceiver(e.State))
		if pending.hasRecords {
			x.Body = dedup.AppendMoving(x.Body, dedup.ErasedInFlight(e, h.Now())...)
		}
	case cutoff != pending.cutoff: // the key was erased again, which begins with the first step
	case step == recordsStep:
		pending.hasRecords = false
		x.Changes = []protocol.Change{pending.change()}
	case step == lastStep:
		x.Changes = []protocol.Change{{Name: protocol.ErasurePage, Delete: true}}
	}
	return x
}

// awaitedReceiver returns the type of a key that still lacks a message of step 2, or "". A dead letter counts too.
func awaitedReceiver(state protocol.Pages) string {
	for p := range state.Under(protocol.MessagePrefix, "") {
		m, _, _ := messages.Parse(p.Name, p.Data)
		if m.Method == EraseEventsMethod || m.Method == releaseMethod || logs.IsDrop(m.Method) {
			return m.To.Type
		}
	}
	return ""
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
// complete, or if there was none.
func (h *Host) ErasureWaitsFor(ctx context.Context, key protocol.Key) (string, error) {
	delivery := h.placement().Delivery.View()
	switch r, err := h.readErasure(ctx, key); {
	case err != nil || r.cutoff == 0:
		return "", err
	case delivery.IsPaused(key.Type, key.Name):
		return "the end of a restore, or: cluster messages resume", nil
	case r.hasRecords:
		return "the outcomes of its idempotency keys", nil
	case r.receiver != "":
		return "its messages to " + r.receiver, nil
	}
	return "the segments of its change feeds", nil
}

// resumeErasure starts an attempt to complete the erasure of e's key, if it has one and none is under way.
func (h *Host) resumeErasure(e *protocol.Execute) {
	if e.Method != protocol.ResumeMethod { // each fetch of a busy key would start another attempt
		return
	}
	if _, isPending := e.State.Data(protocol.ErasurePage); !isPending {
		return
	}
	key := e.Key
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
			h.log.Warn("erasure is delayed; see: cluster status", "key", key.Hashed(), "error", rpc.ClassOf(err))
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
	for _, partition := range r.partitions {
		if isErasing, err := h.isErasingEvents(partition, key); isErasing || err != nil {
			return err
		}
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

// isErasingEvents reports whether the partition of a feed, which has been told of an erasure, is still at it.
func (h *Host) isErasingEvents(partition, key protocol.Key) (bool, error) {
	if !h.cfg.Caller.Known(partition.Type) { // no program has the feed any more, so none would answer
		return false, nil
	}
	answer, err := h.ask(h.ctx, partition, IsErasingMethod, []byte(key.Name))
	if err != nil {
		return false, fmt.Errorf("ask feed %s: %w", partition.Type, err)
	}
	return kinds.ParseBool(answer.Body)
}
