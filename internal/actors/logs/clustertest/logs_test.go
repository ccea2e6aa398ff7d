// Package clustertest tests logs in whole clusters. In the directory of package logs, these tests
// would make go test compile all layers above it again.
package clustertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type post struct {
	N    int
	Text string
}

type room struct {
	Title string
	Posts actor.Log[post]
}

type entry = actor.LogEntry[post]

// scene is a cluster with rooms, whose handlers are functions of the test.
type scene struct {
	*chainmailtest.Cluster
	t     *testing.T
	rooms *actor.Type[room]
	posts *actor.LogReader[post]
	run   *actor.Method[int64, actor.None]
	asker actor.Asker // a client, which survives the members

	handlers sync.Map // by the message of run
	last     atomic.Int64
}

func newScene(t *testing.T, o actor.Options[room]) *scene {
	s := &scene{t: t, rooms: actor.NewType("room", o)}
	s.posts = actor.LogOf(s.rooms, func(r *room) *actor.Log[post] { return &r.Posts })
	s.run = actor.Handle(s.rooms, "run", func(ctx context.Context, r *room, id int64) (actor.None, error) {
		f, _ := s.handlers.Load(id)
		return actor.None{}, f.(func(context.Context, *room) error)(ctx, r)
	})
	return s
}

func (s *scene) start(o chainmailtest.Options) *scene {
	o.Types = append(o.Types, s.rooms)
	s.Cluster = chainmailtest.New(s.t, o)
	s.asker = s.Client()
	return s
}

