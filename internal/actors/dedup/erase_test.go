package dedup

import (
	"bytes"
	"encoding/hex"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// changed returns pages after some changes.
func changed(pages map[string][]byte, changes []protocol.Change) protocol.Pages {
	for _, ch := range changes {
		pages[ch.Name] = ch.Data
		if ch.Delete {
			delete(pages, ch.Name)
		}
	}
	return protocol.PagesFrom(pages)
}

func TestErasedOutcomeKeepsItsFormat(t *testing.T) {
	const golden = "00000000000000be00000000000000b4000000000000000000000000000000000000000000000000020304016d00000000"
	erased := firstOutcome.erased()
	if got := hex.EncodeToString(erased); got != golden {
		t.Errorf("got %s, want %s", got, golden)
	}
	if got := erased.Repeat(&firstRun, nil); got.AppCode != protocol.AppKeyReused || len(got.Body) > 0 {
		t.Errorf("got %+v, want a refusal", got)
	}
}

func TestDelayedWriteBringsNoResultBack(t *testing.T) {
	const now = 100
	open := branch{id: "a", lifetime: Lifetime(1000), removals: 7}
	page := &protocol.Page{Name: OutcomePage("k"), Data: firstOutcome}
	actor := map[string][]byte{page.Name: page.Data}
	changes, _ := EraseOutcomes(changed(actor, []protocol.Change{open.change()}), now)
	record := map[string][]byte{}
	e := &protocol.Execute{State: changed(actor, changes), Cluster: upgrade.Erasure}
	for _, m := range append(ErasedInFlight(e, now), open.moving(page, now)) {
		changed(record, WriteRecord(protocol.PagesFrom(record), m, now))
	}
	if got := Outcome(record[recordPage]); !got.isErased() {
		t.Errorf("got the record %x, want an erased outcome", got)
	}
}

// That holds even if the clock has gone back.
func TestCutoffSeparatesRecords(t *testing.T) {
	const now = 5
	for name, branches := range map[string][]protocol.Change{
		"open branch":   {branch{id: "a", lifetime: Lifetime(1000), removals: 7}.change()},
		"closed branch": {branch{id: "a", lifetime: Lifetime(1000), removals: 7, isClosed: true}.change()},
	} {
		actor := map[string][]byte{}
		changes, cutoff := EraseOutcomes(changed(actor, branches), now)
		actor[protocol.ErasurePage] = []byte{7: byte(cutoff)}
		later, _ := currentBranch(&protocol.Execute{State: changed(actor, changes), Cluster: upgrade.Erasure}, now)
		for removals, want := range map[uint64]bool{7: true, later.removals: false} {
			record := map[string][]byte{}
			state := changed(record, WriteRecord(protocol.Pages{}, Moving{Outcome: firstOutcome, Branch: "a", Removals: removals}, now))
			body, got := PrecedesErasure(record, cutoff)
			if isErased := len(EraseRecord(state, body)) > 0; got != want || isErased != want {
				t.Errorf("%s, count %d: got old %t and erased %t, want %t", name, removals, got, isErased, want)
			}
		}
	}
}

func TestRetryAfterErasureDoesNotRun(t *testing.T) {
	pages := map[string][]byte{}
	run := func(id string, result protocol.Executed) (*protocol.Execute, []protocol.Change) {
		e := &protocol.Execute{Request: protocol.Request{RequestID: id, IsRepeat: true}, State: protocol.PagesFrom(pages)}
		Load(e, Answers).Note(e, &result)
		changed(pages, result.Changes)
		return e, result.Changes
	}
	run("answer", protocol.Executed{Body: []byte("SECRET")})
	run("error", protocol.Executed{AppCode: protocol.AppFailed, Text: "SECRET"})
	run("empty", protocol.Executed{})
	state := changed(pages, EraseAnswers(run("erase", protocol.Executed{Body: []byte("done")})))
	for id, want := range map[string]Found{"answer": RanBefore, "error": RanBefore, "empty": Ran, "erase": Ran, "other": New} {
		e := &protocol.Execute{Request: protocol.Request{RequestID: id}, State: state}
		if _, got := Load(e, Answers).Find(e); got != want {
			t.Errorf("%s: got %d, want %d", id, got, want)
		}
	}
	if page := pages[protocol.FirstRequestPage]; bytes.Contains(page, []byte("SECRET")) {
		t.Errorf("got the page %q, want no answer", page)
	}
}
