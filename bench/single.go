package main

import (
	"context"
	"math/rand/v2"
	"runtime"
	"time"

	"chainmail"
	"chainmail/bench/load"
)

// partHandler asks a handler that writes, on a cluster of one member.
func partHandler() (values, error) {
	ctx := context.Background()
	n, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: types})
	if err != nil {
		return nil, err
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	res, err := load.Closed(1, warmUp, window, func(int, *rand.Rand) error { _, err := add.Ask(ctx, n, "a", 1); return err })
	if err != nil {
		return nil, err
	}
	runtime.ReadMemStats(&after)
	return values{"p50": us(res.P50), "allocations": float64(after.Mallocs-before.Mallocs) / float64(res.Calls)}, n.Admin().Crash()
}

// compactionWait is longer than members wait before they compact an unused copy in memory.
const compactionWait = 8 * time.Second

// settledHeap returns the heap size of a member once it has not shrunk for compactionWait.
func settledHeap(heap func() (float64, error)) (float64, error) {
	var minimum float64
	look := time.NewTicker(time.Second)
	defer look.Stop()
	for since := time.Now(); time.Since(since) < compactionWait; <-look.C {
		bytes, err := heap()
		if err != nil {
			return 0, err
		}
		if minimum == 0 || bytes < minimum*0.99 {
			minimum, since = bytes, time.Now()
		}
	}
	return heap()
}

// partMemory fills keys that m1 owns. Then all of them are active on m1, and m2 has idle copies.
func partMemory(keyCount int) (values, error) {
	const size = 64
	c, keys, err := startClusterWithKeys("", "kv", "m1", keyCount)
	if err != nil {
		return nil, err
	}
	other := func() (bytes float64, err error) { return bytes, c.others[0].ask(askHeap, &bytes) }
	idle, err := other()
	if err != nil {
		return nil, err
	}
	before, err := heap(c.ID())
	if err != nil {
		return nil, err
	}
	if err := fill(c.Node, keys, size); err != nil {
		return nil, err
	}
	full, err := settledHeap(other)
	if err != nil {
		return nil, err
	}
	active, err := heap(c.ID())
	if err != nil {
		return nil, err
	}
	runtime.KeepAlive(keys)
	return values{"active": (active-before)/float64(keyCount) - size, "idle": (full-idle)/float64(keyCount) - size}, c.stop()
}
