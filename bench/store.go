package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"chainmail/bench/load"
)

// This file compares Chainmail with etcd as a key-value store. Each side keeps one cluster, and the
// clusters take short turns, because the speed of a shared machine changes within seconds.
const (
	storeTurns       = 9
	storeMemoryBytes = 768 << 20
	manyColdKeys     = 1_000_000
	// peerStoreSuffix follows the name of a peer in the name of the helper that serves its turns.
	peerStoreSuffix = "-store"
)

// storeRow returns a row whose rounds are turns of clusters with a number of keys.
func storeRow(name, what string, keys int, turn load.Turn) row {
	r := row{name: name, what: what, turn: &turn, unit: "calls/s", beside: "etcd", target: 2, slow: "a minute", slowRounds: storeTurns,
		ours:   source{fmt.Sprintf("store %d DIR %s", keys, shipped), "rate"},
		theirs: source{fmt.Sprintf("etcd%s %d DIR", peerStoreSuffix, keys), "rate"}}
	if keys == manyColdKeys {
		r.slow = "5 minutes, with all of million"
	}
	if turn.IsHTTP {
		r.beside = "etcd's gateway"
	}
	if turn.Writes == 1 {
		r.unit = "writes/s"
	}
	if turn.InFlight == 0 {
		r.ours.value = "processor"
		r.theirs.value = "processor"
		r.unit = "µs"
		r.less = true
	}
	return r
}

// millionRows returns the rows about cold keys. Those that write come last, so that the others do not
// measure their compactions.
func millionRows() []row {
	million := func(name, what string, turn load.Turn) row {
		turn.ValueBytes = largeValueSize
		return storeRow("million/"+name, what, manyColdKeys, turn)
	}
	return []row{
		million("idle", "processor time of three idle members with 1,000,000 keys, in each second", load.Turn{}),
		million("read", "reads of random keys among those, from a Go client, 256 in flight", load.Turn{InFlight: 256}),
		million("processor", "processor time of all members for each of 500 HTTP calls a second, half of them writes",
			load.Turn{IsHTTP: true, Writes: 0.5, PerSecond: 500}),
		million("new", "writes of new keys from a Go client, 1 in flight", load.Turn{Choice: load.Fresh, Writes: 1, InFlight: 1}),
		million("zipf", "half reads and half writes, with keys by Zipf's law, 256 in flight",
			load.Turn{Choice: load.Skewed, Writes: 0.5, InFlight: 256}),
		million("write", "writes of random keys among 1,000,000, 256 in flight", load.Turn{Writes: 1, InFlight: 256}),
	}
}

// measureTurns starts each part, and lets the parts take turns with the load of each row.
func measureTurns(ctx context.Context, rows []row, parts []string, o options) (out []result, err error) {
	stores := map[string]*child{}
	for _, part := range parts {
		if err := announceProfiles(o.profile, part); err != nil {
			return nil, err
		}
		c, stop, startErr := startPart(ctx, part, o)
		if startErr != nil {
			return nil, startErr
		}
		defer func() { err = cmp.Or(err, stop()) }()
		// The answer comes when the store is filled and quiet.
		if err := c.ask(load.Turn{Length: warmUp}, new(values)); err != nil {
			return nil, fmt.Errorf("start %q: %w", part, err)
		}
		stores[part] = c
	}
	order := slices.Clone(parts)
	for _, r := range rows {
		turn := *r.turn
		turn.Length = 2 * window // the first turn does not count; it makes 10,000 keys hot
		rounds := make([]map[string]values, 1+o.rounds)
		for i := range rounds {
			rounds[i] = map[string]values{}
			slices.Reverse(order) // a store's compactions can delay the turn after its own
			for _, part := range order {
				var v values
				if err := stores[part].ask(turn, &v); err != nil {
					return nil, fmt.Errorf("measure %s with %q: %w", r.name, part, err)
				}
				rounds[i][part] = v
			}
			turn.Length = window / 3
		}
		out = append(out, r.result(rounds[1:]))
	}
	return out, nil
}

// partStore starts three members with a number of keys, and serves turns.
func partStore(keys int, dir, build string) error {
	a, err := newLoadedAgents(keys, dir, build, founders)
	if err != nil {
		return err
	}
	defer a.stop()
	a.memoryBytes = storeMemoryBytes
	if err := a.add(founders...); err != nil {
		return err
	}
	if _, err := a.awaitQuiet(); err != nil {
		return err
	}
	c, err := dialGoCaller(a)
	if err != nil {
		return err
	}
	defer c.Close()
	s := load.Store{Go: goStoreCaller{c}, HTTP: httpStoreCaller{a}, Keys: keys}
	for _, m := range a.running {
		s.PIDs = append(s.PIDs, m.cmd.Process.Pid)
	}
	if err := a.startPhase("turns"); err != nil {
		return err
	}
	return cmp.Or(s.Serve(os.Stdin, os.Stdout), a.endPhase())
}

// partPeerStore replaces this process by the program of a peer, which is in the directory above dir.
func partPeerStore(name string, keys int, dir string) error {
	program := filepath.Join(filepath.Dir(dir), name)
	return syscall.Exec(program, []string{program, "turns", dir, fmt.Sprint(keys), fmt.Sprint(largeValueSize)}, os.Environ())
}

type goStoreCaller struct{ *goCaller }

func (c goStoreCaller) Put(key string, value []byte) error {
	_, err := c.KV().Put(context.Background(), key, value)
	return err
}

func (c goStoreCaller) Get(key string) error {
	_, _, err := c.KV().Get(context.Background(), key)
	return err
}

// httpStoreCaller sends each request to a random member, as a load balancer would.
type httpStoreCaller struct{ agents *agents }

func (c httpStoreCaller) Put(key string, value []byte) error {
	return c.agents.putValue(founders[rand.IntN(len(founders))], key, value)
}

func (c httpStoreCaller) Get(key string) error {
	return c.agents.get(founders[rand.IntN(len(founders))], key)
}
