package simtest

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
)

// link is a directed link from one member to another.
type link struct{ from, to string }

// network delivers messages between members. It can delay, drop, duplicate and reorder them. It
// can also cut a link in one direction, or clog it, which queues its messages for a while.
type network struct {
	s     *Sim
	cut   map[link]protocol.Time // the link is cut until then
	clog  map[link]protocol.Time // the link queues messages until then
	extra map[link]time.Duration // additional delay of each link
}

// maxStragglerDelay is the maximum extra delay of a straggler, a message that is very late. It is
// longer than several steps of a change.
const maxStragglerDelay = 3 * time.Second

func (n *network) init(s *Sim) {
	*n = network{s: s, cut: map[link]protocol.Time{}, clog: map[link]protocol.Time{}, extra: map[link]time.Duration{}}
}

// heal ends all cuts and clogs.
func (n *network) heal() {
	clear(n.cut)
	clear(n.clog)
}

// stall clogs a link for at least d.
func (n *network) stall(l link, d time.Duration) {
	n.clog[l] = max(n.clog[l], n.s.now.Add(d))
	n.s.trace.add(n.s.now, "clog %s->%s until %s", l.from, l.to, at(n.clog[l]))
}

func (n *network) isCut(l link) bool { return !n.s.calm && n.s.now < n.cut[l] }

// envelope is a batch of messages from one process to one member, waiting to be sent in one frame.
type envelope struct {
	ms   []protocol.Message
	lane wire.Lane
}

// post sends a message from h. With Net.Together it may be batched with other messages to the same
// member, as in the engine's outbox. Unsent batches are lost when the process crashes.
func (n *network) post(h *host, m protocol.Message) {
	kind := m.Body.Kind()
	if n.s.o.Net.Together == 0 || !wire.Together(kind) {
		n.send([]protocol.Message{m})
		return
	}
	lane := wire.LaneOf(kind)
	for _, p := range h.batches {
		if first := p.ms[0]; p.lane == lane && first.To == m.To && first.Version == m.Version && len(p.ms) < wire.MaxFrameMessages {
			p.ms = append(p.ms, m)
			return
		}
	}
	p := &envelope{[]protocol.Message{m}, lane}
	h.batches = append(h.batches, p)
	h.later(n.s.between(0, n.s.o.Net.Together), func() {
		h.batches = slices.DeleteFunc(h.batches, func(x *envelope) bool { return x == p })
		n.send(p.ms)
	})
}

// send transmits one frame. Its messages are dropped, delayed or duplicated together. They are
// delivered to whichever process of the receiver is running when they arrive, if any.
func (n *network) send(ms []protocol.Message) {
	s := n.s
	l := link{ms[0].From, ms[0].To}
	times := 1
	for _, m := range ms {
		if a, ok := m.Body.(*protocol.Ask); ok && a.Pass {
			s.reach("passed-on")
		}
	}
	if len(ms) > 1 {
		s.reach("together")
	}
	if !s.calm {
		if n.isCut(l) {
			return
		}
		if s.chance(s.o.Net.Loss) {
			s.fault("loss")
			return
		}
		if s.inject.losePurge(ms[0].Body) {
			return
		}
		asks := slices.ContainsFunc(ms, isAsk)
		if s.chance(s.o.Net.Dup) && !asks {
			s.fault("double")
			times = 2
		}
		if a, ok := ms[0].Body.(*protocol.Answer); ok && !asks && a.Result.Code == protocol.CodeRedirect && s.chance(s.o.Net.Echo) {
			s.fault("echo")
			times = 2
		}
	}
	var bent []protocol.Key
	if len(ms) == 1 {
		ms[0], bent = n.flip(n.thin(ms[0]))
	}
	deliver := n.carry(ms)
	for range times {
		d := n.delay(l)
		if !s.calm && s.chance(n.straggles(ms[0].Body)) {
			s.fault("delay")
			d += s.between(0, maxStragglerDelay)
		}
		if !s.calm {
			d = max(d, timeLeft(s.now, n.clog[l]))
		}
		s.after(d, func() {
			if h := s.host(l.to); h != nil && h.up() && !n.isCut(l) && h.reads(int(ms[0].Cluster)) {
				h.receive(deliver(), bent)
			}
		})
	}
}

