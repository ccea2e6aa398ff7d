package topic_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/topic"
)

// program is what the members of people run from their next start on.
type program struct {
	without []string // names of types
	with    []actor.Registered
}

func (p *program) options(members int) chainmailtest.Options {
	return chainmailtest.Options{Members: members, Durable: members == 1, Config: func(_ int, c *chainmail.Config) {
		isRemoved := func(t actor.Registered) bool { return slices.Contains(p.without, t.Name()) }
		c.Types = append(slices.DeleteFunc(slices.Clone(c.Types), isRemoved), p.with...)
	}}
}

func (s *people) restart(members ...int) {
	for _, i := range members {
		s.Stop(i)
		s.Restart(i)
		s.Settle()
	}
}

func (s *people) remove(key protocol.Key, method string) error {
	q := protocol.Request{Key: key, Method: method}
	_, err := calls.Of(s.Any()).Do(s.ctx(), calls.Call{Request: q, Idempotent: true})
	return err
}

// wantWaiting checks that the erasure of ada is still pending after some seconds.
func (s *people) wantWaiting(text string, wantErr error) {
	s.t.Helper()
	time.Sleep(3 * time.Second)
	got, err := member.Of(s.Any()).Host.ErasureWaitsFor(s.ctx(), ada)
	if !strings.Contains(got, text) || !errors.Is(err, wantErr) {
		s.t.Fatalf("got an erasure that waits for %q and %v, want %q and %v", got, err, text, wantErr)
	}
}

func TestErasureWaitsForRemovedFeed(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, remedy := range map[string]func(*people, *program){
		"it returns": func(s *people, p *program) {
			p.without = nil
			s.restart(0)
		},
		"its keys are deleted": func(s *people, _ *program) {
			s.check(s.remove(protocol.Key{Type: "changes", Name: "0"}, protocol.DeleteMethod))
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := new(program)
			withPeople(t, p.options(1), func(s *people) {
				s.do(ada.Name, setEmail("SECRET"))
				s.Skip(0)
				p.without = []string{"changes"}
				s.restart(0)
				s.eraseAsOperator()
				s.Skip(3 * time.Hour)
				s.wantWaiting("the topic changes", host.ErrNeedsOperator)
				remedy(s, p)
				s.Skip(time.Hour) // nobody asks for the status
				s.wantPlaces("SECRET")
				if pages := s.storedCopy(ada); pages[protocol.ErasurePage] != nil || pages[protocol.WaitingErasurePage] != nil {
					t.Error("got a pending erasure, want a complete one")
				}
			})
		})
	}
}

func TestErasureIgnoresOtherRemovedTypes(t *testing.T) {
	news := topic.New[string]("news", topic.Options{Partitions: 1})
	p := &program{with: []actor.Registered{news, topic.NewKVFeed("values", topic.Options{Partitions: 1})}}
	withPeople(t, p.options(1), func(s *people) {
		s.check(news.PublishBatch(s.ctx(), s.client, []topic.Record[string]{{Key: ada.Name, Value: "text"}}))
		_, err := s.Any().KV().Put(s.ctx(), ada.Name, []byte("value"))
		s.check(err)
		s.Skip(0)
		p.with = nil
		s.restart(0)
		s.eraseAsOperator()
		s.awaitErasure()
	})
}