func inScene(t *testing.T, f func(t *testing.T, s *scene)) {
	testenv.VirtualTime(t, func(t *testing.T) { f(t, newScene(t, actor.Options[room]{}).start(chainmailtest.Options{})) })
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

func (s *scene) ctx() context.Context {
	ctx, done := context.WithTimeout(s.t.Context(), time.Minute)
	s.t.Cleanup(done)
	return ctx
}

func (s *scene) try(key string, f func(ctx context.Context, r *room) error) error {
	id := s.last.Add(1)
	s.handlers.Store(id, f)
	_, err := s.run.Ask(s.ctx(), s.asker, key, id)
	return err
}

func (s *scene) do(key string, f func(ctx context.Context, r *room) error) {
	s.t.Helper()
	if err := s.try(key, f); err != nil {
		s.t.Errorf("%s: %v", key, err)
	}
}

// appending returns a handler that appends count posts of a size, numbered from first on. Their keys are
// "even" and "odd".
func appending(first, count, size int) func(context.Context, *room) error {
	return func(ctx context.Context, r *room) error {
		for n := first; n < first+count; n++ {
			key := [...]string{"even", "odd"}[n%2]
			if _, err := r.Posts.Append(ctx, key, post{n, fmt.Sprintf("<%s %d>", key, n) + strings.Repeat(" ", size)}); err != nil {
				return err
			}
		}
		return nil
	}
}

// fill appends posts one by one, each after the segments have caught up.
func (s *scene) fill(key string, first, count, size int) {
	for n := first; n < first+count; n++ {
		s.do(key, appending(n, 1, size))
		time.Sleep(time.Millisecond)
	}
}

func deleting(ctx context.Context, _ *room) error {
	actor.Current(ctx).Delete()
	return nil
}

// take returns the first n entries, or all if there are fewer.
func take(n int, entries iter.Seq2[entry, error]) (all []entry, _ error) {
	for e, err := range entries {
		if err != nil {
			return all, err
		}
		if all = append(all, e); len(all) == n {
			break
		}
	}
	return all, nil
}

func (s *scene) all(key string) []entry {
	return must(take(-1, s.posts.Read(s.ctx(), s.asker, key, "")))
}

// wantPosts checks that a log has exactly the posts first to next-1.
func (s *scene) wantPosts(key string, first, next int) {
	s.t.Helper()
	all, err := take(-1, s.posts.Read(s.ctx(), s.asker, key, ""))
	for i, e := range all {
		if e.Value.N != first+i || e.Offset != all[0].Offset+uint64(i) {
			s.t.Fatalf("%s: got post %d at offset %d, want post %d", key, e.Value.N, e.Offset, first+i)
		}
	}
	if len(all) != next-first || err != nil {
		s.t.Fatalf("%s: got %d posts and %v, want %d", key, len(all), err, next-first)
	}
}

// save returns a snapshot, with the keys of rooms before their segments.
func (s *scene) save() (keys []raw.SavedKey) {
	self := member.Of(s.Any())
	q := raw.SnapshotQuery{Snapshot: must(self.BeginSnapshot(s.ctx())), Types: []string{"room", "room@log"}}
	for page := (raw.SnapshotPage{More: true}); page.More; q.From = page.Next {
		page = must(self.ReadSnapshot(s.ctx(), q))
		keys = append(keys, page.Keys...)
	}
	wantError(s.t, self.EndSnapshot(s.ctx(), q.Snapshot), nil)
	slices.SortStableFunc(keys, func(a, b raw.SavedKey) int { return strings.Compare(a.Type, b.Type) })
	return keys
}

func (s *scene) pause()  { wantError(s.t, s.Any().Admin().Messages().Pause(s.ctx()), nil) }
func (s *scene) resume() { wantError(s.t, s.Any().Admin().Messages().Resume(s.ctx()), nil) }

func (s *scene) restore(keys []raw.SavedKey, overwrite bool) {
	for _, k := range keys {
		b := restore.Batch{Keys: []raw.SavedKey{k}, Options: kinds.RestoreOptions{Overwrite: overwrite, Hold: true}}
		must(restoretest.On(s.Any()).Write(s.ctx(), b))
	}
}

// wantSegments waits for all messages. It checks that the stored segments are those that the keys list, and
// returns their number.
func (s *scene) wantSegments() int {
	s.t.Helper()
	s.Skip(0)
	var listed, stored []string
	for _, k := range s.save() {
		for page := range k.Pages {
			if n, isListed := strings.CutPrefix(page, "@log/Posts/s"); isListed {
				listed = append(listed, logs.SegmentKey(protocol.Key{Name: k.Key}, "Posts", uint64(n[7])).Name)
			}
		}
		if k.Pages["@owner"] != nil {
			stored = append(stored, k.Key)
		}
	}
	slices.Sort(listed)
	if slices.Sort(stored); !slices.Equal(listed, stored) {
		s.t.Fatalf("got the segments %v, want %v", stored, listed)
	}
	return len(stored)
}

func countText(keys []raw.SavedKey, text string) (n int) {
	for _, k := range keys {
		for _, data := range k.Pages {
			n += bytes.Count(data, []byte(text))
		}
	}
	return n
}

// From any entry, in segments and in the tail, both directions have each entry once. So do a handler's own reads.
func TestReadFromAnyCursor(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		const count = 90
		s.wantPosts("a", 0, 0)
		s.fill("a", 0, count-1, 12_000)
		s.do("a", appending(count-1, 1, 0))
		s.wantPosts("a", 0, count)
		if n := s.wantSegments(); n != 3 {
			t.Errorf("got %d segments, want 3", n)
		}
		all := s.all("a")
		if !slices.IsSortedFunc(all, func(a, b entry) int { return strings.Compare(a.Cursor, b.Cursor) }) {
			t.Error("the cursors are not sorted")
		}
		check := func(at int, before, after iter.Seq2[entry, error]) {
			got := must(take(-1, before))
			slices.Reverse(got)
			if got = append(got, must(take(-1, after))...); !slices.Equal(got, all) {
				t.Errorf("around offset %d: got %d entries, which differ from the %d of the log", at, len(got), count)
			}
		}
		for _, at := range []int{1, 2, 41, 42, 43, count - 2, count - 1} {
			check(at, s.posts.Backward(s.ctx(), s.asker, "a", all[at].Cursor), s.posts.Read(s.ctx(), s, "a", all[at-1].Cursor))
			s.do("a", func(ctx context.Context, r *room) error {
				check(at, r.Posts.Backward(ctx, uint64(at)), r.Posts.Read(ctx, uint64(at)))
				return nil
			})
		}
		check(count, s.posts.Backward(s.ctx(), s, "a", ""), s.posts.Read(s.ctx(), s, "a", all[count-1].Cursor))

		log := host.TypeOf(s.rooms).Log("Posts")
		e := must(testenv.First(log.Read(s.ctx(), calls.Of(s), "a", "", logs.Backward)))
		if got, want := string(must(log.JSON(e))), `{"N":89,"Text":"\u003codd 89\u003e"}`; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		for _, cursor := range []string{"7", all[0].Cursor + "0", logs.Cursor(0, 1)} {
			_, err := take(1, s.posts.Read(s.ctx(), s, "a", cursor))
			wantError(t, err, rpc.ErrRejected)
		}
		_, err := take(1, s.posts.Read(s.ctx(), s, "b", all[0].Cursor))
		wantError(t, err, rpc.ErrCompacted)
	})
}

