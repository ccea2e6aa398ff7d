package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// Subscriber is the address of an actor that subscribes to a topic.
type Subscriber struct {
	Type string `json:"type"`
	Key  string `json:"key"`
}

// SubscriberInfo describes the progress of a subscriber in one partition.
type SubscriberInfo struct {
	Subscriber
	Offset uint64 `json:"offset"`          // of the first event that it is not known to have handled
	Lag    uint64 `json:"lag"`             // number of events from there on
	Error  string `json:"error,omitempty"` // why its last attempt has failed
}

// Handler subscribes the actors of one type to a topic, and moves or ends their subscriptions.
// Handle creates it. It is safe for concurrent use.
type Handler struct {
	d   *definition
	typ string
}

const (
	// handlerPrefix followed by the name of a topic is the method of its subscribers. Its message is a partition,
	// an offset and the maximum number of events. Its answer is the offset after the last one handled.
	handlerPrefix = "topic:"
	handledMethod = "@handled" // the reply, or the failure
	retryMethod   = "@retry"

	// maxSubscribers bounds the work of a publish, which looks at each subscriber.
	maxSubscribers = 128
	// maxDeliveryEvents and maxDeliveryTime bound one turn of a subscriber, for which its other messages wait.
	maxDeliveryEvents = 1 << 16
	maxDeliveryTime   = 100 * time.Millisecond
	// The pause after an event has failed doubles from a second up to maxRetryPause.
	maxRetryPause = 5 * time.Minute
	maxErrorBytes = 512
)

// Handle defines how the actors of typ handle the events of t. A key gets them once it has subscribed. f is like
// the handler of actor.Handle, and each event takes effect on the key exactly once, in the order of its partition.
//
// Several events may share one turn and one commit. If f fails for one of them, the changes for all are undone,
// and the earlier ones are handled again. An event that fails is retried without limit, with pauses of up to 5
// minutes. Later events of its partition wait. Topic.Describe shows the error, and Seek skips the event.
// An event that sets a field which the subscriber's program lacks fails in the same way, without a call of f.
// An event that kills its process 3 times is not retried until Seek is called.
//
// Interceptors see the method topic:NAME.
func Handle[T, S any](t *Topic[T], typ *actor.Type[S], f func(ctx context.Context, state *S, e Event[T]) error) *Handler {
	target := host.TypeOf(typ)
	none := reflect.TypeFor[actor.None]()
	target.Define(&host.Method{Name: handlerPrefix + t.Name(), Message: none, Answer: none, IsPrivate: true,
		Handle: func(ctx context.Context, state any, body []byte) ([]byte, error) {
			return t.d.deliver(ctx, body, t.decode, func(e event) error { return f(ctx, state.(*S), typedEvent[T](e)) })
		}}, f != nil)
	return &Handler{t.d, typ.Name()}
}

// deliver runs in a subscriber when a partition tells it of new events. It reads some of them,
// calls handle for each, and returns the encoded offset that follows the last one handled.
func (d *definition) deliver(ctx context.Context, body []byte, decode decoder, handle func(event) error) ([]byte, error) {
	turn, in := host.Current(ctx), binenc.NewReader(body)
	partition, next, count := int(in.Number()), in.Number(), in.Number()
	if m := turn.Received(); m == nil || m.Origin.Type != d.typ.Name {
		return nil, protocol.Errorf(protocol.AppInvalid, "only topic %s calls this method; publish an event to it", d.typ.Name)
	}
	if !in.Whole() {
		return nil, protocol.Errorf(protocol.AppInvalid, "the notification of topic %s cannot be decoded", d.typ.Name)
	}
	found, err := d.fetch(partition, readRequest{Offset: next}, func(c calls.Call) ([]byte, error) {
		// The internal method bypasses the interceptors, which could refuse this read.
		c.Method, c.Shown = logs.TopicOwnReadMethod, c.Method
		r, err := calls.Of(turn.Node()).Do(ctx, c)
		return r.Body, err
	})
	if err != nil {
		return nil, err
	}
	droppedAt, dropped := d.firstDropped(turn, found.Batches, next)
	var began time.Time
	for e, err := range (reader{definition: d, decode: decode}).events(partition, found.Batches, next, next+count) {
		if began.IsZero() { // decoding a large batch must not use up the time
			began = time.Now()
		}
		if err == nil && e.Offset == droppedAt {
			err = dropped
		}
		if err == nil {
			err = handle(e)
		}
		if err != nil { // a final error, because the partition does the retries
			return nil, protocol.Errorf(protocol.AppInvalid, "offset %d: %v", e.Offset, err)
		}
		next = e.Offset + 1
		// The subscriber's other messages wait for this turn. The partition delivers the rest again.
		if turn.ShouldEnd() || time.Since(began) > maxDeliveryTime {
			break
		}
	}
	return binenc.AppendNumber(nil, next), nil
}

