package host

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/messages"
	"chainmail/internal/budget"
	"chainmail/internal/syncx"
)

// This file moves the outcomes for which an actor has no room to records, and reads them there. The
// actor goes on running other messages meanwhile. The rules are in the comment of package dedup.

const (
	// maxRecordWrites is the number of records that a member writes at the same time. Many actors may
	// reach their limit together.
	maxRecordWrites = 256
	// recordTimeout is how long a read or a write of a record is retried.
	recordTimeout = protocol.DefaultTimeout
	// batchWait is how long a move waits for the slowest records of a batch, before it asks for the next.
	batchWait = 100 * time.Millisecond
	// maxLookupAge is how long the result of a read is kept for its call, which may have been canceled.
	// A call that waits longer for a slow handler reads the record again.
	maxLookupAge = 30 * time.Second
)

// runRecord runs a request to a record.
func (h *Host) runRecord(e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	switch e.Method {
	case protocol.ReadOutcomeMethod:
		x.Body = dedup.AnswerLookup(e.State, e.Body)
	case protocol.EraseOutcomeMethod:
		x.Changes = dedup.EraseRecord(e.State, e.Body)
	case protocol.WriteOutcomeMethod:
		moving, err := dedup.ParseMoving(e.Body)
		if err != nil { // after a success, the actor would remove the outcome
			return failed(e, err)
		}
		for _, m := range moving {
			// A snapshot may have any record of a branch, because the saved actor tells which ones count.
			if m.Branch == "" && (!messages.MayStep(e, m.Version) || !h.hasPreImages(h.activation(e), e)) {
				return waitsForSnapshot(e)
			}
			x.Changes = dedup.WriteRecord(e.State, m, h.Now())
		}
	}
	return x
}

// runMoveOutcomes runs protocol.MoveOutcomesMethod.
func (h *Host) runMoveOutcomes(e *protocol.Execute) *protocol.Executed {
	saved, err := dedup.ParseMoving(e.Body)
	if err != nil {
		return failed(e, err)
	}
	if messages.IsPaused(e) { // nothing could be removed, so the same records would be written again and again
		return waitsForSnapshot(e)
	}
	// An outcome that cannot be removed at this version stays, and is saved again later.
	saved = slices.DeleteFunc(saved, func(m dedup.Moving) bool { return !messages.MayStep(e, m.Version) })
	if len(saved) > 0 && !h.hasPreImages(h.activation(e), e) && !dedup.SkipsPreImages(e) {
		return waitsForSnapshot(e)
	}
	if all := h.activation(e).lookups.Load(); all != nil {
		for _, m := range saved {
			all.discard(m.Page) // it may have read the record before the outcome was there
		}
	}
	return dedup.MoveOutcomes(e, saved, h.Now())
}

// hasPreImages reports whether e's key may take a step without making a snapshot inconsistent. If not, it
// begins to save the key's pre-images.
func (h *Host) hasPreImages(a *activation, e *protocol.Execute) (has bool) {
	if len(e.Delivery.Snapshots) == 0 {
		return true
	}
	h.withEndpoint(a, func(p *endpoint) { has = p.RequirePreImages(e) })
	return has
}

func waitsForSnapshot(e *protocol.Execute) *protocol.Executed {
	return failed(e, protocol.Errorf(protocol.AppRetry, "%s waits for a snapshot or a restore at version %d", e.Key, e.Version))
}

// startMovingOutcomes moves outcomes of an actor to records until it can keep the rest, unless that is
// under way. If the activation ends first, the next one starts again.
func (h *Host) startMovingOutcomes(a *activation, key protocol.Key) {
	if a.isMovingOutcomes.Swap(true) {
		return
	}
	m := &move{h: h, actor: key, results: make(chan writtenRecord, maxRecordWrites), writing: map[string]bool{}}
	h.goUnlessClosed(func() {
		for isDone := false; !isDone && !a.hasEnded.Load() && h.ctx.Err() == nil; {
			isDone = m.step()
		}
		// In this order, so that a call that continues and finds no room starts the next move.
		a.isMovingOutcomes.Store(false)
		h.continueCallsOf(key, "")
	})
}

// move is the state of the goroutine that moves the outcomes of one actor.
type move struct {
	h       *Host
	actor   protocol.Key
	writing map[string]bool    // the pages whose records are being written; at most cap(results)
	results chan writtenRecord // so a send never blocks
	saved   []dedup.Moving     // committed in their records, and not removed from the actor yet
}

type writtenRecord struct {
	saved dedup.Moving
	err   error
}

// step has the actor remove the saved outcomes, and writes the next batch. It reports whether the actor
// can keep the rest.
func (m *move) step() (isDone bool) {
	r, err := m.h.ask(m.h.ctx, m.actor, protocol.MoveOutcomesMethod, dedup.AppendMoving(nil, m.saved...))
	var batch []dedup.Moving
	if err == nil {
		batch, err = dedup.ParseMoving(r.Body)
	}
	if err != nil {
		// m.saved stays, so the next step asks for its removal again.
		syncx.Sleep(m.h.ctx, batchWait)
		return false
	}
	if len(batch) == 0 {
		return true
	}
	m.saved = nil
	// The removal may have made room for the calls that were postponed.
	m.h.continueCallsOf(m.actor, "")
	for _, outcome := range batch {
		// The record needs the actor's placement version to keep snapshots consistent.
		outcome.Version = r.Version
		m.startWrite(outcome)
	}
	// If all writes fail at once, this still waits, so that the move does not spin.
	for timeout := time.After(batchWait); len(m.writing) > 0 || len(m.saved) == 0; {
		select {
		case w := <-m.results:
			delete(m.writing, w.saved.Page)
			if w.err == nil {
				m.saved = append(m.saved, w.saved)
			}
		case <-timeout: // a record that is unavailable must not hold up the others
			return false
		}
	}
	return false
}

