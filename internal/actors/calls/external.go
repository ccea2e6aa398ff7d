package calls

import (
	"context"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
)

// PrivateRefusal is the text of the error for an external call of a private method.
const PrivateRefusal = "the method is private to the program of the members; " +
	`call a public method, or use the HTTP API or the command line with the "operate" right`

// External returns a Sender whose calls are made for somebody outside the program, so that they
// reach no private method.
func External(h Holder) Sender { return externalSender{Of(h)} }

type externalSender struct{ Sender }

func (s externalSender) Do(ctx context.Context, c Call) (protocol.Result, error) {
	c.IsExternal = true
	return s.Sender.Do(ctx, c)
}

// IsForbidden reports whether q is an external call of a method that is private in this program or
// in that of any other member. The others count, so that a rollout leaves no way in.
//
// The member that accepts a call checks this before anything is stored, and so hides the outcomes
// that are kept for idempotency keys. The owner checks again, because that member may have had an
// old placement, and a durable message may be older than the program.
func (x *Caller) IsForbidden(q *protocol.Request) bool {
	if !q.IsExternal {
		return false
	}
	m := Called(q)
	if own := x.ownType(m.Type); own != nil && slices.Contains(own.Private, m.Method) {
		return true
	}
	return membership.IsPrivate(x.Placement(), m.Type, m.Method)
}
