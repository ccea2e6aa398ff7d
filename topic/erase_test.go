package topic_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

type person struct {
	Email, Photo string
	Notes        actor.Log[string]
}

type handler = func(context.Context, *person) (string, error)

// people is a cluster whose actors have a log, a unique index and a change feed. Their handlers are
// functions of the test.
type people struct {
	*chainmailtest.Cluster
	t      *testing.T
	client actor.Asker // it survives the members
	feed   *topic.Topic[topic.Change[*person]]
	run    *actor.Method[int64, string]
	note   *actor.Method[string, actor.None] // sets Photo
	refuse *actor.Method[string, actor.None]

	handlers sync.Map // by the message of run
	last     atomic.Int64
}

var ada = protocol.Key{Type: "person", Name: "ada"}

func withPeople(t *testing.T, o chainmailtest.Options, f func(*people)) {
	testenv.VirtualTime(t, func(t *testing.T) {
		typ := actor.NewType(ada.Type, actor.Options[person]{})
		actor.Unique(typ, "email", func(p *person) []string { return []string{p.Email} })
		s := &people{t: t, feed: topic.NewFeed("changes", typ, topic.Options{Partitions: 1})}
		s.run = actor.Handle(typ, "run", func(ctx context.Context, p *person, id int64) (string, error) {
			h, _ := s.handlers.Load(id)
			return h.(handler)(ctx, p)
		})
		s.note = actor.Handle(typ, "note", func(_ context.Context, p *person, text string) (actor.None, error) {
			p.Photo = text
			return actor.None{}, nil
		})
		s.refuse = actor.Handle(typ, "refuse", func(context.Context, *person, string) (actor.None, error) {
			return actor.None{}, rpc.ErrRejected
		})
		o.Types = []actor.Registered{typ, s.feed}
		s.Cluster = chainmailtest.New(t, o)
		s.client = s.Client()
		f(s)
	})
}

func (s *people) ctx() context.Context {
	ctx, done := context.WithTimeout(s.t.Context(), time.Minute)
	s.t.Cleanup(done)
	return ctx
}

func (s *people) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// message returns the message with which the method run calls h.
func (s *people) message(h handler) int64 {
	id := s.last.Add(1)
	s.handlers.Store(id, h)
	return id
}

// call returns a function that calls h, and may be repeated.
func (s *people) call(key string, h handler, opts ...rpc.Option) func() (string, error) {
	id := s.message(h)
	return func() (string, error) { return s.run.Ask(s.ctx(), s.client, key, id, opts...) }
}

func (s *people) do(key string, h handler) {
	s.t.Helper()
	_, err := s.call(key, h)()
	s.check(err)
}

// fill writes marker to the state, the log, the unique index, the outcomes and the feed of a key, so that each
// overflows into other keys. It returns the calls that had an idempotency key.
func (s *people) fill(key, marker string) (repeats []func() (string, error)) {
	s.t.Helper()
	padded := func(size int) string { return marker + strings.Repeat(" ", size) }
	for n := range 42 {
		repeat := s.call(key, func(_ context.Context, p *person) (string, error) {
			p.Email = marker
			if n >= 40 { // these are small enough to stay in the actor
				return marker, nil
			}
			return padded(20_000), nil
		}, rpc.WithIdempotencyKey(fmt.Sprint(marker, n)))
		_, err := repeat()
		s.check(err)
		repeats = append(repeats, repeat)
		if n == 39 {
			time.Sleep(300 * time.Millisecond) // the large ones move to records
		}
	}
	write := func(photo, note int) {
		s.do(key, func(ctx context.Context, p *person) (string, error) {
			p.Photo = padded(photo)
			_, err := p.Notes.Append(ctx, "", padded(note))
			return marker, err
		})
	}
	for n := range 7 {
		write(200_000+n, 12_000)
	}
	time.Sleep(200 * time.Millisecond) // the large ones move to segments, so the next stays in the tails
	write(0, 0)
	return repeats
}

