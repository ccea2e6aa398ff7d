package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// An answer that is late is rarely lost. More often its request waits on a slow link, which a second
// copy of the pages would congest. So an owner repeats a Prepare or an Accept as an inquiry, which
// neither has pages nor asks for them. It takes the same queues as the request, there and back, in order.
//
// The answer to an inquiry counts like one to the request, unless it shows that pages are missing. Then
// they were lost, and the owner sends the request again.
//
// Replicas need not know any of this. An inquiry is an ordinary request with its own operation number.

// inquiry is the number of the inquiries that follow the last request to one replica. They share it, so
// that only the first answer causes a resend.
type inquiry struct {
	to string
	op uint64
}

// inquiryOp returns the operation number for an inquiry to a replica.
func (pr *proposer) inquiryOp(a *activation, to string) uint64 {
	for _, x := range a.inquiries {
		if x.to == to {
			return x.op
		}
	}
	op := pr.env.nextOp()
	a.inquiries = append(a.inquiries, inquiry{to, op})
	pr.byInquiry[op] = a
	return op
}

// closeInquiry makes the activation ignore further answers with the number op.
func (pr *proposer) closeInquiry(a *activation, op uint64) {
	delete(pr.byInquiry, op)
	a.inquiries = slices.DeleteFunc(a.inquiries, func(x inquiry) bool { return x.op == op })
}

// inquirePromise repeats the activation's Prepare. No replica that promises the epoch has a stamp
// of it yet, so none answers with pages.
func (pr *proposer) inquirePromise(a *activation, to string) {
	pr.cluster.send(to, &protocol.Prepare{
		Op: pr.inquiryOp(a, to), Key: a.slot.id, Epoch: a.epoch, Have: protocol.Stamp{Epoch: a.epoch}, IsRepeat: true,
	})
}

// inquireCommit asks whether a replica has the commit in flight, or else the last one. It sends an
// empty delta from that stamp to itself, which cannot be applied: a copy that is behind is not at
// Prev. So the answer is CodeOK only if the replica had the commit already.
func (pr *proposer) inquireCommit(a *activation, to string) {
	b := &protocol.Accept{Op: pr.inquiryOp(a, to), Key: a.slot.id, Stamp: a.committed}
	if a.round != nil {
		b.Stamp = a.round.stamp
		b.IsRepeat = pr.isRepeat(a)
	}
	b.Prev = b.Stamp
	pr.cluster.sendAt(pr.wallOf(a), to, b)
}

// resendCommit sends the pages that a replica lacks according to its answer to an inquiry.
func (pr *proposer) resendCommit(a *activation, to string, b *protocol.Accepted) {
	pr.closeInquiry(a, b.Op)
	if a.round != nil && !a.hasSentWhole(to) {
		pr.cluster.send(to, pr.commitOf(a)) // without a time, which the inquiry has checked; the link may be slow
	} else {
		pr.sendWhole(a, to, b.Debt)
	}
}

// noteAnswered records that a member has answered the operation op. What was sent to it before has
// then arrived, or is lost.
func (c *cluster) noteAnswered(from string, op uint64) {
	if p := c.peer(from); op <= c.env.ops { // a higher one is of an earlier process of this member
		p.answeredOp = max(p.answeredOp, op)
	}
}

// hasSentWhole reports whether a replica was sent the whole state during the current operation.
func (w *work) hasSentWhole(to string) bool { return w.wholes[to] >= w.op }
