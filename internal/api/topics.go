package api

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
	"chainmail/topic"
)

// anyTopic lets the HTTP handlers use a topic without knowing the Go type of its events.
// host.Type.Topic holds one.
type anyTopic interface {
	Describe(ctx context.Context, a actor.Asker) (topic.Info, error)
	PublishJSON(ctx context.Context, a actor.Asker, records []TopicRecord, opts ...rpc.Option) error
	Read(ctx context.Context, a actor.Asker, at topic.Offsets, isBackward bool) iter.Seq2[topic.Event[any], error]
	SeekOldest(ctx context.Context, a actor.Asker, s topic.Subscriber) error
	StartOffsets(ctx context.Context, a actor.Asker, from string, isBackward bool) (at topic.Offsets, undone, err error)
	Subscribe(ctx context.Context, a actor.Asker, s topic.Subscriber, to topic.Offsets) error
	Unsubscribe(ctx context.Context, a actor.Asker, s topic.Subscriber) error
	ValueJSON(value any, showState func(typ string, pages map[string][]byte) (json.RawMessage, error)) ([]byte, error)
}

// TopicRecord is an event to publish to a topic over HTTP, with its value as JSON.
type TopicRecord = topic.Record[json.RawMessage]

// TopicEvent is an event read from a topic, as the HTTP API sends it. In a change feed, Value is a
// topic.Change whose state has the format of Item.Value.
type TopicEvent struct {
	Partition int       `json:"partition"`
	Offset    uint64    `json:"offset"`
	Time      time.Time `json:"time"`
	Name
	Value json.RawMessage `json:"value"`
	Error string          `json:"error,omitempty"` // why the value cannot be shown, and is null
}

// TopicStatus describes one topic in the listing of topics: its partitions, offsets and
// subscribers.
type TopicStatus struct {
	topic.Info
	Error string `json:"error,omitempty"` // why some partitions are missing, and shown as empty
}

// Subscription is the request to subscribe an actor to a topic.
type Subscription struct {
	topic.Subscriber
	Offsets string `json:"offsets,omitempty"` // where it continues; "": where it is, or at the oldest events
}

// topics returns the types that are topics, sorted by name.
func (c *catalog) topics() []string {
	return slices.DeleteFunc(c.typeNames(), func(name string) bool { return c.custom[name] == nil || c.custom[name].Topic == nil })
}

// topicInPath returns the topic that the path of r names.
func (h *actorHandlers) topicInPath(r *http.Request) (anyTopic, error) {
	name := r.PathValue("type")
	if t := h.types.custom[name]; t != nil && t.Topic != nil {
		return t.Topic.(anyTopic), nil
	}
	next := "a topic is defined in Go, and listed in Config.Types"
	if names := h.types.topics(); len(names) > 0 {
		next = fmt.Sprintf("its topics are %q", names)
	}
	return nil, h.types.missing(name, "describe", problem("rejected", "member %s has no topic %q; %s", h.node.ID(), name, next))
}

func (h *actorHandlers) listTopics(ctx context.Context, _ *http.Request, _ NoBody) ([]TopicStatus, error) {
	names := h.types.topics()
	all := make([]TopicStatus, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() {
			var err error
			all[i].Info, err = h.types.custom[name].Topic.(anyTopic).Describe(ctx, h.node)
			if err != nil {
				all[i].Error = err.Error()
			}
		})
	}
	wg.Wait()
	return all, nil
}

func (h *actorHandlers) describeTopic(ctx context.Context, r *http.Request, _ NoBody) (topic.Info, error) {
	t, err := h.topicInPath(r)
	if err != nil {
		return topic.Info{}, err
	}
	return t.Describe(ctx, h.node)
}

func (h *actorHandlers) publish(ctx context.Context, r *http.Request, records []TopicRecord) (struct{}, error) {
	t, err := h.topicInPath(r)
	if err != nil {
		return struct{}{}, err
	}
	var c calls.Call
	if err := readCallOptions(r, &c); err != nil {
		return struct{}{}, err
	}
	if i := slices.IndexFunc(records, func(x TopicRecord) bool { return x.Value == nil }); i >= 0 {
		return struct{}{}, problem("bad-request", "record %d has no value", i)
	}
	err = t.PublishJSON(ctx, h.node, records, rpc.WithIdempotencyKey(cmp.Or(c.IdempotencyKey, c.RequestID)))
	if c.IsRepeat && rpc.ClassOf(err) == rpc.ErrFailed {
		// An interceptor has refused this attempt. The earlier one may still arrive, and pass.
		err = problem("unknown-outcome", "repeated: %v", err)
	}
	return struct{}{}, err
}

