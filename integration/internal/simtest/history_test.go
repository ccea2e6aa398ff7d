package simtest

import (
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// see gives a history the answer to a call and returns the error that the history reports
// immediately.
func see(h *history, id uint32, method, state string, code protocol.Code, minimum, begin, end int) error {
	o := &op{id: id, key: h.key, method: method, tries: 1, begin: begin, minimum: minimum}
	if o.writes() {
		h.open = append(h.open, o)
		h.made[id] = true
	}
	return h.answered(o, protocol.Result{Code: code, Body: []byte(state)}, end)
}

func list(ids ...uint32) (s string) {
	for _, id := range ids {
		s = call{method: app, id: id}.apply(s)
	}
	return s
}

// TestListsThatGrow checks that each kind of violation of a growing list is reported, and that a
// good history has none.
func TestListsThatGrow(t *testing.T) {
	for _, c := range []struct {
		name string
		want string // in the error; "" for none
		run  func(h *history) error
	}{
		{"good", "", func(h *history) error {
			see(h, 1, app, list(1), protocol.CodeOK, 0, 1, 2)
			see(h, 2, app, "", protocol.CodeUnknownOutcome, 4, 3, 4)
			return see(h, 3, get, list(1, 2), protocol.CodeOK, 4, 5, 6)
		}},
		{"fork", "FORK", func(h *history) error {
			see(h, 1, app, list(1), protocol.CodeOK, 0, 1, 2)
			return see(h, 2, app, list(2), protocol.CodeOK, 0, 1, 3)
		}},
		{"stale read", "STALE", func(h *history) error {
			see(h, 1, app, list(1), protocol.CodeOK, 0, 1, 2)
			return see(h, 2, get, "", protocol.CodeOK, 4, 3, 4)
		}},
		{"foreign answer", "was answered with", func(h *history) error { return see(h, 1, app, list(7), protocol.CodeOK, 0, 1, 2) }},
		{"twice", "took effect twice", func(h *history) error {
			see(h, 1, app, "", protocol.CodeUnknownOutcome, 0, 1, 2)
			return see(h, 2, get, list(1, 1), protocol.CodeOK, 0, 1, 2)
		}},
		{"not made", "nobody has made", func(h *history) error { return see(h, 2, get, list(1), protocol.CodeOK, 0, 1, 2) }},
		{"refused", "though it was refused", func(h *history) error {
			see(h, 1, app, "", protocol.CodeUnavailable, 0, 1, 2)
			return see(h, 2, get, list(1), protocol.CodeOK, 0, 3, 4)
		}},
	} {
		h := newHistory(protocol.Key{Type: "list", Name: "k"})
		err := c.run(h)
		if err == nil {
			err = h.final()
		}
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
}

// TestOtherHistories checks a good and a bad history of a type that porcupine decides about.
func TestOtherHistories(t *testing.T) {
	h := newHistory(protocol.Key{Type: "box", Name: "k"})
	see(h, 1, app, list(1), protocol.CodeOK, 0, 1, 2)
	see(h, 2, app, "", protocol.CodeUnknownOutcome, 0, 3, 4)
	see(h, 3, del, "", protocol.CodeOK, 0, 5, 6)
	see(h, 4, get, list(2), protocol.CodeOK, 0, 7, 8) // the unknown append took effect after the delete
	if err := h.final(); err != nil {
		t.Fatalf("a good history: %v", err)
	}
	see(h, 5, get, list(1), protocol.CodeOK, 0, 9, 10)
	if err := h.final(); err == nil {
		t.Fatal("what was deleted came back, and nobody noticed")
	}
}

// TestHistoriesEnd checks that callers turn to another key before a search becomes too long.
func TestHistoriesEnd(t *testing.T) {
	h := newHistory(protocol.Key{Type: "cnt", Name: "k"})
	for i := range maxUnknown {
		if h.full() {
			t.Fatalf("full after %d calls", i)
		}
		see(h, uint32(i), add, "", protocol.CodeUnknownOutcome, 0, i, i)
	}
	if !h.full() {
		t.Fatal("not full")
	}
}

// TestShortListsAreSearched checks that porcupine also decides about lists while they are short. In
// this history a read sees an append before the append was made.
func TestShortListsAreSearched(t *testing.T) {
	for unknown, want := range map[int]string{0: "not linearizable", maxUnknown: ""} {
		h := newHistory(protocol.Key{Type: "list", Name: "k"})
		for i := range unknown {
			see(h, uint32(10+i), app, "", protocol.CodeUnknownOutcome, 0, i, i)
		}
		if err := see(h, 1, get, list(2), protocol.CodeOK, 0, 101, 102); err == nil || !strings.Contains(err.Error(), "nobody has made") {
			t.Errorf("an append that was not made is seen: %v", err)
		}
		see(h, 2, app, list(2), protocol.CodeOK, 0, 103, 104)
		if err := h.search(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("with %d of unknown outcome: got %v, want %q", unknown, err, want)
		}
	}
}

func TestUnansweredWriteMayHaveTakenEffect(t *testing.T) {
	h := newHistory(protocol.Key{Type: "reg", Name: "k"})
	if err := h.answered(&op{method: get, id: 2, begin: 2}, protocol.Result{Body: []byte(list(1))}, 3); err != nil {
		t.Fatal(err)
	}
	if h.final() == nil {
		t.Error("got no error for a value that nobody has written")
	}
	h.open = []*op{{method: set, id: 1, begin: 1}}
	if err := h.final(); err != nil {
		t.Errorf("got %v for the value of an unanswered write, want no error", err)
	}
}

func TestInapplicableCallMustNotTakeEffect(t *testing.T) {
	for state, isLinearizable := range map[string]bool{list(2): true, "": false} {
		h := newHistory(protocol.Key{Type: "reg", Name: "k"})
		see(h, 1, remove, nothingRemoved, protocol.CodeOK, 0, 1, 2)
		see(h, 2, set, list(2), protocol.CodeOK, 0, 3, 4)
		see(h, 3, get, state, protocol.CodeOK, 0, 5, 6)
		if err := h.final(); (err == nil) != isLinearizable {
			t.Errorf("a read of %q after the set: got %v, want linearizable: %t", state, err, isLinearizable)
		}
	}
}
