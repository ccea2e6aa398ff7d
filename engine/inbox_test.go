package engine

import (
	"slices"
	"testing"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/budget"
)

func sent(by string, body protocol.Body) item {
	return item{in: &core.Recv{Msg: protocol.Message{From: by, Body: body}}}
}

func newInbox() *inbox {
	q := &inbox{}
	b := new(budget.Budget)
	b.Inbox.SetLimit(maxData)
	b.Replication.SetLimit(maxData)
	q.init(1, b)
	return q
}

// flood offers a message until it is refused, and returns how many were taken.
func flood(t *testing.T, q *inbox, it item) (taken int) {
	t.Helper()
	for ; q.offer(it); taken++ {
		if taken > maxQueue {
			t.Fatal("the queue has no limit")
		}
	}
	return taken
}

// However much some members send, there is room for the messages of another one and for this
// member's callers.
func TestNobodyFillsTheQueue(t *testing.T) {
	small := func(by string) item { return sent(by, &protocol.Accepted{}) }
	large := func(by string) item {
		return sent(by, &protocol.Accept{Pages: []protocol.Page{{Data: make([]byte, 1<<20)}}})
	}
	for name, c := range map[string]struct {
		message func(by string) item
		first   int // how many of them one member may have in the queue
	}{
		"small messages": {small, maxQueue / 2},
		"large messages": {large, maxData >> 20 / 2},
		"messages that came together": {func(by string) item {
			return item{in: &core.Group{Msgs: slices.Repeat([]protocol.Message{{From: by, Body: &protocol.Accepted{}}}, 64)}}
		}, maxQueue / 2 / 64},
	} {
		t.Run(name, func(t *testing.T) {
			q := newInbox()
			if n := flood(t, q, c.message("a")); n != c.first {
				t.Errorf("%d messages of one member are taken, want %d", n, c.first)
			}
			if n := flood(t, q, c.message("b")); n < c.first/2-1 {
				t.Errorf("the second member has room for only %d messages", n)
			}
			if !q.offer(c.message("c")) || !q.offer(item{in: &core.Call{}}) {
				t.Error("there is no room for others")
			}
			for batch := q.take(); len(batch) > 0; {
				popShard(&batch)
			}
			if n := flood(t, q, c.message("a")); n != c.first {
				t.Errorf("%d messages are taken after the queue was emptied, want %d", n, c.first)
			}
		})
	}
}

// A core may answer a call in the step that gets it, and the caller may send the next one at once.
func TestCallLeavesItsAccountBeforeItsStep(t *testing.T) {
	q := newInbox()
	call := item{in: &core.Call{Request: protocol.Request{Body: make([]byte, maxData)}}, shards: 1}
	q.offer(call)
	q.put(item{in: &core.Call{}, shards: 1})
	batch := q.take()
	if q.offer(call) {
		t.Fatal("a second call is taken, although the first fills the account")
	}
	popShard(&batch)
	if !q.offer(call) {
		t.Error("the next call is refused")
	}
}

// The large messages of this member's callers leave room for those of other members.
func TestCallersFillHalfTheQueue(t *testing.T) {
	q := newInbox()
	large := protocol.Request{Body: make([]byte, 1<<20)}
	if n, want := flood(t, q, item{in: &core.Call{Request: large}}), maxData>>20/2; n != want {
		t.Errorf("%d large calls are taken, want %d", n, want)
	}
	if !q.offer(sent("a", &protocol.Ask{Request: large})) {
		t.Error("there is no room for another member")
	}
}

// A member that pulls without waiting for answers does not keep the core busy. Pulls for one key
// are quick, and not limited.
func TestPullsOfOneMember(t *testing.T) {
	for _, pull := range []protocol.Body{&protocol.CopyRanges{}, &protocol.DiffRanges{}, &protocol.Fetch{}, &protocol.Compare{}} {
		q := newInbox()
		if n := flood(t, q, sent("a", pull)); n != q.pulls {
			t.Errorf("%T: %d are taken, want %d", pull, n, q.pulls)
		}
		if !q.offer(sent("b", pull)) || !q.offer(sent("a", &protocol.Accepted{})) || !q.offer(sent("a", &protocol.PullKey{})) {
			t.Errorf("%T: other messages are refused", pull)
		}
	}
}

const maxData = 256 << 20

// Large messages fill an account long before small ones do, and must not lock those out.
func TestSmallMessagesPassAFullAccount(t *testing.T) {
	for name, message := range map[string]func(bytes int) item{
		"calls":   func(n int) item { return item{in: &core.Call{Request: protocol.Request{Body: make([]byte, n)}}} },
		"answers": func(n int) item { return sent("a", &protocol.Answer{Result: protocol.Result{Body: make([]byte, n)}}) },
		"pages":   func(n int) item { return sent("a", &protocol.Accept{Pages: []protocol.Page{{Data: make([]byte, n)}}}) },
	} {
		q := newInbox()
		q.accounts[forCalls].Charge(maxData)
		q.accounts[forPages].Charge(maxData)
		taken := 0
		for bytes := budget.SmallBytes; bytes > 100; bytes /= 4 {
			n := flood(t, q, message(bytes))
			if n == 0 {
				t.Errorf("%s: got no room for %d bytes after a flood of larger messages", name, bytes)
			}
			taken += n * bytes
		}
		if taken > overdraftBytes || !q.offer(message(0)) {
			t.Errorf("%s: got %d bytes beyond the account, want at most %d, and room for empty messages", name, taken, overdraftBytes)
		}
	}
}

func TestTransfersLeaveRoomForReplication(t *testing.T) {
	b := new(budget.Budget)
	b.Replication.SetLimit(1 << 20)
	b.Transfers.SetLimit(1 << 20)
	var calls inbox
	var bulk transfers
	calls.init(1, b)
	bulk.init(1, b)
	pages := []protocol.Page{{Data: make([]byte, 256<<10)}}
	for _, source := range []string{"a", "b", "c", "d"} {
		flood(t, &bulk.inbox, sent(source, &protocol.Fetched{Entries: []protocol.SentCopy{{Pages: pages}}}))
	}
	if !calls.offer(sent("e", &protocol.Accept{Pages: pages})) {
		t.Error("got no room for a write")
	}
}
