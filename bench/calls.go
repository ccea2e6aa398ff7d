package main

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync/atomic"
	"time"

	"chainmail/bench/load"
	"chainmail/engine/protocol"
)

// slowCall is the latency above which a call counts as slow. Unlike p99, the number of slow calls does
// not improve if a change merely takes longer.
const slowCall = 10 * time.Millisecond

// coldCalls is an open-loop load of reads and writes of cold keys over HTTP, in equal parts.
type coldCalls struct {
	*load.Steady
	agents          *agents
	keys            int
	members         []string // those that are called; no change removes them
	made, succeeded atomic.Int64
}

// startCalls starts calls, and returns when a change can begin. rate is a number of calls per
// second, "third" or "overload". What is measured to find the rate is added to v.
func (a *agents) startCalls(keys int, rate string, v values) (*coldCalls, error) {
	c := &coldCalls{agents: a, keys: keys, members: founders[:2]}
	switch rate {
	case "third":
		c.startThird(v)
	case "overload":
		if err := c.startOverload(v); err != nil {
			return nil, err
		}
	default:
		perSecond, err := strconv.ParseFloat(rate, 64)
		if err != nil || perSecond <= 0 {
			return nil, fmt.Errorf("unknown rate %q; use a number of calls per second, third or overload", rate)
		}
		c.start(perSecond)
		c.measureBefore(v, func() { time.Sleep(window) })
	}
	return c, nil
}

func (c *coldCalls) start(perSecond float64) {
	progress("%.0f calls a second", perSecond)
	c.Steady = load.StartSteady(time.Duration(float64(time.Second)/perSecond), func(int) error { return c.call() })
}

// startThird finds the rate at which members and callers take a third of the processors. Then it
// measures the p99 for a minute, because a shorter time may contain no compaction.
func (c *coldCalls) startThird(v values) {
	const (
		wantedShare = 1.0 / 3
		steps       = 4 // calls get cheaper at higher rates, so one proportional step falls short
	)
	perSecond := 200.0
	for range steps {
		c.start(perSecond)
		perSecond *= wantedShare / c.shareOfProcessors(window)
		c.Stop()
	}
	c.start(perSecond)
	c.measureBefore(v, func() { v["share"] = 100 * c.shareOfProcessors(20*window) })
	progress("they take %.0f%% of the processors, with a p99 of %.1f ms", v["share"], v["before"])
}

// measureBefore adds to v the p99 of the calls until wait returns.
func (c *coldCalls) measureBefore(v values, wait func()) {
	wait()
	before, _ := c.Take() // finish reports the error
	v["before"] = ms(before.Quantile(0.99))
}

// shareOfProcessors watches the members and this process for a time, and returns their share of
// the machine.
func (c *coldCalls) shareOfProcessors(d time.Duration) float64 {
	used := func() time.Duration { return c.agents.cost().processor + ownProcessorTime() }
	before := used()
	began := time.Now()
	time.Sleep(d)
	return float64(used()-before) / float64(time.Since(began)) / float64(runtime.NumCPU())
}

// startOverload measures the capacity, and starts calls at a multiple of it. They keep all
// connections to the founders busy, which is as much as HTTP lets callers do.
func (c *coldCalls) startOverload(v values) error {
	c.members = founders
	capacity, err := load.Closed(maxConnections, warmUp, 2*window, func(int, *rand.Rand) error { return c.call() })
	if err != nil {
		return fmt.Errorf("measure the capacity: %w", err)
	}
	v["capacity"] = capacity.Rate
	progress("%d times the capacity of %.0f calls a second", overloadFactor, capacity.Rate)
	gap := time.Duration(float64(time.Second) / capacity.Rate / overloadFactor)
	c.Steady = load.StartPooled(len(c.members)*maxConnections, gap, func(due time.Time) error {
		if time.Since(due) > protocol.DefaultTimeout { // no connection was free in time
			return nil
		}
		return c.call()
	})
	time.Sleep(window)
	return nil
}

// call reads or writes the key that has not been called for the longest time.
func (c *coldCalls) call() error {
	c.made.Add(1)
	n := int(c.agents.calls.Add(1))
	call := c.agents.get
	if n%2 == 0 {
		call = c.agents.put
	}
	err := call(c.members[n/2%len(c.members)], key(n*stride%c.keys))
	if err == nil {
		c.succeeded.Add(1)
	}
	return err
}

// finish ends the calls. It adds to v the latency of those since the last Take, and the number of all.
func (c *coldCalls) finish(v values) {
	c.Stop()
	latency, err := c.Take()
	if err != nil {
		progress("CALLS HAVE FAILED, the first with: %v", err)
	}
	v["p50"] = ms(latency.Quantile(0.5))
	v["p99"] = ms(latency.Quantile(0.99))
	v["longest"] = ms(latency.Longest())
	v["slow"] = float64(latency.Above(slowCall))
	v["hundredth"] = float64(latency.Count()) / 100
	v["made"] = float64(c.made.Load())
	v["succeeded"] = float64(c.succeeded.Load())
}