// fillAll also writes marker to a dead letter, a reminder, a message to ada itself, and the text of an outcome.
func (s *people) fillAll(marker string) (repeats []func() (string, error)) {
	s.t.Helper()
	repeats = s.fill(ada.Name, marker)
	s.do(ada.Name, func(ctx context.Context, _ *person) (string, error) {
		return marker, errors.Join(actor.Send(ctx, s.refuse, "bob", marker),
			actor.Send(ctx, s.note, ada.Name, marker, actor.Delay(time.Hour)),
			actor.Remind(ctx, "note", actor.Now(ctx).Add(time.Hour), 0, s.note, marker))
	})
	failing := s.call(ada.Name, func(context.Context, *person) (string, error) { return "", errors.New(marker) },
		rpc.WithIdempotencyKey("fails"))
	if _, err := failing(); !errors.Is(err, rpc.ErrFailed) {
		s.t.Fatalf("got %v, want the handler's error", err)
	}
	s.Skip(0)
	return append(repeats, failing)
}

func setEmail(email string) handler {
	return func(_ context.Context, p *person) (string, error) {
		p.Email = email
		return email, nil
	}
}

func erasing(ctx context.Context, _ *person) (string, error) {
	actor.Current(ctx).Erase()
	return "done", nil
}

func (s *people) eraseAsOperator() {
	s.t.Helper()
	q := protocol.Request{Key: ada, Method: protocol.EraseMethod}
	_, err := calls.Of(s.Any()).Do(s.ctx(), calls.Call{Request: q, Idempotent: true})
	s.check(err)
}

func (s *people) isPending() bool {
	waitsFor, err := member.Of(s.Any()).Host.ErasureWaitsFor(s.ctx(), ada)
	return waitsFor != "" || err != nil
}

func (s *people) until(what string, f func() bool) {
	s.t.Helper()
	for end := time.Now().Add(3 * time.Minute); !f(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("not within 3 minutes: %s", what)
		}
	}
}

// awaitErasure returns as soon as the erasure is reported as complete, without waiting for other work.
func (s *people) awaitErasure() {
	s.t.Helper()
	s.until("the erasure is complete", func() bool {
		time.Sleep(100 * time.Millisecond)
		return !s.isPending()
	})
}

func (s *people) snapshot() (keys []raw.SavedKey) {
	s.t.Helper()
	for q, more := (raw.SnapshotQuery{}), true; more; {
		page, err := member.Of(s.Any()).ReadSnapshot(s.ctx(), q)
		s.check(err)
		keys = append(keys, page.Keys...)
		q.From = page.Next
		more = page.More
	}
	return keys
}

// storedCopy returns the pages of a key on its owner. Unlike a snapshot, they include the dedup table.
func (s *people) storedCopy(k protocol.Key) map[string][]byte {
	pages, owner := map[string][]byte{}, s.Owner(k.Actor().Type, k.Actor().Name)
	s.check(member.Of(s.Node(owner)).Engine.With(s.ctx(), k, func(c *core.Core) {
		_, all := c.State(k)
		for _, p := range all {
			pages[p.Name] = p.Data
		}
	}))
	return pages
}

func (s *people) restore(saved []raw.SavedKey) {
	s.t.Helper()
	for _, k := range saved {
		_, err := restoretest.Key(s.ctx(), s.Any(), k.Type, k.Key, k.Pages, true)
		s.check(err)
	}
}

