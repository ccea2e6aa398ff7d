package whole

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/rpc"
)

// senderState is the state of a key that pays others with durable messages. All balances add up to 0 once the
// messages are delivered.
type senderState struct {
	Balance int
	Sent    map[string]int // by receiver: the number of the last message that was not delayed
	Got     map[string]int // the same, by sender
	Broken  string         // why messages have not come once and in order
}

// transfer is an order to pay, and the message that it causes.
type transfer struct {
	To             string
	Amount, Number int
	Delay          time.Duration
	IsDeclined     bool // the receiver returns an error, and the sender takes the money back
	ThenClose      bool // the sender pays all it has, and deletes itself
}

var errDeclined = errors.New("declined")

var (
	senders = actor.NewType("sender", actor.Options[senderState]{Idle: 2 * time.Second,
		Errors: map[uint16]error{1: errDeclined}})
	sendTransfer = actor.Handle(senders, "send",
		func(ctx context.Context, p *senderState, r transfer) (actor.None, error) {
			if r.ThenClose {
				r.Amount = p.Balance
				actor.Current(ctx).Delete()
			}
			p.Balance -= r.Amount
			if r.Delay == 0 && isLasting(actor.Current(ctx).Key()) && isLasting(r.To) && !r.IsDeclined {
				r.Number = increment(&p.Sent, r.To)
			}
			return actor.None{}, actor.Send(ctx, receiveTransfer, r.To, r, actor.Delay(r.Delay), actor.OnFailure(refund))
		})
	receiveTransfer = actor.Handle(senders, "receive",
		func(ctx context.Context, p *senderState, r transfer) (actor.None, error) {
			p.Balance += r.Amount
			if r.IsDeclined {
				return actor.None{}, errDeclined
			}
			if from, _ := actor.Received(ctx); r.Number > 0 && r.Number != increment(&p.Got, from.Key) {
				p.Broken = fmt.Sprintf("message %d of %s has come as number %d", r.Number, from.Key, p.Got[from.Key])
			}
			return actor.None{}, nil
		})
	refund = actor.Handle(senders, "refund", func(_ context.Context, p *senderState, r transfer) (actor.None, error) {
		p.Balance += r.Amount
		return actor.None{}, nil
	})
	// subscribe makes a sender pay itself every few seconds.
	subscribe = actor.Handle(senders, "subscribe",
		func(ctx context.Context, _ *senderState, on bool) (actor.None, error) {
			if !on {
				actor.StopReminder(ctx, "fee")
				return actor.None{}, nil
			}
			fee := transfer{To: actor.Current(ctx).Key(), Amount: 1}
			return actor.None{}, actor.Cron(ctx, "fee", "*/3 * * * * *", "Europe/Oslo", sendTransfer, fee)
		})
)

// senderKeys are the keys of all senders. Only the last one is ever deleted.
var senderKeys = []string{"a", "b", "c", "closing"}

func isLasting(key string) bool { return key != "closing" }

func increment(counts *map[string]int, key string) int {
	if *counts == nil {
		*counts = map[string]int{}
	}
	(*counts)[key]++
	return (*counts)[key]
}

// pay makes one sender pay another, with or without an idempotency key, or switches a schedule on or off.
func (w *worker) pay(n *chainmail.Node) {
	w.n++
	from := pick(w.rnd, senderKeys...)
	r := transfer{To: pick(w.rnd, senderKeys...), Amount: w.n, Delay: pick(w.rnd, 0, 0, 0, 2*time.Second),
		IsDeclined: w.rnd.IntN(5) == 0, ThenClose: !isLasting(from)}
	w.call(n, "pay", func(ctx context.Context, a actor.Asker) (err error) {
		if w.rnd.IntN(10) == 0 {
			_, err = subscribe.Ask(ctx, a, senderKeys[0], w.rnd.IntN(2) == 0)
		} else {
			_, err = sendTransfer.Ask(ctx, a, from, r, rpc.WithIdempotencyKey(pick(w.rnd, "", fmt.Sprint(w.key, w.n))))
		}
		return err
	})
}

// expire writes a value with a TTL. Once a read has missed it, no read or list may find it.
func (w *worker) expire(n *chainmail.Node) {
	const ttl = 500 * time.Millisecond
	w.n++
	ctx, key, began, wasMissing := context.Background(), fmt.Sprint("ttl/", w.key, "/", w.n, "."), w.f.phase(), false
	if _, err := n.KV().Put(ctx, key, nil, kv.WithTTL(ttl)); err != nil {
		return
	}
	// A key expires late if it moves to a member whose clock is behind.
	clocksAgree := w.f.script.clocksAgree()
	for range 2 {
		time.Sleep(ttl)
		_, _, err := w.f.client.KV().Get(ctx, key)
		isFound := err == nil && (wasMissing || clocksAgree && w.f.noFaultSince(began))
		wasMissing = wasMissing || errors.Is(err, rpc.ErrNotFound)
		page, _ := internalmember.Of(n).List(ctx, raw.ListQuery{Type: "kv", Prefix: key})
		if (isFound || wasMissing && len(page.Items) > 0) && !w.f.lostSince(began) {
			w.f.found.add("expiry", "kv/%s is found after it has expired", key)
		}
	}
}

// checkMessages waits until the cluster of n has delivered all messages, and checks the balances unless writes
// were lost.
func (w *world) checkMessages(n *chainmail.Node) {
	ctx := context.Background()
	var sum int
	var err error
	for end := time.Now().Add(dueTimeout); time.Now().Before(end); time.Sleep(5 * time.Second) {
		if sum, err = w.sumOfBalances(ctx, n); err == nil {
			break
		}
	}
	switch {
	case err != nil:
		w.found.add("messages", "at %s: %v", n.Addr(), err)
	case sum != 0 && !w.lostSince(phase{}):
		w.found.add("messages", "the senders add up to %d", sum)
	}
}

// sumOfBalances returns the sum of all balances in a snapshot. It fails while a sender has messages.
func (w *world) sumOfBalances(ctx context.Context, n *chainmail.Node) (sum int, err error) {
	q := raw.SnapshotQuery{Types: []string{senders.Name()}, Limit: 100}
	if _, err = subscribe.Ask(ctx, n, senderKeys[0], false); err == nil {
		q.Snapshot, err = internalmember.Of(n).BeginSnapshot(ctx)
	}
	if err != nil {
		return 0, err
	}
	defer internalmember.Of(n).EndSnapshot(ctx, q.Snapshot)
	keys, err := readSnapshot(ctx, n, q)
	for _, x := range keys {
		for name := range x.Pages {
			if strings.HasPrefix(name, protocol.MessagePrefix) {
				return 0, fmt.Errorf("sender %s still has the page %s; the senders are %q", x.Key, name, keys)
			}
		}
		state, err := host.TypeOf(senders).Read(x.Pages)
		if err != nil {
			return 0, err
		}
		p := state.(*senderState)
		sum += p.Balance
		if p.Broken != "" && !w.lostSince(phase{}) {
			w.found.add("messages", "sender %s: %s", x.Key, p.Broken)
		}
	}
	return sum, err
}
