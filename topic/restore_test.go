package topic_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/logs"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/topic"
)

func single(types ...actor.Registered) chainmailtest.Options {
	return chainmailtest.Options{Members: 1, Replicas: 1, Types: types}
}

// backup is a snapshot, with the cluster that it is of.
type backup struct {
	of   cluster
	keys []raw.SavedKey
}

func save(t *testing.T, c cluster) backup {
	b := backup{of: c}
	for q, more := (raw.SnapshotQuery{}), true; more; {
		page := must(member.Of(c.Any()).ReadSnapshot(t.Context(), q))
		b.keys = append(b.keys, page.Keys...)
		q.From = page.Next
		more = page.More
	}
	return b
}

func (b backup) restore(t *testing.T, c cluster, o restore.Options) restore.Result {
	return must(restore.Run(t.Context(), restoretest.On(c.Any()), must(restoretest.Chain(b.of.Any(), b.keys)), o))
}

var overwrite = restore.Options{Overwrite: true}

// numbers returns the numbers of the items that a reader gets within a second, sorted, and its error.
func numbers(t *testing.T, read func(context.Context, actor.Asker, topic.Offsets) iter.Seq2[topic.Event[item], error],
	a actor.Asker, at topic.Offsets) (all []int, failure error) {
	for e, err := range read(within(t, time.Second), a, at) {
		if err == nil {
			all = append(all, e.Value.N)
		} else if !errors.Is(err, context.DeadlineExceeded) {
			failure = err
		}
	}
	slices.Sort(all)
	return all, failure
}

func wantNumbers(t *testing.T, want ...int) func([]int, error) {
	return func(got []int, err error) {
		t.Helper()
		if !slices.Equal(got, want) || err != nil {
			t.Fatalf("got the items %v and %v, want %v", got, err, want)
		}
	}
}

func TestReaderIsToldOfRestore(t *testing.T) {
	for name, x := range map[string]struct {
		saved, restores, size int // size is that of later events
		isNewCluster          bool
	}{
		"same cluster":            {saved: 1, restores: 1},
		"same snapshot twice":     {saved: 1, restores: 2},
		"gap in a segment":        {saved: 1, restores: 1, size: 140_000},
		"new cluster":             {saved: 1, restores: 1, isNewCluster: true},
		"partition was not saved": {restores: 1, isNewCluster: true},
	} {
		t.Run(name, func(t *testing.T) {
			log := topic.New[item]("log", topic.Options{Partitions: 1})
			bubble(t, single(log), func(t *testing.T, c cluster) {
				end := func() topic.Offsets { return must(log.Describe(t.Context(), c)).End() }
				publish(t, log, c, 0, x.saved, 0)
				b, spared := save(t, c), end()
				var undone []topic.Offsets
				for range x.restores {
					wantError(t, log.PublishBatch(t.Context(), c, make([]topic.Record[item], 5000)), nil) // faster than the clock
					undone = append(undone, topic.Offsets{0: end()[0] - 4998}, end())
					if x.isNewCluster {
						c = chainmailtest.New(t, single(log))
					}
					b.restore(t, c, overwrite)
				}
				wantTold := func(later ...int) {
					info := must(log.Describe(t.Context(), c))
					for _, at := range undone {
						_, err := numbers(t, log.Read, c, at)
						wantError(t, err, rpc.ErrCompacted)
						_, err = numbers(t, log.ReadBackward, c, at)
						wantError(t, err, rpc.ErrCompacted)
						wantNumbers(t, later...)(numbers(t, log.Read, c, info.Resume(at)))
					}
					wantNumbers(t, later...)(numbers(t, log.Read, c, spared))
					wantNumbers(t, append(make([]int, x.saved), later...)...)(numbers(t, log.ReadBackward, c, nil))
					if got, want := info.Partitions[0].Count(0), x.saved+len(later); got != uint64(want) {
						t.Errorf("got a count of %d events, want %d", got, want)
					}
				}
				wantTold()
				for n := 1; n <= 4; n++ {
					publish(t, log, c, n, 1, x.size)
				}
				wantTold(1, 2, 3, 4)
				if gaps := must(log.Describe(t.Context(), c)).Partitions[0].Gaps; len(gaps) != 1 || gaps[0].To >= 1<<53 {
					t.Errorf("got the gaps %v, want one whose end is exact in JavaScript", gaps)
				}
			})
		})
	}
}

