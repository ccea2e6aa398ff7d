package core

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// expiryScene is a probeScene whose key is due at expiryTime. Its runner changes nothing.
type expiryScene struct {
	*probeScene
	deletes int // published
}

const expiryTime = 200 * ms

func timePage(name string, at protocol.Time) protocol.Page {
	data := append(binary.BigEndian.AppendUint64(nil, uint64(at)), 1)
	return protocol.Page{Name: name, Data: data, Sum: protocol.PageSum(name, data)}
}

// newExpiryScene gives the members in renewed a later write, which has moved the expiry.
func newExpiryScene(t *testing.T, renewed string, extra ...protocol.Page) *expiryScene {
	s := &expiryScene{probeScene: newProbeScene(t, nil)}
	s.cores = newScene(3, func(id string) *contents {
		meta, expires := writtenBy("a", 1, 1), expiryTime
		if strings.Contains(renewed, id) {
			meta, expires = writtenBy("a", 1, 2), 1000*expiryTime
		}
		pages := append([]protocol.Page{timePage(protocol.DuePage, expiryTime), timePage(protocol.ExpiryPage, expires),
			timePage(protocol.FirstRequestPage, 0), timePage("v", 0)}, extra...)
		slices.SortFunc(pages, func(a, b protocol.Page) int { return strings.Compare(a.Name, b.Name) })
		return &contents{Copies: []protocol.StoredCopy{{Key: s.key, Meta: meta, Pages: pages}}}
	}).cores
	s.cores["a"].env.cfg.Types = map[string]protocol.TypeConfig{s.key.Type: {HasPlainExpiry: true}}
	on := s.on
	s.on = func(id string, x Effect) {
		if c, ok := x.(*protocol.Committed); ok && !protocol.NewPages(c.Pages).HasState() {
			s.deletes++
		}
		on(id, x)
	}
	s.busy = true // no repairs
	return s
}

func TestExpiryActivatesOnlyIfInDoubt(t *testing.T) {
	for _, c := range []struct {
		name, renewed, dead string
		extra               []protocol.Page
		wantDelete          bool
	}{
		{name: "all agree", wantDelete: true},
		{name: "a majority agrees", dead: "c", wantDelete: true},
		{name: "renewed", renewed: "abc"},
		{name: "the owner has missed the renewal", renewed: "bc"},
		{name: "unique value", extra: []protocol.Page{timePage(protocol.TermPrefix+"i/x", 0)}},
		{name: "undelivered message", extra: []protocol.Page{timePage(protocol.PendingPrefix+"x", 0)}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newExpiryScene(t, c.renewed, c.extra...)
			s.dead[c.dead] = true
			s.try()
			_, pages := s.cores["b"].State(s.key)
			isTombstone := slices.Equal(pageNames(pages), []string{protocol.FirstRequestPage})
			if isTombstone != c.wantDelete || (s.deletes == 1) != c.wantDelete || (len(s.runs) == 0) != c.wantDelete {
				t.Errorf("got the pages %v, %d published deletes and the runs %v, want a delete without a run: %t",
					pageNames(pages), s.deletes, s.runs, c.wantDelete)
			}
		})
	}
}

func TestExpiryGoesOnWithoutUnfilledReplica(t *testing.T) {
	for _, code := range []protocol.Code{protocol.CodeReceiving, protocol.CodeStored} {
		s := newExpiryScene(t, "")
		s.drop = func(m protocol.Message) bool {
			if b, ok := m.Body.(*protocol.Accepted); ok && m.From == "b" {
				b.Code = code
			}
			return false
		}
		if s.try(); s.deletes != 1 || len(s.runs) > 0 {
			t.Errorf("b answers %s: got %d deletes and the runs %v, want a delete without a run", code, s.deletes, s.runs)
		}
	}
}

// An agreement to the time is neither an acknowledgement nor a refusal.
func TestExpiryIgnoresAgreement(t *testing.T) {
	for agreeing, want := range map[string]int{"b": 1, "bc": 0} {
		s := newExpiryScene(t, "")
		s.drop = func(m protocol.Message) bool {
			if b, ok := m.Body.(*protocol.Accepted); ok && strings.Contains(agreeing, m.From) {
				b.Code = protocol.CodeAgreed
			}
			return false
		}
		if s.try(); s.deletes != want || len(s.runs) > 0 {
			t.Errorf("%s agree: got %d deletes and the runs %v, want %d and none", agreeing, s.deletes, s.runs, want)
		}
	}
}

func TestExpiryIsPublishedOnlyAfterCommit(t *testing.T) {
	s := newExpiryScene(t, "")
	s.drop = func(m protocol.Message) bool { return m.Body.Kind() == protocol.KindAccept && s.now < deleteTimeout }
	s.each = func() {
		if s.deletes > 0 && s.now < deleteTimeout {
			t.Fatal("got a published delete that only the owner has stored")
		}
	}
	s.run(2*deleteTimeout, map[protocol.Time]*protocol.Placement{0: s.stable})
	if s.deletes != 1 {
		t.Errorf("got %d published deletes, want 1 by the activation that has taken over", s.deletes)
	}
}

func TestExpiryEndsWithItsReplicaSets(t *testing.T) {
	s := newExpiryScene(t, "")
	next := s.placement(2, 6, 6, protocol.Switch, "abc", "ab", "", map[string]int{"": 3})
	s.drop = func(m protocol.Message) bool {
		if m.Body.Kind() == protocol.KindPromise && m.From == "b" {
			for _, id := range s.ids {
				s.step(id, s.now, &PlacementChanged{Placement: next})
			}
		}
		return false
	}
	s.try()
	if s.deletes > 0 || len(s.runs) == 0 {
		t.Errorf("got %d deletes and the runs %v, want only an activation", s.deletes, s.runs)
	}
}

func TestExpiryIsLeftToAnActivationAfterInterference(t *testing.T) {
	for name, interfere := range map[string]func(owner *Core, x *slot, m protocol.Message){
		"the tombstone is refused": func(_ *Core, _ *slot, m protocol.Message) {
			if b, ok := m.Body.(*protocol.Accepted); ok {
				b.Code = protocol.CodeRefused
			}
		},
		"the owner promises a higher epoch": func(owner *Core, x *slot, m protocol.Message) {
			if m.Body.Kind() == protocol.KindAccepted {
				owner.copies.promise(x, protocol.Epoch{Version: 5, Number: 1 << 40, Member: "b"})
			}
		},
		"the owner pulls a later write": func(owner *Core, x *slot, m protocol.Message) {
			if later := writtenBy("a", 1, 2); m.Body.Kind() == protocol.KindPromise && x.stamp.Less(later.Stamp) {
				owner.copies.install(x, later.Promised, later.Stamp, x.pages.All())
			}
		},
	} {
		s := newExpiryScene(t, "")
		owner := s.cores["a"]
		s.drop = func(m protocol.Message) bool {
			if m.From != "a" && len(owner.expiry.byOp) > 0 {
				interfere(owner, owner.copies.slot(s.key), m)
			}
			return false
		}
		s.try()
		if owner.expiry.deleted > 0 || len(s.runs) == 0 {
			t.Errorf("%s: got %d deletes and the runs %v, want only an activation", name, owner.expiry.deleted, s.runs)
		}
	}
}
