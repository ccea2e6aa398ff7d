package api

import (
	"context"
	"net/http"

	"chainmail/admin"
)

// MessageRef selects the durable messages of one sender that an operator retries or discards: a
// dead letter by its ID, or all messages queued for one receiver.
type MessageRef struct {
	From admin.Address  `json:"from"`
	ID   string         `json:"id,omitempty"`
	To   *admin.Address `json:"to,omitempty"`
}

func (h *actorHandlers) listMessages(w http.ResponseWriter, r *http.Request) error {
	after, err := cursorParam(r)
	if err != nil {
		return err
	}
	v := r.URL.Query()
	q := admin.MessageQuery{Dead: boolParam(r, "dead", false), Type: v.Get("type"), Key: v.Get("key"), After: after, Limit: limitParam(r)}
	if q.Key != "" && q.Type == "" {
		return problem("bad-request", "key needs the parameter type too")
	}
	return respond(w, r, func(ctx context.Context) (admin.MessagePage, error) {
		page, err := h.node.Admin().Messages().List(ctx, q)
		page.Next = encodeCursor(page.Next)
		return page, listHints.apply(err)
	})
}

// perform serves a route that has no result. It decodes the JSON body as a T, calls f with it, and
// replies with an empty object.
func perform[T any](w http.ResponseWriter, r *http.Request, f func(context.Context, T) error) error {
	var q T
	if err := readBody(r, &q); err != nil {
		return err
	}
	return respond(w, r, func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx, q) })
}

var deadLetterHints = hints{"not-found": "cluster messages list --dead"}

func (h *actorHandlers) retryMessage(w http.ResponseWriter, r *http.Request) error {
	return perform(w, r, func(ctx context.Context, q MessageRef) error {
		return deadLetterHints.apply(h.node.Admin().Messages().Retry(ctx, q.From, q.ID))
	})
}

func (h *actorHandlers) discardMessages(w http.ResponseWriter, r *http.Request) error {
	return perform(w, r, func(ctx context.Context, q MessageRef) error {
		switch {
		case (q.ID == "") == (q.To == nil):
			return problem("bad-request", "either id or to is needed")
		case q.To != nil:
			return h.node.Admin().Messages().DiscardQueue(ctx, q.From, *q.To)
		}
		return deadLetterHints.apply(h.node.Admin().Messages().Discard(ctx, q.From, q.ID))
	})
}

func (h *actorHandlers) pauseMessages(w http.ResponseWriter, r *http.Request) error {
	return perform(w, r, func(ctx context.Context, _ struct{}) error { return h.node.Admin().Messages().Pause(ctx) })
}

func (h *actorHandlers) resumeMessages(w http.ResponseWriter, r *http.Request) error {
	return perform(w, r, func(ctx context.Context, _ struct{}) error { return h.node.Admin().Messages().Resume(ctx) })
}
