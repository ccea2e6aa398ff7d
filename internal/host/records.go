package host

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"chainmail/engine/dedup"
	"chainmail/engine/messages"
	"chainmail/engine/protocol"
	"chainmail/internal/calls"
)

// This file moves the outcomes for which an actor has no room to records, and reads them there. The
// actor goes on running other messages meanwhile. The rules are in the comment of package dedup.

const (
	// maxRecordWrites is the number of records that a member writes at the same time. Many actors may
	// reach their limit together.
	maxRecordWrites = 256
	// recordWriteTimeout is how long a batch waits for one record. The next batch can try it again.
	recordWriteTimeout = 2 * time.Second
	// movePause is the pause after a batch of which no outcome has moved.
	movePause = 250 * time.Millisecond
	// Outcomes that were read from records, and that wait for their calls, may take
	// 1/foundBytesFraction of Limits.QueuedBytes.
	foundBytesFraction = 4
)

// records bounds what all actors of a member use for their records.
type records struct {
	writes     *semaphore.Weighted
	foundBytes atomic.Int64
}

// runRecord runs a request to a key of protocol.OutcomeType.
func (h *Host) runRecord(e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	switch e.Method {
	case protocol.ReadOutcomeMethod:
		x.Body = dedup.ReadRecord(e.State)
	case protocol.WriteOutcomeMethod:
		for _, m := range dedup.ParseMoving(e.Body) {
			if !messages.MayStep(e, m.Version) || !h.hasPreImages(e) {
				return waitsForSnapshot(e)
			}
			x.Changes = dedup.WriteRecord(e.State, m, h.Now())
		}
	}
	return x
}

// runMoveOutcomes runs protocol.MoveOutcomesMethod.
func (h *Host) runMoveOutcomes(e *protocol.Execute) *protocol.Executed {
	// An outcome that cannot be removed at this version stays, and is saved again later.
	saved := slices.DeleteFunc(dedup.ParseMoving(e.Body), func(m dedup.Moving) bool { return !messages.MayStep(e, m.Version) })
	if len(saved) > 0 && !h.hasPreImages(e) {
		return waitsForSnapshot(e)
	}
	if all := h.activation(e).lookups; all != nil {
		for _, m := range saved {
			all.discard(m.Page) // it may have read the record before the outcome was there
		}
	}
	return dedup.MoveOutcomes(e, saved, h.Now())
}

// hasPreImages reports whether e's key may take a step without making a snapshot inconsistent. If not, it
// begins to save the key's pre-images.
func (h *Host) hasPreImages(e *protocol.Execute) (has bool) {
	if len(e.Delivery.Snapshots) == 0 {
		return true
	}
	h.withEndpoint(h.activation(e), func(p *endpoint) { has = p.RequirePreImages(e) })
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
	h.goUnlessClosed(func() {
		var saved []dedup.Moving
		for !a.hasEnded.Load() && h.ctx.Err() == nil {
			r, err := h.ask(h.ctx, key, protocol.MoveOutcomesMethod, dedup.AppendMoving(nil, saved...))
			if err == nil && len(r.Body) == 0 {
				// First, so that a call that continues can start the next move.
				a.isMovingOutcomes.Store(false)
				h.continueCallsOf(key, "")
				return
			}
			if err == nil {
				h.continueCallsOf(key, "")
				saved = h.writeRecords(key, dedup.ParseMoving(r.Body), r.Version)
			}
			if err != nil || len(saved) == 0 {
				calls.Sleep(h.ctx, movePause)
			}
		}
	})
}

// writeRecords writes outcomes, with which an actor has answered at a placement version, to their records.
// It returns those that are committed there.
func (h *Host) writeRecords(actor protocol.Key, batch []dedup.Moving, version uint64) []dedup.Moving {
	saved := make([]dedup.Moving, len(batch))
	var writes sync.WaitGroup
	for i, m := range batch {
		if h.records.writes.Acquire(h.ctx, 1) != nil {
			break
		}
		m.Version = version
		writes.Go(func() {
			defer h.records.writes.Release(1)
			ctx, cancel := context.WithTimeout(h.ctx, recordWriteTimeout)
			defer cancel()
			record := dedup.RecordKey(actor, m.Page)
			if r, err := h.ask(ctx, record, protocol.WriteOutcomeMethod, dedup.AppendMoving(nil, m)); err == nil {
				saved[i] = m.Saved(r.Version)
			}
		})
	}
	writes.Wait()
	return slices.DeleteFunc(saved, func(m dedup.Moving) bool { return m.Page == "" })
}

// ask sends a request that may be repeated, and retries it like a query.
func (h *Host) ask(ctx context.Context, to protocol.Key, method string, body []byte) (protocol.Result, error) {
	q := protocol.Request{Key: to, Method: method, Body: body}
	return h.cfg.Caller.Do(ctx, calls.Call{Request: q, ReadOnly: true, ForCommit: true})
}

// continueCallsOf sends protocol.ContinueMethod to an actor. If this member is too busy for that, the
// postponed calls time out.
func (h *Host) continueCallsOf(actor protocol.Key, idempotencyKey string) {
	q := protocol.Request{Key: actor, Method: protocol.ContinueMethod, IdempotencyKey: idempotencyKey}
	h.cfg.Caller.Router.Tell(h.ctx, &q, time.Time{}, new(protocol.Result))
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
}

var errTooManyFound = errors.New("too many large outcomes wait for their calls")

// discard ends the lookup for a page, if there is one.
func (all *lookups) discard(page string) {
	if l, ok := all.byPage.LoadAndDelete(page); ok {
		l.(*lookup).cancel()
	}
}

// takeLookup returns what the record for the call e has. It returns nil if that is not known yet. The
// record is then read, and the call must be postponed.
func (h *Host) takeLookup(a *activation, e *protocol.Execute, page string) *foundOutcome {
	if a.lookups == nil {
		a.lookups = new(lookups)
	}
	all := a.lookups
	if l, ok := all.byPage.Load(page); ok {
		found := l.(*lookup).found.Load()
		// A call that will be postponed again, until there is room for its outcome, needs the lookup again.
		needsRoom := found != nil && found.err == nil && len(found.outcome) == 0 && e.Size.Outcomes >= dedup.MaxOutcomeBytes
		if found != nil && !needsRoom {
			all.discard(page)
		}
		return found
	}
	ctx, cancel := context.WithTimeout(h.ctx, min(time.Duration(e.Deadline-e.Now), protocol.DefaultTimeout))
	l := &lookup{cancel: cancel}
	all.byPage.Store(page, l)
	actor, idempotencyKey := e.Key, e.IdempotencyKey
	h.goUnlessClosed(func() {
		defer all.byPage.CompareAndDelete(page, l)
		r, err := h.ask(ctx, dedup.RecordKey(actor, page), protocol.ReadOutcomeMethod, nil)
		size := int64(len(r.Body))
		defer h.records.foundBytes.Add(-size)
		others := h.records.foundBytes.Add(size) - size
		if size > 0 && others > int64(h.cfg.Caller.Limits().QueuedBytes/foundBytesFraction) {
			l.found.Store(&foundOutcome{err: errTooManyFound})
		} else {
			l.found.Store(&foundOutcome{r.Body, err})
		}
		h.continueCallsOf(actor, idempotencyKey)
		<-ctx.Done() // the call has taken the result, or has timed out
	})
	return nil
}
