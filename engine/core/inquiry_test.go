package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// largeWrite makes member a begin the commit of a large page, and returns the number of that operation.
func (s *solo) largeWrite() (op uint64) {
	return s.runCall(protocol.Change{Name: "v", Data: make([]byte, 4*minWindowBytes)})
}

// takeCommits removes the Accepts to a member, and returns those with pages and the inquiries.
func (s *solo) takeCommits(to string) (commits, inquiries []*protocol.Accept) {
	for _, b := range takeTo[*protocol.Accept](s, to) {
		if len(b.Pages) > 0 {
			commits = append(commits, b)
		} else {
			inquiries = append(inquiries, b)
		}
	}
	return commits, inquiries
}

// answerInquiries lets a member answer all its inquiries with code. It fails if it has none, or was sent pages.
func (s *solo) answerInquiries(from string, code protocol.Code) {
	s.t.Helper()
	commits, inquiries := s.takeCommits(from)
	if len(commits) > 0 || len(inquiries) == 0 {
		s.t.Fatalf("got %d Accepts with pages and %d inquiries to %s, want only inquiries", len(commits), len(inquiries), from)
	}
	for _, b := range inquiries {
		s.answerRound(b.Op, code, from)
	}
}

func TestCommitIsSentAgainOnlyIfItIsLost(t *testing.T) {
	for _, c := range []struct {
		name        string
		change      func(*solo)
		answer      protocol.Code
		wantCommits int
		wantReplies int
	}{
		{"it has arrived", func(*solo) {}, protocol.CodeOK, 0, 1},
		{"it is lost", func(*solo) {}, protocol.CodeNeedFull, 1, 0},
		{"the replica refills", func(*solo) {}, protocol.CodeReceiving, 0, 0},
		{"it has arrived, and the fence has risen", func(s *solo) {
			s.pass(20 * ms)
			s.skipVersion()
		}, protocol.CodeOK, 0, 1},
	} {
		s := stableSolo(t, "a")
		s.largeWrite()
		c.change(s)
		s.pass(2000 * ms)
		s.answerInquiries("b", c.answer)
		commits, _ := s.takeCommits("b")
		if replies := take[*Reply](s); len(commits) != c.wantCommits || len(replies) != c.wantReplies {
			t.Errorf("%s: got %d resends and %d replies, want %d and %d", c.name, len(commits), len(replies), c.wantCommits, c.wantReplies)
		}
	}
}

func TestLostDeltaIsSentAgainWithoutTheOtherPages(t *testing.T) {
	s := stableSolo(t, "a")
	s.answerRound(s.largeWrite(), protocol.CodeOK, "b", "c")
	s.runCall(protocol.Change{Name: "w", Data: []byte("small")})
	s.pass(2 * resendFirst)
	s.answerInquiries("b", protocol.CodeNeedFull)
	if commits, _ := s.takeCommits("b"); len(commits) != 1 || commits[0].Full {
		t.Errorf("got %d Accepts with pages, want only the delta", len(commits))
	}
}

func TestAnswerToAnInquiryIsAPromiseIfNoPagesAreMissing(t *testing.T) {
	s := stableSolo(t, "a")
	s.ask("put")
	s.pass(2 * resendFirst)
	inquiry := takeTo[*protocol.Prepare](s, "b")[1]
	s.hear("b", &protocol.Promise{Op: inquiry.Op, Key: s.key, Promised: inquiry.Epoch})
	if !s.hasProgressed() {
		t.Error("got no handler that runs, want one")
	}
}

func TestWholeStateIsSentAgainOnlyIfItIsLost(t *testing.T) {
	s := stableSolo(t, "a")
	op := s.largeWrite()
	wantOneWhole := func(when string) {
		t.Helper()
		if commits, _ := s.takeCommits("b"); len(commits) != 1 || !commits[0].Full {
			t.Errorf("%s: got %d Accepts with pages, want one with the whole state", when, len(commits))
		}
	}
	s.answerRound(op, protocol.CodeNeedFull, "b", "b")
	wantOneWhole("after two rejections of the delta")
	s.pass(2000 * ms)
	s.answerInquiries("b", protocol.CodeNeedFull)
	wantOneWhole("after several answers to inquiries")
}

