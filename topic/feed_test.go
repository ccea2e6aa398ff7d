package topic_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

func TestFeedHasEveryChangeUnderFaults(t *testing.T) {
	testenv.SkipIfShort(t)
	feed := topic.NewCounterFeed("sums", topic.Options{Partitions: 2})
	o := with(feed)
	o.Latency = time.Millisecond
	bubble(t, o, func(t *testing.T, c cluster) {
		x, rounds := c.Client(), 0
		const keys, writers = 3, 6
		runFaults(c, func() {
			var wg sync.WaitGroup
			for i := range writers {
				wg.Go(func() { must(x.Counter().Add(within(t, time.Minute), fmt.Sprint(i%keys), 1)) })
			}
			wg.Wait()
			rounds++
		})
		c.Skip(0)
		events, sums := take(t, -1, feed.ReadBackward(t.Context(), x, nil)), map[string]int64{}
		for _, e := range slices.Backward(events) {
			sums[e.Key]++
			if e.Value.State != sums[e.Key] || len(events) != rounds*writers {
				t.Fatalf("of %d events for %d writes, number %d of its key is %+v", len(events), rounds*writers, sums[e.Key], e)
			}
		}
	})
}

func TestKVFeed(t *testing.T) {
	feed := topic.NewKVFeed("values", topic.Options{})
	bubble(t, with(feed), func(t *testing.T, c cluster) {
		ctx, values, key, largest := t.Context(), c.Any().KV(), strings.Repeat("\xff", 1024), bytes.Repeat([]byte("x"), 1<<20)
		stamp := must(values.Put(ctx, key, []byte("a")))
		saved := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "kv"})).Items[0].Pages
		values.Get(ctx, key)
		values.CompareAndSwap(ctx, key, "", nil)
		must(values.Put(ctx, key, largest, rpc.WithIdempotencyKey("once")))
		must(values.Delete(ctx, key))
		must(values.Delete(ctx, key))
		must(values.Put(ctx, key, nil, kv.WithTTL(time.Minute)))
		c.Skip(time.Minute)
		for _, want := range []kinds.Restored{kinds.Written, kinds.Same} {
			if got := must(restoretest.Key(ctx, c.Any(), "kv", key, saved, false)); got != want {
				t.Errorf("the restore has returned %v, want %v", got, want)
			}
		}
		c.Skip(0)
		events, got := take(t, -1, feed.ReadBackward(ctx, c, nil)), ""
		for _, e := range slices.Backward(events) {
			got += fmt.Sprint(len(e.Value.State), e.Value.Deleted, ",")
		}
		want := "1 false,1048576 false,0 true,0 false,0 true,1 false,"
		if got != want || events[5].Value.Stamp != stamp || events[0].Key != key {
			t.Errorf("got the events %s, want %s", got, want)
		}
		wantError(t, feed.PublishBatch(ctx, c, nil), rpc.ErrRejected)
	})
}

// The feed has whole states, with their containers. It shares its commit with other messages.
func TestFeedOfActorType(t *testing.T) {
	type box struct{ Items actor.List[[]byte] }
	boxes := actor.NewType("box", actor.Options[box]{})
	feed, sizes := topic.NewFeed("boxes", boxes, topic.Options{}), topic.New[int]("sizes", topic.Options{})
	add := actor.Handle(boxes, "add", func(ctx context.Context, b *box, size int) (actor.None, error) {
		if size > 0 {
			b.Items.Append(make([]byte, size))
		}
		return actor.None{}, sizes.Publish(ctx, "", size)
	})
	bubble(t, with(boxes, feed, sizes), func(t *testing.T, c cluster) {
		for _, size := range []int{1, 0, 2, 2 << 20} {
			must(add.Ask(t.Context(), c, "b", size))
		}
		c.Skip(0)
		e := take(t, -1, feed.ReadBackward(t.Context(), c, nil))
		if len(e) != 3 || !e[0].Value.Omitted || e[1].Value.State.Items.Len() != 2 || e[2].Value.State.Items.Len() != 1 {
			t.Errorf("got %+v, want two states and one that is omitted", e)
		}
		if got := len(take(t, -1, sizes.ReadBackward(t.Context(), c, nil))); got != 4 {
			t.Errorf("got %d other events, want 4", got)
		}
	})
}
