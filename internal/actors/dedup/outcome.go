package dedup

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// DefaultRetention is how long the outcome of a call with an idempotency key is kept by default.
const DefaultRetention = 24 * time.Hour

const (
	// MaxKeptOutcomeBytes is the size of an actor's outcomes above which they move to records. That is about
	// 130 with short answers. Each new activation reads and sends all of them, which then costs as much as four
	// plain writes of cold keys.
	MaxKeptOutcomeBytes = 16 << 10
	// MaxOutcomeBytes is the size from which new calls with an idempotency key wait for that move.
	MaxOutcomeBytes = 256 << 10
	// removalsPerRetention bounds how often a key is woken to remove expired outcomes.
	removalsPerRetention = 8
)

// Outcome is what an actor keeps of a call with an idempotency key. It is the data of the page
// OutcomePage, and is committed with the call's effect:
//
//	removeAt     8 bytes; when the key is woken to remove it
//	expiresAt    8 bytes; the end of the retention period. These two are its lifetime.
//	callHash     3 times 8 bytes
//	stamp        version, number, sequence and member, as in package binenc
//	result       AppCode, HasSideEffects, Text and Body, as in package binenc
type Outcome []byte

const (
	lifetimeBytes = 16
	callHashBytes = 24
)

// OutcomePage returns the name of the page with the outcome for an idempotency key.
func OutcomePage(idempotencyKey string) string {
	return protocol.OutcomePrefix + hashName([]byte(idempotencyKey))
}

// hashName returns 128 bits of the SHA-256 of data, in 22 characters.
func hashName(data []byte) string {
	sum := sha256.Sum256(data)
	return base64.RawURLEncoding.EncodeToString(sum[:16])
}

// NewOutcome returns the Outcome of the call e, which has run with the result x. It expires after retention.
func NewOutcome(e *protocol.Execute, m Message, x *protocol.Executed, now due.Wall, retention time.Duration) Outcome {
	const stampAndLengths = 48
	expiresAt := now.Add(retention)
	b := make([]byte, 0, lifetimeBytes+callHashBytes+stampAndLengths+len(x.Text)+len(x.Body))
	b = expiresAt.Add(retention / removalsPerRetention).Append(b)
	b = expiresAt.Append(b)
	call := hashCall(e, m)
	for _, n := range [...]uint64{call.method, call.fields, call.body} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return AppendResult(b, e.Next, x)
}

// AppendResult appends the stamp and the result of a call to the beginning of an Outcome.
func AppendResult(b []byte, stamp protocol.Stamp, x *protocol.Executed) Outcome {
	for _, n := range [...]uint64{stamp.Epoch.Version, stamp.Epoch.Number, stamp.Seq} {
		b = binenc.AppendNumber(b, n)
	}
	b = binenc.Append(b, stamp.Epoch.Member)
	b = binenc.AppendNumber(b, uint64(x.AppCode))
	b = binenc.AppendBool(b, x.HasSideEffects)
	return binenc.Append(binenc.Append(b, x.Text), x.Body)
}

// ExpiresAt returns the end of the retention period. It is 0 if o is empty.
func (o Outcome) ExpiresAt() due.Wall {
	if len(o) > 0 && len(o) < lifetimeBytes {
		// If it counted as expired, a repeat would run again. Repeat reports the error.
		return math.MaxInt64
	}
	return due.WallIn(o[min(8, len(o)):])
}

// Lifetime returns the bytes with which a page under protocol.OutcomePrefix begins, if it expires and is
// removed at the given time.
func Lifetime(until due.Wall) []byte { return until.Append(until.Append(nil)) }

// stamp returns the stamp of the write that has committed o.
func (o Outcome) stamp() protocol.Stamp {
	r := binenc.NewReader(o)
	r.Take(lifetimeBytes + callHashBytes)
	return readStamp(&r)
}

func readStamp(r *binenc.Reader) (s protocol.Stamp) {
	s.Epoch.Version = r.Number()
	s.Epoch.Number = r.Number()
	s.Seq = r.Number()
	s.Epoch.Member = r.Text()
	return s
}

// Repeat returns the answer to e, a call with the same idempotency key: the first result, or
// protocol.AppKeyReused if e asks for something else or the result was erased. The answer has the first call's stamp.
func (o Outcome) Repeat(e *protocol.Execute, m Message) *protocol.Executed {
	r := binenc.NewReader(o)
	r.Take(lifetimeBytes)
	fixed := func() uint64 { return uint64(due.WallIn(r.Take(8))) }
	first := callHash{method: fixed(), fields: fixed(), body: fixed()}
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq, Stamp: readStamp(&r)}
	appCode, hasSideEffects, text, body := uint16(r.Number()), r.Byte() == 1, r.Text(), r.Bytes()
	switch {
	case !r.Whole(): // only a restore can bring such a page
		x.Stamp = protocol.Stamp{}
		x.AppCode = protocol.AppUnknown
		x.Text = fmt.Sprintf("the outcome of idempotency key %q of %s cannot be decoded; "+
			"read the state to see whether the call took effect",
			e.IdempotencyKey, e.Key)
	case o.isErased():
		x.AppCode = protocol.AppKeyReused
		x.Text = fmt.Sprintf("a call with idempotency key %q has run, but %s was erased since, together with that call's "+
			"answer; this call of %s was not run", e.IdempotencyKey, e.Key, e.Method)
	case !first.isRepeatedBy(&e.Request, m):
		x.AppCode = protocol.AppKeyReused
		x.Text = fmt.Sprintf("idempotency key %q of %s was already used for another method or body, which may have "+
			"taken effect; this call of %s was not run; use a new key only if it is a new request",
			e.IdempotencyKey, e.Key, e.Method)
	default:
		x.AppCode = appCode
		x.HasSideEffects = hasSideEffects
		x.Text = text
		x.Body = bytes.Clone(body) // the caller may modify it
	}
	return x
}

// ExpireOutcomes returns the changes that remove a key's expired outcomes. The key is woken for that some
// time after the first one has expired, so that one write removes many.
func ExpireOutcomes(state protocol.Pages, now due.Wall) (changes []protocol.Change) {
	for p := range state.Under(protocol.OutcomePrefix, "") {
		// A page without a time is damaged. If it were removed, a repeat would run again.
		if at := due.WallIn(p.Data); at != 0 && min(Outcome(p.Data).ExpiresAt(), at) <= now {
			changes = append(changes, protocol.Change{Name: p.Name, Delete: true})
		}
	}
	return changes
}
