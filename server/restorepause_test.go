package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

// purse has a log, which gets a segment with each credit. So the restore of one key needs a pause too.
type purse struct {
	Sum   int
	Notes actor.Log[string]
}

// purseAt is the address of a purse. Its type is "left" or "right".
type purseAt struct{ Type, Key string }

// purseType is one of two types that differ only in their names.
type purseType struct {
	typ    *actor.Type[purse]
	credit *actor.Method[int, int]
	sum    *actor.Method[actor.None, int]
	pay    *actor.Method[purseAt, actor.None] // sends a credit of 1
	later  *actor.Method[int, actor.None]     // sets a reminder for a credit
	news   *topic.Handler
}

// purseScene is a cluster with purses, and a snapshot in which left/a, left/b and right/a have 100.
type purseScene struct {
	*scene
	types map[string]purseType
	feed  *topic.Topic[topic.Change[*purse]] // of the type right
	news  *topic.Topic[int]                  // credits its subscribers
	gift  *workflow.Workflow[purseAt, int]   // credits 10
	file  string
}

func newPurseScene(t *testing.T, members int) *purseScene {
	s := &purseScene{types: map[string]purseType{}, file: filepath.Join(t.TempDir(), "all.snap")}
	s.news = topic.New[int]("news", topic.Options{Partitions: 1})
	for _, name := range []string{"left", "right"} {
		typ := actor.NewType(name, actor.Options[purse]{})
		s.types[name] = purseType{
			typ: typ,
			credit: actor.Handle(typ, "credit", func(ctx context.Context, p *purse, n int) (int, error) {
				p.Sum += n
				_, err := p.Notes.Append(ctx, "", strings.Repeat("x", 33_000))
				return p.Sum, err
			}),
			sum: actor.Query(typ, "sum", func(_ context.Context, p *purse, _ actor.None) (int, error) { return p.Sum, nil }),
			pay: actor.Handle(typ, "pay", func(ctx context.Context, _ *purse, to purseAt) (actor.None, error) {
				return actor.None{}, actor.Send(ctx, s.types[to.Type].credit, to.Key, 1)
			}),
			later: actor.Handle(typ, "later", func(ctx context.Context, _ *purse, n int) (actor.None, error) {
				return actor.None{}, actor.Remind(ctx, "credit", actor.Now(ctx).Add(time.Second), 0, s.types[name].credit, n)
			}),
			news: topic.Handle(s.news, typ, func(_ context.Context, p *purse, e topic.Event[int]) error {
				p.Sum += e.Value
				return nil
			}),
		}
	}
	s.feed = topic.NewFeed("changes", s.types["right"].typ, topic.Options{Partitions: 1})
	s.gift = workflow.New("gift", func(ctx workflow.Context, to purseAt) (int, error) {
		return workflow.Call(ctx, "credit", s.types[to.Type].credit, to.Key, 10)
	}, workflow.Options{})
	all := []actor.Registered{s.types["left"].typ, s.types["right"].typ, s.feed, s.news, s.gift}
	s.scene = &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: members, Types: all})}
	for _, p := range []purseAt{{"left", "a"}, {"left", "b"}, {"right", "a"}} {
		s.credit(p, 100, nil)
	}
	s.Skip(0)
	s.expect("snapshot save "+s.file, exitOK)
	return s
}

// credit makes a call with a new idempotency key.
func (s *purseScene) credit(p purseAt, n int, want error) {
	s.t.Helper()
	ctx, done := context.WithTimeout(s.t.Context(), 100*time.Millisecond)
	defer done()
	time.Sleep(time.Millisecond) // for another idempotency key
	key := rpc.WithIdempotencyKey(fmt.Sprint(time.Now().UnixNano()))
	if _, err := s.types[p.Type].credit.Ask(ctx, s, p.Key, n, key); !errors.Is(err, want) {
		s.t.Errorf("credit of %v: got %v, want %v", p, err, want)
	}
}

func (s *purseScene) pay(from, to purseAt) {
	s.t.Helper()
	if _, err := s.types[from.Type].pay.Ask(s.t.Context(), s, from.Key, to); err != nil {
		s.t.Fatal(err)
	}
}

func (s *purseScene) wantSum(p purseAt, want int) {
	s.t.Helper()
	if got, err := s.types[p.Type].sum.Ask(s.t.Context(), s, p.Key, actor.None{}); got != want || err != nil {
		s.t.Errorf("%v has %d, %v, want %d", p, got, err, want)
	}
}