// firstDropped returns the offset of the first event from next on that sets a field which this program
// lacks, and the error for it. Otherwise the offset is noEnd.
func (d *definition) firstDropped(turn *host.Turn, batches []logs.Batch, next uint64) (uint64, error) {
	if d.publish == nil { // the events of a change feed are states, which Migrate converts
		return noEnd, nil
	}
	isRetired := func(path string) bool { return d.publish.IsRetired(turn, "[]."+path) }
	for _, b := range batches {
		first := int(max(next, b.Offset) - b.Offset)
		if i, path := d.publish.Fields().DroppedInList(b.Records, first, isRetired); path != "" {
			return b.Offset + uint64(i), fmt.Errorf("the event sets the field %.128q, which this member's program lacks; "+
				"it waits for a program with that field", path)
		}
	}
	return noEnd, nil
}

// Subscribe makes the actor with a key get the events of all partitions, beginning with the oldest that are
// retained. If it has subscribed already, it continues where it is, so a program may call Subscribe at each start.
// After an error, some partitions may have the subscription: call it again.
//
// A topic has at most 128 subscribers. It keeps each event until all of them have handled it.
func (h *Handler) Subscribe(ctx context.Context, a actor.Asker, key string) error {
	return h.d.Subscribe(ctx, a, Subscriber{h.typ, key}, nil)
}

// Seek makes the actor with a key continue at the given offsets, and subscribes it if necessary.
// For example, Info.End skips all earlier events. Events that are being delivered may still come
// first. It fails with rpc.ErrCompacted if an offset is not retained or is in a Gap, and with
// rpc.ErrRejected if it is beyond the end of its partition. A client needs the permission for the method seek, and for
// subscribe too if the subscriber is new or a partition has no offset.
func (h *Handler) Seek(ctx context.Context, a actor.Asker, key string, to Offsets) error {
	return h.d.Subscribe(ctx, a, Subscriber{h.typ, key}, to)
}

// Unsubscribe ends a subscription, if there is one. Events that are being delivered may still come.
func (h *Handler) Unsubscribe(ctx context.Context, a actor.Asker, key string) error {
	return h.d.Unsubscribe(ctx, a, Subscriber{h.typ, key})
}

type subscribeRequest struct {
	Subscriber
	Offset *uint64 `json:"offset,omitempty"`
}

// Subscribe subscribes an actor to all partitions, at the given offsets. In a partition without
// one, a new subscriber begins with the oldest event, and an existing one continues.
func (d *definition) Subscribe(ctx context.Context, a actor.Asker, s Subscriber, to Offsets) error {
	if err := d.checkOffsets("subscribe", to); err != nil {
		return err
	}
	return d.forEach(func(n int, key string) error {
		if offset, ok := to[n]; ok {
			return d.seekOrSubscribe(ctx, a, key, subscribeRequest{s, &offset})
		}
		_, err := d.subscribe.Ask(ctx, a, key, subscribeRequest{Subscriber: s})
		return err
	})
}

// seekOrSubscribe sets the offset of a subscriber in one partition. Moving a subscription and
// creating one are separate methods, so that the permission for one does not give the other.
func (d *definition) seekOrSubscribe(ctx context.Context, a actor.Asker, key string, q subscribeRequest) error {
	_, err := d.seek.Ask(ctx, a, key, q)
	if errors.Is(err, rpc.ErrNotFound) {
		_, err = d.subscribe.Ask(ctx, a, key, q)
	}
	if errors.Is(err, rpc.ErrDuplicate) { // another caller has subscribed it meanwhile
		_, err = d.seek.Ask(ctx, a, key, q)
	}
	return err
}

// Unsubscribe removes an actor's subscription from all partitions.
func (d *definition) Unsubscribe(ctx context.Context, a actor.Asker, s Subscriber) error {
	return d.forEach(func(_ int, key string) error {
		_, err := d.remove.Ask(ctx, a, key, s)
		return err
	})
}

