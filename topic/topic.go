package topic

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// Options configure a topic. A zero field means its default.
type Options struct {
	// Partitions is the number of partitions, up to 256. The default is 8. It must never change, because the events
	// of a key would lose their order. A partition that has events refuses those of a program with another number.
	Partitions int
	// Retention is how long an event is kept. It is deleted up to a sixteenth of that time later.
	// The default is 7 days. A negative value means for ever. If a new program lowers Retention or
	// MaxBytes, a partition applies that at its next write, or within a day.
	Retention time.Duration
	// MaxBytes limits the size of the topic: a partition deletes its oldest events while it exceeds MaxBytes/Partitions.
	// The default is no limit. Neither limit deletes an event that a subscriber has not handled.
	MaxBytes int64
	Replicas int // as in actor.Options
}

const (
	defaultPartitions = 8
	maxPartitions     = 256
	defaultRetention  = 7 * 24 * time.Hour
)

// Record is the key and the value of an event that is to be published to a topic.
type Record[T any] struct {
	Key   string `json:"key"`
	Value T      `json:"value"`
}

// Event is an entry of a topic as consumers get it: a published key and value, with its partition,
// offset and time.
type Event[T any] struct {
	Partition int       `json:"partition"`
	Offset    uint64    `json:"offset"`
	Time      time.Time `json:"time"` // when its partition appended it
	Key       string    `json:"key"`
	Value     T         `json:"value"`
}

// Topic is a log of events with values of type T. It is an actor.Registered, and is safe for concurrent use.
// The errors of its methods are those of actor.Method.Ask, unless they say otherwise.
//
// For permissions and interceptors, it is an actor type with the methods publish, read, describe, subscribe,
// seek and unsubscribe.
type Topic[T any] struct {
	typeRef
	d      *definition
	decode decoder // returns a *decodedOf[T]
}

type typeRef = host.Ref

// A decoder decodes a stored batch of events into their keys and values.
type decoder func(records []byte) (decoded, error)

// decoded is a decoded batch of events, whatever the type of their values.
type decoded interface {
	len() int
	at(i int) (key string, pointerToValue any)
}

type decodedOf[T any] struct{ records []Record[T] }

func (b *decodedOf[T]) len() int               { return len(b.records) }
func (b *decodedOf[T]) at(i int) (string, any) { return b.records[i].Key, &b.records[i].Value }

// definition is the part of a Topic that does not depend on the type of its values.
type definition struct {
	Options
	typ       *host.Type
	publish   *host.Method // nil for a change feed
	read      *host.Method
	reminder  *host.Method
	describe  *actor.Method[actor.None, PartitionInfo]
	subscribe *actor.Method[subscribeRequest, actor.None]
	seek      *actor.Method[subscribeRequest, actor.None]
	remove    *actor.Method[Subscriber, actor.None]
}

// New defines a topic. The name is that of its actor type; see actor.NewType. Values are encoded with CBOR.
// Errors in the definition are reported by actor.Check, or when a member starts.
func New[T any](name string, o Options) *Topic[T] {
	d := newDefinition(name, o)
	t := &Topic[T]{d.typ.Ref(), d, decodeRecords[T]}
	d.definePublish(reflect.TypeFor[[]Record[T]](), t.decode)
	d.typ.Topic = untyped{d, t.decode, t.publishJSON}
	return t
}

// definePublish defines the method that appends a batch of records, whose Go type is message.
func (d *definition) definePublish(message reflect.Type, decode decoder) {
	d.publish = d.typ.Define(&host.Method{Name: "publish", Message: message, Answer: reflect.TypeFor[uint64](),
		Handle: func(ctx context.Context, s any, body []byte) ([]byte, error) {
			// This comes first, because decoding can take a thousand times the memory of the batch.
			if err := checkBatch(body, maxRecordsIn(codec.WithoutAnnotation(body))); err != nil {
				return nil, err
			}
			records, err := decode(body)
			if err != nil {
				return nil, protocol.Errorf(protocol.AppBadBody, "topic %s: %v", d.typ.Name, err)
			}
			p, err := d.partition(ctx, s.(*state))
			// The events of a key would lose their order if one of them went to another partition.
			for i := 0; i < records.len() && err == nil; i++ {
				key, _ := records.at(i)
				err = p.checkKey(key)
			}
			if err != nil {
				return nil, err
			}
			if err := p.append(body, records.len()); err != nil {
				return nil, err
			}
			first := p.Head.Next - uint64(records.len()) // a gap may have come before them
			return d.typ.Encode(&first)
		}}, true)
}

