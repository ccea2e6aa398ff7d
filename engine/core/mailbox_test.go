package core

import (
	"math"
	"testing"

	"chainmail/engine/protocol"
)

// The requests that the runtime sends to a key do not take the places of calls in its mailbox. Calls do
// not keep a key's outgoing messages from being fetched.
func TestMailboxCountsCallsSeparately(t *testing.T) {
	internal := []string{protocol.TouchMethod, protocol.IdleMethod, protocol.DueMethod,
		protocol.ResumeMethod, protocol.NotifyMethod, protocol.FetchMethod, protocol.ControlMethod, protocol.DeliverMethod,
		protocol.MoveOutcomesMethod}
	for _, waiting := range internal {
		a := &activation{work: &work{mailbox: []*queuedMessage{queuedCall(waiting)}}}
		if a.isMailboxFull(queuedCall("put"), 1) {
			t.Errorf("a call is refused behind %s", waiting)
		}
		a.mailbox = append(a.mailbox, queuedCall("put"))
		if !a.isMailboxFull(queuedCall("put"), 1) {
			t.Errorf("a second call is admitted behind %s", waiting)
		}
	}
	a := &activation{work: &work{mailbox: []*queuedMessage{queuedCall("put")}}}
	for _, method := range []string{protocol.FetchMethod, protocol.ControlMethod} {
		if a.isMailboxFull(queuedCall(method), 1) {
			t.Errorf("%s is refused behind a call", method)
		}
	}
}

// A restore, or a request that delivers durable messages, is admitted whatever its size, also to a busy key.
// Other requests of that size are refused, and so is a second one while the limit is exceeded.
func TestAdmitAboveLimitOnQueuedBytes(t *testing.T) {
	const limit = 2000
	for method, want := range map[string]bool{protocol.FetchMethod: true, protocol.ControlMethod: true,
		protocol.RestoreMethod: true, "put": false} {
		for waiting := range 3 {
			o := newShards(Config{Limits: protocol.Limits{QueuedBytes: limit}}, 1, 0, &contents{})[0].owner
			s := &slot{id: protocol.Key{Type: "t", Name: "k"}, act: &activation{work: new(work)}}
			queue := func(method string, size int) bool {
				h := &queuedMessage{Request: &protocol.Request{Key: s.id, Method: method, Body: make([]byte, size)}, until: math.MaxInt64}
				if o.admit(s, h).Code == protocol.CodeOverloaded {
					return false
				}
				s.act.mailbox = append(s.act.mailbox, h)
				return true
			}
			for range waiting {
				if !queue("put", 10) {
					t.Fatal("a small request was refused")
				}
			}
			if got := queue(method, 2*limit); got != want {
				t.Errorf("%s behind %d messages: admitted = %t, want %t", method, waiting, got, want)
			}
			if queue(method, 2*limit) {
				t.Errorf("%s behind %d messages: a second large request was admitted", method, waiting)
			}
		}
	}
}

// queuedCall returns a message for a mailbox, with the given method.
func queuedCall(method string) *queuedMessage {
	return &queuedMessage{Request: &protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: method}}
}

// Each reader of a topic may have a poll of its own, and a write returns all of them to the mailbox.
func TestLongPollsLeaveMailboxToCalls(t *testing.T) {
	cfg := Config{Types: map[string]protocol.TypeConfig{"t": {Mailbox: 1, LongPolls: []string{"read"}}}}
	for _, poll := range []string{"read", protocol.WatchMethod, protocol.ReadLogMethod} {
		o := newShards(cfg, 1, 0, &contents{})[0].owner
		s := &slot{id: protocol.Key{Type: "t", Name: "k"}, act: &activation{work: new(work)}}
		for i, method := range []string{poll, poll, "put", poll, "put"} {
			h := queuedCall(method)
			h.until = math.MaxInt64
			if got, want := o.admit(s, h).Code == protocol.CodeOK, i < 4; got != want {
				t.Errorf("%s: message %d, %s: admitted = %t, want %t", poll, i, method, got, want)
			}
			s.act.mailbox = append(s.act.mailbox, h)
		}
	}
}