// receive gives the messages of a frame to the process, after any wait in its queue of transfers. bent has
// the keys whose pages are corrupt.
func (h *host) receive(ms []protocol.Message, bent []protocol.Key) {
	s := h.s
	step := func() {
		for _, m := range ms {
			s.trace.add(s.now, "%s<-%s v%d %s", m.To, m.From, m.Version, describeBody(m.Body))
		}
		switch {
		case len(bent) > 0:
			s.checks.refused(h, ms[0], bent)
		case len(ms) > 1:
			h.step(&core.Group{Msgs: ms})
		default:
			h.step(&core.Recv{Msg: ms[0]})
		}
	}
	backlog := s.o.Net.Backlog
	if backlog == 0 || s.calm || !isTransfer(ms[0].Body.Kind()) {
		step()
		return
	}
	s.fault("backlog")
	h.backlogged = max(h.backlogged, s.now.Add(s.between(backlog/2, backlog)))
	h.later(timeLeft(s.now, h.backlogged), step)
}

// isTransfer reports whether a kind of message is background work. A call waits for the pull of a single key.
func isTransfer(k protocol.Kind) bool {
	return wire.LaneOf(k) == wire.Bulk && k != protocol.KindPullKey && k != protocol.KindKeyPulled
}

// flip may corrupt a page in a message, as if by a bit flip in the sender's memory. It returns the
// message and the keys of corrupted pages. Corruption in transit is not simulated: the frame's
// checksum detects it, so it is equivalent to a loss.
func (n *network) flip(m protocol.Message) (protocol.Message, []protocol.Key) {
	body, key := n.flipped(m.Body)
	if body == nil {
		return m, nil
	}
	m.Body = body
	n.s.fault("flip-page")
	n.s.trace.add(n.s.now, "another byte of %s in what %s sends to %s", key, m.From, m.To)
	return m, []protocol.Key{key}
}

// commitFlips divides the corruption probability for Accept messages, because they are much more
// frequent than bulk transfers.
const commitFlips = 4

// flipped may return a copy of body with one page corrupted, and that page's key. Otherwise it
// returns nil.
func (n *network) flipped(body protocol.Body) (protocol.Body, protocol.Key) {
	now := func(ps []protocol.Page, p float64) bool {
		return !n.s.calm && slices.ContainsFunc(ps, hasData) && n.s.chance(p)
	}
	flips := n.s.o.Net.Flips
	switch b := body.(type) {
	case *protocol.Accept:
		if now(b.Pages, flips/commitFlips) {
			x := *b
			x.Pages = n.s.flipped(b.Pages)
			return &x, b.Key
		}
	case *protocol.Promise:
		if now(b.Pages, flips) {
			x := *b
			x.Pages = n.s.flipped(b.Pages)
			return &x, b.Key
		}
	}
	entries := slices.Clone(entriesOf(body))
	if len(entries) == 0 {
		return nil, protocol.Key{}
	}
	i := n.s.rand.IntN(len(entries))
	e := &entries[i]
	// An offer may contain a key twice. Do not corrupt such a key, because the receiver could
	// still accept the intact entry.
	again := func(o protocol.SentCopy) bool { return o.Key == e.Key }
	if slices.ContainsFunc(entries[i+1:], again) || slices.ContainsFunc(entries[:i], again) || !now(e.Pages, flips) {
		return nil, protocol.Key{}
	}
	e.Pages = n.s.flipped(e.Pages)
	switch b := body.(type) {
	case *protocol.RangesCopied:
		x := *b
		x.Entries = entries
		return &x, e.Key
	case *protocol.KeyPulled:
		x := *b
		x.Entries = entries
		return &x, e.Key
	case *protocol.Fetched:
		x := *b
		x.Entries = entries
		return &x, e.Key
	case *protocol.Offer:
		x := *b
		x.Entries = entries
		return &x, e.Key
	}
	return nil, protocol.Key{}
}

