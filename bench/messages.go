package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"chainmail/actor"
	"chainmail/bench/load"
	"chainmail/internal/member"
)

var (
	relays = actor.NewType("relay", actor.Options[sum]{})
	// hop changes its key, and sends itself on to a random one.
	hop = actor.Handle(relays, "hop", func(ctx context.Context, s *sum, _ actor.None) (actor.None, error) {
		s.N++
		return actor.None{}, actor.Send(ctx, actor.MethodOf[actor.None, actor.None](ctx, "hop"), key(rand.IntN(manyKeys)), actor.None{})
	})
	touch = actor.Handle(relays, "touch", func(context.Context, *sum, actor.None) (actor.None, error) { return actor.None{}, nil })
	// expireAt makes a key of type sum expire.
	expireAt = actor.Handle(sums, "expire", func(ctx context.Context, _ *sum, at time.Time) (actor.None, error) {
		actor.ExpireAt(ctx, at)
		return actor.None{}, nil
	})
)

// partMessages measures chains of durable messages between random keys. It reads the number of hops from
// the keys, while delivery is paused.
func partMessages(chains int, dir string) (values, error) {
	c, err := startCluster(dir)
	if err != nil {
		return nil, err
	}
	ctx := context.Background()
	ask := func(m *actor.Method[actor.None, actor.None], keys int) error {
		return inParallel(loaders, keys, func(i int) error { _, err := m.Ask(ctx, c, key(i), actor.None{}); return err })
	}
	var took time.Duration
	run := func(d time.Duration) (hops int64, err error) {
		began := time.Now()
		err = c.Admin().Messages().Resume(ctx)
		time.Sleep(d)
		err = cmp.Or(err, c.Admin().Messages().Pause(ctx))
		took = time.Since(began)
		for x, failed := range relays.List(ctx, c, "") {
			if failed != nil {
				return 0, failed
			}
			hops += x.State.N
		}
		return hops, err
	}
	if err := cmp.Or(ask(touch, manyKeys), ask(hop, chains)); err != nil {
		return nil, err
	}
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	before, err := run(warmUp)
	after, failed := run(max(3*window, 3*time.Second)) // long, because delivery takes up to a second to resume
	return values{"rate": float64(after-before) / took.Seconds()}, cmp.Or(err, failed, stop(), c.stop())
}

// partIdempotent measures durable writes with and without an idempotency key. Then all go to one
// actor, which soon has more outcomes than it can keep.
func partIdempotent(inFlight int, dir string) (values, error) {
	c, keys, err := startClusterWithKeys(dir, "kv", "", manyKeys)
	if err != nil {
		return nil, err
	}
	if err := fill(c.Node, keys, valueSize); err != nil {
		return nil, err
	}
	v := values{}
	var next atomic.Int64
	var stopProfile func() error
	for _, name := range []string{"durable", "keyed", "keyed-one"} {
		if name == "keyed" {
			if stopProfile, err = c.profile(); err != nil {
				return nil, err
			}
		}
		r, err := load.Closed(inFlight, warmUp, window, func(_ int, r *rand.Rand) error {
			return workloads[name](c, keys[r.IntN(manyKeys)], int(next.Add(1)))
		})
		if err != nil {
			return nil, err
		}
		v[name] = r.Rate
	}
	return v, cmp.Or(stopProfile(), c.stop())
}

// partExpiry lets all keys expire at the same time, and measures other calls while they are deleted. That
// happens at a fixed rate, so the measurement ends after two minutes.
func partExpiry(keys int, dir string) (values, error) {
	l, err := startLarge(keys, dir)
	if err != nil {
		return nil, err
	}
	l.monitorMemory()
	defer l.rss.stop()
	ctx := context.Background()
	at := time.Now().Add(5*time.Second + 2*window + time.Duration(keys)*600*time.Microsecond) // after all are written
	if err := inParallel(bulkLoaders, keys, func(i int) error { _, err := expireAt.Ask(ctx, l, key(i), at); return err }); err != nil {
		return nil, err
	}
	if time.Until(at) < 2*window {
		return nil, fmt.Errorf("writing %d keys has taken too long", keys)
	}
	time.Sleep(time.Until(at) - 2*window)
	calls := load.StartSteady(2*time.Millisecond, func(n int) error { return l.put(n % 100) })
	time.Sleep(window)
	calls.Take()
	time.Sleep(time.Until(at))
	before, err := calls.Take()
	if err != nil {
		return nil, err
	}
	stopProfile, err := l.profile()
	if err != nil {
		return nil, err
	}
	l.rss.takePeak()
	left := keys
	for ; left > 0 && time.Since(at) < 2*time.Minute; time.Sleep(warmUp) {
		left = member.Of(l.Node).Store.Totals().Types[sums.Name()].Keys // a list would make keys expire
	}
	during, failed := calls.Take()
	v := values{"before": ms(before.Quantile(0.99)), "p99": ms(during.Quantile(0.99)),
		"rate": float64(keys-left) / time.Since(at).Seconds(), "rss": float64(l.rss.takePeak() >> 20)}
	calls.Stop()
	return v, cmp.Or(failed, stopProfile(), l.stop())
}
