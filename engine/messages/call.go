package messages

import (
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// DefaultRetention is how long the outcome of a call is kept by default.
const DefaultRetention = 24 * time.Hour

// maxAttemptBytes bounds callBody.Attempt, which a client chooses.
const maxAttemptBytes = 32

// Pages of a key of core.CallType.
const (
	requestPage = "request"
	outcomePage = "outcome"
)

// callBody is the body of core.CallMethod.
type callBody struct {
	Key            core.Key
	Method         string
	IdempotencyKey string
	Attempt        string // differs for each call and after core.AppRetry, but not for other retries
	TTL            time.Duration
	Body           []byte
}

func (b *callBody) code(c *coder) {
	c.text(&b.Key.Type, &b.Key.Name, &b.Method, &b.IdempotencyKey, &b.Attempt)
	number(c, &b.TTL)
	c.bytes(&b.Body)
}

func (b *callBody) recordKey() core.Key {
	return core.Key{Type: core.CallType, Name: hash(b.Key.Type, b.Key.Name, b.IdempotencyKey)}
}

// request is the content of requestPage.
type request struct{ Hash, Attempt string }

func (r *request) code(c *coder) { c.text(&r.Hash, &r.Attempt) }

// WrapCall returns the request that makes q take effect at most once for a caller's idempotency key.
// attempt must be random, and have at most 32 bytes.
// The result may be sent any number of times. UnwrapAnswer decodes its answer.
func WrapCall(q *core.Request, idempotencyKey, attempt string) core.Request {
	b := callBody{q.Key, q.Method, idempotencyKey, attempt, q.TTL, q.Body}
	return core.Request{Key: b.recordKey(), Method: core.CallMethod, Body: encode(&b), Metadata: q.Metadata, Path: q.Path}
}

// UnwrapCall is the inverse of WrapCall. The idempotency key is in the result. ok is false if q is not a
// result of WrapCall.
func UnwrapCall(q *core.Request) (inner core.Request, ok bool) {
	var b callBody
	if q.Method != core.CallMethod || !decode(q.Body, &b) || q.Key != b.recordKey() || len(b.Attempt) > maxAttemptBytes {
		return inner, false
	}
	return core.Request{Key: b.Key, Method: b.Method, Body: b.Body, IdempotencyKey: b.IdempotencyKey, TTL: b.TTL,
		Metadata: q.Metadata}, true
}

// UnwrapAnswer replaces a successful answer to a result of WrapCall with the outcome of the original
// request. That is core.CodeUnknownOutcome if the request has not run yet.
func UnwrapAnswer(r *core.Result) {
	var o Outcome
	if r.Code != core.CodeOK {
		return
	}
	if !decode(r.Body, &o) {
		r.Code, r.Text = core.CodeUnknownOutcome, "the request is stored, and will run when its key can; repeat it to get its outcome"
		return
	}
	r.AppCode, r.Text, r.Body, r.HasSideEffects = o.AppCode, o.Text, o.Body, o.HasSideEffects
	if r.Stamp, _ = kinds.ParseStamp(o.Stamp); o.AppCode != 0 {
		r.Code = core.CodeApp
	}
}

// RunCall handles core.CallMethod. The first call commits a hash of the request together with a durable
// message. That call and all repeats then wait for the outcome, which expires after the retention period. An
// outcome with NotRun is returned only to the call that caused it. A later call sends the request again.
//
// The receiver's interceptors see only the first attempt. So the runner must intercept the request
// if isRepeat is true, before it returns x.
func RunCall(e *core.Execute, now kinds.Wall) (x *core.Executed, isRepeat bool) {
	var b callBody
	if !decode(e.Body, &b) {
		return malformed(e), false
	}
	var first request
	var result Outcome
	stored, exists := e.State.Data(requestPage)
	outcome, hasOutcome := e.State.Data(outcomePage)
	if exists && !decode(stored, &first) || hasOutcome && !decode(outcome, &result) {
		return malformed(e), false
	}
	isRepeat = first.Attempt != b.Attempt
	this := request{hash(b.Method, b.TTL.String(), string(b.Body)), b.Attempt}
	switch isNew := !exists || isRepeat && result.NotRun; {
	case isNew && e.Delivery.Paused:
		return fail(e, core.AppUnavailable, "calls with an idempotency key wait for a restore or an operator; "+
			"see: cluster messages resume --help"), false
	case isNew:
		out := NewOutbox(e, Env{Now: now})
		out.changes = []core.Change{{Delete: true}, {Name: requestPage, Data: encode(&this)}}
		out.Send(Message{To: b.Key, Method: b.Method, Body: b.Body, Metadata: e.Metadata, TTL: b.TTL})
		x = answer(e, nil, out.Take()...)
		x.Waits = true
		return x, false
	case first.Hash != this.Hash:
		return fail(e, core.AppKeyReused, "idempotency key %q of %s was already used for another method or body, so %s was not run; "+
			"use a new key for each request", b.IdempotencyKey, b.Key, b.Method), true
	}
	x = answer(e, slices.Clone(outcome))
	x.Waits = !hasOutcome
	return x, isRepeat
}

// recordOutcome stores the outcome of the call that the key stands for.
func (o *Outbox) recordOutcome(result *Outcome) {
	o.put(outcomePage, result)
	o.changes = append(o.changes, kinds.Expiry{At: o.now.Add(o.retention)}.Change())
}
