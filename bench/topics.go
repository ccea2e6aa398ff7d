package main

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"chainmail/actor"
	"chainmail/bench/load"
	"chainmail/rpc"
	"chainmail/topic"
)

var (
	events = topic.New[[]byte]("events", topic.Options{})
	totals = actor.NewType("total", actor.Options[sum]{})
	adder  = topic.Handle(events, totals, func(_ context.Context, s *sum, _ topic.Event[[]byte]) error { s.N++; return nil })

	tagged = actor.NewType("tagged", actor.Options[sum]{Idle: time.Second})
	setTag = actor.Handle(tagged, "set", func(_ context.Context, s *sum, n int64) (int64, error) { s.N = n; return n, nil })
	byTag  = actor.Index(tagged, "tag", func(s *sum) []int64 { return []int64{s.N} })
)

// startWithKeys starts a cluster with manyKeys values. put writes one of them.
func startWithKeys(dir string) (c *cluster, put func(int, *rand.Rand) error, err error) {
	c, keys, err := startClusterWithKeys(dir, "kv", "", manyKeys)
	if err != nil {
		return nil, nil, err
	}
	var count atomic.Uint64
	return c, func(_ int, r *rand.Rand) error {
		value := fmt.Appendf(make([]byte, 0, valueSize), "%d", count.Add(1)) // a watcher skips a value that is the same
		_, err := c.KV().Put(context.Background(), keys[r.IntN(manyKeys)], value[:valueSize])
		return err
	}, fill(c.Node, keys, valueSize)
}

// partWatch measures durable writes with and without a watcher of all keys, in turns.
func partWatch(inFlight int, dir string) (values, error) {
	c, put, err := startWithKeys(dir)
	if err != nil {
		return nil, err
	}
	const rounds = 4
	v := values{}
	for range rounds {
		r, err := load.Closed(inFlight, warmUp/rounds, window/2, put)
		v["alone"] += r.Rate / rounds
		if err != nil {
			return nil, err
		}
		ctx, stop := context.WithCancel(context.Background())
		hasSynced, ended := make(chan struct{}, 1), make(chan error, 1)
		var seen atomic.Int64
		go func() {
			for e, err := range c.KV().WatchAll(ctx, "", rpc.WithProgress()) {
				seen.Add(1)
				if err != nil {
					ended <- err
				} else if e.Progress && len(hasSynced) == 0 {
					hasSynced <- struct{}{}
				}
			}
		}()
		<-hasSynced
		r, err = load.Closed(inFlight, warmUp/rounds, window/2, put)
		stop()
		if <-ended != context.Canceled || err != nil || seen.Load() < manyKeys+int64(r.Calls)/2 {
			return nil, fmt.Errorf("the watcher has seen %d events for %d writes: %v", seen.Load()-manyKeys, r.Calls, err)
		}
		v["watched"] += r.Rate / rounds
	}
	return v, c.stop()
}

// publishBatch publishes count events with random keys and values.
func publishBatch(a actor.Asker, count, size int) error {
	records, data := make([]topic.Record[[]byte], count), make([]byte, count*size)
	crand.Read(data)
	for i := range records {
		records[i] = topic.Record[[]byte]{Key: key(rand.IntN(manyKeys)), Value: data[i*size:][:size]}
	}
	return events.PublishBatch(context.Background(), a, records)
}

// partTopic measures durable writes, and then batches of small events. Their time includes the wait until a
// subscriber has handled them all.
func partTopic(inFlight int, dir string) (values, error) {
	const batchEvents, eventSize, publishers = 100, 64, 16
	c, put, err := startWithKeys(dir)
	if err != nil {
		return nil, err
	}
	writes, err := load.Closed(inFlight, warmUp, window, put)
	if err = cmp.Or(err, adder.Subscribe(context.Background(), c, "all")); err != nil {
		return nil, err
	}
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	began := time.Now()
	publish := func(int, *rand.Rand) error { return publishBatch(c, batchEvents, eventSize) }
	if _, err := load.Closed(publishers, warmUp, 2*window, publish); err != nil {
		return nil, err
	}
	published := time.Now()
	count, err := awaitSubscriber(c)
	return values{"writes": writes.Rate, "events": float64(count) / time.Since(began).Seconds(), "lag": ms(time.Since(published))},
		cmp.Or(err, stop(), c.stop())
}

// awaitSubscriber waits until the subscriber has no lag, and returns the number of events.
func awaitSubscriber(a actor.Asker) (count uint64, _ error) {
	for lag := uint64(1); lag > 0; time.Sleep(time.Millisecond) {
		info, err := events.Describe(context.Background(), a)
		count = 0
		lag = 0
		if err != nil {
			return 0, err
		}
		for _, p := range info.Partitions {
			count = count + p.Next
			lag = lag + p.Subscribers[0].Lag
		}
	}
	return count, nil
}

// partLargeTopic publishes events of 1 KiB to members with a memory limit, and reads all of them.
func partLargeTopic(count int, dir string) (values, error) {
	const batchEvents, publishers = 500, 4
	l, err := startLarge(count, dir)
	if err != nil {
		return nil, err
	}
	l.monitorMemory()
	defer l.rss.stop()
	began := time.Now()
	if err := inParallel(publishers, count/batchEvents, func(int) error { return publishBatch(l, batchEvents, 1<<10) }); err != nil {
		return nil, err
	}
	published, next, read := time.Now(), topic.Offsets{}, 0
	for e, err := range events.Read(context.Background(), l, nil) {
		if err != nil || e.Offset != next[e.Partition] {
			return nil, fmt.Errorf("after %s, got offset %d of partition %d: %v", next, e.Offset, e.Partition, err)
		}
		next[e.Partition]++
		read++
		if read == count {
			break
		}
	}
	megabytes := float64(count<<10) / 1e6
	return values{"rss": float64(l.rss.takePeak() >> 20), "publish": megabytes / published.Sub(began).Seconds(),
		"read": megabytes / time.Since(published).Seconds()}, l.stop()
}

// partFind measures Find for values that 10 keys have each, among a hundredth of the keys, and then among all.
func partFind(keys int, dir string) (values, error) {
	const hits = 10
	l, err := startLarge(keys, dir)
	if err != nil {
		return nil, err
	}
	ctx, v, have := context.Background(), values{}, 0
	for i, count := range []int{keys / 100, keys} {
		tags := (count - have) / hits // the keys with one tag are far apart
		err := inParallel(bulkLoaders, count-have, func(i int) error {
			_, err := setTag.Ask(ctx, l, key(have+i), int64(have/hits+i%tags))
			return err
		})
		have = count
		if err != nil {
			return nil, err
		}
		r, err := load.Closed(1, 3*warmUp, window, func(_ int, r *rand.Rand) error {
			n, err := byTag.Count(ctx, l, r.Int64N(int64(count/hits)))
			if err == nil && n != hits {
				err = fmt.Errorf("found %d keys, want %d", n, hits)
			}
			return err
		})
		v[[]string{"few", "many"}[i]] = us(r.P50)
		if err != nil {
			return nil, err
		}
	}
	return v, l.stop()
}
