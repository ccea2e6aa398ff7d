package api

import (
	"context"
	"net/http"

	"chainmail/admin"
	"chainmail/internal/scan"
)

// MessageRef selects the durable messages of one sender that an operator retries or discards: a
// dead letter by its ID, or all messages queued for one receiver.
type MessageRef struct {
	From admin.Address  `json:"from"`
	ID   string         `json:"id,omitempty"`
	To   *admin.Address `json:"to,omitempty"`
}

func (h *actorHandlers) listMessages(ctx context.Context, r *http.Request, _ NoBody) (admin.MessagePage, error) {
	after, err := cursorParam(r)
	if err != nil {
		return admin.MessagePage{}, err
	}
	v := r.URL.Query()
	q := admin.MessageQuery{Dead: boolParam(r, "dead", false), Type: v.Get("type"), Key: v.Get("key"), After: after, Limit: limitParam(r)}
	if q.Key != "" && q.Type == "" {
		return admin.MessagePage{}, problem("bad-request", `"key" requires the "type" parameter`)
	}
	ctx, release := scan.WithPermit(ctx, &h.long.budget.Listings)
	defer release()
	page, err := h.node.Admin().Messages().List(ctx, q)
	if has, _, _ := h.auth.rights(r); has < Operate { // an encoded message also has the fields that JSON hides
		for i := range page.Messages {
			page.Messages[i].RawBody = nil
		}
	}
	page.Next = encodeCursor(page.Next)
	return page, listHints.apply(err)
}

var deadLetterHints = hints{"not-found": "cluster messages list --dead"}

func (h *actorHandlers) retryMessage(ctx context.Context, _ *http.Request, q MessageRef) (struct{}, error) {
	return struct{}{}, deadLetterHints.apply(h.node.Admin().Messages().Retry(ctx, q.From, q.ID))
}

func (h *actorHandlers) discardMessages(ctx context.Context, _ *http.Request, q MessageRef) (struct{}, error) {
	switch {
	case (q.ID == "") == (q.To == nil):
		return struct{}{}, problem("bad-request", `exactly one of "id" and "to" is required`)
	case q.To != nil:
		return struct{}{}, h.node.Admin().Messages().DiscardQueue(ctx, q.From, *q.To)
	}
	return struct{}{}, deadLetterHints.apply(h.node.Admin().Messages().Discard(ctx, q.From, q.ID))
}

func (h *actorHandlers) pauseMessages(ctx context.Context, _ *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.node.Admin().Messages().Pause(ctx)
}

func (h *actorHandlers) resumeMessages(ctx context.Context, _ *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.node.Admin().Messages().Resume(ctx)
}
