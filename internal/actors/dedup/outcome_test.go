package dedup

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

var (
	firstCall = protocol.Request{Method: "pay", Body: []byte("5"), MessageType: 1}
	firstRun  = protocol.Execute{Request: firstCall,
		Next: protocol.Stamp{Epoch: protocol.Epoch{Version: 2, Number: 3, Member: "m"}, Seq: 4}}
	firstResult  = protocol.Executed{AppCode: 1000, Text: "no", Body: []byte{9}, HasSideEffects: true, Stamp: firstRun.Next}
	firstOutcome = NewOutcome(&firstRun, nil, &firstResult, 100, 80)
)

func TestOutcomeFormat(t *testing.T) {
	const golden = "00000000000000be00000000000000b48cdb4ce465d760120000000000000001ef2d127de37b942b020304016de80701026e6f0109"
	if got := hex.EncodeToString(firstOutcome); got != golden {
		t.Errorf("got %s, want %s", got, golden)
	}
	if got := firstOutcome.Repeat(&firstRun, nil); !reflect.DeepEqual(*got, firstResult) {
		t.Errorf("got %+v, want %+v", got, firstResult)
	}
	for n := range len(firstOutcome) {
		if got := firstOutcome[:n].Repeat(&firstRun, nil); got.AppCode != protocol.AppUnknown {
			t.Errorf("%d bytes: got %+v, want an unknown outcome", n, got)
		}
	}
}

func TestRuleForRepeats(t *testing.T) {
	for _, x := range []struct {
		name   string
		change func(*protocol.Request)
		want   bool
	}{
		{"the same", func(*protocol.Request) {}, true},
		{"other bytes", func(q *protocol.Request) { q.Body = nil }, false},
		{"another method", func(q *protocol.Request) { q.Method = "refund" }, false},
		{"another TTL", func(q *protocol.Request) { q.TTL = 1 }, false},
		{"only a repeat", func(q *protocol.Request) { q.IsRepeatOnly = true }, true},
		{"no type", func(q *protocol.Request) { q.MessageType = 0 }, true},
		{"no type, other bytes", func(q *protocol.Request) { *q = protocol.Request{Method: "pay"} }, false},
		{"another version", func(q *protocol.Request) { q.MessageType = 2 }, true},
		{"another version, other bytes", func(q *protocol.Request) { *q = protocol.Request{Method: "pay", MessageType: 2} }, false},
		{"another version and method", func(q *protocol.Request) { *q = protocol.Request{Method: "refund", MessageType: 2} }, false},
	} {
		e := firstRun
		x.change(&e.Request)
		if got := firstOutcome.Repeat(&e, nil).AppCode != protocol.AppKeyReused; got != x.want {
			t.Errorf("%s: got a repeat: %t, want %t", x.name, got, x.want)
		}
	}
}

// withOutcomes returns an actor with n outcomes. Outcome i was made at the time 1+i, for an hour.
func withOutcomes(n int) *protocol.Execute {
	var pages []protocol.Page
	e := &protocol.Execute{Delivery: new(protocol.Delivery)}
	for i := range n {
		p := protocol.Page{Name: OutcomePage(fmt.Sprint(i)), Data: NewOutcome(&firstRun, nil, &firstResult, due.Wall(1+i), time.Hour)}
		e.Size.Add(p.Name, protocol.PageSize(p.Name, p.Data))
		pages = append(pages, p)
	}
	slices.SortFunc(pages, func(a, b protocol.Page) int { return strings.Compare(a.Name, b.Name) })
	e.State = protocol.NewPages(pages)
	return e
}

