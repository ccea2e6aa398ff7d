package core

import (
	"math"
	"testing"
)

// The requests that the runtime sends to a key do not take the places of calls in its mailbox. Calls do
// not keep a key's outgoing messages from being fetched.
func TestMailboxCountsCallsSeparately(t *testing.T) {
	internal := []string{TouchMethod, IdleMethod, DueMethod, WatchMethod,
		ResumeMethod, NotifyMethod, FetchMethod, ControlMethod, DeliverMethod}
	for _, waiting := range internal {
		for _, call := range []string{"put", CallMethod} {
			a := &activation{work: &work{mailbox: []*held{heldCall(waiting)}}}
			if a.crowded(heldCall(call), 1) {
				t.Errorf("%s is refused behind %s", call, waiting)
			}
			a.mailbox = append(a.mailbox, heldCall(call))
			if !a.crowded(heldCall(call), 1) {
				t.Errorf("a second %s is admitted behind %s", call, waiting)
			}
		}
	}
	a := &activation{work: &work{mailbox: []*held{heldCall("put")}}}
	for _, method := range []string{FetchMethod, ControlMethod} {
		if a.crowded(heldCall(method), 1) {
			t.Errorf("%s is refused behind a call", method)
		}
	}
}

// A request that delivers durable messages is admitted whatever its size, also to a busy key. Other
// requests of that size are refused, and so is a second one while the limit is exceeded.
func TestAdmitAboveLimitOnQueuedBytes(t *testing.T) {
	const limit = 2000
	for method, want := range map[string]bool{FetchMethod: true, ControlMethod: true, "put": false} {
		for waiting := range 3 {
			o := newShards(Config{Limits: Limits{QueuedBytes: limit}}, 1, 0, &contents{})[0].owner
			s := &slot{id: Key{"t", "k"}, act: &activation{work: new(work)}}
			queue := func(method string, size int) bool {
				h := &held{Request: &Request{Key: s.id, Method: method, Body: make([]byte, size)}, until: math.MaxInt64}
				if o.admit(s, h).Code == CodeOverloaded {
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

// heldCall returns a message for a mailbox, with the given method.
func heldCall(method string) *held {
	return &held{Request: &Request{Key: Key{"t", "k"}, Method: method}}
}