func entriesOf(b protocol.Body) []protocol.SentCopy {
	switch b := b.(type) {
	case *protocol.RangesCopied:
		return b.Entries
	case *protocol.RangesDiffed:
		return b.Entries
	case *protocol.KeyPulled:
		return b.Entries
	case *protocol.Fetched:
		return b.Entries
	case *protocol.Offer:
		return b.Entries
	}
	return nil
}

// bulkStraggles multiplies the straggler probability for bulk transfers. They travel separately
// and queue behind one another.
const bulkStraggles = 10

func (n *network) straggles(b protocol.Body) float64 {
	if wire.LaneOf(b.Kind()) == wire.Bulk {
		return bulkStraggles * n.s.o.Net.Stragglers
	}
	return n.s.o.Net.Stragglers
}

// isAsk reports whether m is a forwarded call. The transport delivers those at most once.
func isAsk(m protocol.Message) bool {
	_, ask := m.Body.(*protocol.Ask)
	return ask
}

// delay returns a random latency for one message. Each link has its own base latency, in each
// direction.
func (n *network) delay(l link) time.Duration {
	more, ok := n.extra[l]
	if !ok {
		more = n.s.between(0, n.s.o.Net.Delay)
		n.extra[l] = more
	}
	return n.s.o.Net.Delay + more + n.s.between(0, n.s.o.Net.Jitter)
}

// carry returns a function that yields the messages of a frame at delivery time. With Net.Wire
// they are encoded and parsed again, and the function also checks that they were not modified
// after they were sent.
func (n *network) carry(ms []protocol.Message) func() []protocol.Message {
	sent := n.s.now
	if !n.s.o.Net.Wire {
		return func() []protocol.Message { return n.noteTransit(slices.Clone(ms), sent) }
	}
	b := wire.Append(nil, ms, sent)
	return func() []protocol.Message {
		what := func() string {
			return fmt.Sprintf("frame of %s to %s, which begins with %s,", ms[0].From, ms[0].To, describeBody(ms[0].Body))
		}
		if now := wire.Append(nil, ms, sent); !bytes.Equal(b, now) {
			n.s.fail("%s was changed after it was sent", what())
		}
		got, err := wire.Parse(nil, b, n.s.now)
		if err != nil {
			n.s.fail("%s cannot be read: %v", what(), err)
			return ms
		}
		return n.noteTransit(got, sent)
	}
}

// noteTransit records in the messages of a frame how long they were in transit.
func (n *network) noteTransit(ms []protocol.Message, sent protocol.Time) []protocol.Message {
	fastest := n.s.o.Net.Delay + n.extra[link{ms[0].From, ms[0].To}]
	for i := range ms {
		ms[i].Delay = n.s.now - sent.Add(fastest)
		if a, ok := ms[i].Body.(*protocol.Ask); ok {
			b := *a
			b.Delayed(time.Duration(n.s.now - sent))
			ms[i].Body = &b
		}
	}
	return ms
}

func (s *Sim) host(id string) *host {
	for _, h := range s.hosts {
		if h.id == id {
			return h
		}
	}
	return nil
}

