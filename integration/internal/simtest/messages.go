package simtest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/messages"
)

// With Load.Messages, a few keys of type msg send numbered durable messages to each other and to
// themselves, through the production code of package messages. Snapshots are taken meanwhile. In each
// snapshot, and at the end, every message must be queued, have run, or be a dead letter.

const (
	msgType = "msg"
	msgKeys = 3

	send = "send" // body: the number of the receiver, and how many messages to send
	take = "take" // the durable message; body: its number
)

func msgKey(i int) protocol.Key   { return protocol.Key{Type: msgType, Name: fmt.Sprint(i)} }
func msgIndex(k protocol.Key) int { return int(k.Name[0] - '0') }

// ledger is the state of a key of type msg, by the number of the other key.
type ledger struct {
	Sent, Taken [msgKeys]int
	Last        [msgKeys]int // number of the last message taken
	Repeated    bool         // some message ran twice or out of order
}

func ledgerIn(data []byte) (l ledger) {
	json.Unmarshal(data, &l) // no data is the zero value
	return l
}

func marshal(v any) []byte {
	b, _ := json.Marshal(v)
	return b
}

// msgActor runs the durable messages of a key of type msg.
type msgActor struct{}

func (msgActor) Discard() {}

func (msgActor) Handle(e *protocol.Execute, m *messages.Message) (*protocol.Executed, messages.Verdict) {
	l, from, n := ledgerIn([]byte(valueOf(e.State))), msgIndex(m.Origin), numberIn(m.Body)
	l.Repeated = l.Repeated || n <= l.Last[from]
	l.Last[from] = n
	l.Taken[from] = l.Taken[from] + 1
	return &protocol.Executed{Changes: []protocol.Change{{Name: statePage, Data: marshal(l)}}}, messages.Final
}

func numberIn(body []byte) (n int) {
	json.Unmarshal(body, &n)
	return n
}

// executeMessaging is the runner for keys of type msg and their pre-images.
func (h *host) executeMessaging(e *protocol.Execute) *protocol.Executed {
	x, now := &protocol.Executed{Activation: e.Activation, Seq: e.Seq}, due.Wall(h.s.now)
	switch {
	case e.Method == get && e.Version < uint64(numberIn(e.Body)): // the version of a snapshot
		x.AppCode = protocol.AppUnavailable
	case e.Method == get:
		pages := map[string][]byte{}
		for p := range e.State.Each() {
			pages[p.Name] = p.Data
		}
		x.Body = marshal(pages)
	case e.Key.Type == protocol.PreImageType:
		return messages.RunPreImage(e, now)
	case e.Method == send:
		l, out, to := ledgerIn([]byte(valueOf(e.State))), messages.NewOutbox(e, messages.Env{Now: now}), int(e.Body[0])
		for range e.Body[1] {
			l.Sent[to]++
			out.Send(messages.Message{To: msgKey(to), Method: take, Body: marshal(l.Sent[to])})
		}
		x.Changes = append(out.Take(), protocol.Change{Name: statePage, Data: marshal(l)})
	case protocol.MethodOf(e.Method).IsDelivery:
		p := h.endpointOf(e)
		x = p.Run(e, messages.Env{Now: now, Process: 1, Actor: msgActor{}, Stats: new(messages.Stats)})
		h.makeCalls(p)
	}
	for _, q := range messages.Notifications(e, x.Changes) {
		h.call(q, func(protocol.Result) {})
	}
	return x
}

// endpoint is the messages.Endpoint of an activation.
type endpoint struct {
	messages.Endpoint
	activation uint64
}

func (h *host) endpointOf(e *protocol.Execute) *endpoint {
	if p := h.endpoints[e.Key]; p == nil || p.activation != e.Activation {
		h.endpoints[e.Key] = &endpoint{activation: e.Activation}
	}
	return h.endpoints[e.Key]
}

// makeCalls makes the calls of an endpoint. Unlike in production, it continues after its activation has ended.
func (h *host) makeCalls(p *endpoint) {
	for _, c := range p.TakeCalls() {
		h.call(c.Request, func(r protocol.Result) {
			if !c.IsOneWay() {
				c.Answered(&r)
				h.makeCalls(p)
			}
		})
	}
}

// call makes one attempt of a request through this process, unless that has crashed by then.
func (h *host) call(q protocol.Request, then func(protocol.Result)) {
	h.later(0, func() {
		run := h.run
		h.s.invoke(h, &op{key: q.Key, method: q.Method, body: q.Body, local: q.ReadLocal, then: func(r protocol.Result) {
			if h.run == run && h.up() {
				then(r)
			}
		}}, h.s.o.Load.Limit)
	})
}

