package main

import (
	"cmp"
	"runtime"
)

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