// Unlike "", the cursor of a state without entries does not let a reader skip those that were trimmed since.
func TestCursorOfAnEmptyLog(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		cursor := new(room).Posts.Cursor()
		s.do("a", appending(0, 2, 0))
		after, before := must(take(-1, s.posts.Read(s.ctx(), s, "a", cursor))), must(take(-1, s.posts.Backward(s.ctx(), s, "a", cursor)))
		if len(after) != 2 || len(before) != 0 {
			t.Errorf("got %d entries after it and %d before, want 2 and none", len(after), len(before))
		}
		s.do("a", func(_ context.Context, r *room) error { r.Posts.Trim(1); return nil })
		_, err := take(1, s.posts.Follow(s.ctx(), s, "a", cursor))
		wantError(t, err, rpc.ErrCompacted)
	})
}

func TestAppendIsCommittedWithItsHandler(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.do("a", appending(0, 2, 0))
		wantError(t, s.try("a", func(ctx context.Context, r *room) error {
			err := appending(2, 3, 40_000)(ctx, r)
			if got := len(must(take(-1, r.Posts.Read(ctx, 0)))); got != 5 {
				t.Errorf("the handler reads %d entries, want 5", got)
			}
			r.Posts.Trim(1)
			return errors.Join(err, r.Posts.Redact(1), errors.New("as planned"))
		}), rpc.ErrFailed)
		for want, f := range map[error]func(context.Context, *room) error{
			rpc.ErrRejected: appending(2, 1, logs.MaxEntryBytes),
			rpc.ErrFailed:   func(ctx context.Context, r *room) error { return appending(2, 1, 0)(ctx, new(*r)) },
		} {
			wantError(t, s.try("a", f), want)
		}
		s.do("a", appending(2, 1, 0))
		s.wantPosts("a", 0, 3)
		s.wantSegments()

		// While nothing reaches the segments, the tail takes one large turn, and then no more.
		s.pause()
		s.do("a", appending(3, 3, 500_000))
		wantError(t, s.try("a", appending(6, 1, 0)), rpc.ErrOverloaded)
		s.resume()
		s.wantSegments()
		s.do("a", appending(6, 1, 0))
		s.wantPosts("a", 0, 7)
	})
}

func TestLogOutgrowsALowLimitForStates(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, actor.Options[room]{}).start(chainmailtest.Options{Members: 1,
			Config: func(_ int, c *chainmail.Config) { c.Limits.State = 20_000 }})
		s.fill("a", 0, 40, 1000)
		s.wantPosts("a", 0, 40)
	})
}

func TestTrim(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		trim := func(before uint64) {
			s.do("a", func(_ context.Context, r *room) error { r.Posts.Trim(before); return nil })
		}
		s.fill("a", 0, 12, 150_000)
		all := s.all("a")
		// A reader without a cursor is overtaken after its first entry.
		next, stop := iter.Pull2(s.posts.Read(s.ctx(), s, "a", ""))
		defer stop()
		next()
		trim(7)
		_, err, _ := next()
		wantError(t, err, rpc.ErrCompacted)
		s.wantPosts("a", 7, 12)
		if got := len(must(take(-1, s.posts.Backward(s.ctx(), s, "a", "")))); got != 5 || s.wantSegments() != 2 {
			t.Errorf("got %d entries backwards and %d segments, want 5 and 2", got, s.wantSegments())
		}
		_, err = take(1, s.posts.Follow(s.ctx(), s, "a", all[5].Cursor))
		wantError(t, err, rpc.ErrCompacted)
		must(take(1, s.posts.Follow(s.ctx(), s, "a", all[6].Cursor)))

		// The last segment stays while a store is on its way to it.
		s.pause()
		s.do("a", appending(12, 1, 40_000))
		trim(100)
		s.do("a", appending(13, 1, 0))
		s.resume()
		if n := s.wantSegments(); n != 0 {
			t.Errorf("got %d segments, want none", n)
		}
		s.wantPosts("a", 13, 14)
	})
}

