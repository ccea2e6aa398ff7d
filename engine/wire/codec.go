package wire

import (
	"fmt"
	"math"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// Lane is a traffic class. Messages in different lanes never block each other.
type Lane uint8

const (
	Messages    Lane = iota // callers' messages and their answers
	Replication             // promises, commits, confirmations and placements
	Bulk                    // transfers of copies, and tombstone garbage collection
)

// LaneOf returns the traffic class in which a kind of message is sent: callers' messages,
// replication or bulk transfers.
func LaneOf(k protocol.Kind) Lane {
	switch k {
	case protocol.KindAsk, protocol.KindAnswer, protocol.KindRelease, protocol.KindReleased, protocol.KindCancel:
		return Messages
	case protocol.KindCopyRanges, protocol.KindRangesCopied, protocol.KindDiffRanges, protocol.KindRangesDiffed,
		protocol.KindPullKey, protocol.KindKeyPulled, protocol.KindFetch, protocol.KindFetched,
		protocol.KindOffer, protocol.KindOffered, protocol.KindCompare, protocol.KindCompared,
		protocol.KindPurge, protocol.KindTombstoneCheck, protocol.KindTombstoneChecked, protocol.KindLossCheck, protocol.KindLossChecked:
		return Bulk
	}
	return Replication
}

// Together reports whether messages of kind k may share a frame with other messages. Every version
// must know these kinds, because a parser cannot skip an unknown message to reach the rest of the
// frame.
func Together(k protocol.Kind) bool {
	switch k {
	case protocol.KindAsk, protocol.KindAnswer, protocol.KindRelease, protocol.KindReleased, protocol.KindPrepare, protocol.KindPromise,
		protocol.KindAccept, protocol.KindAccepted, protocol.KindConfirm, protocol.KindConfirmed, protocol.KindProbe,
		protocol.KindCancel:
		return true
	}
	return false
}

// MaxFrameMessages is the maximum number of messages in a frame.
const MaxFrameMessages = 256

// Append encodes ms as one frame, appends it to dst and returns the extended slice. ms must hold 1
// to MaxFrameMessages messages with the same header fields, which are encoded once, from ms[0]. If
// there are several messages, Together must be true for all their kinds. Deadlines are encoded
// relative to now, the sender's current time.
func Append(dst []byte, ms []protocol.Message, now protocol.Time) []byte {
	c := newCoder(dst, false, now)
	defer c.free()
	c.head(&ms[0])
	c.size(len(ms), minMessageBytes)
	for i := range ms {
		c.b = append(c.b, uint8(ms[i].Body.Kind()), ms[i].Shard)
		c.since(upgrade.CommitTimes, &ms[i].Wall)
		c.body(ms[i].Body)
	}
	return c.b
}

// Parse decodes the frame src and appends its messages to dst. The messages share no memory with
// src. Deadlines are computed relative to now, the receiver's current time. If any message is
// invalid, Parse appends none, and returns an error that wraps ErrShort, ErrCorrupt or
// ErrUnknownKind.
func Parse(dst []protocol.Message, src []byte, now protocol.Time) ([]protocol.Message, error) {
	return parse(dst, src, now, anyKind)
}

// anyKind is the kind of no message.
const anyKind protocol.Kind = 0

// parse is Parse. Unless only is anyKind, the frame must have exactly one message of that kind.
func parse(dst []protocol.Message, src []byte, now protocol.Time, only protocol.Kind) ([]protocol.Message, error) {
	c := newCoder(src, true, now)
	defer c.free()
	var head protocol.Message
	c.head(&head)
	n := c.size(0, minMessageBytes)
	if c.err == nil && (n == 0 || n > MaxFrameMessages) {
		c.fail(ErrCorrupt)
	}
	c.several = n > 1
	out := dst
	var k, shard uint8
	for left := n; left > 0 && c.err == nil; left-- {
		c.u8(&k)
		c.u8(&shard)
		if c.err != nil {
			break
		}
		// Every version knows the kinds that may share a frame. So any other kind is corruption here,
		// and not a sign of a newer sender.
		if c.several && !Together(protocol.Kind(k)) {
			c.fail(ErrCorrupt)
			break
		}
		if int(k) >= len(bodies) || bodies[k] == nil {
			return dst, fmt.Errorf("parse message of kind %d: %w", k, ErrUnknownKind)
		}
		if only != anyKind && (c.several || protocol.Kind(k) != only) {
			// A decoded list of copies can take 34 times the memory of its frame.
			return dst, fmt.Errorf("got %d messages of kind %d, want one of kind %d: %w", n, k, only, ErrCorrupt)
		}
		head.Body = bodies[k]()
		// Bulk messages have many small values, which share blocks of memory to save allocations.
		c.cut = LaneOf(protocol.Kind(k)) == Bulk
		c.since(upgrade.CommitTimes, &head.Wall)
		c.body(head.Body)
		head.Shard = shard
		out = append(out, head)
	}
	if err := c.end(); err != nil {
		// The spare capacity of dst must not keep the discarded messages alive.
		clear(out[len(dst):])
		return dst, fmt.Errorf("parse %d messages, the last of kind %d, %d bytes: %w", n, k, len(src), err)
	}
	return out, nil
}

// ParseOne parses a frame that must contain exactly one message, with a body of type B, as the
// frames between a client and a member do. Deadlines are computed relative to time 0. It returns
// the errors of Parse, or one that wraps ErrCorrupt if the frame has other content, which it does
// not decode.
func ParseOne[B protocol.Body](src []byte) (m protocol.Message, body B, err error) {
	ms, err := parse(make([]protocol.Message, 0, 1), src, 0, body.Kind())
	if err != nil {
		return m, body, err
	}
	return ms[0], ms[0].Body.(B), nil
}

// minMessageBytes is the minimum encoded size of a message: its kind, its shard and an empty list.
const minMessageBytes = 3

func (c *coder) head(m *protocol.Message) {
	c.u8(&m.Cluster)
	c.cluster = int(m.Cluster)
	if c.cluster > upgrade.Supported().Newest {
		c.fail(fmt.Errorf("the sender's cluster has version %d: %w", c.cluster, ErrUnknownKind))
		return
	}
	c.word(&m.From)
	c.word(&m.To)
	c.u64(&m.FromInc)
	c.u64(&m.Version)
	sent := uint64(m.Sent)
	c.u64(&sent)
	if c.dec {
		m.Sent = protocol.Time(sent)
	}
}

// bodies maps each kind of message to a function that allocates an empty body to decode into.
var bodies = [...]func() protocol.Body{
	protocol.KindAsk:              func() protocol.Body { return new(protocol.Ask) },
	protocol.KindAnswer:           func() protocol.Body { return new(protocol.Answer) },
	protocol.KindPrepare:          func() protocol.Body { return new(protocol.Prepare) },
	protocol.KindPromise:          func() protocol.Body { return new(protocol.Promise) },
	protocol.KindAccept:           func() protocol.Body { return new(protocol.Accept) },
	protocol.KindAccepted:         func() protocol.Body { return new(protocol.Accepted) },
	protocol.KindConfirm:          func() protocol.Body { return new(protocol.Confirm) },
	protocol.KindProbe:            func() protocol.Body { return new(protocol.Probe) },
	protocol.KindCancel:           func() protocol.Body { return new(protocol.Cancel) },
	protocol.KindConfirmed:        func() protocol.Body { return new(protocol.Confirmed) },
	protocol.KindCopyRanges:       func() protocol.Body { return new(protocol.CopyRanges) },
	protocol.KindRangesCopied:     func() protocol.Body { return new(protocol.RangesCopied) },
	protocol.KindDiffRanges:       func() protocol.Body { return new(protocol.DiffRanges) },
	protocol.KindRangesDiffed:     func() protocol.Body { return new(protocol.RangesDiffed) },
	protocol.KindPullKey:          func() protocol.Body { return new(protocol.PullKey) },
	protocol.KindKeyPulled:        func() protocol.Body { return new(protocol.KeyPulled) },
	protocol.KindLossCheck:        func() protocol.Body { return new(protocol.LossCheck) },
	protocol.KindLossChecked:      func() protocol.Body { return new(protocol.LossChecked) },
	protocol.KindFetch:            func() protocol.Body { return new(protocol.Fetch) },
	protocol.KindFetched:          func() protocol.Body { return new(protocol.Fetched) },
	protocol.KindCompare:          func() protocol.Body { return new(protocol.Compare) },
	protocol.KindCompared:         func() protocol.Body { return new(protocol.Compared) },
	protocol.KindOffer:            func() protocol.Body { return new(protocol.Offer) },
	protocol.KindOffered:          func() protocol.Body { return new(protocol.Offered) },
	protocol.KindRelease:          func() protocol.Body { return new(protocol.Release) },
	protocol.KindReleased:         func() protocol.Body { return new(protocol.Released) },
	protocol.KindPurge:            func() protocol.Body { return new(protocol.Purge) },
	protocol.KindTombstoneCheck:   func() protocol.Body { return new(protocol.TombstoneCheck) },
	protocol.KindTombstoneChecked: func() protocol.Body { return new(protocol.TombstoneChecked) },
}

func (c *coder) body(b protocol.Body) {
	switch b := b.(type) {
	case *protocol.Ask:
		c.ask(b)
	case *protocol.Answer:
		c.answer(b)
	case *protocol.Prepare:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.epoch(&b.Epoch)
		c.stamp(&b.Have)
		c.flag(&b.IsRepeat)
		if c.cluster >= upgrade.BucketSums {
			c.sum(&b.BucketSum)
			c.pages(&b.Pages, &b.Have, nil)
		}
	case *protocol.Promise:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.code(&b.Code)
		c.epoch(&b.Promised)
		c.stamp(&b.Stamp)
		c.pages(&b.Pages, &b.Stamp, nil)
	case *protocol.Accept:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.stamp(&b.Stamp)
		c.stamp(&b.Prev)
		c.flag(&b.Full)
		c.pages(&b.Pages, &b.Stamp, nil)
		c.names(&b.Removed)
		c.flag(&b.IsRepeat)
	case *protocol.Accepted:
		c.accepted(b)
		if b.Code == protocol.CodeNeedFull {
			c.since(upgrade.RateDebts, (*uint64)(&b.Debt))
		}
	case *protocol.Confirm:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.epoch(&b.Epoch)
		c.flag(&b.IsRepeat)
	case *protocol.Cancel:
		c.u64(&b.ID)
		c.key(&b.Key)
	case *protocol.Probe:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.stamp(&b.Stamp)
		c.flag(&b.IsRepeat)
		if c.cluster >= upgrade.BucketSums {
			c.sum(&b.BucketSum)
		}
	case *protocol.Confirmed:
		c.accepted((*protocol.Accepted)(b))
	case *protocol.Release:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.u64(&b.Revision)
	case *protocol.Released:
		c.u64(&b.Op)
		c.key(&b.Key)
	case *protocol.Purge:
		c.entries(&b.Copies)
	case *protocol.TombstoneCheck:
		c.u64(&b.Seq)
		c.entries(&b.Copies)
	case *protocol.TombstoneChecked:
		c.u64(&b.Seq)
		c.entries(&b.Kept)
	default:
		c.bulk(b)
	}
}

func (c *coder) ask(b *protocol.Ask) {
	c.u64(&b.ID)
	c.uv(&b.Again)
	c.key(&b.Key)
	c.word(&b.Method)
	c.bytes(&b.Body)
	c.str(&b.RequestID, maxName)
	c.span(&b.Tried)
	c.uv(&b.AckedSeq)
	c.flag(&b.IsRepeat)
	ttl := uint64(b.TTL)
	c.uv(&ttl)
	if c.dec {
		// Encoding must not write to the message, because other goroutines may be reading it.
		b.TTL = time.Duration(ttl)
	}
	list(c, &b.Path, 2, protocol.MaxPath, c.key)
	c.flag(&b.ReadLocal)
	c.flag(&b.IsExternal)
	c.flag(&b.IsFromActor)
	c.str(&b.Metadata, protocol.MaxMetadataBytes)
	c.str(&b.IdempotencyKey, maxName)
	// These fields matter only with an idempotency key, so other calls save their bytes.
	if b.IdempotencyKey != "" {
		c.u64(&b.MessageType)
		c.flag(&b.IsRepeatOnly)
	}
	c.flag(&b.Pass)
	c.deadline(&b.Deadline)
}

func (c *coder) answer(b *protocol.Answer) {
	r := &b.Result
	c.u64(&b.ID)
	c.code(&r.Code)
	c.u16(&r.AppCode)
	c.text(&r.Text)
	c.bytes(&r.Body)
	c.stamp(&r.Stamp)
	c.word(&r.Owner)
	c.uv(&r.Version)
	c.flag(&r.HasSideEffects)
}

func (c *coder) accepted(b *protocol.Accepted) {
	c.u64(&b.Op)
	c.key(&b.Key)
	c.code(&b.Code)
	c.epoch(&b.Promised)
}

// since codes a number that messages contain from the given cluster version on.
func (c *coder) since(version int, v *uint64) {
	if c.cluster >= version {
		c.uv(v)
	}
}

func (c *coder) bulk(b protocol.Body) {
	switch b := b.(type) {
	case *protocol.LossCheck:
		c.u64(&b.Seq)
	case *protocol.LossChecked:
		c.u64(&b.Before)
	case *protocol.Fetch:
		c.u64(&b.Session)
		c.u64(&b.Seq)
		c.keys(&b.Keys)
	case *protocol.Fetched:
		c.u64(&b.Session)
		c.u64(&b.Seq)
		c.entries(&b.Entries)
		c.keys(&b.Rest)
		c.since(upgrade.RateDebts, (*uint64)(&b.Debt))
	case *protocol.Compare:
		c.u64(&b.Seq)
		c.num(&b.Replicas, maxCount)
		c.num(&b.NextReplicas, maxCount)
		c.digests(&b.Digests)
	case *protocol.Compared:
		c.u64(&b.Seq)
		c.code(&b.Code)
		list(c, &b.Differs, 1, unlimited, c.flag)
	case *protocol.Offer:
		c.u64(&b.Seq)
		c.entries(&b.Entries)
		if c.cluster >= upgrade.RateDebts {
			list(c, &b.Sizes, 1, maxSet, func(n *int) { c.num(n, math.MaxInt32) })
		}
	case *protocol.Offered:
		c.u64(&b.Seq)
		list(c, &b.Answers, 10, unlimited, func(a *protocol.OfferAnswer) {
			c.key(&a.Key)
			c.stamp(&a.Offer)
			c.code(&a.Code)
			c.stamp(&a.Stamp)
		})
		delay := uint64(b.Delay)
		c.uv(&delay)
		if c.dec {
			// Encoding must not write to the message, because other goroutines may be reading it.
			b.Delay = protocol.Time(delay)
		}
		c.since(upgrade.RateDebts, (*uint64)(&b.Debt))
	default:
		c.pull(b)
	}
}

func (c *coder) pull(b protocol.Body) {
	switch b := b.(type) {
	case *protocol.CopyRanges:
		c.pullID(&b.PullID)
		list(c, &b.Ranges, 16, maxSet, c.tokens)
		c.num(&b.Replicas, maxCount)
		c.num(&b.NextReplicas, maxCount)
		c.num(&b.MaxBytes, protocol.MaxMessageBytes)
		if c.cluster >= upgrade.TokenParts {
			c.key(&b.FirstKey)
		}
	case *protocol.RangesCopied:
		c.pullID(&b.PullID)
		c.code(&b.Code)
		c.u64((*uint64)(&b.Next))
		c.entries(&b.Entries)
		if c.cluster >= upgrade.TokenParts {
			c.key(&b.NextKey)
		}
	case *protocol.DiffRanges:
		c.pullID(&b.PullID)
		c.position(&b.From)
		c.digests(&b.Digests)
	case *protocol.RangesDiffed:
		c.pullID(&b.PullID)
		c.code(&b.Code)
		c.flag(&b.Empty)
		c.position(&b.Next)
		c.flag(&b.Done)
		c.entries(&b.Entries)
		if c.cluster >= upgrade.TokenParts {
			list(c, &b.Unlisted, 1, maxSet, func(i *int) { c.num(i, math.MaxInt32) })
		}
	case *protocol.PullKey:
		c.pullID(&b.PullID)
		c.key(&b.Key)
	case *protocol.KeyPulled:
		c.pullID(&b.PullID)
		c.code(&b.Code)
		c.key(&b.Key)
		c.entries(&b.Entries)
	}
}

func (c *coder) position(p *protocol.Position) {
	c.u64(&p.At)
	c.key(&p.Key)
}

func (c *coder) tokens(r *protocol.TokenRange) {
	c.u64((*uint64)(&r.First))
	c.u64((*uint64)(&r.Last))
}

func (c *coder) pullID(id *protocol.PullID) {
	c.u64(&id.Session)
	c.u8((*uint8)(&id.Mode))
	if id.Mode < protocol.PullCopy || id.Mode > protocol.PullRefill {
		c.fail(ErrCorrupt)
	}
	c.u64(&id.Seq)
}

// maxSet is the maximum number of ranges in a message, and maxCount the maximum replica count.
const (
	maxSet   = 4096
	maxCount = 1 << 20
)
