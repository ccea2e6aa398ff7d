package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/bench/load"
	"chainmail/workflow"
)

var (
	threeSteps = workflow.New("three", func(ctx workflow.Context, n int) (_ int, err error) {
		for _, name := range []string{"a", "b", "c"} {
			if n, err = workflow.Step(ctx, name, func(context.Context) (int, error) { return n + 1, nil }); err != nil {
				break
			}
		}
		return n, err
	}, workflow.Options{Retention: retention})

	wakeUp = workflow.NewSignal[actor.None]("wake-up")
	naps   = workflow.New("nap", func(ctx workflow.Context, awaits bool) (actor.None, error) {
		if awaits {
			return workflow.Await(ctx, "signal", wakeUp, 0)
		}
		workflow.Sleep(ctx, "month", 30*24*time.Hour)
		return actor.None{}, nil
	}, workflow.Options{Signals: []workflow.AnySignal{wakeUp}})
)

// partWorkflow measures runs from their start until the caller has the result.
func partWorkflow(inFlight int, dir string) (values, error) {
	c, err := startCluster(dir)
	if err != nil {
		return nil, err
	}
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	var next atomic.Int64
	r, err := load.Closed(inFlight, 3*warmUp, 3*window, func(int, *rand.Rand) error {
		n, err := threeSteps.Run(context.Background(), c, key(int(next.Add(1))), 1)
		if err == nil && n != 4 {
			err = fmt.Errorf("a run has returned %d", n)
		}
		return err
	})
	return values{"rate": r.Rate}, cmp.Or(err, stop(), c.stop())
}

// partSleepers starts runs that sleep or await a signal. It fails unless their activations end, and some of them
// then continue.
func partSleepers(runs int, dir string) (values, error) {
	l, err := startLarge(runs, dir)
	if err != nil {
		return nil, err
	}
	l.monitorMemory()
	defer l.rss.stop()
	ctx, began := context.Background(), time.Now()
	if err := inParallel(256, runs, func(i int) error { return naps.Start(ctx, l, key(i), i%2 == 0) }); err != nil {
		return nil, err
	}
	took := time.Since(began)
	for l.anyMember(func(m admin.MemberStatus) bool { return m.Activations > 0 }) {
		time.Sleep(warmUp)
		if time.Since(began) > took+waitTimeout {
			return nil, fmt.Errorf("runs that wait are still active after %s", waitTimeout)
		}
	}
	err = inParallel(loaders, 100, func(i int) error {
		id := key(i * (runs / 200) * 2)
		if err := wakeUp.Send(ctx, l, naps, id, actor.None{}); err != nil {
			return err
		}
		_, err := naps.Result(ctx, l, id)
		return err
	})
	return values{"rss": float64(l.rss.takePeak() >> 20), "rate": float64(runs) / took.Seconds()}, cmp.Or(err, l.stop())
}