// However a log ends, its segments go, its followers are told, and nothing creates the key again.
func TestSegmentsEndWithTheirLog(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, actor.Options[room]{TTL: time.Hour, Idle: time.Second}).start(chainmailtest.Options{})
		for key, end := range map[string]func(key string){
			"handler": func(key string) {
				s.do(key, func(ctx context.Context, r *room) error {
					return errors.Join(appending(0, 1, 500_000)(ctx, r), deleting(ctx, r))
				})
			},
			"operator": func(key string) {
				must(calls.Of(s).Do(s.ctx(), calls.Call{Request: protocol.Request{Key: protocol.Key{Type: "room", Name: key},
					Method: protocol.DeleteMethod}}))
			},
			"assignment": func(key string) {
				s.do(key, func(_ context.Context, r *room) error { *r = room{}; return nil })
				s.wantSegments()
				s.do(key, deleting)
			},
			"expiry": func(string) {
				time.Sleep(10 * time.Second) // the key must be idle
				s.Skip(time.Hour)
				time.Sleep(10 * time.Second)
			},
		} {
			s.fill(key, 0, 4, 200_000)
			cursor := s.all(key)[3].Cursor
			end(key)
			if n := s.wantSegments(); n > 0 {
				t.Errorf("%s: got %d segments, want none", key, n)
			}
			_, err := take(1, s.posts.Follow(s.ctx(), s, key, cursor))
			wantError(t, err, rpc.ErrCompacted)
			if x := must(testenv.First(s.rooms.List(s.ctx(), s, ""))); x.State != nil {
				t.Errorf("%s: got the key %s, want none", key, x.Key)
			}
		}
	})
}

// disk is a machine.Disk that can be full.
type disk struct{ isFull atomic.Bool }

func (*disk) Write(_ string, write func() error) error { return write() }

func (d *disk) Space() (free, capacity uint64) {
	if d.isFull.Load() {
		return 1 << 20, 4 << 30
	}
	return 4 << 30, 4 << 30
}

// A log that fills the disks is likely to have a store in flight, which then waits for space.
func TestDeleteFreesAFullDisk(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var d disk
		s := newScene(t, actor.Options[room]{}).start(chainmailtest.Options{Members: 1, Durable: true,
			Config: func(_ int, c *chainmail.Config) { machine.Of(c).Disk = &d }})
		s.fill("a", 0, 2, logs.SegmentBytes)
		s.Skip(0)
		s.pause()
		s.do("a", appending(2, 1, 40_000))
		d.isFull.Store(true)
		time.Sleep(3 * time.Second)
		s.resume()
		wantError(t, s.try("a", appending(3, 1, 0)), rpc.ErrOverloaded)
		s.do("a", deleting)
		time.Sleep(3 * time.Second)
		s.pause()
		d.isFull.Store(false) // a snapshot needs space
		time.Sleep(3 * time.Second)
		if n := countText(s.save(), "<odd 1>"); n > 0 {
			t.Errorf("got %d copies of a post, want that its segment was dropped while the disk was full", n)
		}
		s.resume()
		s.wantSegments()
	})
}

// Only appends and trims reach a change feed, which has the bounds. The application's fencing tokens stay its own.
func TestOthersSeeOnlyBounds(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, actor.Options[room]{})
		feed := topic.NewFeed("feed", s.rooms, topic.Options{Partitions: 1})
		s.start(chainmailtest.Options{Types: []actor.Registered{feed}})
		var token uint64
		s.do("a", func(ctx context.Context, _ *room) error { token = actor.Current(ctx).NextToken(); return nil })
		s.fill("a", 0, 3, 40_000)
		s.do("a", func(ctx context.Context, r *room) error {
			if got := actor.Current(ctx).LastToken(); got != token {
				t.Errorf("got the last token %d, want %d", got, token)
			}
			return r.Posts.Redact(0)
		})
		s.Skip(0)
		if p := must(feed.Describe(s.ctx(), s)).Partitions[0]; p.Next != 4 || p.Bytes > 2000 {
			t.Errorf("the feed has %d events with %d bytes, want 4 small ones", p.Next, p.Bytes)
		}
		watched := &must(testenv.First(s.rooms.Watch(s.ctx(), s, "a"))).State.Posts
		if got, want := watched.Cursor(), s.all("a")[2].Cursor; got != want || watched.Next() != 3 {
			t.Errorf("a watcher has the cursor %s and the next offset %d, want %s and 3", got, watched.Next(), want)
		}
	})
}

