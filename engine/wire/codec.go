package wire

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/upgrade"
	"chainmail/ring"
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
func LaneOf(k core.Kind) Lane {
	switch k {
	case core.KindAsk, core.KindAnswer, core.KindRelease, core.KindReleased:
		return Messages
	case core.KindPull, core.KindPulled, core.KindFetch, core.KindFetched, core.KindOffer, core.KindOffered,
		core.KindCompare, core.KindCompared, core.KindPurge, core.KindEmpty, core.KindEmptied:
		return Bulk
	}
	return Replication
}

// Together reports whether messages of kind k may share a frame with other messages. Every version
// must know these kinds, because a parser cannot skip an unknown message to reach the rest of the
// frame.
func Together(k core.Kind) bool {
	switch k {
	case core.KindAsk, core.KindAnswer, core.KindRelease, core.KindReleased, core.KindPrepare, core.KindPromise,
		core.KindAccept, core.KindAccepted, core.KindConfirm, core.KindConfirmed:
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
func Append(dst []byte, ms []core.Message, now core.Time) []byte {
	c := newCoder(dst, false, now)
	defer c.free()
	c.head(&ms[0])
	c.size(len(ms), minMessageBytes)
	for i := range ms {
		c.b = append(c.b, uint8(ms[i].Body.Kind()), ms[i].Shard)
		c.body(ms[i].Body)
	}
	return c.b
}

// Parse decodes the frame src and appends its messages to dst. The messages share no memory with
// src. Deadlines are computed relative to now, the receiver's current time. If any message is
// invalid, Parse appends none, and returns an error that wraps ErrShort, ErrCorrupt or
// ErrUnknownKind.
func Parse(dst []core.Message, src []byte, now core.Time) ([]core.Message, error) {
	c := newCoder(src, true, now)
	defer c.free()
	var head core.Message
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
		if c.several && !Together(core.Kind(k)) {
			c.fail(ErrCorrupt)
			break
		}
		if int(k) >= len(bodies) || bodies[k] == nil {
			return dst, fmt.Errorf("parse message of kind %d: %w", k, ErrUnknownKind)
		}
		head.Body = bodies[k]()
		c.cut = LaneOf(core.Kind(k)) == Bulk
		c.body(head.Body)
		head.Shard = shard
		out = append(out, head)
	}
	if err := c.end(); err != nil {
		clear(out[len(dst):])
		return dst, fmt.Errorf("parse %d messages, the last of kind %d, %d bytes: %w", n, k, len(src), err)
	}
	return out, nil
}

// ParseOne parses a frame that must contain exactly one message, with a body of type B, as the
// frames between a client and a member do. Deadlines are computed relative to time 0. It returns
// the errors of Parse, or one that wraps ErrCorrupt if the frame has other content.
func ParseOne[B core.Body](src []byte) (m core.Message, body B, err error) {
	ms, err := Parse(make([]core.Message, 0, 1), src, 0)
	if err != nil {
		return m, body, err
	}
	body, ok := ms[0].Body.(B)
	if !ok || len(ms) > 1 {
		return m, body, fmt.Errorf("got %d messages, the first is a %T; want one %T: %w", len(ms), ms[0].Body, body, ErrCorrupt)
	}
	return ms[0], body, nil
}

// minMessageBytes is the minimum encoded size of a message: its kind, its shard and an empty list.
const minMessageBytes = 3

func (c *coder) head(m *core.Message) {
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
		m.Sent = core.Time(sent)
	}
}

// bodies maps each kind of message to a function that allocates an empty body to decode into.
var bodies = [...]func() core.Body{
	core.KindAsk:              func() core.Body { return new(core.Ask) },
	core.KindAnswer:           func() core.Body { return new(core.Answer) },
	core.KindPrepare:          func() core.Body { return new(core.Prepare) },
	core.KindPromise:          func() core.Body { return new(core.Promise) },
	core.KindAccept:           func() core.Body { return new(core.Accept) },
	core.KindAccepted:         func() core.Body { return new(core.Accepted) },
	core.KindConfirm:          func() core.Body { return new(core.Confirm) },
	core.KindConfirmed:        func() core.Body { return new(core.Confirmed) },
	core.KindPull:             func() core.Body { return new(core.Pull) },
	core.KindPulled:           func() core.Body { return new(core.Pulled) },
	core.KindFetch:            func() core.Body { return new(core.Fetch) },
	core.KindFetched:          func() core.Body { return new(core.Fetched) },
	core.KindCompare:          func() core.Body { return new(core.Compare) },
	core.KindCompared:         func() core.Body { return new(core.Compared) },
	core.KindOffer:            func() core.Body { return new(core.Offer) },
	core.KindOffered:          func() core.Body { return new(core.Offered) },
	core.KindRelease:          func() core.Body { return new(core.Release) },
	core.KindReleased:         func() core.Body { return new(core.Released) },
	core.KindPurge:            func() core.Body { return new(core.Purge) },
	core.KindEmpty:            func() core.Body { return new(core.Empty) },
	core.KindEmptied:          func() core.Body { return new(core.Emptied) },
	core.KindWantNewPlacement: func() core.Body { return new(core.WantNewPlacement) },
	core.KindNewPlacement:     func() core.Body { return &core.NewPlacement{Placement: new(core.Placement)} },
}