// subscription is a partition's record of one subscriber: its offset, and the state of its
// delivery and retries.
type subscription struct {
	Subscriber
	Offset uint64 `json:"Offset"`
	// Count limits the events in the next delivery. It is 1 after a failure, to find the event that fails.
	Count uint64 `json:"Count"`
	// An event before SuspectsEnd has killed a process, so Count stays 1 until then.
	SuspectsEnd uint64 `json:"SuspectsEnd"`
	// Token is that of the delivery or the retry in flight; 0 if the subscriber waits for events.
	Token    uint64 `json:"Token"`
	IsPaused bool   `json:"IsPaused"` // a retry is in flight
	Failures int    `json:"Failures"` // number of failed deliveries of the event at Offset alone
	Error    string `json:"Error"`
}

// name returns the key of a subscription in state.Subscribers.
func (s Subscriber) name() string { return s.Type + "/" + s.Key }

// maxSubscriberKey is the maximum length of a subscriber's key, in bytes. The key becomes part of
// a page's name, whose length is limited.
const maxSubscriberKey = 512

// keepSubscribers gives a restored partition the subscribers that its snapshot lacks. Nothing would tell them that they
// get no more events. They continue with those that they have not handled.
func keepSubscribers(saved, replaced any) {
	s := saved.(*state)
	for name, x := range replaced.(*state).Subscribers.All() {
		if !s.Subscribers.Has(name) && s.Subscribers.Len() < maxSubscribers {
			offset := min(max(x.Offset, s.Head.First), s.Head.Next)
			s.Subscribers.Set(name, subscription{Subscriber: x.Subscriber, Offset: offset, Count: maxDeliveryEvents})
		}
	}
}

func (d *definition) defineSubscriptions(typ *actor.Type[state]) {
	define := func(name string, f func(*partition, subscribeRequest) error) *actor.Method[subscribeRequest, actor.None] {
		return actor.Handle(typ, name, func(ctx context.Context, s *state, q subscribeRequest) (actor.None, error) {
			p, err := d.partition(ctx, s)
			if err != nil {
				return actor.None{}, err
			}
			if err := f(p, q); err != nil {
				return actor.None{}, err
			}
			// A subscriber that has moved may no longer need the oldest segments.
			return actor.None{}, p.maintain()
		})
	}
	d.subscribe = define("subscribe", (*partition).subscribe)
	d.seek = define("seek", (*partition).seek)
	d.remove = actor.Handle(typ, "unsubscribe", func(ctx context.Context, s *state, x Subscriber) (actor.None, error) {
		p, err := d.partition(ctx, s)
		if err != nil {
			return actor.None{}, err
		}
		s.Subscribers.Delete(x.name())
		// The subscriber may have been the last one to need the oldest segments.
		return actor.None{}, p.maintain()
	})
	d.internal(handledMethod, onCurrent((*partition).onHandled))
	d.internal(retryMethod, onCurrent(func(p *partition, s subscription, _ []byte) { p.notify(s) }))
}

func (p *partition) subscribe(q subscribeRequest) error {
	s, exists := p.Subscribers.Get(q.name())
	offset := *cmp.Or(q.Offset, &p.Head.First)
	switch err := p.bounds().check(offset); {
	case q.Key == "" || len(q.Key) > maxSubscriberKey:
		return protocol.Errorf(protocol.AppInvalid, "the key of a subscriber must be 1 to %d bytes, not %d",
			maxSubscriberKey, len(q.Key))
	case !p.turn.KnowsMethod(q.Type, handlerPrefix+p.d.typ.Name):
		return protocol.Errorf(protocol.AppInvalid,
			"no member has a type %.64q that handles this topic; define that with topic.Handle", q.Type)
	case !exists && p.Subscribers.Len() >= maxSubscribers:
		return protocol.Errorf(protocol.AppInvalid,
			"the topic has %d subscribers, which is the limit; remove one, or use Read", maxSubscribers)
	case err != nil:
		return err
	case exists && q.Offset != nil:
		return protocol.Errorf(protocol.AppDuplicate, `%s has subscribed already; to move it, call "seek"`, q.name())
	case !exists:
		p.notify(subscription{Subscriber: q.Subscriber, Offset: offset, Count: maxDeliveryEvents})
	case s.IsPaused: // a new program may have fixed the handler
		p.notify(s)
	}
	return nil
}

func (p *partition) seek(q subscribeRequest) error {
	if q.Offset == nil {
		return protocol.Errorf(protocol.AppInvalid, `"seek" needs an offset`)
	}
	if _, exists := p.Subscribers.Get(q.name()); !exists {
		return protocol.Errorf(protocol.AppNotFound, `%.128q has not subscribed; call "subscribe"`, q.name())
	}
	if err := p.bounds().check(*q.Offset); err != nil {
		return err
	}
	p.notify(subscription{Subscriber: q.Subscriber, Offset: *q.Offset, Count: maxDeliveryEvents})
	return nil
}