// heldRestore is a restore command that has paused delivery, and whose keys have not reached a member.
type heldRestore struct {
	http.RoundTripper
	arrive   func()
	released chan struct{}
	kill     context.CancelFunc // the cluster sees no difference from the end of the process
	expect   func(wantCode int, wants ...string)
}

func (s *scene) holdRestore(args string) *heldRestore {
	arrived := make(chan struct{})
	r := &heldRestore{RoundTripper: onlyMember{s.Node(0)}, released: make(chan struct{})}
	r.arrive = sync.OnceFunc(func() { close(arrived) })
	var ctx context.Context
	ctx, r.kill = context.WithCancel(s.t.Context())
	r.expect = s.beginOver(ctx, r, "snapshot restore --overwrite --yes "+args)
	<-arrived
	return r
}

func (r *heldRestore) RoundTrip(q *http.Request) (*http.Response, error) {
	if q.URL.Path == "/v1/snapshot" {
		r.arrive()
		select {
		case <-r.released:
		case <-q.Context().Done():
		}
	}
	return r.RoundTripper.RoundTrip(q)
}

func (r *heldRestore) finish(wantCode int, wants ...string) {
	close(r.released)
	r.expect(wantCode, wants...)
}

var leftA, leftB, rightA, rightB = purseAt{"left", "a"}, purseAt{"left", "b"}, purseAt{"right", "a"}, purseAt{"right", "b"}

// During a restore of left/a, no call of another type fails, and its work goes on. The messages between the two
// wait, and then take effect once.
func TestRestoreDisturbsOnlyItsKeys(t *testing.T) {
	for _, c := range []struct {
		name, save, only string
		otherKey         error // of a call to left/b
	}{
		{name: "type", only: " left", otherKey: rpc.ErrUnavailable},
		{name: "snapshot of a type", save: " --type left", otherKey: rpc.ErrUnavailable},
		{name: "key", only: " left a"},
	} {
		t.Run(c.name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				s := newPurseScene(t, 3)
				s.expect("snapshot save --overwrite "+s.file+c.save, exitOK)
				s.credit(leftA, 1000, nil)
				restore := s.holdRestore(s.file + c.only)

				s.credit(leftA, 1, rpc.ErrUnavailable)
				s.credit(leftB, 1, c.otherKey)
				s.credit(rightA, 1, nil)
				s.pay(rightA, leftA)
				s.pay(rightA, rightB)
				s.startWork(leftA, rightB)
				time.Sleep(3 * time.Second) // messages that wait are tried again each second
				s.wantSum(leftA, 1100)
				s.wantSum(rightB, 20_211)
				s.expect("messages list right a", exitOK, "left/a", "delivery is paused")
				s.wantUpkeepOfRightB()

				restore.finish(exitOK)
				s.Skip(0)
				s.wantSum(leftA, 20_111)
				s.wantSum(rightA, 101)
				s.credit(leftA, 1, nil)
			})
		})
	}
}

// The tenant "a" has a key of each type. Its restore neither writes nor pauses those of another.
func TestRestoreOfPrefixDisturbsNoOtherTenant(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newPurseScene(t, 3)
		for _, p := range []purseAt{leftA, leftB, rightA} {
			s.credit(p, 1000, nil)
		}
		s.expect("snapshot restore "+s.file+" --prefix=", exitUsage, "--prefix is empty")
		s.expect("snapshot restore "+s.file+" left a --prefix a", exitUsage)
		s.expect("snapshot restore "+s.file+" --prefix z", exitUsage, `begins with "z"`)
		s.expect("snapshot restore "+s.file+" right --prefix a --overwrite --plan", exitOK, "would be replaced: right/a")
		restore := s.holdRestore(s.file + " --prefix a")

		s.credit(leftA, 1, rpc.ErrUnavailable)
		s.credit(rightA, 1, rpc.ErrUnavailable)
		s.credit(leftB, 1, nil)
		s.pay(leftB, leftA)
		s.pay(leftB, rightB)
		time.Sleep(3 * time.Second) // messages that wait are tried again each second
		s.wantSum(leftA, 1100)
		s.wantSum(rightB, 1)

		restore.finish(exitOK, "2 keys restored")
		s.Skip(0)
		s.wantSum(leftA, 101)
		s.wantSum(rightA, 100)
		s.wantSum(leftB, 1101)
		s.expect("actors export left --prefix a", exitOK, "1 key and 2 entries") // so its segments are back too
	})
}

