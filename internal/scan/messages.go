package scan

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/messages"
	"chainmail/internal/raw"
	"chainmail/internal/syncx"
)

// StoredTypes returns the types whose keys belong in a snapshot, sorted.
func StoredTypes(p *membership.Placement) []string {
	types := append(slices.Collect(maps.Keys(p.Replicas)), protocol.OutcomeType)
	slices.Sort(types)
	return slices.DeleteFunc(types, func(typ string) bool { return typ == "" })
}

// ListMessages lists dead letters, or the queues of undelivered durable messages. Like List, it
// fails rather than return an incomplete result.
func (r *Scanner) ListMessages(ctx context.Context, q admin.MessageQuery) (admin.MessagePage, error) {
	out := admin.MessagePage{Messages: []admin.Message{}}
	index, status := protocol.Pending, messages.Queued
	if q.Dead {
		index = protocol.DeadLetters
		status = messages.Dead
	}
	if q.Key != "" {
		return messagesOf(ctx, r, q, status)
	}
	afterType, afterKey, _ := strings.Cut(q.After, "/")
	left := max(q.Limit, 1)
	for _, typ := range StoredTypes(r.Log.Placement()) {
		if typ < afterType || q.Type != "" && typ != q.Type {
			continue
		}
		// Without Backup, a listing omits the pages of messages.
		keys := raw.ListQuery{Type: typ, Limit: left, Backup: true}
		if typ == afterType {
			keys.After = afterKey
		}
		page, err := r.list(ctx, listQuery{ListQuery: keys, index: index})
		if err != nil {
			return out, err
		}
		for _, x := range page.Items {
			out.Messages = r.appendMessages(out.Messages, admin.Address{Type: typ, Key: x.Key}, x.Pages, status)
		}
		left -= len(page.Items)
		if page.More || left == 0 {
			// There is a last item: list returns an empty page only if nothing follows.
			out.Next = typ + "/" + page.Items[len(page.Items)-1].Key
			break
		}
	}
	if !q.Dead {
		explainQueues(ctx, r, out.Messages)
	}
	return out, nil
}

// messagesOf lists the dead letters or the undelivered messages of one sending key. Only this
// listing has delayed messages and reminders, because no index has them.
func messagesOf(ctx context.Context, r *Scanner, q admin.MessageQuery, status messages.Status) (admin.MessagePage, error) {
	out := admin.MessagePage{Messages: []admin.Message{}}
	page, err := r.List(ctx, raw.ListQuery{Type: q.Type, Prefix: q.Key, Backup: true})
	if err != nil || len(page.Items) == 0 || page.Items[0].Key != q.Key {
		return out, err
	}
	from, pages := admin.Address{Type: q.Type, Key: q.Key}, page.Items[0].Pages
	out.Messages = r.appendMessages(out.Messages, from, pages, status)
	if !q.Dead {
		explainQueues(ctx, r, out.Messages)
		out.Messages = r.appendMessages(out.Messages, from, pages, messages.Delayed)
	}
	return out, nil
}

// appendMessages decodes the durable messages and reminders in a key's pages, and appends those
// with the wanted status to out. Of each queue, it appends only the first message, with the
// queue's length.
func (r *Scanner) appendMessages(
	out []admin.Message, from admin.Address, pages map[string][]byte, want messages.Status,
) []admin.Message {
	first := len(out)
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		m, status, err := messages.ParseListed(protocol.Key{Type: from.Type, Name: from.Key}, name, pages[name])
		x := admin.Message{ID: m.ID, From: from, To: admin.Address{Type: m.To.Type, Key: m.To.Name}, Method: m.Method,
			Bytes: len(m.Body), Since: m.At.Time().UTC(), Why: m.Error}
		switch n := len(out) - 1; {
		case status != want:
		case err != nil:
			out = append(out, admin.Message{ID: name, From: from, Bytes: len(pages[name]), Why: err.Error()})
		case status == messages.Dead:
			x.Body = r.Host.ShowMessage(&m)
			// This program may lack the receiver's type or method, and then cannot decode the body. The
			// bodies of the library's internal messages are never shown.
			if x.Body == nil && !protocol.IsInternal(m.Method) {
				x.RawBody = m.Body
			}
			out = append(out, x)
		case status == messages.Delayed:
			x.Why = cmp.Or(x.Why, "its time has not come")
			out = append(out, x)
		case n >= 0 && out[n].From == from && out[n].To == x.To:
			// The pages of a queue are adjacent in name order, and its first message comes first.
			out[n].Queued++
		default:
			x.Queued = 1
			out = append(out, x)
		}
	}
	if want == messages.Dead {
		slices.SortStableFunc(out[first:], func(a, b admin.Message) int { return compareIDs(a.ID, b.ID) })
	}
	return out
}

// compareIDs orders message IDs by the values of their numbers, so that 99 comes before 100.
func compareIDs(a, b string) int {
	isSeparator := func(r rune) bool { return strings.ContainsRune(".@:", r) }
	isNumber := func(part string) bool { return '0' <= part[0] && part[0] <= '9' }
	return slices.CompareFunc(strings.FieldsFunc(a, isSeparator), strings.FieldsFunc(b, isSeparator), func(x, y string) int {
		if isNumber(x) && isNumber(y) && len(x) != len(y) {
			return cmp.Compare(len(x), len(y))
		}
		return cmp.Compare(x, y)
	})
}

// maxExplained limits how many receivers are asked, in one listing of message queues, why a
// durable message is still waiting.
const maxExplained = 256

// explainQueues asks the receivers why the first message of each queue is still waiting, and
// stores the reason in Message.Why.
func explainQueues(ctx context.Context, r *Scanner, heads []admin.Message) {
	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()
	d := r.Log.Placement().Delivery.View()
	explain := func(ctx context.Context, m admin.Message) (string, error) {
		if m.Why != "" { // it cannot be decoded, so its receiver is not known
			return m.Why, nil
		}
		if d.IsPaused(m.From.Type, m.From.Key) || d.IsPaused(m.To.Type, m.To.Key) {
			return "delivery is paused", nil
		}
		from, to := protocol.Key{Type: m.From.Type, Name: m.From.Key}, protocol.Key{Type: m.To.Type, Name: m.To.Key}
		x, err := r.Engine.Ask(ctx, messages.Explain(from, to, m.ID))
		if err == nil && x.Code != protocol.CodeOK {
			return "the receiver does not answer: " + x.Text, nil
		}
		return string(x.Body), err
	}
	for i, why := range syncx.FanOut(ctx, heads[:min(len(heads), maxExplained)], explain) {
		heads[i].Why = why.Value
	}
}
