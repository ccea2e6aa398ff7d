package topic

import (
	"context"
	"encoding/json"
	"iter"

	"chainmail/actor"
	"chainmail/rpc"
)

// untyped is a topic for the HTTP API, which finds it in host.Type.Topic. The values of a change feed are
// rawChanges.
type untyped struct {
	*definition
	decode decoder[any]
}

func boxed[T any](decode decoder[T]) decoder[any] {
	return converted(decode, func(v T) (any, error) { return v, nil })
}

// PublishJSON is like Topic.PublishBatch.
func (u untyped) PublishJSON(ctx context.Context, a actor.Asker, records []Record[json.RawMessage], opts ...rpc.Option) error {
	return publishAll(ctx, u.definition, a, records, func(part []Record[json.RawMessage]) ([]byte, error) {
		text, _ := json.Marshal(part) // cannot fail for JSON that was decoded
		return u.publish.FromJSON(text)
	}, opts)
}

// Read is like Topic.Read, or Topic.ReadBackward.
func (u untyped) Read(ctx context.Context, a actor.Asker, at Offsets, isBackward bool) iter.Seq2[Event[any], error] {
	r := reader[any]{u.definition, u.decode, a}
	if isBackward {
		return r.backward(ctx, at)
	}
	return r.forward(ctx, at)
}
