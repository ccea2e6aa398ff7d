package member

import (
	"context"
	"fmt"
	"sync"
	"time"

	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/peer"
	"chainmail/transport"
)

// handler receives the messages and requests of other members from the transport.
type handler struct{ *sender }

// frameBuffers is the pooled scratch space for handling one frame: its decoded messages, and the
// answers that were produced without the engine.
type frameBuffers struct {
	all, answers []protocol.Message
	version      uint64 // of this member's placement
}

var incoming = sync.Pool{New: func() any { return &frameBuffers{} }}

// free clears x and returns it to the pool.
func (x *frameBuffers) free() {
	clear(x.all)
	clear(x.answers)
	x.all = x.all[:0]
	x.answers = x.answers[:0]
	incoming.Put(x)
}

// OnFrame passes the messages of a frame to the engine. It drops messages that arrive before the
// engine is open, and messages that name a wrong sender, receiver or shard.
func (h *handler) OnFrame(from transport.Peer, _ transport.Lane, _ uint8, payload []byte, more bool) {
	if !h.isOpen() {
		return
	}
	now := h.Engine.Now()
	x := incoming.Get().(*frameBuffers)
	defer x.free()
	x.version = h.identity.Load().Version
	var err error
	x.all, err = wire.Parse(x.all, payload, now)
	if err != nil {
		h.dropMessage(from, err)
		return
	}
	head := &x.all[0] // all messages of a frame have the same From, To and Sent
	if head.From != from.Member || head.To != h.ID {
		h.dropMessage(from, fmt.Errorf("it is from %q to %q", head.From, head.To))
		return
	}
	for i := range x.all {
		if m := &x.all[i]; !m.IsInShard() {
			h.dropMessage(from, fmt.Errorf("a %T for shard %d has a key of another shard", m.Body, m.Shard))
			return
		}
	}
	var late time.Duration
	if head.Sent != 0 { // the messages come from an engine
		late = h.delays.measure(from.Member, from.Start, head.Sent, now)
	}
	rest := h.forEngine(now, late, x)
	// Deliver and Send are told whether more work follows. If none does, they act at once instead of
	// batching.
	if len(rest) > 0 {
		// The sender retransmits protocol messages, but a caller would wait for its deadline.
		for _, m := range h.Engine.Deliver(rest, more || len(x.answers) > 0) {
			h.refuse(&m, "member "+h.ID+" has too many messages waiting", x)
		}
	}
	if len(x.answers) > 0 {
		h.Send(x.answers, now, !more && len(rest) == 0)
	}
}

// forEngine handles the messages in x that bypass the engine, and returns the others.
func (h *handler) forEngine(now protocol.Time, late time.Duration, x *frameBuffers) []protocol.Message {
	rest := x.all[:0]
	for i := range x.all {
		x.all[i].Delay = protocol.Time(late)
		if !h.intercept(&x.all[i], now, late, x) {
			rest = append(rest, x.all[i])
		}
	}
	return rest
}

// intercept reports whether m is a call that is refused because of overload. It then appends the answer
// to x.answers.
func (h *handler) intercept(m *protocol.Message, now protocol.Time, late time.Duration, x *frameBuffers) bool {
	a, ok := m.Body.(*protocol.Ask)
	if !ok {
		return false
	}
	h.lastAsk.Store(int64(now))
	applyDelay(a, late)
	// The process may be paused before the core gets the call, and that time counts as its age.
	m.ArrivedAt = now
	if a.ID == 0 { // nobody waits for an answer
		return false
	}
	if len(a.Path) > 0 { // a handler's call is never refused, because other calls wait for that handler
		return false
	}
	why := h.Caller.Overloaded(a.Key, a.Method)
	if why != "" {
		h.refuse(m, why, x)
	}
	return why != ""
}

// refuse answers the call m with CodeOverloaded, which tells the caller that it has not run.
func (h *handler) refuse(m *protocol.Message, why string, x *frameBuffers) {
	if a, ok := m.Body.(*protocol.Ask); ok {
		h.reply(m, &protocol.Answer{ID: a.ID, Result: protocol.Result{Code: protocol.CodeOverloaded, Text: why, Version: x.version}}, x)
	}
}

