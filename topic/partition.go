package topic

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strconv"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
)

// state is the actor state of a topic's key, which is a partition or a segment. A segment has only Batches, and package
// logs runs its methods. Encoded events may have fields that readers must not see, so listings omit them.
type state struct {
	Head head `page:"Head"`
	// The number of an element of Segments is part of the segment's key.
	Segments    actor.List[logs.Segment]        `page:"Segments"`
	Tail        actor.List[logs.Batch]          `json:"-" page:"Tail"` // the events after those of the segments
	Subscribers actor.Map[string, subscription] `page:"Subscribers"`
	Erasures    actor.Map[string, uint64]       `json:"-" page:"Erasures"` // the erasures that segments may lack

	Batches []byte `json:"-" page:"Batches"` // an encoded []batch
}

// head holds a partition's offsets, sizes and maintenance times. They share one page, because most
// writes change them.
type head struct {
	Partitions int `json:"Partitions"` // Options.Partitions of the program that has created the partition
	logs.Head
	SealedAt int64 `json:"SealedAt"` // when the store in flight was sent, in Unix nanoseconds
	TailTime int64 `json:"TailTime"` // of the first batch in the tail
	RemindAt int64 `json:"RemindAt"` // 0 if there is no reminder
	// Redactions changes whenever events of a feed are erased, so that readers drop those that they have cached.
	Redactions uint64 `json:"Redactions,omitempty"`
	History    uint64 `json:"History,omitempty"` // host.Turn.History at the last append
	Gaps       []Gap  `json:"Gaps,omitempty"`    // those that are retained, oldest first
}

const (
	// maxTailBytes is the size of the tail at which publishers have to wait for segments to be stored.
	maxTailBytes = 4 << 20
	// maxBatchBytes fits the largest durable message, and the largest value of kv in a change feed.
	maxBatchBytes = messages.MaxBodyBytes + 16<<10
	// reserveBytes is the part of a partition's state that events leave free for its subscribers.
	reserveBytes = 256 << 10
	// resealAfter is the time after which a segment is sent again, in case an operator has discarded the message.
	resealAfter = time.Minute
)

// partition gives a handler the state of its partition, with the topic's definition and the
// running turn. It is valid for one turn.
type partition struct {
	*state
	log    logs.Log // refers to the state
	d      *definition
	ctx    context.Context
	turn   *host.Turn
	number int
}

// partition returns the partition whose handler is running.
func (d *definition) partition(ctx context.Context, s *state) (*partition, error) {
	t := host.Current(ctx)
	n, err := strconv.Atoi(t.Key())
	if err != nil || n < 0 || n >= d.Partitions || strconv.Itoa(n) != t.Key() {
		return nil, protocol.Errorf(protocol.AppInvalid, "topic %s has the partitions 0 to %d, not %q", d.typ.Name, d.Partitions-1, t.Key())
	}
	return &partition{s, logs.Log{Head: &s.Head.Head, Segments: &s.Segments, Tail: &s.Tail}, d, ctx, t, n}, nil
}

// internal defines a method that only the library calls on a topic's partitions, with f as its
// handler.
func (d *definition) internal(name string, f func(p *partition, body []byte) error) *host.Method {
	return d.typ.DefineInternal(name, func(ctx context.Context, s any, body []byte) error {
		p, err := d.partition(ctx, s.(*state))
		if err != nil {
			return err
		}
		return f(p, body)
	})
}

func (d *definition) definePartition(typ *actor.Type[state]) {
	d.typ.OnRestore = keepSubscribers
	d.internal(protocol.TopicStoredMethod, (*partition).onStored)
	d.reminder = d.internal("@maintain", func(p *partition, _ []byte) error {
		p.Head.RemindAt = 0
		p.restartLostSweep()
		p.notifyAll() // for those of keepSubscribers
		return p.maintain()
	})
	d.read = d.typ.Define(&host.Method{Name: logs.TopicReadMethod, Message: reflect.TypeFor[readRequest](), Answer: reflect.TypeFor[chunk](),
		ReadOnly: true, IsLongPoll: true, Handle: d.serveRead}, true)
	own := d.typ.DefineInternal(logs.TopicOwnReadMethod, nil)
	own.ReadOnly = true
	own.Handle = d.serveRead
	d.describe = actor.Query(typ, "describe", func(ctx context.Context, s *state, _ actor.None) (PartitionInfo, error) {
		p, err := d.partition(ctx, s)
		if err != nil {
			return PartitionInfo{}, err
		}
		info := p.bounds()
		info.Subscribers = []SubscriberInfo{}
		for _, x := range s.Subscribers.All() {
			info.Subscribers = append(info.Subscribers, SubscriberInfo{x.Subscriber, x.Offset, info.Count(x.Offset), x.Error})
		}
		return info, nil
	})
}