// places returns the kinds of keys and pages that have marker, in a full snapshot and in the copy of ada.
func (s *people) places(marker string) []string {
	found := map[string]bool{}
	for _, k := range append(s.snapshot(), raw.SavedKey{Type: ada.Type, Pages: s.storedCopy(ada)}) {
		if strings.Contains(k.Key, marker) {
			found[k.Type] = true
		}
		for name, data := range k.Pages {
			kind, rest, _ := strings.Cut(name, "/")
			if kind == "@msg" {
				kind, _, _ = strings.Cut(rest, "/")
			}
			if strings.Contains(name, marker) || bytes.Contains(data, []byte(marker)) {
				found[k.Type+" "+kind] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}

func (s *people) wantPlaces(marker string, want ...string) {
	s.t.Helper()
	if got := s.places(marker); !slices.Equal(got, want) {
		s.t.Fatalf("got %s in %q, want it in %q", marker, got, want)
	}
}

// events counts the events of a key by what they have: the email, "omitted" or "deleted".
func (s *people) events(key string) map[string]int {
	counts := map[string]int{}
	for e, err := range s.feed.ReadBackward(s.ctx(), s.client, nil) {
		s.check(err)
		switch {
		case e.Key != key:
		case e.Value.Omitted:
			counts["omitted"]++
		case e.Value.Deleted:
			counts["deleted"]++
		default:
			counts[e.Value.State.Email]++
		}
	}
	return counts
}

func (s *people) wantEvents(key string, want map[string]int) {
	s.t.Helper()
	if got := s.events(key); !maps.Equal(got, want) {
		s.t.Errorf("got the events %v of %s, want %v", got, key, want)
	}
}

// wantErased checks that repeats are refused without running.
func (s *people) wantErased(repeats []func() (string, error)) {
	s.t.Helper()
	for n, repeat := range repeats {
		if _, err := repeat(); !errors.Is(err, rpc.ErrKeyReused) || !strings.Contains(err.Error(), "was erased") {
			s.t.Fatalf("repeat %d: got %v, want to be told of the erasure", n, err)
		}
	}
}

func TestEraseLeavesNoMarker(t *testing.T) {
	deleting := func(ctx context.Context, _ *person) (string, error) {
		actor.Current(ctx).Delete()
		return "", nil
	}
	expiring := func(ctx context.Context, _ *person) (string, error) {
		actor.ExpireAt(ctx, actor.Now(ctx).Add(time.Second)) // the reminder becomes a dead letter
		return "", nil
	}
	for name, erase := range map[string]func(*people){
		"by a handler":   func(s *people) { s.do(ada.Name, erasing) },
		"by an operator": (*people).eraseAsOperator,
		"twice": func(s *people) {
			s.eraseAsOperator()
			s.do(ada.Name, erasing)
		},
		"after a delete": func(s *people) {
			s.do(ada.Name, deleting)
			s.Skip(time.Minute)
			s.eraseAsOperator()
		},
		"after the expiry": func(s *people) {
			s.do(ada.Name, expiring)
			s.Skip(time.Minute)
			s.eraseAsOperator()
		},
		"at the expiry": func(s *people) {
			s.do(ada.Name, expiring)
			time.Sleep(time.Second)
			s.eraseAsOperator()
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "twice" || name == "at the expiry" {
				testenv.SkipUnlessNightly(t)
			}
			withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
				s.do("bob", setEmail("BOB"))
				repeats := s.fillAll("SECRET")
				s.wantPlaces("SECRET", "changes Batches", "changes Tail", "person @index", "person @log", "person @outcome",
					"person @remind", "person @req", "person Email", "person Photo", "person dead", "person delayed",
					"person.unique", "person@log @entries", "person@outcome outcome")
				before := s.events(ada.Name)["SECRET"]
				erase(s)
				s.awaitErasure()
				s.wantPlaces("SECRET")
				s.wantErased(repeats)
				s.wantEvents(ada.Name, map[string]int{"omitted": before, "deleted": 1})
				s.wantEvents("bob", map[string]int{"BOB": 1})
				s.do("eve", setEmail("SECRET")) // the unique value is free
			})
		})
	}
}