// reply queues the answer to the call m in x, to be sent once the whole frame has been handled.
func (h *handler) reply(m *protocol.Message, a *protocol.Answer, x *frameBuffers) {
	x.answers = append(x.answers, protocol.Message{From: h.ID, To: m.From, FromInc: h.Incarnation, Version: x.version,
		Shard: m.Shard, Body: a})
}

// OnRequest answers a request from another member. A member that is not listed in the placement
// may only send the requests that are needed to join, and a banned one only ask for its verdict.
func (h *handler) OnRequest(ctx context.Context, from transport.Peer, kind uint8, payload []byte) ([]byte, error) {
	if kind == coordinator.RequestVerdict.Kind && !h.isOpen() { // members that start together would wait for each other
		return nil, fmt.Errorf("member %s is starting: %w", h.ID, coordinator.ErrNoLeader)
	}
	select {
	case <-h.opened:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if p := h.Placement(); kind != coordinator.RequestVerdict.Kind && p.IsBanned(from.Member, from.Incarnation) {
		return nil, fmt.Errorf("member %s, incarnation %x, version %d: %w",
			from.Member, from.Incarnation, p.Version, coordinator.ErrRemoved)
	}
	if kind == coordinator.RequestRelay.Kind && !h.serves() { // this member's view of the membership may still be stale
		return nil, fmt.Errorf("relayed request of member %s: %w", from.Member, coordinator.ErrNoLeader)
	}
	if h.Coordinator.Handles(kind) {
		return h.Coordinator.HandleRequest(ctx, from.Member, kind, payload)
	}
	var roles peer.Role
	if lists(h.Placement(), from.Member) {
		roles = peer.Listed
	}
	if err := h.mux.Authorize(from.Member, roles, kind, payload); err != nil {
		return nil, fmt.Errorf("%w: %w", err, coordinator.ErrUnlisted)
	}
	return h.mux.Answer(ctx, kind, payload)
}

func (h *handler) OnPeerDown(member string) {
	if h.isOpen() {
		h.Engine.PeerLost(member)
	}
}

func (h *handler) OnMissed(member string) {
	if h.isOpen() {
		h.Engine.AnswersLost(member)
	}
}

// diverged is called when another member has different rings. It makes the coordinator find out
// which member is wrong.
func (h *handler) diverged() {
	if h.isOpen() {
		h.Coordinator.Suspect()
	}
}

// Admit returns an error if a connection of another member must be refused:
//   - Incarnations that were removed may only connect to ask for their verdict.
//   - A member that the placement does not list may only open the connections needed to join.
//     Otherwise a removed member could continue with a new incarnation.
//   - While this member itself joins, it accepts no messages for its engine, because it cannot
//     know yet which members were removed.
//   - If this member knows that it is lost, it has only the connections needed to join.
func (h *handler) Admit(peer transport.Identity, class transport.Class) error {
	early := class == transport.ClassControl || class == transport.ClassRaft
	if !early && (!h.isOpen() || h.Placement().ClusterID == "") {
		return fmt.Errorf("member %s has no placement yet: %w", h.ID, transport.ErrNoCluster)
	}
	if !h.isOpen() {
		// There is no placement to check against yet. OnRequest checks each request later.
		return nil
	}
	if err := h.checkNotLost(); err != nil && !early {
		return fmt.Errorf("%v: %w", err, transport.ErrNoCluster)
	}
	p := h.Placement()
	if class != transport.ClassControl && p.IsBanned(peer.Member, peer.Incarnation) {
		return fmt.Errorf("member %s, incarnation %x, version %d: %w", peer.Member, peer.Incarnation, p.Version, transport.ErrRemoved)
	}
	// The coordinator checks Raft connections itself.
	if !early && !lists(p, peer.Member) {
		return fmt.Errorf("member %s, version %d: %w", peer.Member, p.Version, transport.ErrUnlisted)
	}
	if class >= transport.ClassMessages && class <= transport.ClassBulk && !h.joined(p) {
		return fmt.Errorf("member %s does not accept messages yet, version %d: %w",
			h.ID, p.Version, transport.ErrUnlisted)
	}
	if class == transport.ClassMessages { // take a clock baseline, so that the delay of the first message can be measured
		h.delays.measure(peer.Member, peer.Start, protocol.Time(peer.Clock), h.Engine.Now())
	}
	return nil
}

func (h *handler) ErrorCode(err error) uint16 { return coordinator.ErrorCode(err) }