// The actor removes exactly the saved outcomes, and knows of records until the last of those has expired.
func TestMoveRemovesOnlySavedOutcomes(t *testing.T) {
	const outcomes = 2 * maxMovedOutcomes
	e := withOutcomes(outcomes)
	var saved []Moving
	var last due.Wall
	for _, m := range movingIn(MoveOutcomes(e, nil, 1).Body) {
		saved = append(saved, m.Saved(7))
	}
	saved[0].Outcome = firstOutcome[:lifetimeBytes] // an earlier outcome of the same idempotency key
	for _, m := range saved[1:] {
		last = max(last, m.Outcome.ExpiresAt())
	}
	x := MoveOutcomes(e, movingIn(AppendMoving(nil, saved...)), 1)
	removed, marker := x.Changes[:len(x.Changes)-1], x.Changes[len(x.Changes)-1]
	if len(removed) != maxMovedOutcomes-1 || removed[0].Name != saved[1].Page {
		t.Errorf("got %d removals, want %d", len(removed), maxMovedOutcomes-1)
	}
	after := protocol.NewPages([]protocol.Page{{Name: marker.Name, Data: marker.Data}})
	mayHaveRecords := func(now due.Wall) bool { return len(Lookups(actorWith(after), OutcomePage(""), now)) > 0 }
	if !mayHaveRecords(last-1) || mayHaveRecords(last) {
		t.Errorf("got records until %d, want %d", Outcome(marker.Data).ExpiresAt(), last)
	}
	for _, m := range movingIn(x.Body) {
		if slices.ContainsFunc(removed, func(ch protocol.Change) bool { return ch.Name == m.Page }) {
			t.Errorf("%s is removed, and is in the next batch", m.Page)
		}
	}
}

// A write that was delayed beyond the retention must not replace the next outcome of its idempotency key.
func TestRecordKeepsTheLaterOutcome(t *testing.T) {
	later := NewOutcome(&firstRun, nil, &firstResult, 200, 80)
	record := func(o Outcome) protocol.Pages { return protocol.NewPages([]protocol.Page{{Name: recordPage, Data: o}}) }
	if got := WriteRecord(record(later), Moving{Outcome: firstOutcome}, 1); got != nil {
		t.Errorf("got %v, want no change", got)
	}
	got := WriteRecord(record(firstOutcome), Moving{Outcome: later, Left: 5}, 1000) // the record's clock is ahead
	if len(got) != 2 || !bytes.Equal(got[0].Data, later) || due.WallIn(got[1].Data) != 1005 {
		t.Errorf("got %v, want the later outcome until 1005", got)
	}
}

func TestOutcomeWithoutTimeDoesNotExpire(t *testing.T) {
	state := protocol.NewPages([]protocol.Page{{Name: OutcomePage("cut"), Data: firstOutcome[:7]}})
	if changes := ExpireOutcomes(state, Pending); len(changes) > 0 {
		t.Errorf("got %+v, want no change", changes)
	}
}

// A restore can bring any page.
func FuzzOutcome(f *testing.F) {
	f.Add([]byte(firstOutcome))
	f.Add(AppendMoving(nil, Moving{Page: "p", Outcome: firstOutcome}))
	f.Fuzz(func(t *testing.T, data []byte) {
		Outcome(data).Repeat(&firstRun, nil)
		e := actorWith(protocol.NewPages([]protocol.Page{{Name: OutcomePage(""), Data: data}}))
		e.Size.Outcomes = MaxOutcomeBytes
		ExpireOutcomes(e.State, 1)
		for _, m := range movingIn(MoveOutcomes(e, movingIn(data), 1).Body) {
			if !bytes.Equal(m.Outcome, data) {
				t.Errorf("got %x in a batch, want %x", m.Outcome, data)
			}
			MoveOutcomes(e, []Moving{m.Saved(1)}, 1)
		}
	})
}

// movingIn returns the outcomes that b encodes, or none if it is malformed.
func movingIn(b []byte) []Moving {
	all, _ := ParseMoving(b)
	return all
}

func TestTruncatedMoveIsAnError(t *testing.T) {
	whole := AppendMoving(nil, Moving{Page: "page", Outcome: Outcome("outcome"), Left: 1, Version: 2})
	for n := 1; n < len(whole); n++ {
		if all, err := ParseMoving(whole[:n]); err == nil {
			t.Errorf("%d bytes: got %v, want an error", n, all)
		}
	}
}

func TestTruncatedOutcomeKeepsItsCallFromRunning(t *testing.T) {
	const now = 1000
	e := &protocol.Execute{Request: protocol.Request{Method: "pay", IdempotencyKey: "first"}}
	whole := NewOutcome(e, nil, &protocol.Executed{Body: []byte("paid")}, now, DefaultRetention)
	for n := 1; n < len(whole); n++ {
		if o := whole[:n]; o.ExpiresAt() <= now || o.Repeat(e, nil).AppCode != protocol.AppUnknown {
			t.Errorf("%d bytes: got expiry %d and code %d, want an unknown outcome", n, o.ExpiresAt(), o.Repeat(e, nil).AppCode)
		}
	}
}
