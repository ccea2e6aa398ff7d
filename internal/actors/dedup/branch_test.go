package dedup

import (
	"encoding/hex"
	"reflect"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

func actorWith(pages protocol.Pages) *protocol.Execute {
	return &protocol.Execute{Request: protocol.Request{Key: protocol.Key{Type: "account", Name: "ann"}}, State: pages,
		Delivery: new(protocol.Delivery), Cluster: upgrade.OutcomeBranches}
}

func TestFormatsOfBranches(t *testing.T) {
	b := branch{id: "id", lifetime: firstOutcome[:lifetimeBytes], removals: 300, isClosed: true, skippedPreImageAt: 7}
	page := b.change()
	moving := Moving{Page: "p", Outcome: Outcome("o"), Left: 1, Version: 2, Branch: b.id, Removals: 3}
	ofVersion1 := Moving{Page: "p", Outcome: Outcome("o"), Left: 1, Version: 2}
	actor, outcome := actorWith(protocol.Pages{}).Key, OutcomePage("first")
	written := WriteRecord(protocol.Pages{}, moving, 1)
	for _, x := range [][2]string{
		{page.Name, "@outcome/.movedid"},
		{hex.EncodeToString(page.Data), "00000000000000be00000000000000b4ac020107"},
		{hex.EncodeToString(AppendMoving(nil, moving)), "00026964030170016f0102"},
		{hex.EncodeToString(AppendMoving(nil, ofVersion1)), "0170016f0102"},
		{RecordKey(actor, b.id, outcome).String(), "account@outcome/3-rGmCT1PBW_-jAzTtcUOAann"},
		{RecordKey(actor, "", outcome).String(), "@outcome/account/SZFeDX1LQC4wF9AQvBwOgwp5N7ZLjKpY8Dchu2us9ceA"},
		{written[2].Name + hex.EncodeToString(written[2].Data), "removals03"},
	} {
		if x[0] != x[1] {
			t.Errorf("got %s, want %s", x[0], x[1])
		}
	}
	if got := parseBranch(page.Name, page.Data); !reflect.DeepEqual(got, b) {
		t.Errorf("got %+v, want %+v", got, b)
	}
	if got := movingIn(AppendMoving(nil, moving, ofVersion1)); !reflect.DeepEqual(got, []Moving{moving, ofVersion1}) {
		t.Errorf("got %+v, want %+v and %+v", got, moving, ofVersion1)
	}
	if record := RecordKey(actor, b.id, outcome); record.Actor() != actor || record.Token() != actor.Token() {
		t.Errorf("got the actor %s for %s, want %s and its token", record.Actor(), record, actor)
	}
}

func TestTruncatedBranchCountsAllRecords(t *testing.T) {
	page := branch{id: "id", lifetime: firstOutcome[:lifetimeBytes], removals: 1}.change()
	record := protocol.NewPages([]protocol.Page{{Name: recordPage, Data: firstOutcome}, {Name: removalsPage, Data: []byte{5}}})
	for n := 1; n <= len(page.Data); n++ {
		e := actorWith(protocol.NewPages([]protocol.Page{{Name: page.Name, Data: page.Data[:n]}}))
		l := Lookups(e, OutcomePage(""), 1)[0]
		if got, want := l.Finds(AnswerLookup(record, l.Body)), n < len(page.Data); got != want {
			t.Errorf("%d of %d bytes: got an outcome: %t, want %t", n, len(page.Data), got, want)
		}
	}
}

// The record has an outcome of the state that the restore has replaced, which the closed branch does not count.
func TestActorKeepsOutcomeThatWasSavedBeforeARestore(t *testing.T) {
	closed := branch{id: "id", lifetime: firstOutcome[:lifetimeBytes], isClosed: true}.change()
	outcome := protocol.Page{Name: protocol.OutcomePrefix + "x", Data: firstOutcome}
	e := actorWith(protocol.NewPages([]protocol.Page{{Name: closed.Name, Data: closed.Data}, outcome}))
	saved := Moving{Page: outcome.Name, Outcome: firstOutcome, Branch: "id"}.Saved(1)
	if x := MoveOutcomes(e, []Moving{saved}, 1); len(x.Changes) > 0 {
		t.Errorf("got %+v, want no change", x.Changes)
	}
}

// An actor that is out of room does not wait for its pre-image. The running snapshots must learn of that.
func TestRemovalWithoutPreImageIsMarked(t *testing.T) {
	open := branch{id: "id", lifetime: firstOutcome[:lifetimeBytes]}.change()
	outcome := protocol.Page{Name: protocol.OutcomePrefix + "x", Data: firstOutcome}
	e := actorWith(protocol.NewPages([]protocol.Page{{Name: open.Name, Data: open.Data}, outcome}))
	e.Version = 7
	e.Delivery.Snapshots = []uint64{7}
	saved := Moving{Page: outcome.Name, Outcome: firstOutcome, Branch: "id"}.Saved(7)
	for size, want := range map[int32]bool{MaxOutcomeBytes - 1: false, MaxOutcomeBytes: true} {
		e.Size.Outcomes = size
		pages := map[string][]byte{open.Name: MoveOutcomes(e, []Moving{saved}, 1).Changes[1].Data}
		if got, later := HasSkippedPreImage(pages, 7), HasSkippedPreImage(pages, 8); got != want || later {
			t.Errorf("%d bytes: got %t, and %t for a later snapshot, want %t and false", size, got, later, want)
		}
	}
}