// startWork credits each of two keys 10 by a workflow and 20,000 by a topic, and the second one 200 by a reminder.
func (s *purseScene) startWork(paused, other purseAt) {
	s.t.Helper()
	ctx := s.t.Context()
	_, err := s.types[other.Type].later.Ask(ctx, s, other.Key, 200)
	for _, p := range []purseAt{paused, other} {
		err = errors.Join(err, s.gift.Start(ctx, s, p.Type, p), s.types[p.Type].news.Subscribe(ctx, s, p.Key))
	}
	if err := errors.Join(err, s.news.PublishBatch(ctx, s, []topic.Record[int]{{Value: 20_000}})); err != nil {
		s.t.Fatal(err)
	}
}

// wantUpkeepOfRightB checks that the key has a segment, and that the feed has its last change.
func (s *purseScene) wantUpkeepOfRightB() {
	s.t.Helper()
	ctx, done := context.WithTimeout(s.t.Context(), time.Second)
	defer done()
	if page, err := member.Of(s.Any()).List(ctx, raw.ListQuery{Type: "right@log", Limit: 10}); len(page.Items) != 2 {
		s.t.Errorf("got %d segments, %v, want one for each key", len(page.Items), err)
	}
	for e, err := range s.feed.Read(ctx, s, topic.Offsets{0: 0}) {
		if err != nil {
			s.t.Fatalf("got %v, want the last change in the feed", err)
		}
		if e.Key == "b" && e.Value.State.Sum == 20_211 {
			return
		}
	}
}

// Each restore ends only its own pause, and none ends that of an operator.
func TestRestoresAtTheSameTime(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newPurseScene(t, 1)
		s.expect("snapshot restore --plan "+s.file+" left", exitOK, "are paused for the type left")
		s.expect("snapshot restore --plan "+s.file, exitOK, "are paused for all types")
		left, right := s.holdRestore(s.file+" left"), s.holdRestore(s.file+" right")
		left.finish(exitOK)
		s.credit(leftA, 1, nil)
		s.credit(rightA, 1, rpc.ErrUnavailable)
		s.pay(leftA, rightA)
		time.Sleep(3 * time.Second)
		s.expect("messages pause", exitOK)
		right.finish(exitOK, "another restore, of the type left")
		s.credit(rightA, 1, rpc.ErrUnavailable)
		s.expect("messages resume", exitOK)
		s.Skip(0)
		s.wantSum(rightA, 101)

		// A restore that has lost its pause writes nothing more.
		first, second := s.holdRestore(s.file+" left"), s.holdRestore(s.file+" left")
		first.finish(exitFailed, "another restore of the same keys")
		s.credit(leftA, 1, rpc.ErrUnavailable)
		s.expect("messages resume", exitOK)
		second.finish(exitFailed, "an operator has resumed delivery")
		s.wantSum(leftA, 101)
	})
}

func TestInterruptedRestoreKeepsItsPause(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newPurseScene(t, 3)
		interrupt := func(args string) {
			r := s.holdRestore(args)
			r.kill()
			r.expect(exitFailed, "run the same command again", "cluster messages resume")
		}
		interrupt(s.file + " left a")
		s.expect("status", exitUnhealthy, `paused delivery for left "a"`, "run it again")
		s.expect("snapshot restore "+s.file+" left a", exitOK)
		s.expect("status", exitOK)
		s.expect("events", exitOK, "paused for a restore of one key of the type left", "type left has ended")

		interrupt(s.file)
		s.credit(rightB, 1, rpc.ErrUnavailable)
		s.expect("messages resume", exitOK)
		s.credit(rightB, 1, nil)
	})
}

// Members of cluster version 3 know only the pause of all types.
func TestRestoreBeforeUpgradePausesAllTypes(t *testing.T) {
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	upgrade.Features = released[:upgrade.RestorePauses]
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newPurseScene(t, 1)
		s.expect("snapshot restore --plan "+s.file+" left", exitOK, "all types", "cluster upgrade finalize")
		restore := s.holdRestore(s.file + " left")
		s.credit(rightA, 1, rpc.ErrUnavailable)
		restore.finish(exitOK)
		s.credit(rightA, 1, nil)
	})
}