func TestRedaction(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.fill("a", 0, 8, 150_000)
		s.pause()
		s.do("a", appending(8, 2, 20_000)) // their store waits
		s.do("a", appending(10, 2, 0))
		s.do("a", func(_ context.Context, r *room) error {
			if err := r.Posts.Redact(12); !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("got %v for the next offset, want a rejection", err)
			}
			return errors.Join(r.Posts.RedactKey("odd"), r.Posts.Redact(2))
		})
		s.do("a", appending(12, 2, 0))
		check := func(when string) {
			for n, e := range s.all("a") {
				want := n%2 == 1 && n < 12 || n == 2
				if e.Redacted != want || (e.Key == "") != want || (e.Value == post{}) != want || e.Offset != uint64(n) {
					t.Errorf("%s: got offset %d with key %q and Redacted %t, want offset %d and %t", when, e.Offset, e.Key, e.Redacted, n, want)
				}
			}
		}
		check("from the commit")
		pending := s.save()
		for _, when := range []string{"afterwards", "after the restore of a pending redaction"} {
			s.resume()
			s.wantSegments()
			check(when)
			if keys := s.save(); countText(keys, "<odd") != 1 || countText(keys, "<even") != 6 {
				t.Errorf("%s, a snapshot has %d odd and %d even posts, want 1 and 6", when, countText(keys, "<odd"), countText(keys, "<even"))
			}
			s.pause()
			s.restore(pending, true)
		}
	})
}

func TestRestore(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.fill("a", 0, 2, 150_000)
		early := s.save()
		s.fill("a", 2, 6, 150_000)
		late, cursor := s.save(), s.all("a")[1].Cursor

		// A restore that keeps the key keeps its segments. One that replaces it makes the cursors invalid.
		s.pause()
		s.restore(early, false)
		s.wantPosts("a", 0, 8)
		// A saved segment may be ahead of its key, which then has the later entries in its tail.
		s.restore(slices.Concat(early[:1], late[1:]), true)
		s.resume()
		_, err := take(1, s.posts.Read(s.ctx(), s, "a", cursor))
		wantError(t, err, rpc.ErrCompacted)
		s.fill("a", 2, 1, 40_000)
		s.wantPosts("a", 0, 3)
		if n, texts := s.wantSegments(), countText(s.save(), "<even 2>"); n != 2 || texts != 1 {
			t.Errorf("got %d segments and %d copies of a post, want 2 and 1", n, texts)
		}

		// The drops and the store of later logs are still pending, and readers wait for the segments.
		s.pause()
		s.do("a", deleting)
		s.do("a", appending(100, 1, 40_000))
		s.do("a", deleting)
		s.restore(late[:1], false)
		var wg sync.WaitGroup
		wg.Go(func() { s.wantPosts("a", 0, 8) })
		time.Sleep(time.Second)
		s.restore(late, false)
		wg.Wait()
		s.resume()
		s.wantSegments()
		s.wantPosts("a", 0, 8)

		// Without its segments, a log reports their loss.
		s.do("a", deleting)
		s.Skip(0)
		s.restore(late[:1], false)
		_, err = take(1, s.posts.Read(s.ctx(), s, "a", ""))
		wantError(t, err, rpc.ErrFailed)
	})
}

