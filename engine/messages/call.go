package messages

import (
	"slices"
	"time"

	"chainmail/engine/due"
	"chainmail/engine/kinds"
	"chainmail/engine/protocol"
)

// DefaultRetention is how long the outcome of a call with an idempotency key is kept by default,
// so that a repeated call gets the same outcome.
const DefaultRetention = 24 * time.Hour

// maxAttemptBytes is the maximum length of the random ID with which a client tells its attempts of
// a call apart (callBody.Attempt).
const maxAttemptBytes = 32

// Page names of the internal key that records a call with an idempotency key, and its outcome.
const (
	requestPage = "request"
	outcomePage = "outcome"
)

// callBody is a call with a caller's idempotency key, as it is sent to the internal key that makes
// it take effect at most once.
type callBody struct {
	Key            protocol.Key
	Method         string
	IdempotencyKey string
	Attempt        string // differs for each call and after protocol.AppRetry, but not for other retries
	TTL            time.Duration
	Body           []byte
	Fingerprint    Fingerprint
}

func (b *callBody) code(c *coder) {
	c.text(&b.Key.Type, &b.Key.Name, &b.Method, &b.IdempotencyKey, &b.Attempt)
	number(c, &b.TTL)
	c.bytes(&b.Body)
	b.Fingerprint.code(c)
}

func (b *callBody) recordKey() protocol.Key {
	return protocol.Key{Type: protocol.CallType, Name: hash(b.Key.Type, b.Key.Name, b.IdempotencyKey)}
}

// request is what is stored of a call with an idempotency key: hashes, to detect reuse of the key
// for another request, and the ID of the attempt that sent it.
type request struct {
	Method      string // hash of the method and the TTL
	Body        string // hash of the encoded message; "" if the caller has none
	Fingerprint Fingerprint
	Attempt     string
}

func (r *request) code(c *coder) {
	c.text(&r.Method, &r.Body, &r.Attempt)
	r.Fingerprint.code(c)
}

func (b *callBody) request() request {
	r := request{Method: hash(b.Method, b.TTL.String()), Fingerprint: b.Fingerprint, Attempt: b.Attempt}
	if !b.Fingerprint.IsRepeatOnly {
		r.Body = hash(string(b.Body))
	}
	return r
}

// repeats reports whether r asks for the same as first.
func (r *request) repeats(first *request) bool {
	return r.Method == first.Method && (r.Body == first.Body || r.Fingerprint.Matches(&first.Fingerprint))
}

// WrapCall wraps q in a request that may be sent any number of times, but takes effect at most
// once for the caller's idempotency key. The argument attempt is a random ID of at most 32 bytes.
// If f is nil, a repeat must have the same bytes. UnwrapAnswer decodes the answer.
func WrapCall(q *protocol.Request, idempotencyKey, attempt string, f *Fingerprint) protocol.Request {
	b := callBody{Key: q.Key, Method: q.Method, IdempotencyKey: idempotencyKey, Attempt: attempt,
		TTL: q.TTL, Body: q.Body}
	if f != nil {
		b.Fingerprint = *f
	}
	return protocol.Request{Key: b.recordKey(), Method: protocol.CallMethod, Body: encode(&b), Metadata: q.Metadata,
		Path: q.Path, IsExternal: q.IsExternal, IsFromActor: q.IsFromActor}
}

// UnwrapCall extracts the original request from one that WrapCall has wrapped to take effect at most
// once. Its RequestID is the idempotency key, so that its length can be validated.
// ok is false if q is not such a request.
func UnwrapCall(q *protocol.Request) (inner protocol.Request, ok bool) {
	var b callBody
	if q.Method != protocol.CallMethod || !decode(q.Body, &b) || q.Key != b.recordKey() {
		return inner, false
	}
	if len(b.Attempt) > maxAttemptBytes {
		return inner, false
	}
	return protocol.Request{Key: b.Key, Method: b.Method, Body: b.Body, RequestID: b.IdempotencyKey, TTL: b.TTL,
		Metadata: q.Metadata, IsExternal: q.IsExternal}, true
}

// UnwrapAnswer turns the answer to a call with an idempotency key (see WrapCall) into the result
// of the original request, in place. That is protocol.CodeUnknownOutcome if the request has not run
// yet. If r is a failure, it stays as it is. It reports whether the request has failed before its
// handler ran.
func UnwrapAnswer(r *protocol.Result) (notRun bool) {
	var o Outcome
	if r.Code != protocol.CodeOK {
		return false
	}
	if !decode(r.Body, &o) {
		r.Code = protocol.CodeUnknownOutcome
		r.Text = "the request is stored, and will run when its key can; repeat it to get its outcome"
		return false
	}
	r.AppCode = o.AppCode
	r.Text = o.Text
	r.Body = o.Body
	r.HasSideEffects = o.HasSideEffects
	r.Stamp, _ = kinds.ParseStamp(o.Stamp)
	if o.AppCode != 0 {
		r.Code = protocol.CodeApp
	}
	return o.NotRun
}

// RunCall makes a call with an idempotency key take effect at most once. It runs on an internal
// key that records the call. The first call commits a hash of the request, and a durable message
// that carries the request to its actor. That call and all repeats then wait for the outcome,
// which expires after the retention period. An outcome with NotRun is returned only to the call
// that caused it. A later call sends the request again.
//
// The receiver's interceptors see only the first attempt. So the runner must intercept the request
// if isRepeat is true, before it returns x.
func RunCall(e *protocol.Execute, now due.Wall) (x *protocol.Executed, isRepeat bool) {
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
	this := b.request()
	switch isNew := !exists || isRepeat && result.NotRun; {
	case isNew && b.Fingerprint.IsRepeatOnly:
		return fail(e, protocol.AppBadBody, "the message for %s of %s cannot be decoded", b.Method, b.Key), true
	case isNew && e.Delivery.Paused:
		return fail(e, protocol.AppUnavailable, "calls with an idempotency key wait for a restore or an operator; "+
			"see: cluster messages resume --help"), false
	case isNew:
		out := NewOutbox(e, Env{Now: now})
		out.changes = []protocol.Change{{Delete: true}, {Name: requestPage, Data: encode(&this)}}
		out.Send(Message{To: b.Key, Method: b.Method, Body: b.Body, Metadata: e.Metadata, TTL: b.TTL,
			IsExternal: e.IsExternal})
		x = answer(e, nil, out.Take()...)
		x.Waits = true
		return x, false
	case !this.repeats(&first):
		return fail(e, protocol.AppKeyReused, "idempotency key %q of %s was already used for another method or body, "+
			"which may have taken effect; this call of %s was not run; use a new key only if it is a new request",
			b.IdempotencyKey, b.Key, b.Method), true
	}
	x = answer(e, slices.Clone(outcome))
	x.Waits = !hasOutcome
	return x, isRepeat
}

// recordOutcome stores the outcome of a call with an idempotency key, so that repeats of the call
// get it until the retention period ends.
func (o *Outbox) recordOutcome(result *Outcome) {
	o.put(outcomePage, result)
	o.changes = append(o.changes, due.Expiry{At: o.now.Add(o.retention)}.Change())
}