func newDefinition(name string, o Options) *definition {
	typ := actor.NewType(name, actor.Options[state]{Replicas: o.Replicas})
	o.Partitions = cmp.Or(o.Partitions, defaultPartitions)
	o.Retention = cmp.Or(o.Retention, defaultRetention)
	d := &definition{Options: o, typ: host.TypeOf(typ)}
	d.typ.CheckDelete = func(any) error {
		return errors.New("it is part of a topic, whose readers rely on its offsets; lower the topic's retention instead")
	}
	d.typ.IsLarge = true
	if o.Partitions < 0 || o.Partitions > maxPartitions || o.MaxBytes < 0 {
		d.typ.Fail("Partitions is %d, and MaxBytes %d; neither may be negative, and at most %d partitions are allowed",
			o.Partitions, o.MaxBytes, maxPartitions)
		d.Partitions = 1
	}
	d.definePartition(typ)
	d.defineSubscriptions(typ)
	return d
}

func decodeRecords[T any](data []byte) (decoded, error) {
	b := new(decodedOf[T])
	return b, actor.CBOR.Unmarshal(data, &b.records)
}

// maxRecordsIn returns an upper bound on the records in an encoded batch, from the head of its CBOR
// array. Decoding them first could take a thousand times the memory of the batch.
func maxRecordsIn(data []byte) int {
	const emptyArray, arrayWith16BitCount, arrayWith32BitCount = 0x80, 0x99, 0x9a
	switch {
	case len(data) > 4 && data[0] == arrayWith32BitCount:
		return int(min(binary.BigEndian.Uint32(data[1:]), math.MaxInt32))
	case len(data) > 0 && data[0] >= emptyArray && data[0] <= arrayWith16BitCount:
		return math.MaxUint16
	}
	return len(data)
}

// Name returns the topic's name.
func (t *Topic[T]) Name() string { return t.d.typ.Name }

// PartitionOf returns the partition of the events with a key: its CRC-32 (IEEE) modulo Options.Partitions.
func (t *Topic[T]) PartitionOf(key string) int { return t.d.partitionOf(key) }

func (d *definition) partitionOf(key string) int {
	return int(crc32.ChecksumIEEE([]byte(key)) % uint32(d.Partitions))
}

// Publish publishes an event from an actor's handler. ctx must be the handler's context. The event
// is committed with the handler's changes, or not at all, and is then appended exactly once. The
// events that one actor publishes with one key keep their order. The limits and the errors are
// those of actor.Send.
func (t *Topic[T]) Publish(ctx context.Context, key string, value T) error {
	if t.d.publish == nil {
		return t.d.errIsFeed()
	}
	if host.Current(ctx) == nil {
		return t.d.rejected("publish", "Publish needs the context of a handler; elsewhere, use PublishBatch")
	}
	return t.d.publish.SendDurably(ctx, strconv.Itoa(t.PartitionOf(key)), &[]Record[T]{{key, value}}, host.SendOptions{})
}

// PublishBatch publishes events from outside a handler, and returns once all are committed. The records of one
// partition are appended together and in order, at most 65,536 with 1 MiB in all. If some partitions have appended
// their records and others have not, the error is rpc.ErrUnknownOutcome. To make your own retries safe, pass
// rpc.WithIdempotencyKey. Each partition remembers that key for its own records.
//
// If a partition cannot move its events into segments fast enough, or is full, PublishBatch waits. After 5 s, it
// fails with rpc.ErrOverloaded.
func (t *Topic[T]) PublishBatch(ctx context.Context, a actor.Asker, records []Record[T], opts ...rpc.Option) error {
	return publishBatch(ctx, t.d, a, records, opts, func(part []Record[T]) (calls.Call, error) {
		body, err := t.d.publish.Encode(&part)
		return t.d.publish.Call("", body), err
	})
}