func (c *coder) body(b core.Body) {
	switch b := b.(type) {
	case *core.Ask:
		c.ask(b)
	case *core.Answer:
		c.answer(b)
	case *core.Prepare:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.epoch(&b.Epoch)
		c.stamp(&b.Have)
	case *core.Promise:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.code(&b.Code)
		c.epoch(&b.Promised)
		c.stamp(&b.Stamp)
		c.pages(&b.Pages, &b.Stamp, nil)
	case *core.Accept:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.stamp(&b.Stamp)
		c.stamp(&b.Prev)
		c.flag(&b.Full)
		c.pages(&b.Pages, &b.Stamp, nil)
		c.names(&b.Removed)
	case *core.Accepted:
		c.accepted(b)
	case *core.Confirm:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.epoch(&b.Epoch)
	case *core.Confirmed:
		c.accepted((*core.Accepted)(b))
	case *core.Release:
		c.u64(&b.Op)
		c.key(&b.Key)
		c.u64(&b.Revision)
	case *core.Released:
		c.u64(&b.Op)
		c.key(&b.Key)
	case *core.Purge:
		c.entries(&b.Copies)
	case *core.Empty:
		c.u64(&b.Seq)
		c.entries(&b.Copies)
	case *core.Emptied:
		c.u64(&b.Seq)
		c.entries(&b.Kept)
	case *core.WantNewPlacement:
		c.u64(&b.Revision)
	case *core.NewPlacement:
		c.placement(b.Placement)
	default:
		c.bulk(b)
	}
}

func (c *coder) ask(b *core.Ask) {
	c.u64(&b.ID)
	c.uv(&b.Again)
	c.key(&b.Key)
	c.word(&b.Method)
	c.bytes(&b.Body)
	c.str(&b.RequestID, maxName)
	c.span(&b.Tried)
	c.uv(&b.AckedSeq)
	ttl := uint64(b.TTL)
	c.uv(&ttl)
	if c.dec {
		b.TTL = time.Duration(ttl)
	}
	c.keys(&b.Path)
	c.flag(&b.ReadLocal)
	c.flag(&b.IsExternal)
	c.str(&b.Metadata, core.MaxMetadataBytes)
	c.flag(&b.Pass)
	c.deadline(&b.Deadline)
}