// The operation begins a millisecond later for each key, so the one kill finds each step in some key. The killed
// member owns either that key, or its newest segment.
func TestKillAtEachStep(t *testing.T) {
	testenv.SkipIfShort(t)
	const steps, size = 40, 33_000
	for name, operation := range map[string]func(s *scene, key string, saved []raw.SavedKey) (first, next int){
		"seal":   func(s *scene, key string, _ []raw.SavedKey) (int, int) { s.do(key, appending(1, 1, size)); return 0, 2 },
		"delete": func(s *scene, key string, _ []raw.SavedKey) (int, int) { s.do(key, deleting); return 0, 0 },
		"recreate": func(s *scene, key string, _ []raw.SavedKey) (int, int) {
			s.do(key, deleting)
			s.do(key, appending(7, 1, size))
			return 7, 8
		},
		"restore": func(s *scene, key string, saved []raw.SavedKey) (int, int) {
			s.do(key, deleting)
			s.do(key, appending(7, 1, size))
			for _, k := range saved {
				if k.Key == key || strings.HasPrefix(k.Key, logs.SegmentPrefix(key)) {
					must(restoretest.Key(s.ctx(), s.Node(1), k.Type, k.Key, k.Pages, true))
				}
			}
			return 0, 1
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				s := newScene(t, actor.Options[room]{}).start(chainmailtest.Options{Latency: time.Millisecond})
				keys := s.keysOfVictim(steps)
				var wg sync.WaitGroup
				for _, key := range keys {
					wg.Go(func() { s.do(key, appending(0, 1, size)) })
				}
				wg.Wait()
				s.Skip(0)
				var saved []raw.SavedKey
				if name == "restore" {
					saved = s.save()
					s.pause()
				}
				want := make([][2]int, len(keys))
				for i, key := range keys {
					wg.Go(func() {
						time.Sleep(time.Duration(i/2) * time.Millisecond)
						want[i][0], want[i][1] = operation(s, key, saved)
					})
				}
				time.Sleep(steps * time.Millisecond)
				s.Restart(0)
				wg.Wait()
				s.Settle()
				s.resume()
				s.wantSegments()
				for i, key := range keys {
					s.wantPosts(key, want[i][0], want[i][1])
				}
			})
		})
	}
}

// keysOfVictim returns 2n keys. Member 0 owns those with an even index, and the first segment of the others.
func (s *scene) keysOfVictim(n int) (keys []string) {
	for i := 0; len(keys) < 2*n; i++ {
		key := protocol.Key{Type: "room", Name: fmt.Sprint(i)}
		segment := logs.SegmentKey(key, "Posts", 0)
		ownsKey, ownsSegment := s.Owner(key.Type, key.Name) == 0, s.Owner(segment.Type, segment.Name) == 0
		if ownsKey != ownsSegment && ownsKey == (len(keys)%2 == 0) {
			keys = append(keys, key.Name)
		}
	}
	return keys
}

func TestFollowerUnderFaults(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, actor.Options[room]{}).start(chainmailtest.Options{Latency: time.Millisecond})
		const count = 60
		var wg sync.WaitGroup
		wg.Go(func() {
			all, err := take(count, s.posts.Follow(t.Context(), s.asker, "a", ""))
			if err != nil || !slices.Equal(all, s.all("a")) {
				t.Errorf("the follower has got %d entries and %v, want the %d of the log", len(all), err, count)
			}
		})
		wg.Go(func() {
			for n := range count {
				time.Sleep(200 * time.Millisecond)
				s.do("a", appending(n, 1, 12_000))
			}
		})
		for _, fault := range []func(){
			func() { s.Restart(s.Owner("room", "a")) },
			func() { s.Partition([]int{1}, []int{0, 2}); time.Sleep(2 * time.Second); s.Heal() },
			func() { s.Change(3, 0, 1, 2) },
		} {
			time.Sleep(time.Second)
			fault()
			s.Settle()
		}
		wg.Wait()
		s.wantPosts("a", 0, count)
		s.wantSegments()
	})
}