func TestPublishAnswersWithTheOffsetAfterAGap(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	bubble(t, single(log), func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 1, 0)
		b := save(t, c)
		publish(t, log, c, 1, 1, 0)
		b.restore(t, c, overwrite)
		records := must(actor.CBOR.Marshal(make([]topic.Record[item], 2)))
		answer := must(c.Invoke(t.Context(), rpc.Request{Type: "log", Key: "0", Method: "publish", Body: records}))
		var got uint64
		wantError(t, actor.CBOR.Unmarshal(answer.Body, &got), nil)
		if want := must(log.Describe(t.Context(), c)).Partitions[0].Gaps[0].To; got != want {
			t.Errorf("got the offset %d, want %d", got, want)
		}
	})
}

func TestFollowResumesAfterCursor(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 3})
	bubble(t, single(log), func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 1, 0)
		b := save(t, c)
		publish(t, log, c, 1, 8, 0)
		var cursor string
		var got []int
		for range 9 {
			e := must(testenv.First(log.Follow(t.Context(), c, cursor)))
			cursor = e.Cursor
			got = append(got, e.Value.N)
		}
		slices.Sort(got)
		wantNumbers(t, 0, 1, 2, 3, 4, 5, 6, 7, 8)(got, nil)
		if want := must(log.Describe(t.Context(), c)).End().String(); cursor != want {
			t.Errorf("got the last cursor %q, want %q", cursor, want)
		}

		c = chainmailtest.New(t, single(log))
		b.restore(t, c, overwrite)
		_, err := testenv.First(log.Follow(t.Context(), c, cursor))
		wantError(t, err, rpc.ErrCompacted)
		_, err = testenv.First(log.Follow(t.Context(), c, "1-17"))
		wantError(t, err, rpc.ErrRejected)
	})
}

// The saved offsets follow an earlier gap, so they are above the time of the new cluster.
func TestReaderIsToldOfRestoreWithLateClock(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	bubble(t, single(log), func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 1, 0)
		first := save(t, c)
		publish(t, log, c, 1, 1, 0)
		c.Skip(time.Hour)
		first.restore(t, c, overwrite)
		publish(t, log, c, 2, 1, 0)
		second := save(t, c)
		publish(t, log, c, 3, 2, 0)
		undone := must(log.Describe(t.Context(), c)).End()

		c = chainmailtest.New(t, single(log))
		second.restore(t, c, overwrite)
		publish(t, log, c, 5, 3, 0)
		_, err := numbers(t, log.Read, c, undone)
		wantError(t, err, rpc.ErrCompacted)
	})
}

// A restore that leaves a partition as it is leaves no gap, and a repeated one finds its own result.
func TestRestoreOfSameStateChangesNothing(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	bubble(t, single(log), func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 1, 0)
		b := save(t, c)
		b.restore(t, c, overwrite)
		publish(t, log, c, 1, 1, 0)
		if got := must(log.Describe(t.Context(), c)).End()[0]; got != 2 {
			t.Errorf("got the end %d, want 2", got)
		}
		b.restore(t, c, overwrite)
		if got := b.restore(t, c, restore.Options{}); got.Same != 1 {
			t.Errorf("got %+v, want a partition with the same state", got)
		}
	})
}

