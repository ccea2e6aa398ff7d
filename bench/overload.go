package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/admin"
	"chainmail/bench/load"
	"chainmail/engine/protocol"
	"chainmail/internal/member"
	"chainmail/rpc"
)

const (
	// overloadFactor is the rate of calls in partOverload, as a multiple of the capacity.
	overloadFactor = 3
	// overloadCallers is twice what m1 admits under overload. Their stacks count as its memory.
	overloadCallers = 4096
	// retention is that of ended runs and of idempotency keys.
	retention = time.Minute
)

// workload returns a function that makes one call of the given kind: put, keyed or workflow.
func (l *large) workload(kind string) func(context.Context) error {
	var next atomic.Int64
	value := make([]byte, valueSize)
	return func(ctx context.Context) (err error) {
		switch kind {
		case "workflow":
			_, err = threeSteps.Run(ctx, l, key(int(next.Add(1))), 1)
		case "keyed":
			_, err = l.KV().Put(ctx, key(rand.IntN(manyKeys)), value, rpc.WithIdempotencyKey(fmt.Sprint(next.Add(1))))
		default:
			_, err = l.KV().Put(ctx, key(rand.IntN(manyKeys)), value)
		}
		return err
	}
}

// partOverload makes more calls than the cluster can serve, with the default timeout, and counts
// those that succeed. Then it adds a member under that load. It fails if a member is marked down.
func partOverload(inFlight int, dir, kind string) (values, error) {
	l, err := startLarge(manyKeys, dir)
	if err != nil {
		return nil, err
	}
	l.monitorMemory()
	defer l.rss.stop()
	if err := cmp.Or(l.load(), l.join("m4")); err != nil {
		return nil, err
	}
	call := l.workload(kind)
	untilSteady := warmUp
	if kind == "keyed" { // the actors gain outcomes until the first ones expire, and then no longer fit the cache
		untilSteady = retention
	}
	capacity, err := load.Closed(inFlight, untilSteady, 3*window, func(int, *rand.Rand) error { return call(context.Background()) })
	if err != nil {
		return nil, err
	}
	revision := member.Of(l.Node).Coordinator.Placement().Revision
	stopProfile, err := l.profile()
	if err != nil {
		return nil, err
	}
	var made, succeeded atomic.Int64
	began := time.Now()
	gap := time.Duration(float64(time.Second) / capacity.Rate / overloadFactor)
	calls := load.StartPooled(overloadCallers, gap, func(due time.Time) error {
		ctx, done := context.WithDeadline(context.Background(), due.Add(protocol.DefaultTimeout))
		defer done()
		if ctx.Err() != nil { // no caller was free in time
			return nil
		}
		made.Add(1)
		err := call(ctx)
		if err == nil && ctx.Err() == nil {
			succeeded.Add(1)
		}
		if rpc.ClassOf(err).Transient() || errors.Is(err, context.DeadlineExceeded) {
			return nil
		}
		return err
	})
	time.Sleep(8 * window)
	seconds := time.Since(began).Seconds()
	v := values{"capacity": capacity.Rate, "made": float64(made.Load()) / seconds,
		"succeeded": float64(succeeded.Load()) / seconds}
	progress("adding a member%s", v)
	added := time.Now()
	err = cmp.Or(stopProfile(), l.change(admin.ChangeRequest{Add: []string{"m4"}}))
	v["add"] = time.Since(added).Seconds()
	calls.Stop()
	_, failed := calls.Take()
	v["rss"] = float64(l.rss.takePeak() >> 20)
	return v, cmp.Or(err, failed, l.checkUpSince(revision), l.stop())
}

func (l *large) checkUpSince(revision uint64) error {
	for _, m := range member.Of(l.Node).Coordinator.Placement().Members {
		if m.Marked > revision {
			return fmt.Errorf("member %s was marked down", m.ID)
		}
	}
	return nil
}

// partRetention runs workflows and calls with an idempotency key at full speed. It returns the
// highest number of copies, with tombstones, in the first and in the second half of the time.
func partRetention(seconds int, dir string) (values, error) {
	const samples = 40
	l, err := startLarge(manyKeys, dir)
	if err != nil {
		return nil, err
	}
	l.monitorMemory()
	defer l.rss.stop()
	revision := member.Of(l.Node).Coordinator.Placement().Revision
	stopProfile, err := l.profile()
	if err != nil {
		return nil, err
	}
	kinds := []func(context.Context) error{l.workload("workflow"), l.workload("keyed")}
	var copies, rates []float64
	for range samples {
		r, err := load.Closed(256, 0, time.Duration(seconds)*time.Second/samples, func(worker int, _ *rand.Rand) error {
			return kinds[worker%len(kinds)](context.Background())
		})
		if err != nil {
			return nil, err
		}
		n := member.Of(l.Node).Store.Totals().Copies
		progress("%.0f calls a second, %d keys", r.Rate, n)
		copies = append(copies, float64(n))
		rates = append(rates, r.Rate)
	}
	v := values{"first": slices.Max(copies[:samples/2]), "second": slices.Max(copies[samples/2:]),
		"first/rate": median(rates[:samples/2]), "second/rate": median(rates[samples/2:]),
		"rss": float64(l.rss.takePeak() >> 20)}
	return v, cmp.Or(stopProfile(), l.checkUpSince(revision), l.stop())
}

// whenAccepted repeats a call while it is refused for overload, for up to waitTimeout.
func whenAccepted(call func() error) error {
	for end := time.Now().Add(waitTimeout); ; time.Sleep(time.Millisecond) {
		if err := call(); !errors.Is(err, rpc.ErrOverloaded) || time.Now().After(end) {
			return err
		}
	}
}
