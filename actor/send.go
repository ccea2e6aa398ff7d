package actor

import (
	"context"
	"slices"
	"time"

	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// Send sends req to the method m of a key as a durable message. ctx is the context that a handler got. The
// message is committed with the handler's changes, or not at all. It then takes effect exactly once, also
// if members fail or the sender is deleted. Messages from one key to another run in the order of sending.
// Send does not wait, so a key may send to itself.
//
// What follows if the receiver's handler fails depends on the error:
//   - One of Options.Errors, or one of the classes rejected, not-found, stamp-mismatch and duplicate: the message
//     has failed.
//   - rpc.ErrUnavailable or rpc.ErrOverloaded: it is retried without limit, with pauses of up to 16 s. The
//     same holds for a method that only some members have yet. Later messages of the sender to that key wait.
//   - Any other error, a panic, or the death of the process: it has failed after 3 attempts.
//
// A message that has failed goes to OnFailure, or becomes a dead letter, which stays until an operator
// retries or discards it. Later messages continue.
//
// Send fails with rpc.ErrOverloaded if the sender has 1 MiB of undelivered messages and dead letters, unless
// the handler itself runs a durable message. It fails with rpc.ErrRejected if the encoded req has more than
// 1 MiB, if the handler has sent 1 MiB already, if no member has the type of m, or if an option is wrong. It
// also fails in a query.
func Send[Req, Resp any](ctx context.Context, m *Method[Req, Resp], key string, req Req, opts ...SendOption) error {
	var o host.SendOptions
	reject := func(text string) error {
		return &rpc.Error{Class: rpc.ErrRejected, Type: m.m.Type().Name, Key: key, Method: m.Name(), Text: text}
	}
	for i, opt := range opts {
		switch {
		case opt.apply == nil:
			return reject("an option is the zero value; use Delay, ReplyTo or OnFailure")
		case slices.ContainsFunc(opts[:i], func(earlier SendOption) bool { return earlier.name == opt.name }):
			return reject(opt.name + " is given twice; give it once")
		}
		opt.apply(&o)
	}
	return m.m.SendDurably(ctx, key, &req, o)
}

// SendOption is an option for sending a durable message with Send. Delay, ReplyTo and OnFailure
// return one. Each may be given once.
type SendOption struct {
	name  string
	apply func(*host.SendOptions)
}

// Delay postpones a durable message by d, in cluster time (see Now). It then runs after
// the messages that were sent until then. A delayed message cannot be cancelled; use Remind for
// that.
func Delay(d time.Duration) SendOption {
	return SendOption{"Delay", func(o *host.SendOptions) { o.Delay = d }}
}

// ReplyTo asks for the answer to a durable message: the sender receives it in its method m, also
// as a durable message. m must take the type of that answer, which may have up to 1 MiB.
func ReplyTo[Req, Resp any](m *Method[Req, Resp]) SendOption {
	return SendOption{"ReplyTo", func(o *host.SendOptions) { o.ReplyTo = m.m }}
}

// OnFailure lets the sender handle the failure of a durable message: the message is then sent back
// durably to the sender's method m, which must take the same type. In m, Received returns the
// error.
func OnFailure[Req, Resp any](m *Method[Req, Resp]) SendOption {
	return SendOption{"OnFailure", func(o *host.SendOptions) { o.OnFailure = m.m }}
}

// Envelope tells a handler the sender and the ID of the durable message that it is running.
type Envelope struct {
	// Type and Key are the sender. In a handler of ReplyTo or OnFailure, they are the receiver of the
	// original message.
	Type, Key string
	ID        string // the same in each attempt, and unique for the sender; pass it to other systems as an idempotency key
	Error     string // in a handler of OnFailure: why the original message has failed
}

// Received returns the envelope of the durable message that a handler is running. ok is false if the
// handler runs a call or a timer. ctx is the context that the handler got.
func Received(ctx context.Context) (e Envelope, ok bool) {
	if t := host.Current(ctx); t != nil && t.Received() != nil {
		m := t.Received()
		return Envelope{m.Origin.Type, m.Origin.Name, m.ID, m.Cause}, true
	}
	return e, false
}
