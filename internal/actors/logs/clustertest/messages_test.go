package clustertest

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/logs"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// send makes a key send durable messages to itself, which run the given handlers.
func (s *scene) send(key string, handlers ...func(context.Context, *room) error) {
	s.do(key, func(ctx context.Context, _ *room) (err error) {
		for _, f := range handlers {
			id := s.last.Add(1)
			s.handlers.Store(id, f)
			err = errors.Join(err, actor.Send(ctx, s.run, key, id))
		}
		return err
	})
}

// The last message waits in the key's own queue until the tail has moved, so that must not need this queue.
func TestWaitingAppendDoesNotBlockSealing(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.send("a", appending(0, 3, 400_000), appending(3, 1, 0))
		time.Sleep(5 * time.Second)
		s.wantPosts("a", 0, 4)
	})
}

// A message is refused if the state has room for its entry, but not for sealing. The next one still runs.
func TestMessageThatFillsTheStateDoesNotBlockItsQueue(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const limit, size = 40_000, 33_000
		s := newScene(t, actor.Options[room]{}).start(chainmailtest.Options{Members: 1,
			Config: func(_ int, c *chainmail.Config) { c.Limits.State = limit }})
		filling := func(title int) func(context.Context, *room) error {
			return func(ctx context.Context, r *room) error {
				r.Title = strings.Repeat("x", title)
				return appending(0, 1, size)(ctx, r)
			}
		}
		tooLong := sort.Search(limit-size, func(title int) bool { return s.try(fmt.Sprint(title), filling(title)) != nil })
		s.send("a", filling(tooLong+10), appending(1, 1, 0))
		time.Sleep(5 * time.Second)
		s.wantPosts("a", 1, 2)
	})
}

// An operator can discard the messages of a log, and delete its segments, only after the log has ended.
func TestOperatorCannotDamageALog(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		segment := logs.SegmentKey(protocol.Key{Type: "room", Name: "a"}, "Posts", 0)
		discard := func() error {
			return s.Any().Admin().Messages().DiscardQueue(s.ctx(), admin.Address{Type: "room", Key: "a"},
				admin.Address{Type: segment.Type, Key: segment.Name})
		}
		deleteSegment := func() error {
			_, err := calls.Of(s).Do(s.ctx(), calls.Call{Request: protocol.Request{Key: segment, Method: protocol.DeleteMethod}})
			return err
		}
		s.fill("a", 0, 2, 40_000)
		s.pause()
		s.do("a", func(_ context.Context, r *room) error { return r.Posts.Redact(1) })
		wantError(t, discard(), rpc.ErrRejected)
		wantError(t, deleteSegment(), rpc.ErrRejected)
		s.resume()
		s.wantSegments()
		if n := countText(s.save(), "<odd"); n > 0 {
			t.Errorf("a snapshot has %d redacted posts, want none", n)
		}

		s.pause()
		s.do("a", deleting)
		wantError(t, discard(), nil)
		wantError(t, deleteSegment(), nil)
		s.resume()
		s.wantSegments()
	})
}