// checkKey returns an error unless an event's key hashes to the partition p.
func (p *partition) checkKey(key string) error {
	if n := p.d.partitionOf(key); n != p.number {
		return protocol.Errorf(protocol.AppInvalid, "a record belongs to partition %d of %d, not to %d; "+
			"does its publisher have the same Options.Partitions?", n, p.d.Partitions, p.number)
	}
	return nil
}

func checkBatch(records []byte, count int) error {
	if len(records) > maxBatchBytes || count > maxDeliveryEvents {
		return protocol.Errorf(protocol.AppInvalid, "the records for one partition exceed %d bytes or %d records; publish smaller batches",
			maxBatchBytes, maxDeliveryEvents)
	}
	return nil
}

// append adds a batch of events to the end of the partition, and notifies the subscribers.
func (p *partition) append(records []byte, count int) error {
	h := &p.Head
	switch err := checkBatch(records, count); {
	case count == 0 || err != nil:
		return err
	case h.Partitions != 0 && h.Partitions != p.d.Partitions:
		return protocol.Errorf(protocol.AppUnavailable, "topic %s was created with %d partitions, and the program of member %s has %d; "+
			"set Options.Partitions back", p.d.typ.Name, h.Partitions, p.turn.Member(), p.d.Partitions)
	case h.TailBytes >= maxTailBytes:
		return protocol.Errorf(protocol.AppOverloaded, "%d bytes of events wait for a segment; see: cluster messages list %s %d",
			h.TailBytes, p.d.typ.Name, p.number)
	case (&logs.Batch{Records: records}).Size()+reserveBytes > p.turn.FreeBytes():
		return protocol.Errorf(protocol.AppOverloaded, "the partition is full with %d segments; shorten the retention, "+
			"or remove the subscribers that lag; see: cluster topic list", p.Segments.Len())
	}
	now := p.turn.Now().UnixNano()
	if h.TailBytes == 0 {
		h.TailTime = now
	}
	p.closeGap(now)
	p.log.Append(records, count, now)
	h.Partitions = p.d.Partitions
	p.notifyAll()
	return p.maintain()
}

// retentionSteps sets how precisely a quiet partition deletes old events: it starts a new segment
// after Retention/retentionSteps, even if the segment is small.
const retentionSteps = 16

// recheckInterval is the longest time for which a partition with events does not look at its
// limits. A later program may have lower ones, and nothing else wakes a quiet partition.
const recheckInterval = 24 * time.Hour

// maintain deletes expired segments and moves the partition's latest events into a new segment, if
// either is due. It sets a reminder for the next time. Each write of a partition ends with it.
func (p *partition) maintain() error {
	h := &p.Head
	at := earliest(earliest(p.dropSegments(), p.sealIfDue()), p.nextSweepCheck())
	if h.First < h.Next {
		// The time is rounded, so that most writes leave the reminder as it is.
		at = earliest(at, p.turn.Now().Truncate(recheckInterval).Add(recheckInterval).UnixNano())
	}
	if at == h.RemindAt {
		return nil
	}
	h.RemindAt = at
	if at == 0 {
		host.StopReminder(p.ctx, "maintain")
		return nil
	}
	return p.d.reminder.SetReminder(p.ctx, "maintain", time.Unix(0, at), 0, &actor.None{})
}