// The logs are restored lists of segments, which is all that the key knows of them.
func TestCostOfAppend(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, actor.Options[room]{Idle: time.Second}).start(chainmailtest.Options{})
		// cost returns the commits and the bytes that each of count appends costs the owner.
		cost := func(key string, count int) (commits, bytes int) {
			seq := func() uint64 {
				q := protocol.Request{Key: protocol.Key{Type: "room", Name: key}, Method: protocol.StampMethod}
				return must(calls.Of(s).Do(s.ctx(), calls.Call{Request: q, ReadOnly: true})).Stamp.Seq
			}
			owner := s.Owner("room", key)
			sent, _ := s.Traffic(owner)
			first := seq()
			for n := range count {
				s.do(key, appending(n, 1, 176)) // 200 bytes with the key and the names of the fields
			}
			synctest.Wait()
			total, _ := s.Traffic(owner)
			return int(seq()-first) / count, int(total-sent) / count
		}
		for key, size := range map[string]int64{"MiB": 1 << 20, "GiB": 1 << 30, "idle": 10 << 20, "full": logs.MaxBytes} {
			s.restore([]raw.SavedKey{{Type: "room", Key: key, Pages: pagesOfLongLog("Posts", size)}}, false)
		}
		time.Sleep(10 * time.Second) // until these activations have ended
		for _, key := range []string{"MiB", "GiB"} {
			cost(key, 1)
			synctest.Wait() // the slowest replica may still be getting whole states
			commits, bytes := cost(key, 100)
			t.Logf("an append to 1 %s: %d bytes", key, bytes)
			if commits != 1 || bytes >= 1000 {
				t.Errorf("an append to 1 %s takes %d commits and %d bytes, want 1 and under 1000", key, commits, bytes)
			}
		}
		cost("idle", 100) // the tail is almost full
		time.Sleep(10 * time.Second)
		_, bytes := cost("idle", 1)
		t.Logf("an append after idling: %d bytes", bytes)
		if bytes >= 100_000 || bytes < 20_000 {
			t.Errorf("an append after idling takes %d bytes, want the whole tail, but under 100,000", bytes)
		}

		err := s.try("full", appending(0, 1, 0))
		if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), "log Posts is full with 10 GiB") {
			t.Errorf("got %v, want that the log is full", err)
		}
		s.do("full", func(ctx context.Context, r *room) error { r.Posts.Trim(2000); return appending(0, 1, 0)(ctx, r) })
	})
}

// Each read is a watch of the key, also at a segment. The actor's own reads are not intercepted.
func TestReadsAreInterceptedAsWatches(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var watches, allowed atomic.Int64
		s := newScene(t, actor.Options[room]{}).start(chainmailtest.Options{Config: func(_ int, c *chainmail.Config) {
			c.Incoming = []rpc.Interceptor{func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
				isWatch := m.Type == "room" && m.Key == "a" && m.Method == "watch"
				if m.Method != "run" && (!isWatch || watches.Add(1) > allowed.Load()) {
					return rpc.ErrRejected
				}
				return next(ctx)
			}}
		}})
		s.fill("a", 0, 1, 40_000)
		s.do("a", func(ctx context.Context, r *room) error { _, err := take(1, r.Posts.Read(ctx, 0)); return err })
		for n, want := range []error{rpc.ErrRejected, rpc.ErrRejected, nil} {
			watches.Store(0)
			allowed.Store(int64(n))
			_, err := take(1, s.posts.Read(s.ctx(), s.asker, "a", ""))
			wantError(t, err, want)
		}
	})
}

func TestAppendNeedsClusterVersion(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, actor.Options[room]{}).start(chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			machine.Of(c).Supports = struct{ Oldest, Newest int }{1, 2}
		}})
		if err := s.try("a", appending(0, 1, 0)); !errors.Is(err, rpc.ErrUnavailable) || !strings.Contains(err.Error(), "upgrade finalize") {
			t.Errorf("got %v, want the advice to finalize", err)
		}
	})
}