// b has acknowledged the commit, and c has not answered. The offers have another lane.
func TestRepairDoesNotOvertakeALargeCommit(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(*solo)
		want bool
	}{
		{"c is slow", func(*solo) {}, false},
		{"c has answered", func(s *solo) { s.answerInquiries("c", protocol.CodeReceiving) }, true},
		{"c stays silent", func(s *solo) { s.copies.cached(s.key).offer.since -= stallTimeout }, true},
	} {
		s := stableSolo(t, "a")
		s.answerRound(s.largeWrite(), protocol.CodeOK, "b")
		s.pass(3 * repairDelay)
		c.do(s)
		offer := takeTo[*protocol.Offer](s, "c")[0]
		s.hear("c", &protocol.Offered{Seq: offer.Seq, Answers: []protocol.OfferAnswer{
			{Key: s.key, Offer: s.meta().Stamp, Code: protocol.CodeNeedFull},
		}})
		commits, _ := s.takeCommits("c")
		got := len(commits) > 0
		for _, b := range takeTo[*protocol.Offer](s, "c") {
			got = got || b.Entries[0].Has
		}
		if got != c.want {
			t.Errorf("%s: got the pages sent again: %t, want %t", c.name, got, c.want)
		}
	}
}

// Only b has the state of the key. Its first promise is lost.
func TestPromiseWithoutItsPagesDoesNotCount(t *testing.T) {
	owner, replica := stableSolo(t, "a"), stableSolo(t, "b")
	replica.hold(stored(owner.key, metaOfB(5, 1)))
	exchange := func() (withPages int) {
		for _, b := range takeTo[*protocol.Prepare](owner, "b") {
			replica.hear("a", b)
		}
		for _, b := range take[*protocol.Promise](replica) {
			withPages += min(len(b.Pages), 1)
			owner.hear("b", b)
		}
		return withPages
	}
	owner.ask("put")
	take[*protocol.Prepare](owner)
	owner.pass(2000 * ms)
	if got := exchange(); got > 0 || owner.hasProgressed() {
		t.Fatalf("got %d answers to inquiries with pages, or a handler that runs without them; want neither", got)
	}
	if got := exchange(); got != 1 || !owner.hasProgressed() {
		t.Errorf("got %d promises with pages, want one, and that the handler runs", got)
	}
}

func TestSingleKeyIsPulledAgainOnlyIfItIsLost(t *testing.T) {
	s := joinerSolo(t)
	source := newSolo(t, "a")
	source.adopt(s.Placement())
	source.hold(stored(s.key, metaOfB(5, 1)))
	exchange := func() (states int) {
		for _, b := range takeTo[*protocol.PullKey](s, "a") {
			source.hear("d", b)
		}
		for _, b := range take[*protocol.KeyPulled](source) {
			states += len(b.Entries)
			s.hear("a", b)
		}
		return states
	}
	for i := range 20 {
		s.hear("b", &protocol.Confirm{Key: s.key, IsRepeat: true})
		if i == 0 {
			take[*protocol.PullKey](s) // it is lost
		}
		s.pass(20 * ms)
	}
	if got, want := [3]int{exchange(), exchange(), exchange()}, [3]int{0, 1, 0}; got != want {
		t.Errorf("got %v states in the answers to the inquiries and to what follows, want %v", got, want)
	}
}

func TestInquiryChangesNoCopy(t *testing.T) {
	for seq, want := range map[uint64]protocol.Code{1: protocol.CodeOK, 2: protocol.CodeOK, 3: protocol.CodeNeedFull} {
		s := stableSolo(t, "c")
		s.hold(stored(s.key, metaOfB(5, 2)))
		stamp := metaOfB(5, seq).Stamp
		s.hear("b", &protocol.Accept{Op: 1, Key: s.key, Stamp: stamp, Prev: stamp})
		if got := last[*protocol.Accepted](s).Code; got != want || s.meta() != metaOfB(5, 2) {
			t.Errorf("write %d: got %s and the copy %v, want %s and no change", seq, got, s.meta(), want)
		}
	}
}
