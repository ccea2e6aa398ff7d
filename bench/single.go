package main

import (
	"cmp"
	"context"
	"math/rand/v2"
	"runtime"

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

// partMemory fills keys that m1 owns, so that all of them are active on m1. The store is on disk.
func partMemory(keyCount int, dir string) (values, error) {
	const size = 64
	c, keys, err := startClusterWithKeys(dir, "kv", "m1", keyCount)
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
	active, err := heap(c.ID())
	runtime.KeepAlive(keys)
	return values{"active": (active-before)/float64(keyCount) - size}, cmp.Or(err, c.stop())
}