// A program that lacks the field keeps the log, and still removes its segments. Migrate can keep or remove a log.
func TestOtherPrograms(t *testing.T) {
	type titled struct{ Title string }
	type numbered struct {
		Title string
		Posts actor.Log[struct{ N, Text int }]
	}
	keeping := actor.Options[room]{SchemaVersion: 1, Migrate: func(previous *actor.PreviousState, r *room) error {
		var old room
		err := previous.Read(&old)
		*r = room{"migrated", old.Posts}
		return err
	}}
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, actor.Options[room]{TTL: time.Hour})
		programs := []actor.Registered{s.rooms, s.rooms, s.rooms}
		s.start(chainmailtest.Options{Config: func(i int, c *chainmail.Config) { c.Types = programs[i : i+1] }})
		deploy := func(typ actor.Registered, members ...int) {
			for _, i := range members {
				programs[i] = typ
				s.Restart(i)
				s.Settle()
			}
		}
		for _, members := range [][]int{{s.Owner("room", "a")}, {0, 1, 2}} {
			s.fill("a", 0, 2, 40_000)
			deploy(actor.NewType("room", actor.Options[titled]{}), members...)
			s.wantPosts("a", 0, 2)
			s.Skip(time.Hour)
			time.Sleep(10 * time.Second)
			if n := s.wantSegments(); n > 0 {
				t.Errorf("without the field on the members %v: got %d segments after the expiry, want none", members, n)
			}
			deploy(s.rooms, members...)
		}

		s.fill("a", 0, 2, 40_000)
		next := newScene(t, keeping)
		next.Cluster, next.asker = s.Cluster, s.asker
		deploy(next.rooms, 0, 1, 2)
		next.fill("a", 2, 1, 0)
		next.wantPosts("a", 0, 3)

		// No schema version can change the entries.
		programs[0] = actor.NewType("room", actor.Options[numbered]{SchemaVersion: 2,
			Migrate: func(previous *actor.PreviousState, _ *numbered) error { return previous.Read(new(room)) }})
		s.Stop(0)
		s.Restart(0)
		if err := s.Node(0).WaitReady(s.ctx()); !strings.Contains(fmt.Sprint(err), "field Text of the entries of Posts") {
			t.Errorf("got %v, want a refusal that names the field", err)
		}
		s.Kill(0)

		removing := actor.NewType("room", actor.Options[titled]{SchemaVersion: 2,
			Migrate: func(previous *actor.PreviousState, _ *titled) error { return previous.Read(new(room)) }})
		touch := actor.Handle(removing, "touch", func(context.Context, *titled, actor.None) (none actor.None, _ error) { return none, nil })
		deploy(removing, 0, 1, 2)
		must(touch.Ask(s.ctx(), s, "a", actor.None{}))
		if n := s.wantSegments(); n > 0 {
			t.Errorf("got %d segments after Migrate has removed the log, want none", n)
		}
	})
}

// Watchers and listings run Migrate too, although they have only the bounds of a log.
func TestMigrateChangesAWatchedLog(t *testing.T) {
	rooms := actor.NewType("room", actor.Options[room]{SchemaVersion: 1, Migrate: func(_ *actor.PreviousState, r *room) error {
		r.Posts.Trim(7)
		return errors.Join(r.Posts.Redact(8), r.Posts.RedactKey("even"))
	}})
	pages := pagesOfLongLog("Posts", 1<<20)
	maps.DeleteFunc(pages, func(name string, _ []byte) bool { return protocol.IsInternal(name) })
	if got := must(host.TypeOf(rooms).Read(pages)).(*room).Posts.First(); got != 7 {
		t.Errorf("got the first offset %d, want 7", got)
	}
}

func TestInvalidDefinitions(t *testing.T) {
	type inList struct{ Logs actor.List[actor.Log[int]] }
	type inSlice struct{ Logs []actor.Log[int] }
	type ofList struct{ Log actor.Log[actor.List[int]] }
	type ofFunc struct{ Log actor.Log[func()] }
	other := actor.NewType("room", actor.Options[room]{})
	actor.LogOf(other, func(*room) *actor.Log[post] { return new(actor.Log[post]) })
	for _, x := range []struct {
		typ  actor.Registered
		want string
	}{
		{actor.NewType("room", actor.Options[room]{Pinned: true}), "a pinned type cannot have a log"},
		{actor.NewType("room", actor.Options[inList]{}), "contains a container"},
		{actor.NewType("room", actor.Options[inSlice]{}), "contains a container"},
		{actor.NewType("room", actor.Options[ofList]{}), "contains a container"},
		{actor.NewType("room", actor.Options[ofFunc]{}), "cannot be kept"},
		{other, "LogOf must return"},
	} {
		if err := actor.Check(x.typ); !strings.Contains(fmt.Sprint(err), x.want) {
			t.Errorf("got %v, want %q", err, x.want)
		}
	}
}