func TestErasureCompletesThroughFaults(t *testing.T) {
	testenv.SkipIfShort(t)
	restart := func(s *people, typ, key string) {
		owner := s.Owner(typ, key)
		s.Kill(owner)
		s.awaitErasure()
		s.Restart(owner)
		s.Settle()
	}
	for name, fault := range map[string]func(*people, []raw.SavedKey){
		"owner is killed at once": func(s *people, _ []raw.SavedKey) { restart(s, ada.Type, ada.Name) },
		"owner is killed among the records": func(s *people, saved []raw.SavedKey) {
			first := saved[slices.IndexFunc(saved, func(k raw.SavedKey) bool { return protocol.IsRecordType(k.Type) })]
			s.until("a record is erased", func() bool {
				return len(s.storedCopy(protocol.Key{Type: first.Type, Name: first.Key})["outcome"]) < 100
			})
			restart(s, ada.Type, ada.Name)
		},
		"feed is killed in its sweep": func(s *people, _ []raw.SavedKey) {
			s.until("the sweep begins", func() bool {
				pages := slices.Collect(maps.Keys(s.storedCopy(protocol.Key{Type: "changes", Name: "0"})))
				return slices.ContainsFunc(pages, func(page string) bool { return strings.HasPrefix(page, "Erasures/") })
			})
			restart(s, "changes", "0")
		},
		"owner is replaced": func(s *people, _ []raw.SavedKey) { s.Change(1, s.Owner(ada.Type, ada.Name)) },
	} {
		t.Run(name, func(t *testing.T) {
			if !strings.Contains(name, "records") {
				testenv.SkipUnlessNightly(t)
			}
			withPeople(t, chainmailtest.Options{Latency: time.Millisecond}, func(s *people) {
				repeats := s.fillAll("SECRET")
				saved := s.snapshot()
				s.eraseAsOperator()
				fault(s, saved)
				s.awaitErasure()
				s.wantPlaces("SECRET")
				s.wantErased(repeats)
			})
		})
	}
}

func TestEraseSparesLaterWrites(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		old := s.fill(ada.Name, "SECRET")
		s.Skip(0)
		count := s.events(ada.Name)["SECRET"]
		// The erasures of a shard advance once a second. So the next one stays pending while the key is filled again.
		other := protocol.Key{Type: ada.Type, Name: "x"}
		for protocol.ShardOf(other, protocol.Shards) != protocol.ShardOf(ada, protocol.Shards) {
			other.Name += "x"
		}
		s.do(other.Name, erasing)
		s.until("a second begins", func() bool { return s.storedCopy(other)[protocol.ErasurePage] == nil })
		s.eraseAsOperator()
		later := s.fill(ada.Name, "LATER")
		if got, err := member.Of(s.Any()).Host.ErasureWaitsFor(s.ctx(), ada); !strings.Contains(got, "outcomes") {
			t.Fatalf("got an erasure that waits for %q and %v, want one that has not read the records yet", got, err)
		}
		s.awaitErasure()
		s.wantPlaces("SECRET")
		s.wantErased(old)
		for n, repeat := range later {
			if answer, err := repeat(); !strings.HasPrefix(answer, "LATER") || err != nil {
				t.Fatalf("repeat %d: got %.9q and %v, want the first answer", n, answer, err)
			}
		}
		s.wantEvents(ada.Name, map[string]int{"omitted": count, "deleted": 1, "LATER": count})
		s.wantPlaces("LATER", "changes Batches", "changes Tail", "person @index", "person @log", "person @outcome", "person @req",
			"person Email", "person Photo", "person.unique", "person@log @entries", "person@outcome outcome")
	})
}

func TestErasingCallKeepsItsAnswer(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		erase := s.call(ada.Name, erasing, rpc.WithIdempotencyKey("once"))
		for _, email := range []string{"old", "new"} {
			s.do(ada.Name, setEmail(email))
			if answer, err := erase(); answer != "done" || err != nil {
				t.Errorf("got %q and %v, want the first answer", answer, err)
			}
			s.awaitErasure()
		}
		s.wantEvents(ada.Name, map[string]int{"omitted": 1, "deleted": 1, "new": 1})
	})
}

