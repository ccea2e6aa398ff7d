package builtin

import (
	"context"
	"errors"
	"time"

	"chainmail/actor"
)

// QueueState is the state of a queue: waiting items, and taken items that are not acknowledged yet.
// Keys are the numbers that Push returned.
type QueueState struct {
	Last    uint64
	Waiting actor.Map[uint64, Item]
	Taken   actor.Map[uint64, taken]
}

// Item is an element of a queue.
type Item struct {
	Data  string `json:"data"`
	Tries int    `json:"tries,omitempty"` // how many times the item was taken
}

type taken struct {
	Item  Item
	Until int64 // Unix time in milliseconds, on the owner's clock
}

// Delivery is an item that was taken. Acknowledge it with Ack and its ID before the requested time
// is over. Otherwise it is delivered again.
type Delivery struct {
	ID   uint64 `json:"id"`
	Item Item   `json:"item"`
}

// Take asks for up to Most items. The receiver has Within milliseconds to acknowledge them.
type Take struct {
	Within int64 `json:"within_ms"`
	Most   int   `json:"most"`
}

// Lengths are the numbers of items in a queue.
type Lengths struct {
	Waiting int `json:"waiting"`
	Taken   int `json:"taken"`
}

// Errors of queues.
var (
	ErrNotTaken = errors.New("the item is not taken: it was acknowledged already, or is waiting again")
	ErrWithin   = errors.New("within_ms is 1 to 86,400,000 and most 1 to 1,000")
	ErrFull     = errors.New("the queue has no room for this item; take and acknowledge some first")
)

const (
	// takenExtra is the most bytes that a taken item needs in addition to a waiting one.
	takenExtra = 32
	// pushLeaves is the room that Push leaves besides the item's data. Without it, nobody could take
	// items from a full queue.
	pushLeaves = 128 * takenExtra
)

// Queues is the type queue. Items are delivered in the order in which they were pushed, and until
// they are acknowledged. Items that were not acknowledged in time come first. The other variables
// are its messages.
var (
	Queues = actor.NewType("queue", actor.Options[QueueState]{Errors: map[uint16]error{1: ErrNotTaken, 2: ErrWithin, 3: ErrFull}})

	// Push adds an item and returns its number. It fails with ErrFull if the state of the queue is
	// almost as large as it may be.
	Push = actor.Handle(Queues, "push", func(ctx context.Context, q *QueueState, it Item) (uint64, error) {
		if len(it.Data)+pushLeaves > actor.Current(ctx).Room() {
			return 0, ErrFull
		}
		q.Last++
		q.Waiting.Set(q.Last, Item{Data: it.Data})
		return q.Last, nil
	})
	// Pull takes items. It returns none if the queue is empty. Of an almost full queue, it takes only
	// as many as there is room for until some are acknowledged.
	Pull = actor.Handle(Queues, "take", func(ctx context.Context, q *QueueState, t Take) ([]Delivery, error) {
		if t.Most == 0 {
			t.Most = 1
		}
		if t.Within < 1 || t.Within > 86_400_000 || t.Most < 1 || t.Most > 1000 {
			return nil, ErrWithin
		}
		now, held := time.Now().UnixMilli(), q.Taken.Len()
		q.giveBack(now)
		fit := actor.Current(ctx).Room() / takenExtra
		if held == 0 || q.Taken.Len() < held { // no Ack will make room, or giveBack has made some
			fit = max(fit, 1)
		}
		t.Most = min(t.Most, fit)
		var out []Delivery
		for id, it := range q.Waiting.All() {
			if len(out) == t.Most {
				break
			}
			it.Tries++
			out = append(out, Delivery{id, it})
			q.Waiting.Delete(id)
			q.Taken.Set(id, taken{it, now + t.Within})
		}
		return out, nil
	})
	// Ack removes a taken item permanently. All deliveries of an item have the same ID. So a late
	// Ack also succeeds if another receiver has taken the item since. That one gets ErrNotTaken.
	Ack = actor.Handle(Queues, "ack", func(_ context.Context, q *QueueState, id uint64) (actor.None, error) {
		if !q.Taken.Delete(id) {
			return actor.None{}, ErrNotTaken
		}
		return actor.None{}, nil
	})
	// Nack puts a taken item back immediately, whoever has taken it. Do not send it after the
	// requested time is over, because another receiver may have the item by then.
	Nack = actor.Handle(Queues, "nack", func(_ context.Context, q *QueueState, id uint64) (actor.None, error) {
		t, ok := q.Taken.Get(id)
		if !ok {
			return actor.None{}, ErrNotTaken
		}
		q.Taken.Delete(id)
		q.Waiting.Set(id, t.Item)
		return actor.None{}, nil
	})
	// Length returns the numbers of waiting and taken items.
	Length = actor.Query(Queues, "length", func(_ context.Context, q *QueueState, _ actor.None) (Lengths, error) {
		return Lengths{q.Waiting.Len(), q.Taken.Len()}, nil
	})
)

// giveBack puts expired items back into the queue.
func (q *QueueState) giveBack(now int64) {
	for id, t := range q.Taken.All() {
		if t.Until <= now {
			q.Taken.Delete(id)
			q.Waiting.Set(id, t.Item)
		}
	}
}