// startWrite begins to write an outcome to its record, unless that is under way. It waits while the member
// writes too many records.
func (m *move) startWrite(outcome dedup.Moving) {
	h := m.h
	if m.writing[outcome.Page] || len(m.writing) == cap(m.results) || h.recordWrites.Acquire(h.ctx, 1) != nil {
		return
	}
	m.writing[outcome.Page] = true
	h.wg.Go(func() {
		defer h.recordWrites.Release(1)
		record := dedup.RecordKey(m.actor, outcome.Branch, outcome.Page)
		r, err := h.ask(h.ctx, record, protocol.WriteOutcomeMethod, dedup.AppendMoving(nil, outcome))
		m.results <- writtenRecord{outcome.Saved(r.Version), err}
	})
}

// ask sends a request that may be repeated, and retries it like a query.
func (h *Host) ask(ctx context.Context, to protocol.Key, method string, body []byte) (protocol.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	q := protocol.Request{Key: to, Method: method, Body: body}
	return h.cfg.Caller.Do(ctx, calls.Call{Request: q, ReadOnly: true, ForCommit: true})
}

// continueCallsOf sends protocol.ContinueMethod to an actor. It waits while the engine's inbox is full.
func (h *Host) continueCallsOf(actor protocol.Key, idempotencyKey string) {
	q := protocol.Request{Key: actor, Method: protocol.ContinueMethod, IdempotencyKey: idempotencyKey}
	for {
		var r protocol.Result
		err := h.cfg.Caller.Router.Tell(h.ctx, &q, time.Time{}, &r)
		if err != nil || r.Code == protocol.CodeOK || !syncx.Sleep(h.ctx, batchWait) {
			return
		}
	}
}

// lookups holds the reads of records that the postponed calls of one activation wait for, by the page
// that the outcome would have in the actor.
type lookups struct{ byPage sync.Map }

// lookup is one read of a record.
type lookup struct {
	found  atomic.Pointer[foundOutcome] // nil until the read has ended
	cancel context.CancelFunc
}

type foundOutcome struct {
	outcome dedup.Outcome // empty if the record has none
	err     error
	memory  budget.Holder // for the outcome
}

var errTooManyFound = errors.New("too many large outcomes wait for their calls")

// discard ends the lookup for a page, if there is one.
func (all *lookups) discard(page string) {
	if l, ok := all.byPage.LoadAndDelete(page); ok {
		l.(*lookup).cancel()
	}
}

// discardLookups ends all lookups of an activation. No call could take their outcomes any more, which
// would hold memory that other calls need until maxLookupAge.
func (a *activation) discardLookups() {
	if all := a.lookups.Swap(nil); all != nil {
		for page := range all.byPage.Range {
			all.discard(page.(string))
		}
	}
}

// takeLookup returns what the records for the call e have. It returns nil if that is not known yet. They
// are then read, and the call must be postponed.
func (h *Host) takeLookup(a *activation, e *protocol.Execute, page string, records []dedup.Lookup) *foundOutcome {
	all := a.lookups.Load()
	if all == nil {
		all = new(lookups)
		a.lookups.Store(all)
	}
	if l, ok := all.byPage.Load(page); ok {
		found := l.(*lookup).found.Load()
		// A call that will be postponed again, until there is room for its outcome, needs the lookup again.
		needsRoom := found != nil && found.err == nil && len(found.outcome) == 0 && e.Size.Outcomes >= dedup.MaxOutcomeBytes
		if found != nil && !needsRoom {
			all.discard(page)
		}
		return found
	}
	// The call's deadline does not apply, because a repeat with a later one may wait for the same read.
	ctx, cancel := context.WithTimeout(h.ctx, maxLookupAge)
	l := &lookup{cancel: cancel}
	all.byPage.Store(page, l)
	actor, idempotencyKey := e.Key, e.IdempotencyKey
	h.goUnlessClosed(func() {
		found := h.readRecords(ctx, records)
		// This comes before continueCallsOf. Otherwise the call could be postponed again, and nothing
		// would continue it.
		l.found.Store(found)
		context.AfterFunc(ctx, func() { // the call has taken the result, or the result is too old
			all.byPage.CompareAndDelete(page, l)
			found.memory.Close()
		})
		h.continueCallsOf(actor, idempotencyKey)
	})
	return nil
}

// readRecords reads records until one has the outcome. The caller must close the memory of the result.
func (h *Host) readRecords(ctx context.Context, records []dedup.Lookup) *foundOutcome {
	found := &foundOutcome{memory: budget.Holder{Account: h.cfg.Outcomes}}
	for _, record := range records {
		switch outcome, err := h.readRecord(ctx, record); {
		case err != nil:
			found.err = err
		case !record.Finds(outcome):
			continue
		case !found.memory.Reserve(len(outcome)):
			found.err = errTooManyFound
		default:
			found.outcome = outcome
		}
		break
	}
	return found
}

// readRecord reads a record. If its call has not run yet, it waits for that until ctx ends.
func (h *Host) readRecord(ctx context.Context, l dedup.Lookup) (dedup.Outcome, error) {
	for {
		r, err := h.ask(ctx, l.Record, protocol.ReadOutcomeMethod, l.Body)
		if err != nil || due.WallIn(r.Body) != dedup.Pending || !syncx.Sleep(ctx, batchWait) {
			return r.Body, err
		}
	}
}
