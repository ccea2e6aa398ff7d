// Package queue is an actor type for work queues with acknowledgements and redelivery. An application adds
// Type to chainmail.Config.Types; the cluster command has it.
//
//	id, err := queue.Push.Ask(ctx, node, "mails", queue.Item{Data: mail})
package queue

import (
	"context"
	"errors"

	"chainmail/actor"
)

// State is the state of a queue: waiting items, and taken items that are not acknowledged yet.
// The keys of both maps are the item IDs that Push returned.
type State struct {
	Waiting actor.Map[uint64, Item]  `page:"Waiting"`
	Taken   actor.Map[uint64, taken] `page:"Taken"`
}

// Item is an element of a queue.
type Item struct {
	Data  string `json:"data"`
	Tries int    `json:"tries,omitempty"` // how many times the item was taken
}

type taken struct {
	Item  Item   `json:"Item"`
	Until int64  `json:"Until"` // acknowledgement deadline as Unix time in milliseconds, see actor.Now
	Token uint64 `json:"Token"` // identifies this delivery
}

// Delivery is an item that a consumer has taken from the queue with Pull. Acknowledge it with
// AckDelivery within PullRequest.Within milliseconds, or it is delivered again.
type Delivery struct {
	ID    uint64 `json:"id"`
	Item  Item   `json:"item"`
	Token uint64 `json:"token"` // differs for each delivery of the item
}

// Receipt identifies one delivery of a queue item, so that a consumer can acknowledge or return
// exactly that delivery. It has the ID and the Token of the Delivery.
type Receipt struct {
	ID    uint64 `json:"id"`
	Token uint64 `json:"token"`
}

// Receipt returns the receipt with which to acknowledge this delivery (AckDelivery) or return its
// item to the queue (NackDelivery).
func (d Delivery) Receipt() Receipt { return Receipt{d.ID, d.Token} }

// PullRequest is the request of Pull. It asks for up to Max items (default 1). The receiver has Within
// milliseconds to acknowledge them.
type PullRequest struct {
	Within int64 `json:"within_ms"`
	Max    int   `json:"max,omitempty"`
}

// Lengths are the numbers of items in a queue that are waiting, and that are taken but not yet
// acknowledged.
type Lengths struct {
	Waiting int `json:"waiting"`
	Taken   int `json:"taken"`
}

// Errors of queues.
var (
	ErrNotTaken = errors.New("the item is not taken: it was acknowledged already, is waiting again, or was delivered again")
	ErrWithin   = errors.New(`"within_ms" must be 1 to 86,400,000, and "max" 1 to 1,000`)
	ErrFull     = errors.New("the queue has no room for this item; take and acknowledge some first")
)

const (
	// takenExtra is the maximum number of bytes by which the state grows when an item is taken.
	takenExtra = 48
	// pushLeaves is the headroom in bytes that Push keeps free besides the item's data. Taking an
	// item grows the state, so without headroom nobody could take items from a full queue.
	pushLeaves = 128 * takenExtra
)