// describeBody formats a body for a trace. The text is short and deterministic.
func describeBody(b protocol.Body) string {
	switch b := b.(type) {
	case *protocol.Ask:
		return fmt.Sprintf("ask#%d %s %s", b.ID, b.Key, b.Method)
	case *protocol.Cancel:
		return fmt.Sprintf("cancel#%d %s", b.ID, b.Key)
	case *protocol.Answer:
		return fmt.Sprintf("answer#%d %s %s", b.ID, b.Result.Code, b.Result.Text)
	case *protocol.Prepare:
		return fmt.Sprintf("prepare %s %s have %s op %x", b.Key, b.Epoch, b.Have, b.Op)
	case *protocol.Promise:
		return fmt.Sprintf("promise %s %s promised %s stamp %s op %x", b.Key, b.Code, b.Promised, b.Stamp, b.Op)
	case *protocol.Accept:
		return fmt.Sprintf("accept %s %s prev %s full %v op %x", b.Key, b.Stamp, b.Prev, b.Full, b.Op)
	case *protocol.Accepted:
		if b.Code == protocol.CodeOK {
			return fmt.Sprintf("accepted op %x", b.Op)
		}
		return fmt.Sprintf("accepted %s %s promised %s op %x", b.Key, b.Code, b.Promised, b.Op)
	case *protocol.Confirm:
		return fmt.Sprintf("confirm %s %s op %x", b.Key, b.Epoch, b.Op)
	case *protocol.Probe:
		return fmt.Sprintf("probe %s %s op %x", b.Key, b.Stamp, b.Op)
	case *protocol.Confirmed:
		return fmt.Sprintf("confirmed %s %s promised %s op %x", b.Key, b.Code, b.Promised, b.Op)
	case *protocol.Purge:
		return fmt.Sprintf("purge %d copies", len(b.Copies))
	case *protocol.TombstoneCheck:
		return fmt.Sprintf("empty %d copies", len(b.Copies))
	case *protocol.TombstoneChecked:
		return fmt.Sprintf("%d copies kept", len(b.Kept))
	}
	return describeBulk(b)
}

func describeBulk(b protocol.Body) string {
	entries := func(es []protocol.SentCopy) (s string) {
		for _, e := range es {
			s += fmt.Sprintf(" [%s %s %s %v]", e.Key, e.Meta.Promised, e.Meta.Stamp, e.Has)
		}
		return s
	}
	pull := func(id protocol.PullID) string { return fmt.Sprintf("%d mode %d seq %x", id.Session, id.Mode, id.Seq) }
	switch b := b.(type) {
	case *protocol.CopyRanges:
		return fmt.Sprintf("copy %s ranges %d", pull(b.PullID), len(b.Ranges))
	case *protocol.RangesCopied:
		return fmt.Sprintf("copied %s %s next %x", pull(b.PullID), b.Code, b.Next) + entries(b.Entries)
	case *protocol.DiffRanges:
		return fmt.Sprintf("diff %s from %x digests %d", pull(b.PullID), b.From.At, len(b.Digests))
	case *protocol.RangesDiffed:
		return fmt.Sprintf("diffed %s %s empty %v done %v", pull(b.PullID), b.Code, b.Empty, b.Done) + entries(b.Entries)
	case *protocol.PullKey:
		return fmt.Sprintf("pull %s %s", pull(b.PullID), b.Key)
	case *protocol.KeyPulled:
		return fmt.Sprintf("pulled %s %s %s", pull(b.PullID), b.Key, b.Code) + entries(b.Entries)
	case *protocol.LossCheck:
		return fmt.Sprintf("loss check %x", b.Seq)
	case *protocol.LossChecked:
		return fmt.Sprintf("loss checked before %x", b.Before)
	case *protocol.Fetch:
		return fmt.Sprintf("fetch %d %v", b.Session, b.Keys)
	case *protocol.Fetched:
		return fmt.Sprintf("fetched %d rest %v", b.Session, b.Rest) + entries(b.Entries)
	case *protocol.Compare:
		return fmt.Sprintf("compare %x replicas %d digests %d", b.Seq, b.Replicas, len(b.Digests))
	case *protocol.Compared:
		return fmt.Sprintf("compared %x differs %v", b.Seq, b.Differs)
	case *protocol.Offer:
		return "offer" + entries(b.Entries)
	case *protocol.Offered:
		s := "offered"
		for _, e := range b.Answers {
			s += fmt.Sprintf(" [%s %s %s]", e.Key, e.Code, e.Stamp)
		}
		return s
	case *protocol.Release:
		return fmt.Sprintf("release %s op %x", b.Key, b.Op)
	case *protocol.Released:
		return fmt.Sprintf("released %s op %x", b.Key, b.Op)
	}
	return fmt.Sprintf("kind %d", b.Kind())
}
