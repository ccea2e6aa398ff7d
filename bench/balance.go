package main

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/bench/load"
	"chainmail/client"
)

const (
	meteredKeys = 10_000
	// meteredTime is long enough that the limit of a member comes before that of the shared processors.
	meteredTime = 4 * time.Millisecond
	// balancingWindows is how many windows the leader gets for its moves, which takes some minutes.
	balancingWindows = 60
)

var (
	meters     = actor.NewType("meter", actor.Options[sum]{})
	meterMutex sync.Mutex // stands for a resource of the member, such as its only processor
	addUsage   = actor.Handle(meters, "add", func(_ context.Context, s *sum, _ actor.None) (actor.None, error) {
		meterMutex.Lock()
		defer meterMutex.Unlock()
		time.Sleep(meteredTime)
		s.N++
		return actor.None{}, nil
	})
)

// partBalance measures unequal calls to six members that each run one handler at a time: first with the
// owners of the ring, and then after the leader has moved hot keys.
func partBalance(inFlight int, dir string) (values, error) {
	a, err := newAgents(dir, "")
	if err != nil {
		return nil, err
	}
	defer a.stop()
	if err := a.add("m1", "m2", "m3", "m4", "m5", "m6"); err != nil {
		return nil, err
	}
	if err := a.run("change", "apply", "--add", "m4,m5,m6", "--yes"); err != nil {
		return nil, err
	}
	c, err := client.Dial(context.Background(), client.Config{Members: []string{a.configs["m1"].Cluster}})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	draw := load.Zipf(meteredKeys, 0.99)
	call := func(_ int, r *rand.Rand) error {
		_, err := addUsage.Ask(context.Background(), c, strconv.Itoa(draw(r)), actor.None{})
		return err
	}
	out := values{}
	for _, phase := range []struct {
		command string
		warmUp  time.Duration
	}{{"disable", window}, {"enable", balancingWindows * window}} {
		if err := a.run("balancer", phase.command); err != nil {
			return nil, err
		}
		res, err := load.Closed(inFlight, phase.warmUp, 5*window, call)
		if err != nil {
			return nil, err
		}
		out[phase.command+"d"] = res.Rate
	}
	return out, nil
}