func TestStoredWorkErases(t *testing.T) {
	for name, plan := range map[string]func(context.Context, *people) error{
		"reminder": func(ctx context.Context, s *people) error {
			return actor.Remind(ctx, "erase", actor.Now(ctx).Add(time.Second), time.Second, s.run, s.message(erasing))
		},
		"message to itself": func(ctx context.Context, s *people) error {
			return errors.Join(actor.Send(ctx, s.run, ada.Name, s.message(erasing)), actor.Send(ctx, s.note, ada.Name, "SECRET"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
				s.do(ada.Name, func(ctx context.Context, p *person) (string, error) {
					p.Email = "SECRET"
					return p.Email, plan(ctx, s)
				})
				s.Skip(3 * time.Second)
				s.awaitErasure()
				s.wantPlaces("SECRET")
				s.wantEvents(ada.Name, map[string]int{"omitted": 1, "deleted": 1})
			})
		})
	}
}

func TestRestoreKeepsPendingErasure(t *testing.T) {
	var saved []raw.SavedKey
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.do(ada.Name, setEmail("SECRET"))
		s.Skip(0)
		s.check(s.Any().Admin().Messages().Pause(s.ctx()))
		s.eraseAsOperator()
		s.wantPlaces("SECRET", "changes Tail", "person pending", "person.unique")
		saved = s.snapshot()
	})
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.check(s.Any().Admin().Messages().Pause(s.ctx()))
		s.restore(saved)
		s.check(s.Any().Admin().Messages().Resume(s.ctx()))
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

func TestFailedHandlerErasesNothing(t *testing.T) {
	olderVersion := func(_ int, c *chainmail.Config) { machine.Of(c).Supports = struct{ Oldest, Newest int }{1, 3} }
	for _, x := range []struct {
		config  func(int, *chainmail.Config)
		failure error
		want    string
	}{
		{nil, errors.New("no"), "handler failed"},
		{olderVersion, nil, "cluster upgrade finalize"},
	} {
		withPeople(t, chainmailtest.Options{Members: 1, Config: x.config}, func(s *people) {
			_, err := s.note.Ask(s.ctx(), s.client, ada.Name, "KEPT")
			s.check(err)
			_, err = s.call(ada.Name, func(ctx context.Context, _ *person) (string, error) {
				actor.Current(ctx).Erase()
				return "", x.failure
			})()
			if err == nil || !strings.Contains(err.Error(), x.want) {
				t.Errorf("got %v, want %s", err, x.want)
			}
			s.Skip(0)
			s.wantPlaces("KEPT", "changes Tail", "person Photo")
		})
	}
}

// They are delivered. But no reply creates the key again, and no failure stores their data for good.
func TestMessagesOfErasedKey(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		later := actor.Delay(time.Minute)
		s.do(ada.Name, func(ctx context.Context, _ *person) (string, error) {
			return "", errors.Join(actor.Send(ctx, s.note, "bob", "SENT", later), actor.Send(ctx, s.refuse, "bob", "SECRET", later),
				actor.Send(ctx, s.refuse, "bob", "SECRET", later, actor.OnFailure(s.note)))
		})
		s.do(ada.Name, func(ctx context.Context, p *person) (string, error) {
			s.check(actor.Send(ctx, s.note, "eve", "FAREWELL"))
			return erasing(ctx, p)
		})
		s.awaitErasure()
		s.wantPlaces("SECRET", "person delayed")
		s.Skip(time.Minute)
		s.wantPlaces("SECRET")
		s.wantPlaces("SENT", "changes Tail", "person Photo")
		s.wantPlaces("FAREWELL", "changes Tail", "person Photo")
	})
}

// A live reader keeps the latest events in memory, for all readers of its process.
func TestNewReaderGetsNoCachedState(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		write := func(key, text string) {
			_, err := s.note.Ask(s.ctx(), s.client, key, text)
			s.check(err)
			s.Skip(0)
		}
		// The first read of a new reader ends with this segment, and its second one may use the cache.
		write("bob", strings.Repeat(" ", 600_000))
		ctx, stop := context.WithCancel(s.t.Context())
		var live sync.WaitGroup
		defer live.Wait()
		defer stop()
		live.Go(func() {
			for range s.feed.Read(ctx, s.client, topic.Offsets{0: 1}) {
			}
		})
		write(ada.Name, "SECRET")
		s.eraseAsOperator()
		s.awaitErasure()
		for e, err := range s.feed.Read(s.ctx(), s.client, nil) {
			s.check(err)
			if e.Key == ada.Name {
				if !e.Value.Omitted {
					t.Errorf("got the event %+v, want none with a state", e.Value)
				}
				break
			}
		}
	})
}

