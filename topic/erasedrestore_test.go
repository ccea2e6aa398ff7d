package topic_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/test/restoretest"
	"chainmail/topic"
)

const day = 24 * time.Hour

// runRestore restores saved as the command does, and lets the work end that follows.
func (s *people) runRestore(saved []raw.SavedKey, o restore.Options) restore.Result {
	s.t.Helper()
	r, err := restoretest.Run(s.ctx(), s.Any(), saved, o)
	s.check(err)
	s.Skip(0)
	return r
}

func (s *people) erase() {
	s.eraseAsOperator()
	s.awaitErasure()
}

func (s *people) isMarked() bool { return s.storedCopy(ada)[protocol.ErasedPage] != nil }

func TestRestoreSkipsWhatPrecedesAnErasure(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.do("bob", setEmail("BOB"))
		s.fillAll("SECRET")
		saved := s.snapshot()
		s.erase()
		s.do(ada.Name, setEmail("LATER"))
		s.check(s.remove(ada, protocol.DeleteMethod))
		s.runRestore(saved, restore.Options{Type: "changes", Overwrite: true})
		s.wantPlaces("SECRET")
		s.Skip(40 * day)
		for _, o := range []restore.Options{{DryRun: true}, {}, {Overwrite: true}, {Type: ada.Type, Key: ada.Name, Overwrite: true}} {
			if got := s.runRestore(saved, o).Erased; got != 1 {
				t.Errorf("%+v: got %d erased keys, want 1", o, got)
			}
			s.wantPlaces("SECRET")
		}
	})
}

func TestRestoreBringsBackWhatFollowsAnErasure(t *testing.T) {
	var before, after []raw.SavedKey
	var repeats []func() (string, error)
	check := func(s *people) {
		s.runRestore(after, restore.Options{Overwrite: true})
		s.runRestore(after, restore.Options{Type: "changes", Overwrite: true})
		if got := s.events(ada.Name); got["LATER"] < 9 || got["omitted"] != 1 {
			t.Errorf("got the events %v, want the later ones, and one without its state", got)
		}
		for _, want := range []string{"person Email", "person@log @entries", "person@outcome outcome"} {
			if got := s.places("LATER"); !slices.Contains(got, want) {
				t.Errorf("got the later state in %q, want it in %q too", got, want)
			}
		}
		if got := s.runRestore(before, restore.Options{Overwrite: true}).Erased; got != 1 {
			t.Errorf("got %d erased keys in the older snapshot, want 1", got)
		}
		s.wantPlaces("SECRET")
	}
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.Skip(day) // the next cluster has an earlier time
		s.do(ada.Name, setEmail("SECRET"))
		s.Skip(0)
		before = s.snapshot()
		s.erase()
		repeats = s.fill(ada.Name, "LATER")
		s.Skip(0)
		after = s.snapshot()
		s.check(s.remove(ada, protocol.DeleteMethod))
		check(s)
		if answer, err := repeats[0](); !strings.HasPrefix(answer, "LATER") || err != nil {
			t.Errorf("got %.9q and %v for a repeat, want the first answer", answer, err)
		}
	})
	withPeople(t, chainmailtest.Options{Members: 1}, check)
}

func TestNewClusterThatHasErasedAKeyRestoresNothingOfIt(t *testing.T) {
	var saved []raw.SavedKey
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.Skip(day) // so the state is written, and even erased, at a later time than the erasure below
		s.erase()
		s.do("bob", setEmail("BOB"))
		s.fillAll("SECRET")
		saved = s.snapshot()
	})
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.erase()
		s.runRestore(saved, restore.Options{Overwrite: true})
		s.runRestore(saved, restore.Options{Type: "changes", Overwrite: true})
		s.wantPlaces("SECRET")
		if got := s.events("bob")["BOB"]; got == 0 {
			t.Error("got no event of another key, want the saved one")
		}
	})
}

// The feed comes first, and the key then brings an erasure that has not reached the feed.
func TestPartialRestoresCompleteASavedErasure(t *testing.T) {
	var saved []raw.SavedKey
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.fill(ada.Name, "SECRET")
		s.Skip(0)
		s.check(s.Any().Admin().Messages().Pause(s.ctx()))
		s.eraseAsOperator()
		saved = s.snapshot()
	})
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.runRestore(saved, restore.Options{Type: "changes"})
		s.runRestore(saved, restore.Options{Type: ada.Type})
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

func TestErasureWaitsForRestoredFeedWithoutProgram(t *testing.T) {
	var saved []raw.SavedKey
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.do(ada.Name, setEmail("SECRET"))
		s.Skip(0)
		saved = s.snapshot()
	})
	withPeople(t, (&program{without: []string{"changes"}}).options(1), func(s *people) {
		s.runRestore(saved, restore.Options{})
		s.eraseAsOperator()
		s.wantWaiting("the topic changes", host.ErrNeedsOperator)
		s.runRestore(saved, restore.Options{Type: "changes", Overwrite: true})
		s.Skip(2 * time.Minute) // for a claim whose write the end of the restore has interrupted
		// The mark is enough for the restore, also without the source of the feed.
		s.wantPlaces("SECRET")
	})
}

func TestMarkOutlastsTheBackups(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		keep := func(d time.Duration) {
			s.check(member.Of(s.Any()).ControlDelivery(s.ctx(), membership.DeliveryCommand{BackupRetention: &d}))
		}
		wantMark := func(after time.Duration, want bool) {
			t.Helper()
			s.Skip(after)
			time.Sleep(2 * time.Second)
			if got := s.isMarked(); got != want {
				t.Fatalf("got a mark at %v: %t, want %t", s.Now(), got, want)
			}
		}
		s.erase()
		keep(100 * day) // raised after the erasure
		wantMark(464*day, true)
		keep(-1)
		wantMark(1000*day, true)
		keep(0)
		wantMark(366*day, false)
	})
}

func TestErasureIgnoresRestoredTopicWithoutProgram(t *testing.T) {
	var saved []raw.SavedKey
	news := topic.New[string]("news", topic.Options{Partitions: 1})
	withPeople(t, (&program{with: []actor.Registered{news}}).options(1), func(s *people) {
		s.check(news.PublishBatch(s.ctx(), s.client, []topic.Record[string]{{Key: ada.Name, Value: "text"}}))
		saved = s.snapshot()
	})
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.runRestore(saved, restore.Options{})
		s.erase()
	})
}

// Restores of 0.6.1 have written segments that their partition no longer lists.
func TestErasureDropsUnlistedSegments(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.fill(ada.Name, "SECRET")
		s.Skip(0)
		saved := s.snapshot()
		i := slices.IndexFunc(saved, func(k raw.SavedKey) bool { return k.Pages["Batches"] != nil })
		must(restoretest.Key(s.ctx(), s.Any(), "changes", "0/77", saved[i].Pages, false))
		s.erase()
		s.wantPlaces("SECRET")
		if got := s.events(ada.Name)["omitted"]; got == 0 {
			t.Error("got no event, want those of the listed segments")
		}
	})
}

func TestMarkIsNotCountedAsKey(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.erase()
		saved := slices.DeleteFunc(s.snapshot(), func(k raw.SavedKey) bool { return k.Type != ada.Type })
		summary := must(restore.Verify(must(restoretest.Chain(s.Any(), saved)), func(int) {}))
		if r := s.runRestore(saved, restore.Options{}); r.Written+r.Same+summary.Types[0].Keys != 0 {
			t.Errorf("got %+v and %+v, want no key", r, summary.Types)
		}
	})
}
