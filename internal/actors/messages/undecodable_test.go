package messages

import (
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

var (
	shop, account = protocol.Key{Type: "shop", Name: "eu"}, protocol.Key{Type: "account", Name: "bob"}
	// garbage begins with a time that has passed, and is no format of this package.
	garbage = due.Wall(1).Append(nil)
)

type countingLog struct{ undecodable int }

func (l *countingLog) Undecodable(protocol.Key) { l.undecodable++ }

// runOn runs a request on the key shop, which has the given pages.
func runOn(q protocol.Request, pages ...protocol.Page) (*protocol.Executed, []Call, *countingLog) {
	slices.SortFunc(pages, func(a, b protocol.Page) int { return strings.Compare(a.Name, b.Name) })
	q.Key = shop
	e := &protocol.Execute{Request: q, State: protocol.NewPages(pages), Delivery: new(protocol.Delivery)}
	log := new(countingLog)
	env := Env{Now: 10, Process: 1, Actor: succeedingActor{}, Stats: new(Stats), Log: log}
	if q.Method == protocol.DueMethod {
		return RunDue(e, env, nil), nil, log
	}
	var p Endpoint
	x := p.Run(e, env)
	return x, p.TakeCalls(), log
}

func queued(position uint64, data []byte) protocol.Page {
	return protocol.Page{Name: queuePage(queueOf(account), position), Data: data}
}

func TestUndecodableMessageHoldsUpItsQueue(t *testing.T) {
	whole := encode(&Message{At: 1, ID: "whole", To: account, Method: "pay"})
	q := protocol.Request{Method: protocol.FetchMethod, Body: encode(&fetch{Receiver: account, Continues: true})}

	x, _, _ := runOn(q, queued(1, whole), queued(2, garbage), queued(3, whole))
	if b := new(batch); !decode(x.Body, b) || len(b.Messages) != 1 || b.Messages[0].ID != "whole" {
		t.Errorf("behind a message: got %+v, want only that message", b)
	}
	x, _, log := runOn(q, queued(2, garbage), queued(3, whole))
	if x.AppCode == 0 || len(x.Changes) > 0 || log.undecodable != 1 {
		t.Errorf("first in its queue: got %+v and %d log lines, want an error and one line", x, log.undecodable)
	}
	q.Body = encode(&fetch{Receiver: account, Ack: "whole"})
	if x, _, _ = runOn(q, queued(2, garbage), queued(3, whole)); x.AppCode == 0 || len(x.Changes) > 0 {
		t.Errorf("acknowledged: got %+v, want an error", x)
	}
	_, calls, log := runOn(protocol.Request{Method: protocol.ResumeMethod}, queued(2, garbage),
		protocol.Page{Name: CursorPage(account), Data: garbage})
	if len(calls) > 0 || log.undecodable != 2 {
		t.Errorf("resume: got the calls %+v and %d log lines, want none and 2", calls, log.undecodable)
	}
}

func TestUndecodablePageBlocksNoOtherDueWork(t *testing.T) {
	tick := (&Reminder{Planned: 5, Method: "tick"}).Change("tick")
	for _, name := range []string{due.DelayedPrefix + "0", due.ReminderPrefix + "damaged"} {
		x, _, log := runOn(protocol.Request{Method: protocol.DueMethod},
			protocol.Page{Name: name, Data: garbage}, protocol.Page{Name: tick.Name, Data: tick.Data})
		if len(x.Changes) != 1 || x.Changes[0].Name != tick.Name || log.undecodable != 1 {
			t.Errorf("%s: got the changes %+v and %d log lines, want an attempt of the other reminder and one line",
				name, x.Changes, log.undecodable)
		}
	}
}

func TestOnlyAnUndecodablePageIsDiscardedByName(t *testing.T) {
	m := encode(&Message{At: 1, To: account})
	for name, whole := range map[string][]byte{
		queued(1, nil).Name: m, due.DelayedPrefix + "0": m, protocol.DeadLetterPrefix + "id": m,
		due.ReminderPrefix + "tick": encode(new(Reminder)), CursorPage(account): encode(new(cursor)),
	} {
		x, _, _ := runOn(Discard(shop, name), protocol.Page{Name: name, Data: garbage})
		if len(x.Changes) != 1 || x.Changes[0].Name != name || !x.Changes[0].Delete {
			t.Errorf("%s: got %+v, want its removal", name, x)
		}
		for _, p := range []protocol.Page{{Name: name, Data: whole}, {Name: "Balance", Data: garbage}} {
			if x, _, _ = runOn(Discard(shop, p.Name), p); x.AppCode != protocol.AppNotFound || len(x.Changes) > 0 {
				t.Errorf("%s: got %+v, want that there is no such dead letter", p.Name, x)
			}
		}
	}
}

func TestUndecodableDeadLetterIsNotSentAgain(t *testing.T) {
	x, _, _ := runOn(Retry(shop, "id"), protocol.Page{Name: protocol.DeadLetterPrefix + "id", Data: garbage})
	if x.AppCode != protocol.AppFailed || len(x.Changes) > 0 {
		t.Errorf("got %+v, want an error", x)
	}
}

func TestTruncatedPreImageIsAnError(t *testing.T) {
	whole := appendPages(nil, protocol.NewPages([]protocol.Page{{Name: "Balance", Data: []byte{1}}}))
	for n := range whole {
		if pages, err := PagesIn(map[string][]byte{preImagePage: whole[:n]}); err == nil {
			t.Errorf("%d bytes: got %v, want an error", n, pages)
		}
	}
}
