package topic

import (
	"strconv"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
)

// Change is the value of an event in a change feed. The key of the event is the key that has changed.
type Change[T any] struct {
	Stamp   string `json:"stamp"` // of the write, formatted as in rpc.Result
	Deleted bool   `json:"deleted,omitempty"`
	// Omitted reports that the state had more than 1 MiB, so read it from its key, or that the key was erased since.
	Omitted bool `json:"omitted,omitempty"`
	State   T    `json:"state"` // after the change; the zero value if Deleted or Omitted is true
}

// rawChange is a Change as it is stored. Its state is the raw pages, which each reader decodes and migrates.
type rawChange = Change[map[string][]byte]

// changeMethod is the internal method that appends one change of a key to a partition of a change
// feed. Its body is a batch with one rawChange.
const changeMethod = "@change"

// NewFeed defines a topic that is the change feed of source. Each committed change of a state becomes one event,
// in the order of its key's changes. That includes deletes, expiry, conversions to a new schema version, and
// restores. The event is committed with the change, as a durable message. So a write fails with rpc.ErrOverloaded
// if about 10 MiB of its key's changes wait for the topic, and actor.Send fails from 1 MiB on.
//
// Changes are published by the members that have the feed in Config.Types. So it is complete from the time
// when all members have it. Each event has the whole state, and whoever may read the topic can see it.
// The Migrate function of source must handle the schema versions of all retained events.
func NewFeed[S any](name string, source *actor.Type[S], o Options) *Topic[Change[*S]] {
	return newFeed(name, source.Name(), o, func(pages map[string][]byte) (*S, error) {
		s, err := host.TypeOf(source).Read(pages)
		state, _ := s.(*S)
		return state, err
	})
}

// NewKVFeed defines a topic that is the change feed of the built-in type kv; see NewFeed. No value
// is omitted for its size.
func NewKVFeed(name string, o Options) *Topic[Change[[]byte]] {
	return newFeed(name, kinds.KV, o, kinds.ValueIn)
}

// NewCounterFeed defines a topic that is the change feed of the built-in type counter; see
// NewFeed.
func NewCounterFeed(name string, o Options) *Topic[Change[int64]] {
	return newFeed(name, kinds.Counter, o, kinds.SumIn)
}

func newFeed[T any](name, source string, o Options, read func(pages map[string][]byte) (T, error)) *Topic[Change[T]] {
	d := newDefinition(name, o)
	d.typ.Topic = untyped{d, decodeRecords[rawChange], nil}
	d.typ.Feed = &host.Feed{Source: source, Message: d.changeMessage, Partition: d.partitionKey}
	d.defineErasure()
	d.internal(changeMethod, func(p *partition, body []byte) error { return p.append(body, 1) })
	return &Topic[Change[T]]{d.typ.Ref(), d, func(data []byte) (decoded, error) {
		var raw []Record[rawChange]
		err := actor.CBOR.Unmarshal(data, &raw)
		changes := make([]Record[Change[T]], len(raw))
		for i := 0; i < len(raw) && err == nil; i++ {
			changes[i].Key = raw[i].Key
			changes[i].Value, err = readChange(raw[i].Value, read)
		}
		return &decodedOf[Change[T]]{changes}, err
	}}
}

// readChange converts a stored event of a change feed into a typed Change. The function read
// decodes its state, if it has one.
func readChange[T any](raw rawChange, read func(pages map[string][]byte) (T, error)) (c Change[T], err error) {
	c = (Change[T]{Stamp: raw.Stamp, Deleted: raw.Deleted, Omitted: raw.Omitted})
	if !c.Deleted && !c.Omitted {
		c.State, err = read(raw.State)
	}
	return c, err
}

func (d *definition) changeMessage(key, stamp string, pages map[string][]byte) messages.Message {
	c, size := rawChange{Stamp: stamp, Deleted: len(pages) == 0, State: pages}, 0
	for name, data := range pages {
		size += protocol.PageSize(name, data) // more than its encoding takes
	}
	if size > kinds.MaxValue+1<<10 {
		c.Omitted = true
		c.State = nil
	}
	body, _ := actor.CBOR.Marshal([]Record[rawChange]{{key, c}}) // cannot fail
	return messages.Message{To: d.partitionKey(key), Method: changeMethod, Body: body}
}

func (d *definition) partitionKey(key string) protocol.Key {
	return protocol.Key{Type: d.typ.Name, Name: strconv.Itoa(d.partitionOf(key))}
}