// An older member must be able to take over the partition and its segments.
func TestRestoreLeavesNoGapBeforeUpgrade(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1, MaxBytes: 3 * logs.SegmentBytes})
	o := single(log)
	o.Config = func(_ int, c *chainmail.Config) {
		machine.Of(c).Supports = struct{ Oldest, Newest int }{1, upgrade.Histories - 1}
	}
	bubble(t, o, func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 1, logs.SegmentBytes)
		b := save(t, c)
		publish(t, log, c, 1, 1, 0)
		for _, k := range b.keys {
			must(restoretest.Key(t.Context(), c.Any(), k.Type, k.Key, k.Pages, true))
		}
		for n := 1; n <= 2; n++ {
			publish(t, log, c, n, 1, logs.SegmentBytes)
		}
		wantListedSegments(t, c, 2)
		if got := must(log.Describe(t.Context(), c)).Partitions[0]; got.First != 1 || got.Next != 3 {
			t.Errorf("got %+v, want the offsets 1 and 2", got)
		}
	})
}

// The partition never sees the position of a reader that finds the gap in the cache of another.
func TestSlowReaderIsToldOfRestore(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	bubble(t, single(log), func(t *testing.T, c cluster) {
		publish(t, log, c, 0, 1, 0)
		b := save(t, c)
		next, stop := iter.Pull2(log.Read(within(t, time.Minute), c.Node(0), nil))
		defer stop()
		next()
		publish(t, log, c, 1, 1, 0)
		b.restore(t, c, overwrite)
		var fast sync.WaitGroup
		defer fast.Wait()
		fast.Go(func() { numbers(t, log.Read, c.Node(0), topic.Offsets{0: 1}) })
		publish(t, log, c, 2, 1, 0)
		next() // it was fetched before the restore
		_, err, _ := next()
		wantError(t, err, rpc.ErrCompacted)
	})
}

func TestSubscriberContinuesAfterRestore(t *testing.T) {
	for _, isSaved := range []bool{true, false} {
		log := topic.New[item]("log", topic.Options{Partitions: 1})
		tallies, handler := newTallies(log)
		o, poison := poisoned(single(log, tallies), -1)
		bubble(t, o, func(t *testing.T, c cluster) {
			ctx := t.Context()
			publish(t, log, c, 0, 2, 0)
			b := save(t, c)
			wantError(t, handler.Subscribe(ctx, c, "t"), nil)
			c.Skip(0)
			if isSaved {
				b = save(t, c)
			}
			publish(t, log, c, 2, 2, 0)
			c.Skip(0)
			b.restore(t, c, restore.Options{Type: "log", Overwrite: true})
			wantError(t, handler.Seek(ctx, c, "t", topic.Offsets{0: 3}), rpc.ErrCompacted)
			poison.Store(4)
			publish(t, log, c, 4, 3, 0)
			c.Skip(0)
			if got := must(log.Describe(ctx, c)).Partitions[0].Subscribers; len(got) != 1 || got[0].Lag != 3 {
				t.Fatalf("got %+v, want a subscriber that lags by 3 events", got)
			}
			poison.Store(-1)
			c.Skip(time.Minute)
			wantTally(t, c, tallies, 7)
		})
	}
}

// wantListedSegments checks that the stored segments of the only partition are those that it lists.
func wantListedSegments(t *testing.T, c cluster, count int) {
	t.Helper()
	c.Skip(2 * time.Minute) // a store is sent again after a minute
	var listed, stored []string
	for _, k := range save(t, c).keys {
		for page := range k.Pages {
			if n, isListed := strings.CutPrefix(page, "Segments/"); isListed && n != "" {
				listed = append(listed, fmt.Sprint("0/", n[7]))
			} else if page == "Batches" {
				stored = append(stored, k.Key)
			} else if strings.HasPrefix(page, protocol.MessagePrefix) {
				t.Errorf("got the page %q in %s, want no message", page, k.Key)
			}
		}
	}
	slices.Sort(listed)
	if slices.Sort(stored); !slices.Equal(listed, stored) || len(stored) != count {
		t.Fatalf("got the segments %v, of which %v are listed, want %d listed ones", stored, listed, count)
	}
}