// exchangeMessages starts the senders and the snapshots.
func (s *Sim) exchangeMessages() {
	if !s.o.Load.Messages {
		return
	}
	s.every(200*time.Millisecond, func() {
		if h := s.anyUp(); h != nil {
			body := []byte{byte(s.rand.IntN(msgKeys)), byte(1 + s.rand.IntN(3))}
			h.call(protocol.Request{Key: msgKey(s.rand.IntN(msgKeys)), Method: send, Body: body}, func(protocol.Result) {})
		}
	})
	s.every(s.o.Length/4, func() {
		id := fmt.Sprint(s.seq)
		s.log.propose(membership.Command{Delivery: &membership.DeliveryCommand{BeginSnapshot: id}}, func(membership.Result) {
			if running, ok := s.log.p.Delivery.Snapshot(id); ok {
				s.saveKeys(running, nil)
			}
		})
	})
}

// saveKeys reads the missing keys of a snapshot at random times, and then checks the snapshot. It stops
// at the first failure.
func (s *Sim) saveKeys(running membership.RunningSnapshot, saved []map[string][]byte) {
	if _, ok := s.log.p.Delivery.Snapshot(running.ID); !ok {
		return
	}
	if len(saved) == msgKeys {
		s.reach("snapshot")
		if err := checkLedgers(saved); err != nil {
			s.fail("snapshot of version %d: %v", running.Version, err)
		}
		s.log.propose(membership.Command{Delivery: &membership.DeliveryCommand{EndSnapshot: running.ID}}, nil)
		return
	}
	read := func(k protocol.Key, then func(pages map[string][]byte)) {
		if h := s.anyUp(); h != nil && !s.calm {
			h.call(protocol.Request{Key: k, Method: get, Body: marshal(running.Version)}, func(r protocol.Result) {
				var pages map[string][]byte
				if r.Code == protocol.CodeOK && json.Unmarshal(r.Body, &pages) == nil {
					then(pages)
				}
			})
		}
	}
	k := msgKey(len(saved))
	s.after(s.between(0, 500*time.Millisecond), func() {
		read(k, func(pages map[string][]byte) {
			read(messages.PreImageKey(running.Version, k), func(preImage map[string][]byte) {
				if len(preImage) > 0 {
					var err error
					if pages, err = messages.PagesIn(preImage); err != nil {
						s.fail("%s: %v", k, err)
					}
				}
				s.saveKeys(running, append(saved, pages))
			})
		})
	})
}

// checkLedgers checks the pages of all keys of type msg. If delivery continued from them, each message that
// was sent must take effect once, or be a dead letter.
func checkLedgers(keys []map[string][]byte) error {
	for from, pages := range keys {
		for to := range keys {
			sender, receiver := ledgerIn(pages[statePage]), ledgerIn(keys[to][statePage])
			done, waiting, unacked := receiver.Taken[from], 0, 0
			for name, data := range pages {
				switch m, status, err := messages.Parse(name, data); {
				case err != nil:
					return err
				case m.To != msgKey(to):
				case status == messages.Dead:
					done++
				case numberIn(m.Body) > receiver.Last[from]:
					waiting++
				default:
					unacked++
				}
			}
			sent := sender.Sent[to]
			if receiver.Repeated || receiver.Last[from] > sent || done+waiting > sent || done+waiting+unacked < sent ||
				unacked > 0 && !hasCursor(keys[to]) {
				return fmt.Errorf("%s has sent %d messages to %s, of which %d wait and %d lack an ack; the receiver has %+v",
					msgKey(from), sent, msgKey(to), waiting, unacked, receiver)
			}
		}
	}
	return nil
}

func hasCursor(pages map[string][]byte) bool {
	for name, data := range pages {
		if _, status, _ := messages.Parse(name, data); status == "" && strings.HasPrefix(name, protocol.PendingPrefix) {
			return true
		}
	}
	return false
}

// undelivered describes a key that still has queued messages or cursors, or returns "". In that case it checks
// the stored keys. The caller has made sure that their copies are equal.
func (s *Sim) undelivered() string {
	if !s.o.Load.Messages || s.dead != nil {
		return ""
	}
	keys := make([]map[string][]byte, msgKeys)
	for _, h := range s.hosts {
		for _, r := range h.lastingCopies() {
			if r.Key.Type != msgType || len(r.Pages) == 0 {
				continue
			}
			if slices.ContainsFunc(r.Pages, func(p protocol.Page) bool { return strings.HasPrefix(p.Name, protocol.PendingPrefix) }) {
				return fmt.Sprintf("%s has undelivered messages or cursors at %s", r.Key, h.id)
			}
			keys[msgIndex(r.Key)] = map[string][]byte{}
			for _, p := range r.Pages {
				keys[msgIndex(r.Key)][p.Name] = p.Data
			}
		}
	}
	if err := checkLedgers(keys); err != nil {
		s.fail("in the end: %v", err)
	}
	return ""
}