// Type is the actor type "queue". Items are delivered in the order in which they were pushed,
// and are redelivered until they are acknowledged. Items that were not acknowledged in time come
// first. The other variables in this block are its methods.
var (
	Type = actor.NewType("queue", actor.Options[State]{Errors: map[uint16]error{1: ErrNotTaken, 2: ErrWithin, 3: ErrFull}})

	// Push adds an item and returns its ID, which is higher than all earlier IDs of the queue. It
	// fails with ErrFull if the queue's state is close to its size limit.
	Push = actor.Handle(Type, "push", func(ctx context.Context, q *State, it Item) (uint64, error) {
		if len(it.Data)+pushLeaves > actor.Current(ctx).FreeBytes() {
			return 0, ErrFull
		}
		id := actor.Current(ctx).NextToken()
		q.Waiting.Set(id, Item{Data: it.Data})
		return id, nil
	})
	// Pull takes items from the queue. It returns none if the queue is empty. Taking an item grows
	// the state, so an almost full queue may return fewer items than requested until some are
	// acknowledged.
	Pull = actor.Handle(Type, "take", func(ctx context.Context, q *State, t PullRequest) ([]Delivery, error) {
		if t.Max == 0 {
			t.Max = 1
		}
		if t.Within < 1 || t.Within > 86_400_000 || t.Max < 1 || t.Max > 1000 {
			return nil, ErrWithin
		}
		now, held := actor.Now(ctx).UnixMilli(), q.Taken.Len()
		q.giveBack(now)
		fit := actor.Current(ctx).FreeBytes() / takenExtra
		if held == 0 || q.Taken.Len() < held { // no Ack can free space, or giveBack has just freed some
			fit = max(fit, 1)
		}
		t.Max = min(t.Max, fit)
		var out []Delivery
		var token uint64
		for id, it := range q.Waiting.All() {
			if len(out) == t.Max {
				break
			}
			it.Tries++
			if token == 0 {
				token = actor.Current(ctx).NextToken()
			}
			out = append(out, Delivery{id, it, token})
			q.Waiting.Delete(id)
			q.Taken.Set(id, taken{it, now + t.Within, token})
		}
		return out, nil
	})
	// Ack permanently removes the taken item with the given ID. All deliveries of an item have the
	// same ID, so a late Ack succeeds even if the item has been redelivered to another receiver.
	// That receiver's Ack then fails with ErrNotTaken. Use AckDelivery to avoid this.
	Ack = actor.Handle(Type, "ack", func(_ context.Context, q *State, id uint64) (actor.None, error) {
		if !q.Taken.Delete(id) {
			return actor.None{}, ErrNotTaken
		}
		return actor.None{}, nil
	})
	// Nack returns a taken item to the queue immediately, whoever has taken it. A late Nack can
	// therefore cancel the delivery to another receiver. Use NackDelivery to avoid this.
	Nack = actor.Handle(Type, "nack", func(_ context.Context, q *State, id uint64) (actor.None, error) {
		t, ok := q.Taken.Get(id)
		if !ok {
			return actor.None{}, ErrNotTaken
		}
		q.putBack(id, t)
		return actor.None{}, nil
	})
	// AckDelivery is like Ack, but fails with ErrNotTaken if the item was delivered again since.
	AckDelivery = actor.Handle(Type, "ack_delivery", func(_ context.Context, q *State, r Receipt) (actor.None, error) {
		_, err := q.held(r)
		if err == nil {
			q.Taken.Delete(r.ID)
		}
		return actor.None{}, err
	})
	// NackDelivery is like Nack, but fails with ErrNotTaken if the item was delivered again since.
	NackDelivery = actor.Handle(Type, "nack_delivery", func(_ context.Context, q *State, r Receipt) (actor.None, error) {
		t, err := q.held(r)
		if err == nil {
			q.putBack(r.ID, t)
		}
		return actor.None{}, err
	})
	// Length returns the numbers of waiting and taken items. An item that was not acknowledged in
	// time counts as waiting.
	Length = actor.Query(Type, "length", func(ctx context.Context, q *State, _ actor.None) (Lengths, error) {
		now := actor.Now(ctx).UnixMilli()
		overdue := 0
		for _, t := range q.Taken.All() {
			if t.Until <= now {
				overdue++
			}
		}
		return Lengths{q.Waiting.Len() + overdue, q.Taken.Len() - overdue}, nil
	})
)

// giveBack puts the taken items whose acknowledgement deadline has passed back into the queue.
func (q *State) giveBack(now int64) {
	for id, t := range q.Taken.All() {
		if t.Until <= now {
			q.putBack(id, t)
		}
	}
}

func (q *State) putBack(id uint64, t taken) {
	q.Taken.Delete(id)
	q.Waiting.Set(id, t.Item)
}

// held returns the unacknowledged item that the receipt r refers to. It returns ErrNotTaken unless
// r is for the item's latest delivery.
func (q *State) held(r Receipt) (taken, error) {
	t, ok := q.Taken.Get(r.ID)
	if !ok || t.Token != r.Token {
		return taken{}, ErrNotTaken
	}
	return t, nil
}