func TestRestoreLeavesOnlyListedSegments(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1, Retention: -1, MaxBytes: 3 * logs.SegmentBytes})
	bubble(t, single(log), func(t *testing.T, c cluster) {
		ctx, delivery := t.Context(), c.Any().Admin().Messages()
		fill := func(first, count int) { // each event is a segment, and two are retained
			for n := range count {
				publish(t, log, c, first+n, 1, logs.SegmentBytes)
			}
		}
		fill(0, 1)
		wantError(t, delivery.Pause(ctx), nil)
		fill(1, 1)
		b := save(t, c) // it has a store in flight
		wantError(t, delivery.Resume(ctx), nil)
		fill(2, 2)

		b.restore(t, c, restore.Options{})
		wantListedSegments(t, c, 2)
		wantNumbers(t, 2, 3)(numbers(t, log.Read, c, nil))

		if got := b.restore(t, c, restore.Options{Type: "log", Key: "0", Overwrite: true}); got.Parts != 1 || got.DeadLetters != 0 {
			t.Errorf("got %+v, want 1 segment and no dead letter", got)
		}
		wantListedSegments(t, c, 2)
		wantNumbers(t, 0, 1)(numbers(t, log.Read, c, nil))

		// The drop of the oldest segment is still pending when the restore lists that again.
		wantError(t, delivery.Pause(ctx), nil)
		fill(4, 1)
		b.restore(t, c, overwrite)
		wantError(t, delivery.Resume(ctx), nil)
		wantListedSegments(t, c, 2)
		wantNumbers(t, 0, 1)(numbers(t, log.Read, c, nil))
	})
}

func TestOperatorDeletesOnlyUnlistedSegment(t *testing.T) {
	log := topic.New[item]("log", topic.Options{Partitions: 1})
	bubble(t, single(log), func(t *testing.T, c cluster) {
		send := func(key, method string, body []byte) error {
			q := protocol.Request{Key: protocol.Key{Type: "log", Name: key}, Method: method, Body: body}
			_, err := calls.Of(c.Any()).Do(t.Context(), calls.Call{Request: q})
			return err
		}
		publish(t, log, c, 0, 1, logs.SegmentBytes)
		wantError(t, send("0/7", protocol.TopicStoreMethod, must(actor.CBOR.Marshal([]logs.Batch{{Offset: 9, Count: 1}}))), nil)
		wantError(t, send("0/7", protocol.DeleteMethod, nil), nil)
		wantError(t, send("0/0", protocol.DeleteMethod, nil), rpc.ErrRejected)
		wantListedSegments(t, c, 1)
	})
}

// The partition must go on sealing, although its tail is smaller than its head says.
func TestSavedFeedCanBeRedacted(t *testing.T) {
	feed := topic.NewKVFeed("values", topic.Options{Partitions: 1})
	bubble(t, single(feed), func(t *testing.T, c cluster) {
		ctx := t.Context()
		for _, x := range []struct {
			key  string
			size int
		}{{"ada", logs.SegmentBytes}, {"bob", 1}, {"ada", 1000}} {
			must(c.Any().KV().Put(ctx, x.key, make([]byte, x.size)))
			c.Skip(0)
		}
		b := save(t, c)
		for _, k := range b.keys {
			isAda := func(key string, _ map[string][]byte) bool { return key == "ada" }
			logs.RedactSavedEvents(protocol.Key{Type: k.Type, Name: k.Key}, k.Pages, isAda)
		}
		b.restore(t, c, restore.Options{Type: "values", Overwrite: true})
		c.Skip(24 * time.Hour)
		wantListedSegments(t, c, 2)
		for _, e := range take(t, 3, feed.Read(ctx, c, nil)) {
			if e.Value.Omitted != (e.Key == "ada") || e.Value.Stamp == "" {
				t.Errorf("got an event of %s with Omitted %t and the stamp %q", e.Key, e.Value.Omitted, e.Value.Stamp)
			}
		}
		if got := must(testenv.First(feed.ReadBackward(ctx, c, nil))).Offset; got != 2 {
			t.Errorf("got the last offset %d, want 2", got)
		}
	})
}
