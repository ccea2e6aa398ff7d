package main

import (
	"cmp"
	"context"
	"encoding/json"
	"math/rand/v2"
	"os"
	"strconv"
	"time"

	"chainmail/actor/kv"
	"chainmail/bench/load"
	"chainmail/client"
)

// All replicated writes are measured with these.
const (
	valueSize = 256
	manyKeys  = 10_000
)

// Tests make these shorter.
var (
	warmUp      = time.Second
	window      = 3 * time.Second
	reclaimWait = time.Minute // longer than the tombstone of an evicted key is kept
)

// measureWrites keeps writes in flight. The processor time is that of all processes together.
func measureWrites(inFlight int, children []*child, write func(worker int, r *rand.Rand) error) (values, error) {
	before := processorTime(children)
	res, err := load.Closed(inFlight, warmUp, window, write)
	if err != nil {
		return nil, err
	}
	return values{"calls": float64(res.Calls), "rate": res.Rate, "p50": us(res.P50),
		"p99": us(res.P99), "processor": us(processorTime(children)-before) / float64(res.Calls)}, nil
}

// partCluster writes to a cluster of three processes, with request IDs. The caller's process is one
// of the members. owner restricts the keys to those of one member.
func partCluster(inFlight int, owner, dir string) (values, error) {
	c, keys, err := startClusterWithKeys(dir, "kv", owner, manyKeys)
	if err != nil {
		return nil, err
	}
	if err := fill(c.Node, keys, valueSize); err != nil {
		return nil, err
	}
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	v, err := c.measureCosts(func() (values, error) {
		return measureWrites(inFlight, c.others, func(_ int, r *rand.Rand) error { return put(c, keys[r.IntN(manyKeys)], 0) })
	})
	return v, cmp.Or(err, stop(), c.stop())
}

// clientRounds is how often partClient alternates between its two kinds of callers. Within some
// seconds, the speed of the machine varies by more than they differ.
const clientRounds = 12

// putsOf returns a function that runs one round of writes. They go to manyKeys keys, starting at
// first.
func putsOf(kv kv.Client, first, inFlight int) func() (load.Result, error) {
	value, keys := make([]byte, valueSize), make([]string, manyKeys)
	for i := range keys {
		keys[i] = key(first + i)
	}
	return func() (load.Result, error) {
		return load.Closed(inFlight, warmUp/clientRounds, window/clientRounds, func(_ int, r *rand.Rand) error {
			_, err := kv.Put(context.Background(), keys[r.IntN(manyKeys)], value)
			return err
		})
	}
}

// partClient writes like partCluster, alternately from a member and from a process that is not a member.
// Each has its own keys.
func partClient(inFlight int) (values, error) {
	c, err := startCluster("")
	if err != nil {
		return nil, err
	}
	caller, err := startChild("caller", strconv.Itoa(inFlight), c.Addr())
	if err != nil {
		return nil, err
	}
	callers := []func() (load.Result, error){putsOf(c.KV(), 0, inFlight), func() (r load.Result, err error) {
		err = caller.ask("write", &r)
		return r, err
	}}
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	v := values{}
	for round := -clientRounds / 2; round < clientRounds; round++ { // the first ones create the keys
		for i, name := range []string{"inside", "outside"} {
			before := processorTime(c.others)
			r, err := callers[i]()
			if err != nil {
				return nil, err
			}
			if round >= 0 {
				v[name] += r.Rate / clientRounds
				v[name+"/members"] += us(processorTime(c.others)-before) / float64(max(r.Calls, 1)) / clientRounds
			}
		}
	}
	return v, cmp.Or(stop(), caller.stop(), c.stop())
}

// partCaller is the caller of partClient. It runs one round whenever it is asked.
func partCaller(inFlight int, member string) error {
	ctx := context.Background()
	c, err := client.Dial(ctx, client.Config{Members: []string{member}})
	if err != nil {
		return err
	}
	stop, err := startProfile("client")
	if err != nil {
		return err
	}
	round := putsOf(c.KV(), manyKeys, inFlight)
	for in := json.NewDecoder(os.Stdin); err == nil && in.Decode(new(string)) == nil; {
		var r load.Result
		if r, err = round(); err == nil {
			err = json.NewEncoder(os.Stdout).Encode(r)
		}
	}
	return cmp.Or(err, stop(), c.Close())
}
