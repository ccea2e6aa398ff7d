package main

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/actor"
	"chainmail/bench/load"
	"chainmail/client"
)

const (
	logKeys = 1000
	// tailEntries is about how many entries of valueSize a log has when its tail moves to a segment.
	tailEntries = 93
	// logTurns is how often two workloads of one cluster alternate; see clientRounds.
	logTurns = 6
)

// history is the smallest actor with a log.
type history struct{ Lines actor.Log[[]byte] }

var (
	histories  = actor.NewType("history", actor.Options[history]{})
	lines      = actor.LogOf(histories, func(h *history) *actor.Log[[]byte] { return &h.Lines })
	appendLine = actor.Handle(histories, "append", func(ctx context.Context, h *history, line []byte) (uint64, error) {
		return h.Lines.Append(ctx, "", line)
	})
	appendLines = actor.Handle(histories, "fill", func(ctx context.Context, h *history, count int) (offset uint64, err error) {
		for n := 0; n < count && err == nil; n++ {
			offset, err = h.Lines.Append(ctx, "", zeroValue)
		}
		return offset, err
	})
)

func logRows() []row {
	const long, followed, nats = "long-log 1024 DIR", "followers 3000 DIR", "NATS JetStream"
	return []row{
		{name: "log/append", what: "durable appends to the logs of 1,000 keys, 256 in flight", unit: "appends/s",
			ours: source{"append 256 DIR", "appends"}, beside: "durable writes", theirs: source{"append 256 DIR", "writes"}, target: 0.7},
		{name: "log/nats/many", unit: "appends/s",
			what: "durable appends from a Go client to 1,000 logs (NATS: subjects), 256 in flight",
			ours: source{"stream 256 DIR many", "rate"}, beside: nats, theirs: source{"nats 256 DIR many", "rate"}, target: 2},
		{name: "log/nats/one", what: "the same to one log (NATS: one subject)", unit: "appends/s",
			ours: source{"stream 256 DIR one", "rate"}, beside: nats, theirs: source{"nats 256 DIR one", "rate"}, target: 2},
		{name: "log/nats/delay", what: "from the call of an append until a follower has it, 1 in flight: median", unit: "µs", less: true,
			ours: source{"stream 1 DIR delay", "p50"}, beside: nats, theirs: source{"nats 1 DIR delay", "p50"}},
		{name: "log/long", what: "an append to a log of 1 GiB, 1 in flight: mean latency", unit: "µs", less: true, slow: "3 minutes",
			ours: source{long, "long"}, beside: "to a log of 1 MiB", theirs: source{long, "short"}, target: 1 / 1.5},
		{name: "log/followers", unit: "followers", worst: true, slow: "2 minutes",
			what: "SSE followers of one key that get each entry once and in order, through a replacement and a rolling restart",
			ours: source{followed, "complete"}, beside: "all followers", theirs: source{followed, "followers"}, target: 1},
	}
}

// takeTurns alternates between workloads. It returns the rate of each by its name, and the processor time of a
// call as NAME/processor.
func (c *cluster) takeTurns(inFlight int, calls map[string]func(int, *rand.Rand) error) (values, error) {
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	v := values{}
	for turn := -1; turn < logTurns; turn++ { // the first one warms up
		for name, call := range calls {
			before := processorTime(c.others)
			r, err := load.Closed(inFlight, warmUp/logTurns, window/3, call)
			if err != nil {
				return nil, err
			}
			if turn >= 0 {
				v[name] += r.Rate / logTurns
				v[name+"/processor"] += us(processorTime(c.others)-before) / float64(max(r.Calls, 1)) / logTurns
			}
		}
	}
	return v, stop()
}

// appendTo returns a call that appends to any of the keys.
func appendTo(a actor.Asker, keys ...string) func(int, *rand.Rand) error {
	return func(_ int, r *rand.Rand) error {
		return appendWhenAccepted(a, keys[r.IntN(len(keys))], zeroValue)
	}
}