func (h *actorHandlers) subscribe(ctx context.Context, r *http.Request, s Subscription) (struct{}, error) {
	t, err := h.topicInPath(r)
	if err != nil {
		return struct{}{}, err
	}
	var to topic.Offsets
	if s.Offsets != "" {
		if err := h.auth.authorizeCall(r, rpc.Message{Type: r.PathValue("type"), Method: "seek"}); err != nil {
			return struct{}{}, err
		}
		if s.Offsets == "oldest" {
			return struct{}{}, t.SeekOldest(ctx, h.node, s.Subscriber)
		}
		var undone error
		if to, undone, err = t.StartOffsets(ctx, h.node, s.Offsets, false); err != nil || undone != nil {
			return struct{}{}, cmp.Or(err, undone)
		}
	}
	return struct{}{}, t.Subscribe(ctx, h.node, s.Subscriber, to)
}

func (h *actorHandlers) unsubscribe(ctx context.Context, r *http.Request, s topic.Subscriber) (struct{}, error) {
	t, err := h.topicInPath(r)
	if err != nil {
		return struct{}{}, err
	}
	info, err := t.Describe(ctx, h.node)
	if err == nil && !slices.ContainsFunc(info.Partitions, func(p topic.PartitionInfo) bool {
		return slices.ContainsFunc(p.Subscribers, func(x topic.SubscriberInfo) bool { return x.Subscriber == s })
	}) {
		return struct{}{}, problem("not-found", "topic %s has no subscriber %.64q with the key %.64q",
			info.Name, s.Type, s.Key)
	}
	return struct{}{}, t.Unsubscribe(ctx, h.node, s)
}

// readTopic streams the events of a topic. The ID of each server-sent event has the offsets at which to resume.
func (h *actorHandlers) readTopic(w http.ResponseWriter, r *http.Request) error {
	t, err := h.topicInPath(r)
	if err != nil {
		return err
	}
	ctx, done := h.long.untilClosed(r.Context())
	defer done()
	isBackward := boolParam(r, "backward", false)
	// Check the offsets first. An error status stops a browser's EventSource, but one inside the
	// stream makes it reconnect.
	from := followerCursor(r, "from")
	at, undone, err := t.StartOffsets(ctx, h.node, from, isBackward)
	if err != nil {
		return keepReconnecting(w, err, problemOf)
	}
	start := at
	if !isBackward && cmp.Or(from, "oldest") == "oldest" {
		start = nil // the retention may overtake fixed offsets before the first event
	}
	s := h.long.newStream(w)
	err = h.long.sendEvents(s, r, func(yield func(event, error) bool) {
		out := newTopicEncoder(at, isBackward)
		first := out.position()
		if undone != nil { // as one event, neither can arrive without the other
			first.text = slices.Concat(out.idLine(), problemEvent(resetEvent, problemOf(undone)))
		}
		if !yield(first, context.Cause(ctx)) {
			return
		}
		for e, err := range t.Read(ctx, calls.Via(s), start, isBackward) {
			if err := cmp.Or(context.Cause(ctx), err); err != nil {
				yield(event{}, err)
				return
			}
			if !yield(out.encode(h.types.topicEvent(t, e)), nil) {
				return
			}
		}
	})
	return keepReconnecting(w, err, problemOf)
}

// topicEvent converts the value of an event to JSON. If that fails, the error goes into the event.
// Ending the stream instead would make the client resume at the same event forever.
func (c *catalog) topicEvent(t anyTopic, e topic.Event[any]) TopicEvent {
	out := TopicEvent{Partition: e.Partition, Offset: e.Offset, Time: e.Time, Name: MakeName(e.Key)}
	var err error
	out.Value, err = t.ValueJSON(e.Value, func(typ string, pages map[string][]byte) (json.RawMessage, error) {
		return c.itemValue(typ, pages, host.WithEntries)
	})
	if err != nil {
		out.Error = err.Error()
	}
	return out
}

// ReadTopic yields the events of a topic. The argument from is the starting point: "oldest",
// "end", or offsets such as "0:17,1:4". If the member stops or becomes unreachable, the stream
// resumes at another one. It ends with rpc.ErrCompacted if its position is no longer valid.
func (c *Client) ReadTopic(ctx context.Context, name, from string, isBackward bool) iter.Seq2[TopicEvent, error] {
	return decodeEvents[TopicEvent](untilReset(c.follow(ctx, from, func(from string) string {
		return readTopic.At(name).Query(url.Values{"from": {from}, "backward": {fmt.Sprint(isBackward)}}).Path()
	})))
}

// lastEventHeader is the header in which a browser sends its resume token when it reconnects.
const lastEventHeader = "Last-Event-ID"