// publishBatch implements PublishBatch. newCall returns the call for the records of one partition, without
// its key.
func publishBatch[T any](ctx context.Context, d *definition, a actor.Asker, records []Record[T], opts []rpc.Option,
	newCall func([]Record[T]) (calls.Call, error)) error {
	if d.publish == nil {
		return d.errIsFeed()
	}
	parts := map[int][]Record[T]{}
	for _, r := range records {
		parts[d.partitionOf(r.Key)] = append(parts[d.partitionOf(r.Key)], r)
	}
	all := make([]calls.Call, d.Partitions)
	var err error
	// All parts are checked before any is sent, so that an invalid one leaves nothing published.
	for n, part := range parts {
		all[n], err = newCall(part)
		if err = cmp.Or(err, checkBatch(all[n].Body, len(part))); err != nil {
			return d.rejected("publish", err.Error())
		}
	}
	var isPartial atomic.Bool
	err = d.forEach(func(n int, key string) error {
		if parts[n] == nil {
			return nil
		}
		c := all[n]
		c.Key.Name = key
		c.Apply(opts)
		err := d.append(ctx, a, c)
		// This includes success. The error of another partition must then not claim that nothing
		// changed.
		if !rpc.ClassOf(err).NoEffect() {
			isPartial.Store(true)
		}
		return err
	})
	if isPartial.Load() && rpc.ClassOf(err).NoEffect() {
		return &rpc.Error{Class: rpc.ErrUnknownOutcome, Type: d.typ.Name, Key: "*", Method: "publish",
			Version: calls.Of(a).Placement().Version, Text: "other partitions may have their records, but: " + err.Error()}
	}
	return err
}

// append sends a batch of events to one partition. It retries with backoff while the partition is
// overloaded, which slows the publisher down.
func (d *definition) append(ctx context.Context, a actor.Asker, c calls.Call) error {
	backoff := syncx.Backoff{First: time.Millisecond, Max: 100 * time.Millisecond}
	for began, try := time.Now(), 0; ; try++ {
		err := d.publish.Ask(ctx, calls.Of(a), c, new(uint64))
		if rpc.ClassOf(err) != rpc.ErrOverloaded || time.Since(began) > protocol.DefaultTimeout || !syncx.Sleep(ctx, backoff.Delay(try)) {
			return err
		}
	}
}

// forEach calls f concurrently with the number and the key of each partition, and returns the first error.
func (d *definition) forEach(f func(n int, key string) error) error {
	errs := make([]error, d.Partitions)
	var wg sync.WaitGroup
	for n := range errs {
		wg.Go(func() { errs[n] = f(n, strconv.Itoa(n)) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

func (d *definition) errIsFeed() error {
	return d.rejected("publish", "the topic is a change feed; write to type "+d.typ.Feed.Source+" instead")
}

func (d *definition) rejected(method, text string) error {
	return &rpc.Error{Class: rpc.ErrRejected, Type: d.typ.Name, Key: "*", Method: method, Text: text}
}

// Info describes a topic.
type Info struct {
	Name       string          `json:"name"`
	FeedOf     string          `json:"feed_of,omitempty"` // the actor type, if the topic is a change feed
	Partitions []PartitionInfo `json:"partitions"`
}

// PartitionInfo describes a partition.
type PartitionInfo struct {
	First       uint64           `json:"first"` // offset of the oldest event that is retained
	Next        uint64           `json:"next"`  // offset that follows the latest event
	Bytes       int64            `json:"bytes"` // size of the retained events, for one replica
	Subscribers []SubscriberInfo `json:"subscribers"`
	Gaps        []Gap            `json:"gaps,omitempty"` // oldest first
}

// Describe returns the offsets and the subscribers of all partitions.
func (t *Topic[T]) Describe(ctx context.Context, a actor.Asker) (Info, error) {
	return t.d.Describe(ctx, a)
}

// Describe asks all partitions for their offsets and subscribers.
func (d *definition) Describe(ctx context.Context, a actor.Asker) (Info, error) {
	info := Info{Name: d.typ.Name, Partitions: make([]PartitionInfo, d.Partitions)}
	if d.typ.Feed != nil {
		info.FeedOf = d.typ.Feed.Source
	}
	err := d.forEach(func(n int, key string) (err error) {
		info.Partitions[n], err = d.describe.Ask(ctx, a, key, actor.None{})
		return err
	})
	return info, err
}