// notifyAll tells each subscriber that has no message in flight about the partition's new events.
func (p *partition) notifyAll() {
	for _, s := range p.Subscribers.All() {
		if s.Token == 0 {
			p.notify(s)
		}
	}
}

// notify tells a subscriber to handle the events from its offset on, if there are any, and stores
// its subscription. Replies to earlier notifications are then ignored.
func (p *partition) notify(s subscription) {
	s.Token = 0
	s.IsPaused = false
	s.Offset = p.Head.afterGap(s.Offset)
	if s.Offset < p.Head.Next {
		count := min(s.Count, p.Head.Next-s.Offset) // a snapshot with this message may lack later events
		body := binenc.AppendNumber(binenc.AppendNumber(binenc.AppendNumber(nil, uint64(p.number)), s.Offset), count)
		p.post(&s, messages.Message{To: protocol.Key{Type: s.Type, Name: s.Key}, Method: handlerPrefix + p.d.typ.Name, Body: body,
			ReplyTo: handledMethod, OnFailure: handledMethod})
	}
	p.Subscribers.Set(s.name(), s)
}

// post sends a durable message for a subscription. It tags the message with the subscription's
// name and a new fencing token, so that the outcomes of earlier messages are recognized as stale.
func (p *partition) post(s *subscription, m messages.Message) {
	s.Token = p.turn.NextToken()
	m.Tag = strconv.FormatUint(s.Token, 10) + " " + s.name()
	p.turn.Post(m)
}

// onCurrent wraps a handler of the replies and retries of subscriptions, so that it ignores stale
// ones. f is called only if the message has the latest fencing token of its subscription.
func onCurrent(f func(p *partition, s subscription, body []byte)) func(*partition, []byte) error {
	return func(p *partition, body []byte) error {
		token, name, _ := strings.Cut(p.turn.Received().Tag, " ")
		if s, exists := p.Subscribers.Get(name); exists && strconv.FormatUint(s.Token, 10) == token {
			f(p, s, body)
		}
		return p.maintain()
	}
}

// onHandled processes a subscriber's reply to a delivery of events: it advances the subscriber's
// offset, or arranges a retry after a failure.
func (p *partition) onHandled(s subscription, answer []byte) {
	m := p.turn.Received()
	if m.CauseCode == 0 {
		in := binenc.NewReader(answer)
		next := in.Number()
		if !in.Whole() {
			// Any guess would repeat or skip events. s keeps its token, so only Seek goes on.
			s.Error = "the subscriber's answer cannot be decoded; to go on, subscribe at an offset"
			p.Subscribers.Set(s.name(), s)
			return
		}
		s = subscription{Subscriber: s.Subscriber, Offset: min(next, p.Head.Next), Count: s.Count, SuspectsEnd: s.SuspectsEnd}
		// Deliveries stay at one event until they have passed those that may have killed a process.
		if s.Offset >= s.SuspectsEnd {
			s.Count = min(2*s.Count, maxDeliveryEvents)
		}
		p.notify(s)
		return
	}
	hasCrashed := m.HasCrashed()
	if hasCrashed {
		s.SuspectsEnd = min(s.Offset+s.Count, p.Head.Next)
	}
	s.Error = m.Cause[:min(len(m.Cause), maxErrorBytes)]
	// The whole delivery was undone. Single events let those before the failing one take effect.
	if s.Count > 1 {
		s.Count = 1
		p.notify(s)
		return
	}
	p.turn.Warn("subscriber has failed; see: cluster topic list", s.Error)
	// A retry would kill the process again, so an operator has to decide.
	if hasCrashed { // s keeps its token, so only Seek sends another delivery
		s.Error += "; to retry or skip the event, subscribe at an offset"
		p.Subscribers.Set(s.name(), s)
		return
	}
	at := p.turn.Now().Add(syncx.Backoff{First: time.Second, Max: maxRetryPause}.Delay(int(s.Failures)))
	s.Failures = s.Failures + 1
	s.IsPaused = true
	p.post(&s, messages.Message{To: protocol.Key{Type: p.d.typ.Name, Name: p.turn.Key()}, Method: retryMethod, At: due.WallOf(at)})
	p.Subscribers.Set(s.name(), s)
}