// earliest returns the lower of two times in Unix nanoseconds, where 0 means never.
func earliest(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// after returns t+d in Unix nanoseconds, without an overflow.
func after(t int64, d time.Duration) int64 { return int64(due.Wall(t).Add(d)) }

// sealIfDue starts moving the events that the partition holds itself into a new segment, once they
// are large enough. It also moves old ones, because the retention deletes only segments. It
// returns when to check again, or 0.
func (p *partition) sealIfDue() (next int64) {
	h, now := &p.Head, p.turn.Now().UnixNano()
	// A later time comes from a wrong clock.
	h.SealedAt = min(h.SealedAt, now)
	h.TailTime = min(h.TailTime, now)
	switch {
	case h.SealTag != "":
		next = after(h.SealedAt, resealAfter)
	case h.TailBytes >= logs.SegmentBytes:
		next = now
	case h.TailBytes > 0 && p.d.Retention > 0:
		next = after(h.TailTime, p.d.Retention/retentionSteps)
	}
	if next == 0 || next > now {
		return next
	}
	h.SealedAt = now
	if h.SealTag == "" || !p.turn.OutboxIsFull() {
		n, batches := p.log.Seal(strconv.FormatUint(p.turn.NextToken(), 10))
		p.turn.Post(messages.Message{To: p.segmentKey(n), Method: protocol.TopicStoreMethod, Body: batches,
			ReplyTo: protocol.TopicStoredMethod, Tag: h.SealTag})
	}
	return after(now, resealAfter)
}

func (p *partition) segmentKey(n uint64) protocol.Key {
	return logs.SegmentKey(protocol.Key{Type: p.d.typ.Name, Name: p.turn.Key()}, logs.PartitionField, n)
}

// onStored handles a segment's confirmation that it has stored its events.
func (p *partition) onStored([]byte) error {
	if !p.log.Stored(p.turn.Received().Tag) {
		return nil
	}
	first, _ := p.Tail.At(p.Tail.First())
	p.Head.TailTime = first.Time
	return p.maintain()
}

// dropSegments deletes the oldest segments that are beyond the retention, and that no subscriber needs. It returns
// when to check again, or 0.
func (p *partition) dropSegments() (next int64) {
	for now := p.turn.Now().UnixNano(); ; {
		s, exists := p.Segments.At(p.Segments.First())
		if s.Time > now { // from a wrong clock; it would keep all later segments
			s.Time = now
			p.Segments.Set(p.Segments.First(), s)
		}
		next = 0
		if p.d.MaxBytes > 0 && p.Head.Bytes > p.d.MaxBytes/int64(p.d.Partitions) {
			next = now
		} else if p.d.Retention > 0 {
			next = after(s.Time, p.d.Retention)
		}
		switch {
		case !exists || next == 0 || next <= now && p.isNeeded(s):
			// Waiting for a subscriber needs no reminder, because its reply or removal calls maintain.
			return 0
		case next > now:
			return next
		case p.turn.OutboxIsFull():
			// Post ignores the limit of the outbox, and many segments may be due at once.
			return after(now, time.Second)
		}
		p.turn.Post(messages.Message{To: p.segmentKey(p.Segments.First()), Method: logs.TopicDropMethod})
		p.log.DropSegment()
		p.Head.Gaps = slices.DeleteFunc(p.Head.Gaps, func(g Gap) bool { return g.To <= p.Head.First })
	}
}

func (p *partition) isNeeded(s logs.Segment) bool {
	for _, x := range p.Subscribers.All() {
		if x.Offset < s.End {
			return true
		}
	}
	return false
}

// readRequest asks a partition or a segment for the events at and around an offset.
type readRequest struct {
	Offset   uint64 `json:"offset"`
	Backward bool   `json:"backward"` // prefer the batches before that one to those after it
	Waits    bool   `json:"waits"`    // if the offset is the next one, wait for its event
	End      uint64 `json:"end"`      // chunk.End, for a segment
}

// annotatedRead is a readRequest as this version sends it. An older client cannot decode a batch with an annotation.
type annotatedRead struct {
	readRequest
	KeepsAnnotations bool `json:"annotations"`
}

// chunk is the answer to a read of a partition or a segment: some events, or the segment to ask
// instead. It is empty if there is no event at the offset yet.
type chunk struct {
	Batches []batch `json:"batches"`
	Segment string  `json:"segment"` // the key to ask instead
	End     uint64  `json:"end"`     // the offset that follows that segment

	Redactions uint64 `json:"redactions,omitempty"` // of the partition; a segment sends none
}

// A batch has the events that were published to a partition together. Its Records are an encoded []Record[T], as
// it was sent. It is a type of this package, because the OpenAPI document has it as TopicBatch.
type batch logs.Batch

func convertBatches[To, From batch | logs.Batch](all []From) (converted []To) {
	for _, b := range all {
		converted = append(converted, To(b))
	}
	return converted
}

func (d *definition) serveRead(ctx context.Context, s any, body []byte) ([]byte, error) {
	var q annotatedRead
	if err := d.typ.Decode(body, &q); err != nil {
		return nil, err
	}
	p, err := d.partition(ctx, s.(*state))
	if err != nil {
		return nil, err
	}
	c, err := p.read(q.readRequest)
	if err != nil {
		return nil, err
	}
	for i := 0; i < len(c.Batches) && !q.KeepsAnnotations; i++ {
		c.Batches[i].Records = codec.WithoutAnnotation(c.Batches[i].Records)
	}
	c.Redactions = p.Head.Redactions
	return d.typ.Encode(&c)
}

func (p *partition) read(q readRequest) (c chunk, _ error) {
	h, position := p.bounds(), q.Offset
	if q.Backward { // the reader has asked for the events before q.Offset+1
		position++
		h.First++
	}
	if err := h.check(position); err != nil {
		return c, err
	}
	if q.Offset == h.Next {
		if q.Waits {
			p.turn.WaitForChange()
		}
		return c, nil
	}
	if n, s, isListed := p.log.SegmentOf(q.Offset); isListed {
		return chunk{Segment: p.segmentKey(n).Name, End: s.End}, nil
	}
	return chunk{Batches: convertBatches[batch](p.log.ReadTail(q.Offset, q.Backward, logs.SegmentBytes))}, nil
}
