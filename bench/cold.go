package main

import (
	"cmp"
	"math/rand/v2"
	"time"

	"chainmail/bench/load"
)

// The data of partColdReads is five times the memory of a member.
const (
	coldValueSize = 2 << 10
	coldKeys      = 5 * agentMemoryBytes / coldValueSize
)

// partColdReads measures reads of uniformly random keys over HTTP, after a restart of all members.
// Then it reads only a few, which stay in the caches.
func partColdReads(keys int, dir string) (values, error) {
	defer func(size int) { largeValueSize = size }(largeValueSize)
	largeValueSize = coldValueSize
	a, err := startLoadedAgents(keys, dir, "", founders)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	rss := a.monitorMemory()
	defer rss.stop()
	if _, err := a.awaitQuiet(); err != nil {
		return nil, err
	}
	read := func(keys int, warmUp, window time.Duration) (load.Result, error) {
		return load.Closed(256, warmUp, window, func(worker int, r *rand.Rand) error {
			return a.get(founders[worker%len(founders)], key(r.IntN(keys)))
		})
	}
	var cold load.Result
	_, err = a.measure("read", func() (err error) {
		cold, err = read(keys, 5*warmUp, 8*window)
		return err
	})
	v := values{"rate": cold.Rate, "rss": float64(rss.takePeak() >> 20)}
	cached, failed := read(min(keys, 1000), warmUp, window)
	v["cached"] = cached.Rate
	return v, cmp.Or(err, failed, a.checkCopies(keys))
}
