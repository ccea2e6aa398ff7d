package scan

import (
	"context"

	"chainmail/engine/protocol"
)

// CopiesAt returns one batch of the copies that a member stores, with the pages of their states. It asks no
// other replica, so a copy may be stale or uncommitted. A copy that is too large for an answer has no pages.
func (r *Scanner) CopiesAt(ctx context.Context, member string, q protocol.CopyQuery) (protocol.Listing, error) {
	answer, err := requestCopies.Call(ctx, r.Peers.To(member), copiesQuery{CopyQuery: q, MaxBytes: maxAnswerBytes})
	out := protocol.Listing{More: answer.More, Next: answer.Next}
	for _, x := range answer.Copies {
		pages := protocol.PagesFrom(x.Pages.unpack())
		out.Copies = append(out.Copies, protocol.ListedCopy{Name: x.Name, Bytes: len(x.Pages), Pages: pages.All()})
	}
	return out, err
}
