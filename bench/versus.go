package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"chainmail"
	"chainmail/bench/load"
	"chainmail/rpc"
)

// This file compares this build with another one. Rows alternate between the two in each round. But the
// speed of a shared machine changes within seconds. So for a workload, each build keeps a cluster, and the
// clusters take short turns.
const (
	turnLength    = 400 * time.Millisecond
	warmUpTurns   = 6 // until the memtables have their full size
	turnsPerRound = 4
	turnInFlight  = 256
)

// otherPrefix begins a part that the other build runs.
const otherPrefix = "other: "

// compare measures the chosen rows or the workload beside the build o.versus.
func compare(ctx context.Context, o options) (err error) {
	dir := filepath.Join(o.dir, "other")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	o.other, err = buildOther(o.versus, dir)
	if err != nil {
		return err
	}
	if o.workload != "" {
		return compareTurns(ctx, o)
	}
	var rows []row
	for _, r := range o.rows {
		r.theirs = source{otherPrefix + r.ours.part, r.ours.value}
		r.beside = o.versus
		r.target = 0
		rows = append(rows, r)
	}
	return measureAll(ctx, rows, o)
}

// startOther starts a part for the other build, in its source tree. It writes no profiles. It has its
// own cache, because its stores may have another format.
//
// A part that drives the shipped program is run by this program, so both builds are measured by the same
// code, and for values that the other one does not know.
func (o options) startOther(args ...string) (*child, error) {
	cache := os.Getenv(cacheVariable)
	if cache != "" {
		cache = filepath.Join(cache, "versus-"+filepath.Base(o.versus))
	}
	program, env := o.other, append(os.Environ(), cacheVariable+"="+cache, profileVariable+"=")
	if slices.Contains(args, shipped) {
		self, err := os.Executable()
		if err != nil {
			return nil, err
		}
		program = self
		env = append(env, loaderVariable+"="+o.other)
	}
	cmd := exec.Command(program, append([]string{"part"}, args...)...)
	cmd.Dir = filepath.Dir(o.other)
	cmd.Env = env
	return startCommand(cmd)
}

// workloads are the calls for turns, by name. n is different in each call.
var workloads = map[string]func(c *cluster, key string, n int) error{
	"memory":  put,
	"durable": put,
	"keyed":   putOnce,
	// One actor, which has hotKeyOutcomes at the start.
	"keyed-one": func(c *cluster, _ string, n int) error { return putOnce(c, key(0), n) },
	"read": func(c *cluster, key string, _ int) error {
		_, _, err := c.KV().Get(context.Background(), key)
		return err
	},
	"workflow": func(c *cluster, _ string, n int) error {
		_, err := threeSteps.Run(context.Background(), c, key(n), 1)
		return err
	},
}

const hotKeyOutcomes = 100_000

var zeroValue = make([]byte, valueSize)

func put(c *cluster, key string, _ int) error {
	_, err := c.KV().Put(context.Background(), key, zeroValue)
	return err
}

func putOnce(c *cluster, key string, n int) error {
	_, err := c.KV().Put(context.Background(), key, zeroValue, rpc.WithIdempotencyKey(strconv.Itoa(n)))
	return err
}

// counters returns what a member has used since its start.
func counters(n *chainmail.Node) values {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	v := values{"allocations": float64(m.Mallocs)}
	for _, x := range n.Admin().Metrics() {
		switch {
		case x.Name == "chainmail_store_writes_total":
			v["syncs"] += x.Value
		case x.Name == "chainmail_store_written_bytes_total":
			v["written"] += x.Value
		case x.Name == "chainmail_transport_frames_total" && x.Labels["direction"] == "out":
			v["frames"] += x.Value
		}
	}
	return v
}

// measureCosts runs calls, and returns their values. It adds what all members have used for each call.
func (c *cluster) measureCosts(run func() (values, error)) (values, error) {
	used := values{}
	add := func(sign float64) error {
		all := []values{counters(c.Node), nil, nil}
		for i, m := range c.others {
			if err := m.ask(askCounters, &all[1+i]); err != nil {
				return err
			}
		}
		for name := range all[0] {
			used[name] += sign * (all[0][name] + all[1][name] + all[2][name])
		}
		return nil
	}
	if err := add(-1); err != nil {
		return nil, err
	}
	v, err := run()
	if err = cmp.Or(err, add(1)); err != nil {
		return nil, err
	}
	for name, n := range used {
		v[name] = n / v["calls"]
	}
	return v, nil
}

// partTurns runs a workload for one turn whenever it is asked, and answers with the turn's values.
func partTurns(workload, dir string) error {
	if workload == "memory" {
		dir = ""
	}
	c, keys, err := startClusterWithKeys(dir, "kv", "", manyKeys)
	if err != nil {
		return err
	}
	var last atomic.Int64
	call := func(key string) error { return workloads[workload](c, key, int(last.Add(1))) }
	if workload == "keyed-one" {
		progress("making %d calls of one actor", hotKeyOutcomes)
		err = inParallel(turnInFlight, hotKeyOutcomes, func(int) error { return call("") })
	} else if workload != "workflow" {
		err = fill(c.Node, keys, valueSize)
	}
	if err != nil {
		return err
	}
	turn := func() (values, error) {
		before := processorTime(c.others)
		began := time.Now()
		r, err := load.Closed(turnInFlight, 0, turnLength, func(_ int, r *rand.Rand) error { return call(keys[r.IntN(manyKeys)]) })
		calls := float64(r.Calls)
		return values{"calls": calls, "rate": calls / time.Since(began).Seconds(), "p99": us(r.P99),
			"processor": us(processorTime(c.others)-before) / calls}, err
	}
	stop, err := c.profile()
	for in := json.NewDecoder(os.Stdin); err == nil && in.Decode(new(string)) == nil; {
		var v values
		if v, err = c.measureCosts(turn); err == nil {
			err = json.NewEncoder(os.Stdout).Encode(v)
		}
	}
	if err != nil {
		return err
	}
	return cmp.Or(stop(), c.stop())
}

// compareTurns lets the two builds take turns with a workload. It prints the means of their values, and the
// median and the quartiles of the ratio of their rates.
func compareTurns(ctx context.Context, o options) (err error) {
	if err := announceProfiles(o.profile, o.workload); err != nil {
		return err
	}
	ours, err := startChild("turns", o.workload, filepath.Join(o.dir, "ours"))
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, ours.stop()) }()
	theirs, err := o.startOther("turns", o.workload, filepath.Join(o.dir, "theirs"))
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, theirs.stop()) }()
	turns, means := o.rounds*turnsPerRound, [2]values{{}, {}}
	var ratios []float64
	for turn := -warmUpTurns; turn < turns; turn++ {
		var got [2]values
		if err := cmp.Or(ctx.Err(), ours.ask("turn", &got[0]), theirs.ask("turn", &got[1])); err != nil {
			return err
		}
		if turn < 0 {
			continue
		}
		for i, v := range got {
			for name := range maps.Keys(v) {
				means[i][name] += v[name] / float64(turns)
			}
		}
		ratios = append(ratios, got[0]["rate"]/got[1]["rate"])
	}
	middle := median(ratios) // sorts them
	fmt.Printf("%s: %.2f times as fast (%.2f to %.2f)\n", o.workload, middle, ratios[turns/4], ratios[turns-1-turns/4])
	fmt.Printf("this build%s\n%s%s\n", means[0], o.versus, means[1])
	return nil
}

func workloadNames() []string { return slices.Sorted(maps.Keys(workloads)) }