// appendWhenAccepted appends a line. It waits while the log's segments lag, so that their work counts.
func appendWhenAccepted(a actor.Asker, key string, line []byte) error {
	return whenAccepted(func() error {
		_, err := appendLine.Ask(context.Background(), a, key, line)
		return err
	})
}

// startWithLogs starts a cluster with logs whose tails have all lengths. So some move to segments from the first
// second on, as they would after hours.
func startWithLogs(dir, owner string, count int) (*cluster, []string, error) {
	c, keys, err := startClusterWithKeys(dir, histories.Name(), owner, count)
	if err != nil {
		return nil, nil, err
	}
	return c, keys, inParallel(loaders, count, func(i int) error {
		_, err := appendLines.Ask(context.Background(), c, keys[i], 1+i%tailEntries)
		return err
	})
}

// partAppend measures appends and durable writes, each to logKeys keys.
func partAppend(inFlight int, dir string) (values, error) {
	c, keys, err := startWithLogs(dir, "", logKeys)
	if err != nil {
		return nil, err
	}
	v, err := c.takeTurns(inFlight, map[string]func(int, *rand.Rand) error{
		"appends": appendTo(c, keys...),
		"writes":  func(_ int, r *rand.Rand) error { return put(c, keys[r.IntN(logKeys)], 0) },
	})
	return v, cmp.Or(err, c.stop())
}

// partLongLog measures appends to a log of the given size, and to one of 1 MiB.
func partLongLog(mebibytes int, dir string) (values, error) {
	const lineBytes, writers = 32 << 10, 8
	c, keys, err := startWithLogs(dir, "m1", 2)
	if err != nil {
		return nil, err
	}
	progress("appending %d MiB", mebibytes)
	for i, size := range []int{mebibytes << 20, 1 << 20} {
		err := inParallel(writers, size/lineBytes, func(int) error {
			line := make([]byte, lineBytes)
			crand.Read(line) // the store would compress anything else
			return appendWhenAccepted(c, keys[i], line)
		})
		if err != nil {
			return nil, err
		}
	}
	v, err := c.takeTurns(1, map[string]func(int, *rand.Rand) error{"long": appendTo(c, keys[0]), "short": appendTo(c, keys[1])})
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"long", "short"} {
		v[name] = us(time.Second) / v[name]
	}
	return v, c.stop()
}

// partStream measures a workload of the program nats: many, one or delay. The calls come from a Go client, because
// those of NATS come from outside its servers too.
func partStream(inFlight int, dir, workload string) (values, error) {
	owner, count := "m2", 1 // the client is in the process of m1
	if workload == "many" {
		owner, count = "", logKeys
	}
	c, keys, err := startWithLogs(dir, owner, count)
	if err != nil {
		return nil, err
	}
	ctx, done := context.WithCancel(context.Background())
	defer done()
	caller, err := client.Dial(ctx, client.Config{Members: []string{c.Addr()}})
	if err != nil {
		return nil, err
	}
	call := appendTo(caller, keys...)
	if workload == "delay" {
		if call, err = awaitingFollower(ctx, caller, keys[0]); err != nil {
			return nil, err
		}
	}
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	v, err := c.measureCosts(func() (values, error) { return measureWrites(inFlight, c.others, call) })
	return v, cmp.Or(err, stop(), caller.Close(), c.stop())
}

// awaitingFollower follows a log that has one entry, until ctx ends. It returns a call that appends, and
// waits until the follower has got that entry.
func awaitingFollower(ctx context.Context, a actor.Asker, key string) (func(int, *rand.Rand) error, error) {
	got := make(chan error, 1)
	go func() {
		next := uint64(0)
		for e, err := range lines.Follow(ctx, a, key, "") {
			if err == nil && e.Offset != next {
				err = fmt.Errorf("the follower has got offset %d, want %d", e.Offset, next)
			}
			next++
			got <- err
		}
	}()
	return func(int, *rand.Rand) error {
		if err := appendWhenAccepted(a, key, zeroValue); err != nil {
			return err
		}
		return <-got
	}, <-got
}
