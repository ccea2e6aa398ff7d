package member

import (
	"context"
	"fmt"
	"iter"
	"time"

	"chainmail/engine"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/changes"
	"chainmail/internal/peer"
	"chainmail/internal/raw"
	"chainmail/internal/scan"
	"chainmail/rpc"
)

// requestChanges is a long poll for the recent commits of a member, on behalf of a watcher. The answer is an
// encoded changes.Batch, which only the watcher decodes.
var requestChanges = peer.Request[changesQuery, []byte]{Kind: 0x60, Name: "changes", From: peer.Listed}

type changesQuery struct {
	Prefix           protocol.Key
	After            changes.Cursor
	Sender, Metadata string // for the interceptors; older members send neither
}

// router dispatches the calls that are made on this member. It serves scans, which list or watch
// many keys of a type, and passes all other calls to the engine.
type router struct {
	*engine.Engine
	view  *clusterView
	trial *trial
}

// Router returns the dispatcher for the calls that are made on this member. It passes calls to
// single keys to e. Scans, which list or watch many keys, work only after Start.
func (s *Self) Router(e *engine.Engine) calls.Router { return router{e, s.clusterView, s.trial} }

func (r router) Exchange(ctx context.Context, q *protocol.Request, first time.Time, result *protocol.Result) error {
	if r.refuseIfLost(result) {
		return nil
	}
	if !calls.IsScan(q.Method) {
		return r.Engine.Exchange(ctx, q, first, result)
	}
	if err := r.trial.checkQuery(ctx, q); err != nil {
		*result = r.view.Caller.Refusal(err)
		return nil
	}
	*result = r.view.scan(ctx, q)
	if r.view.ctx.Err() != nil {
		return engine.ErrClosed
	}
	return nil
}

func (r router) Tell(ctx context.Context, q *protocol.Request, first time.Time, result *protocol.Result) error {
	if r.refuseIfLost(result) {
		return nil
	}
	return r.Engine.Tell(ctx, q, first, result)
}

// refuseIfLost reports whether this member knows that it was declared lost, and sets *result if so.
func (r router) refuseIfLost(result *protocol.Result) bool {
	if !r.view.isOpen() {
		return false
	}
	err := r.view.checkNotLost()
	if err != nil {
		*result = protocol.Result{Code: protocol.CodeUnavailable, Text: err.Error()}
	}
	return err != nil
}

// Records is Scanner.Records. It implements host.Member.
func (e *env) Records(ctx context.Context, actor protocol.Key) iter.Seq2[[]raw.SavedKey, error] {
	return e.Scanner.Records(ctx, actor)
}

// scan serves a call that lists or watches many keys of a type. It runs the application's
// interceptors for incoming calls around it.
func (e *env) scan(ctx context.Context, q *protocol.Request) protocol.Result {
	ctx, done := context.WithCancel(ctx)
	defer done()
	defer context.AfterFunc(e.ctx, done)()
	var body []byte
	var failure error
	r := e.Host.Intercept(q, func() error {
		body, failure = e.answerScan(ctx, q)
		return failure
	})
	isPassedOn := calls.AppCode(failure) != 0 && r.Code != protocol.CodeOK // from another member's interceptor
	if failure != nil && !isPassedOn {
		r = e.Caller.Refusal(failure)
	} else if r.Code == protocol.CodeOK {
		r.Body = body
	}
	r.Version = e.Placement().Version
	return r
}

func (e *env) answerScan(ctx context.Context, q *protocol.Request) ([]byte, error) {
	if q.Method == protocol.ChangesMethod {
		if member, after, ok := calls.ParseChangesQuery(q.Body); ok {
			b, err := requestChanges.Call(ctx, e.To(member), changesQuery{Prefix: q.Key, After: after, Sender: e.ID, Metadata: q.Metadata})
			if err != nil {
				return nil, &rpc.Error{Class: rpc.ErrUnavailable, Text: fmt.Sprintf("poll member %.64s: %.256v", member, err)}
			}
			return b, nil
		}
	} else if list, ok := calls.ParseListQuery(q); ok {
		if q.IsExternal {
			var release func()
			ctx, release = scan.WithPermit(ctx, &e.Budget.Listings)
			defer release()
		}
		page, err := e.Scanner.Scan(ctx, list)
		return calls.AppendPage(nil, page), err
	}
	return nil, &rpc.Error{Class: rpc.ErrRejected, Text: fmt.Sprintf("cannot decode the query of %d bytes", len(q.Body))}
}

// answerPoll answers requestChanges.
func (e *env) answerPoll(ctx context.Context, q changesQuery) ([]byte, error) {
	if n := len(q.Prefix.Type) + len(q.Prefix.Name); n > 2*protocol.DefaultName { // the prefix is kept for a while
		return nil, fmt.Errorf("the prefix of a poll is %d bytes, which is longer than any key", n)
	}
	batch := e.Changes.Poll(ctx, q.Prefix, q.After)
	if q.Sender != "" && q.Sender != e.ID { // after the wait, so that a new ban counts; the sender has run its own
		call := &protocol.Request{Key: q.Prefix, Method: protocol.ChangesMethod, Metadata: q.Metadata}
		if r := e.Host.Intercept(call, func() error { return nil }); r.Code != protocol.CodeOK {
			return nil, fmt.Errorf("refused: %s", r.Text) // the watcher then lists the keys, and ends with that refusal
		}
	}
	return batch, nil
}

// maxClientLists is the maximum number of key listings that run at once for one client connection.
// Each may take several megabytes, so one client could otherwise fill the account that all listings share.
const maxClientLists = 8

// startScan serves a client's request to list or watch keys, on a goroutine of its own. It calls
// answer once.
func (conn *clientConn) startScan(q *protocol.Request, left time.Duration, answer func(protocol.Result)) (cancel func()) {
	c := conn.c
	ctx, cancel := context.WithTimeout(c.ctx, left)
	c.wg.Go(func() {
		r := protocol.Result{Code: protocol.CodeUnavailable, Text: "the scan did not finish on member " + c.ID}
		defer func() { cancel(); answer(r) }() // also if an interceptor calls runtime.Goexit
		if !calls.IsWatch(q.Method) {
			select {
			case conn.lists <- struct{}{}:
				defer func() { <-conn.lists }()
			case <-ctx.Done():
				return
			}
		}
		r = c.scan(ctx, q)
	})
	return cancel
}
