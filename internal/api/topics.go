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
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/internal/calls"
	"chainmail/rpc"
	"chainmail/topic"
)

// anyTopic is the value of host.Type.Topic.
type anyTopic interface {
	Describe(ctx context.Context, a actor.Asker) (topic.Info, error)
	PublishJSON(ctx context.Context, a actor.Asker, records []TopicRecord, opts ...rpc.Option) error
	Read(ctx context.Context, a actor.Asker, at topic.Offsets, isBackward bool) iter.Seq2[topic.Event[any], error]
	Subscribe(ctx context.Context, a actor.Asker, s topic.Subscriber, to topic.Offsets) error
	Unsubscribe(ctx context.Context, a actor.Asker, s topic.Subscriber) error
}

// TopicRecord is an event to publish.
type TopicRecord = topic.Record[json.RawMessage]

// TopicEvent is an event of a topic. In a change feed, Value is a topic.Change whose state has the format of
// Item.Value.
type TopicEvent struct {
	Partition int       `json:"partition"`
	Offset    uint64    `json:"offset"`
	Time      time.Time `json:"time"`
	Name
	Value json.RawMessage `json:"value"`
}

// TopicStatus is an element of the list of topics.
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

// onTopic binds a handler to the topic in the path of its request.
func onTopic(f func(*actorHandlers, anyTopic, http.ResponseWriter, *http.Request) error) handle {
	return func(s *Server, w http.ResponseWriter, r *http.Request) error {
		h, name := s.actors, r.PathValue("type")
		if t := h.types.custom[name]; t != nil && t.Topic != nil {
			return f(h, t.Topic.(anyTopic), w, r)
		}
		return h.types.missing(name, "describe",
			problem("rejected", "member %s has no topic %q; it has %q", h.node.ID(), name, h.types.topics()))
	}
}

func (h *actorHandlers) listTopics(w http.ResponseWriter, r *http.Request) error {
	return respond(w, r, func(ctx context.Context) ([]TopicStatus, error) {
		names := h.types.topics()
		all := make([]TopicStatus, len(names))
		var wg sync.WaitGroup
		for i, name := range names {
			wg.Go(func() {
				var err error
				if all[i].Info, err = h.types.custom[name].Topic.(anyTopic).Describe(ctx, h.node); err != nil {
					all[i].Error = err.Error()
				}
			})
		}
		wg.Wait()
		return all, nil
	})
}

func (h *actorHandlers) describeTopic(t anyTopic, w http.ResponseWriter, r *http.Request) error {
	return respond(w, r, func(ctx context.Context) (topic.Info, error) { return t.Describe(ctx, h.node) })
}

func (h *actorHandlers) publish(t anyTopic, w http.ResponseWriter, r *http.Request) error {
	var c calls.Call
	if err := readCallOptions(r, &c); err != nil {
		return err
	}
	return perform(w, r, func(ctx context.Context, records []TopicRecord) error {
		return t.PublishJSON(ctx, h.node, records, rpc.WithIdempotencyKey(cmp.Or(c.CallerKey, c.IdempotencyKey)))
	})
}

func parseOffsets(text string) (topic.Offsets, error) {
	at, err := topic.ParseOffsets(text)
	if err != nil {
		return nil, problem("bad-request", "%v", err)
	}
	return at, nil
}

func (h *actorHandlers) subscribe(t anyTopic, w http.ResponseWriter, r *http.Request) error {
	return perform(w, r, func(ctx context.Context, s Subscription) error {
		to, err := parseOffsets(s.Offsets)
		if err != nil {
			return err
		}
		return t.Subscribe(ctx, h.node, s.Subscriber, to)
	})
}

func (h *actorHandlers) unsubscribe(t anyTopic, w http.ResponseWriter, r *http.Request) error {
	return perform(w, r, func(ctx context.Context, s topic.Subscriber) error { return t.Unsubscribe(ctx, h.node, s) })
}

// heartbeatInterval is the interval at which the stream of a topic repeats its offsets.
const heartbeatInterval = 5 * time.Second

// readTopic streams the events of a topic. The ID of each server-sent event has the offsets at which to resume.
func (h *actorHandlers) readTopic(t anyTopic, w http.ResponseWriter, r *http.Request) error {
	ctx, done := h.long.untilClosed(r.Context())
	defer done()
	isBackward := r.URL.Query().Get("backward") == "true"
	at, err := h.startOffsets(ctx, t, resumeToken(r), isBackward)
	if err != nil {
		return err
	}
	return h.long.sendEvents(w, r, func(yield func(string, error) bool) {
		for yield(fmt.Sprintf("id: %s\n\n", at), context.Cause(ctx)) {
			part, done := context.WithCancel(ctx)
			if !isBackward {
				time.AfterFunc(heartbeatInterval, done)
			}
			for e, err := range t.Read(part, h.node, at, isBackward) {
				if err != nil && part.Err() != nil {
					break
				}
				var text []byte
				if at[e.Partition] = e.Offset + 1; isBackward {
					at[e.Partition] = e.Offset
				}
				if err == nil {
					text, err = h.types.eventJSON(r.PathValue("type"), &e)
				}
				if !yield(fmt.Sprintf("id: %s\ndata: %s\n\n", at, text), err) {
					done()
					return
				}
			}
			if done(); isBackward && ctx.Err() == nil {
				return
			}
		}
	})
}

// startOffsets parses the parameter from, which may also be "oldest" or "end".
func (h *actorHandlers) startOffsets(ctx context.Context, t anyTopic, from string, isBackward bool) (topic.Offsets, error) {
	if from != "" && from != "oldest" && from != "end" {
		return parseOffsets(from)
	}
	info, err := t.Describe(ctx, h.node)
	if from == "end" || from == "" && isBackward {
		return info.End(), err
	}
	return info.Oldest(), err
}

func (c *catalog) eventJSON(typ string, e *topic.Event[any]) (_ []byte, err error) {
	if raw, isChange := e.Value.(topic.Change[map[string][]byte]); isChange && c.custom[typ].Feed != nil {
		change := topic.Change[json.RawMessage]{Stamp: raw.Stamp, Deleted: raw.Deleted, Omitted: raw.Omitted}
		if len(raw.State) > 0 {
			change.State, err = c.itemValue(c.custom[typ].Feed.Source, admin.Item{Pages: raw.State})
		}
		if e.Value = change; err != nil {
			return nil, err
		}
	}
	value, err := json.Marshal(e.Value)
	if err != nil {
		return nil, fmt.Errorf("offset %d of partition %d cannot be written as JSON: %w", e.Offset, e.Partition, err)
	}
	return json.Marshal(TopicEvent{e.Partition, e.Offset, e.Time, MakeName(e.Key), value})
}

// TopicPath returns the path of a method of a topic.
func TopicPath(name, method string) string { return "/v1/topics/" + escapeSegment(name) + "/" + method }

// Publish appends records to a topic, at most once.
func (c *Client) Publish(ctx context.Context, name string, records []TopicRecord) error {
	return c.do(ctx, http.MethodPost, TopicPath(name, "publish"), coordinator.NewKey(), records, nil, true)
}

// ReadTopic yields the events of a topic. from is a parameter of the route. If the member stops or becomes
// unreachable, the stream resumes at another one.
func (c *Client) ReadTopic(ctx context.Context, name, from string, isBackward bool) iter.Seq2[TopicEvent, error] {
	return decodeEvents[TopicEvent](c.follow(ctx, from, func(from string) string {
		return TopicPath(name, "read") + "?" + url.Values{"from": {from}, "backward": {fmt.Sprint(isBackward)}}.Encode()
	}))
}