func TestSweepOutlastsDiscardedMessage(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	withPeople(t, chainmailtest.Options{Latency: time.Millisecond}, func(s *people) {
		_, err := s.note.Ask(s.ctx(), s.client, ada.Name, "SECRET"+strings.Repeat(" ", 600_000))
		s.check(err)
		s.Skip(0)
		s.eraseAsOperator()
		partition, segment := admin.Address{Type: "changes", Key: "0"}, admin.Address{Type: "changes", Key: "0/0"}
		s.until("the sweep is discarded", func() bool {
			return s.Node(s.Owner("changes", "0")).Admin().Messages().DiscardQueue(s.ctx(), partition, segment) == nil
		})
		time.Sleep(30 * time.Second)
		if !s.isPending() {
			t.Error("got a complete erasure, want one that waits for the segment")
		}
		time.Sleep(30 * time.Second)
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

func TestSweepOutlastsLostMessage(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		_, err := s.note.Ask(s.ctx(), s.client, ada.Name, "SECRET"+strings.Repeat(" ", 600_000))
		s.check(err)
		s.Skip(0)
		saved := slices.DeleteFunc(s.snapshot(), func(k raw.SavedKey) bool { return k.Type != "changes" || k.Key != "0" })
		// Another key's erasure is pending, and the partition has no message for it.
		saved[0].Pages["Erasures/other"], _ = actor.CBOR.Marshal(1)
		s.restore(saved)
		s.eraseAsOperator()
		s.Skip(2 * time.Minute)
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

// A record of cluster version 1 has a token of its own.
func TestEraseReachesRecordsOfVersion1(t *testing.T) {
	var saved []raw.SavedKey
	first := func(_ int, c *chainmail.Config) { machine.Of(c).Supports = struct{ Oldest, Newest int }{1, 1} }
	withPeople(t, chainmailtest.Options{Members: 1, Config: first}, func(s *people) {
		_, err := s.call(ada.Name, func(context.Context, *person) (string, error) { return strings.Repeat("SECRET", 4000), nil },
			rpc.WithIdempotencyKey("once"))()
		s.check(err)
		s.Skip(time.Second)
		saved = s.snapshot()
	})
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.restore(saved)
		s.wantPlaces("SECRET", "@outcome outcome")
		s.eraseAsOperator()
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

// All erasures wait in one partition, whose owner dies meanwhile.
func TestMassErasure(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	withPeople(t, chainmailtest.Options{Latency: time.Millisecond}, func(s *people) {
		const keys, callers = 2500, 50
		forAll := func(f func(key string)) {
			var wg sync.WaitGroup
			for first := range callers {
				wg.Go(func() {
					for n := first; n < keys; n += callers {
						f(fmt.Sprint("\xff", n)) // the partition looks for these bytes in its tail
					}
				})
			}
			wg.Wait()
		}
		call := func(key string, h handler) {
			if _, err := s.call(key, h, rpc.WithIdempotencyKey(fmt.Sprint(s.last.Add(1))))(); err != nil {
				s.t.Error(err)
			}
		}
		forAll(func(key string) { call(key, setEmail(fmt.Sprintf("marker%x%200s", key, ""))) })
		forAll(func(key string) { call(key, erasing) })
		owner := s.Owner(s.feed.Name(), "0")
		s.Kill(owner)
		s.Restart(owner)
		s.Skip(time.Minute)
		forAll(func(key string) {
			waitsFor, err := member.Of(s.Any()).Host.ErasureWaitsFor(s.ctx(), protocol.Key{Type: ada.Type, Name: key})
			if waitsFor != "" || err != nil {
				s.t.Errorf("%q: got %q, %v, want a complete erasure", key, waitsFor, err)
			}
		})
		s.wantPlaces("marker")
	})
}
