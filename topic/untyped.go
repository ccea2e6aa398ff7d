package topic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"reflect"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/schema"
	"chainmail/rpc"
)

// untyped lets the HTTP API publish to and read a topic without knowing the Go type of its values.
// The API finds it in host.Type.Topic. The values of a change feed are rawChanges.
type untyped struct {
	*definition
	decode      decoder
	publishJSON func(context.Context, actor.Asker, []Record[json.RawMessage], []rpc.Option) error // nil for a change feed
}

// PublishJSON publishes events whose values are given as JSON, with the guarantees of
// Topic.PublishBatch. It fails for a change feed.
func (u untyped) PublishJSON(ctx context.Context, a actor.Asker, records []Record[json.RawMessage], opts ...rpc.Option) error {
	if u.publishJSON == nil {
		return u.errIsFeed()
	}
	return u.publishJSON(ctx, a, records, opts)
}

// publishJSON decodes the JSON values of records as T, and publishes them. It decodes each value
// separately, so that an error describes a value and not the list.
func (t *Topic[T]) publishJSON(ctx context.Context, a actor.Asker, records []Record[json.RawMessage], opts []rpc.Option) error {
	var typed []Record[T]
	var decodeErr error
	for i, r := range records {
		typed = append(typed, Record[T]{Key: r.Key})
		in := codec.NewJSONReader(bytes.NewReader(r.Value))
		err := cmp.Or(schema.CheckPresent(r.Value, reflect.TypeFor[T]()), in.Decode(&typed[i].Value))
		if err != nil && decodeErr == nil {
			decodeErr = protocol.Errorf(protocol.AppBadBody, "topic %s: the value of record %d: %v",
				t.Name(), i, schema.Explain(err, reflect.TypeFor[T]()))
		}
	}
	if decodeErr == nil {
		return t.PublishBatch(ctx, a, typed, opts...)
	}
	var c calls.Call
	c.Apply(opts)
	if c.IdempotencyKey == "" {
		return decodeErr
	}
	// Even records that this program refuses may repeat a call that another version has run.
	err := publishBatch(ctx, t.d, a, records, opts, func(part []Record[json.RawMessage]) (calls.Call, error) {
		text, err := json.Marshal(part)
		repeat := t.d.publish.Call("", t.d.publish.Fields().FromOtherJSON(text))
		repeat.IsRepeatOnly = true
		return repeat, err
	})
	if calls.AppCode(err) == protocol.AppBadBody {
		return decodeErr
	}
	return err
}

// StartOffsets returns the offsets at which a read through the HTTP API begins. The text from is a
// list of offsets, "oldest", "end" or "". Listed offsets are checked, but are accepted if a
// partition does not answer, because a reader waits for it. Those in a gap are moved to its beginning,
// and undone is then the error to tell the reader.
func (u untyped) StartOffsets(ctx context.Context, a actor.Asker, from string, isBackward bool) (at Offsets, undone, err error) {
	info, notDescribed := u.Describe(ctx, a)
	switch {
	case from == "end" || from == "" && isBackward:
		return info.End(), nil, notDescribed
	case from == "oldest" || from == "":
		return info.Oldest(), nil, notDescribed
	}
	if at, err = ParseOffsets(from); err != nil {
		return nil, nil, protocol.Errorf(protocol.AppBadBody, "%v", err)
	}
	if err := u.checkOffsets("read", at); err != nil {
		return nil, nil, err
	}
	for n, offset := range at {
		p := info.Partitions[n]
		if at[n] = p.beforeGap(offset); at[n] != offset {
			undone = u.refusal(n, errUndone(offset, at[n]))
		}
		if isBackward { // it just ends before the oldest event
			p.First = 0
		}
		if err := p.check(at[n]); err != nil && notDescribed == nil {
			return nil, nil, u.refusal(n, err)
		}
	}
	return at, undone, nil
}

// SeekOldest moves a subscriber to the oldest events, even while the retention deletes some. It
// subscribes one that is new.
func (u untyped) SeekOldest(ctx context.Context, a actor.Asker, s Subscriber) error {
	return u.forEach(func(n int, key string) (err error) {
		for offset, hasMoved := uint64(0), true; hasMoved; {
			err = u.seekOrSubscribe(ctx, a, key, subscribeRequest{s, &offset})
			offset, hasMoved = u.oldestAfter(ctx, a, n, offset, err)
		}
		return err
	})
}

// ValueJSON converts the value of an event from Read to JSON. showState converts the state in a change.
func (u untyped) ValueJSON(value any, showState func(typ string, pages map[string][]byte) (json.RawMessage, error)) (_ []byte, err error) {
	value = reflect.ValueOf(value).Elem().Interface()
	if u.typ.Feed != nil {
		show := func(pages map[string][]byte) (json.RawMessage, error) { return showState(u.typ.Feed.Source, pages) }
		if value, err = readChange(value.(rawChange), show); err != nil {
			return nil, err
		}
	}
	return json.Marshal(value)
}

// Read yields the topic's events from the given offsets on, or those before them if isBackward is
// set; see Topic.Read and Topic.ReadBackward. Each Value is a pointer.
func (u untyped) Read(ctx context.Context, a actor.Asker, at Offsets, isBackward bool) iter.Seq2[Event[any], error] {
	return func(yield func(event, error) bool) {
		r := reader{u.definition, u.decode, a}
		if isBackward {
			r.backward(ctx, at, yield)
		} else {
			r.forward(ctx, at, yield)
		}
	}
}