func (c *coder) answer(b *core.Answer) {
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

func (c *coder) accepted(b *core.Accepted) {
	c.u64(&b.Op)
	c.key(&b.Key)
	c.code(&b.Code)
	c.epoch(&b.Promised)
}

func (c *coder) bulk(b core.Body) {
	switch b := b.(type) {
	case *core.Pull:
		c.u64(&b.Session)
		c.mode(&b.Mode)
		c.u64(&b.Seq)
		c.u64((*uint64)(&b.From))
		c.digests(&b.Digests)
		c.ranges(b)
		c.flag(&b.One)
		if b.One {
			c.key(&b.Key)
		}
	case *core.Pulled:
		c.u64(&b.Session)
		c.mode(&b.Mode)
		c.u64(&b.Seq)
		c.code(&b.Code)
		c.flag(&b.Empty)
		c.u64((*uint64)(&b.From))
		c.u64((*uint64)(&b.To))
		c.flag(&b.Done)
		c.flag(&b.One)
		if b.One {
			c.key(&b.Key)
		}
		c.entries(&b.Entries)
	case *core.Fetch:
		c.u64(&b.Session)
		c.u64(&b.Seq)
		c.keys(&b.Keys)
	case *core.Fetched:
		c.u64(&b.Session)
		c.u64(&b.Seq)
		c.entries(&b.Entries)
		c.keys(&b.Rest)
	case *core.Compare:
		c.u64(&b.Seq)
		c.u64((*uint64)(&b.From))
		c.digests(&b.Digests)
	case *core.Compared:
		c.u64(&b.Seq)
		list(c, &b.Differs, 1, unlimited, c.flag)
	case *core.Offer:
		c.u64(&b.Seq)
		c.entries(&b.Entries)
	case *core.Offered:
		c.u64(&b.Seq)
		list(c, &b.Answers, 10, unlimited, func(a *core.OfferAnswer) {
			c.key(&a.Key)
			c.stamp(&a.Offer)
			c.code(&a.Code)
			c.stamp(&a.Stamp)
		})
	}
}

// ranges encodes or decodes the fields with which a pull asks for a bulk copy: the token ranges,
// the replica counts and the size limit.
func (c *coder) ranges(b *core.Pull) {
	list(c, &b.Ranges, 16, maxSet, func(r *core.TokenRange) {
		c.u64((*uint64)(&r.First))
		c.u64((*uint64)(&r.Last))
	})
	c.num(&b.Replicas, maxCount)
	c.num(&b.NextReplicas, maxCount)
	c.num(&b.MaxBytes, core.MaxMessageBytes)
}

func (c *coder) digests(all *[]core.Digest) {
	list(c, all, 16, unlimited, func(d *core.Digest) {
		c.u64((*uint64)(&d.To))
		c.u64(&d.Sum)
	})
}

func (c *coder) mode(m *core.PullMode) {
	c.u8((*uint8)(m))
	if *m < core.PullCopy || *m > core.PullRefill {
		c.fail(ErrCorrupt)
	}
}

// maxSet is the maximum length of a list in a placement, such as its members. maxCount is the
// maximum value of its small integers, such as weights and replica counts.
const (
	maxSet   = 4096
	maxCount = 1 << 20
)

func (c *coder) placement(v *core.Placement) {
	c.u64(&v.Revision)
	c.u64(&v.Version)
	c.num(&v.Cluster, math.MaxUint8)
	c.u64(&v.StageBegan)
	c.u64(&v.StepBegan)
	c.u64(&v.ChangeBegan)
	c.u8((*uint8)(&v.Stage))
	if v.Stage > core.Switch {
		c.fail(ErrCorrupt)
	}
	c.set(&v.Base)
	c.set(&v.Next)
	c.set(&v.Target)
	list(c, &v.Members, 30, maxSet, func(m *core.MemberInfo) {
		c.word(&m.ID)
		c.u64(&m.Incarnation)
		c.u64(&m.Start)
		c.str(&m.Address, maxName)
		c.flag(&m.Yields)
		c.flag(&m.Down)
		c.flag(&m.Refilling)
		c.flag(&m.GivenUp)
		c.u64(&m.Marked)
		c.u64(&m.Types)
	})
	c.types(&v.Types)
	c.kept(&v.Kept)
	c.kept(&v.NextKept)
	c.flag(&v.NoSingles)
	c.u8(&v.Ring.Hash)
	c.num(&v.Ring.VNodes, maxCount)
	c.replicas(&v.Replicas)
	c.replicas(&v.NextReplicas)
	c.u64(&v.Lost)
	rate := uint64(v.Rate)
	c.u64(&rate)
	if c.dec {
		v.Rate = int64(rate)
	}
	c.num(&v.Streams, maxCount)
	if c.cluster >= 2 {
		c.flag(&v.Delivery.Paused)
		c.u64(&v.Delivery.Resumed)
		list(c, &v.Delivery.Snapshots, 8, maxSet, c.u64)
	}
}

func (c *coder) set(ms *[]ring.Member) {
	list(c, ms, 3, maxSet, func(m *ring.Member) {
		c.word(&m.ID)
		c.word(&m.Zone)
		c.num(&m.Weight, maxCount)
	})
}

func (c *coder) types(sets *[]core.TypeSet) {
	list(c, sets, 9, maxSet, func(s *core.TypeSet) {
		c.u64(&s.ID)
		c.names(&s.Names)
	})
}

func (c *coder) kept(ks *[]core.Kept) {
	list(c, ks, 2, maxSet, func(k *core.Kept) {
		c.word(&k.Member)
		c.set(&k.Ring)
	})
}

// replicas encodes or decodes a map of replica counts, sorted by key. An empty map decodes as nil.
func (c *coder) replicas(m *map[string]int) {
	n := c.size(len(*m), 2)
	if !c.dec {
		for _, k := range slices.Sorted(maps.Keys(*m)) {
			v := (*m)[k] + 1 // add 1 so that core.Pinned (-1) is not negative
			c.str(&k, maxName)
			c.num(&v, maxCount)
		}
		return
	}
	if n > 0 {
		*m = make(map[string]int, n)
	}
	last := ""
	for i := 0; i < n && c.err == nil; i++ {
		var k string
		var v int
		c.str(&k, maxName)
		c.num(&v, maxCount)
		if i > 0 && k <= last {
			c.fail(ErrCorrupt)
		}
		last = k
		(*m)[k] = v - 1
	}
}