func TestErasureWaitsForFeedThatItsOwnerLacks(t *testing.T) {
	p := new(program)
	withPeople(t, p.options(3), func(s *people) {
		s.do(ada.Name, setEmail("SECRET"))
		s.Skip(0)
		owner := s.Owner(ada.Type, ada.Name)
		p.without = []string{"changes"}
		s.restart(owner)
		s.eraseAsOperator()
		s.wantWaiting("the feed changes, which the owner of the key lacks", nil)
		p.without = nil
		s.restart(owner)
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

func TestErasureReachesRemovedLogAndIndex(t *testing.T) {
	p := new(program)
	withPeople(t, p.options(1), func(s *people) {
		s.fill(ada.Name, "SECRET")
		s.Skip(0)
		p.without = []string{ada.Type, "changes"}
		s.restart(0)
		if err := s.remove(ada, protocol.EraseMethod); err == nil || !strings.Contains(err.Error(), "start a member with type person") {
			t.Fatalf("without the type: got %v, want a refusal", err)
		}
		plain := actor.NewType(ada.Type, actor.Options[struct{ Email, Photo string }]{})
		p.with = []actor.Registered{plain, topic.NewFeed("changes", plain, topic.Options{Partitions: 1})}
		s.restart(0)
		s.eraseAsOperator()
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

func TestErasureSendsDiscardedMessagesAgain(t *testing.T) {
	withPeople(t, chainmailtest.Options{Members: 1}, func(s *people) {
		s.fill(ada.Name, "SECRET")
		s.Skip(0)
		messages := s.Any().Admin().Messages()
		s.check(messages.Pause(s.ctx()))
		s.eraseAsOperator()
		page, err := messages.List(s.ctx(), admin.MessageQuery{Type: ada.Type, Key: ada.Name})
		s.check(err)
		var receivers []string
		for _, m := range page.Messages {
			s.check(messages.DiscardQueue(s.ctx(), m.From, m.To))
			receivers = append(receivers, m.To.Type)
		}
		if slices.Sort(receivers); !slices.Equal(receivers, []string{"changes", "person.unique", "person@log"}) {
			t.Fatalf("got messages to %q, want them to the feed, the claim and the log", receivers)
		}
		s.check(messages.Resume(s.ctx()))
		s.awaitErasure()
		s.wantPlaces("SECRET")
	})
}

func TestWaitingErasuresDoNoWork(t *testing.T) {
	p := new(program)
	withPeople(t, p.options(1), func(s *people) {
		const keys = 50
		s.do(ada.Name, setEmail("SECRET"))
		s.Skip(0)
		p.without = []string{"changes"}
		s.restart(0)
		for n := range keys {
			s.do(fmt.Sprint(n), erasing)
		}
		s.Skip(10 * time.Minute)
		store := member.Of(s.Any()).Store
		before := store.RecordsRead()
		time.Sleep(20 * time.Second)
		if got := store.RecordsRead() - before; got >= keys { // each attempt lists the feed
			t.Errorf("got %d records read in 20 s, want less than one for each of %d erasures", got, keys)
		}
	})
}

// One member is down during the erasure, and one has dropped its copies before.
func TestErasedValuesLeaveTheFilesOfAllMembers(t *testing.T) {
	testenv.SkipIfShort(t)
	const secret, redacted = "zq8v1k3m9x7w2p5n6t4r0yhb", "c4j7f2g9d5s1a8e3u6i0olmw" // compression leaves them as they are
	dirs := map[int]string{}
	o := chainmailtest.Options{Durable: true, Config: func(i int, c *chainmail.Config) { dirs[i] = c.DataDir }}
	withPeople(t, o, func(s *people) {
		membersWith := func(text string) (members []int) {
			for i, dir := range dirs {
				s.check(filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
					if content, _ := os.ReadFile(path); bytes.Contains(content, []byte(text)) {
						members = append(members, i)
					}
					return nil
				}))
			}
			slices.Sort(members)
			return slices.Compact(members)
		}
		s.do(ada.Name, setEmail(secret))
		s.do("bob", func(ctx context.Context, p *person) (string, error) {
			_, err := p.Notes.Append(ctx, "", redacted)
			return "", err
		})
		s.Add(1)
		down := s.Owner(ada.Type, ada.Name)
		s.Kill(down)
		s.do("bob", func(_ context.Context, p *person) (string, error) { return "", p.Notes.Redact(p.Notes.First()) })
		s.erase()
		s.Restart(down)
		s.Settle()
		time.Sleep(30 * time.Second) // the tombstone of the claim is collected
		if got := membersWith(secret); len(got) < 3 {
			t.Fatalf("got the value on the members %v, want it on its first three replicas", got)
		}
		s.Skip(day)
		time.Sleep(30 * time.Second)
		for _, text := range []string{secret, redacted} {
			if got := membersWith(text); len(got) > 0 {
				t.Errorf("got %s in the files of the members %v, want it in none", text, got)
			}
		}
	})
}
