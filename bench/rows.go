package main

import (
	"fmt"
	"slices"

	"chainmail/bench/load"
)

// row compares one number of ours with another one.
type row struct {
	name, what, unit string
	ours, theirs     source     // theirs is empty if ours is compared with a wanted value
	beside           string     // what theirs is
	wanted           float64    // the wanted value
	target           float64    // the wanted ratio; 0: none
	less             bool       // a smaller number is better
	slow             string     // how long a slow row takes; by default it is measured in one round
	slowRounds       int        // the rounds of a slow row that needs more than one
	worst            bool       // the row shows its worst round, because a median would hide a failure
	turn             *load.Turn // if it is set, the parts serve turns of this load, and each turn is a round
	main             bool       // the row is measured without --full
}

// source is a value of a measurement. The measurement is a part of this program with its arguments.
// DIR stands for an empty directory on the disk, and KEYS, KEYS/3, KEYS*10 and CALLS for those flags.
type source struct{ part, value string }

const (
	hashicorp  = "hashicorp/raft"
	floorName  = "floor"
	wantedName = "wanted"
)

// rows are all rows, in the order in which they are measured and printed. Rows with the same part
// for ours are measured together, if they follow each other.
var rows = slices.Concat([]row{
	{name: "write/1/own", main: true, unit: "µs", less: true,
		what: "replicated write in memory, 1 in flight, on the key's owner: median latency",
		ours: source{"cluster 1 m1", "p50"}, beside: hashicorp, theirs: source{"raft 1", "p50"}, target: 1.25},
	{name: "write/256", main: true, what: "replicated writes in memory, 256 in flight", unit: "writes/s",
		ours: source{"cluster 256", "rate"}, beside: hashicorp, theirs: source{"raft 256", "rate"}, target: 0.5},
	{name: "write/256/floor", what: "the same beside the floor", unit: "writes/s",
		ours: source{"cluster 256", "rate"}, beside: floorName, theirs: source{"floor 256", "rate"}, target: 0.4},
	{name: "write/256/client", what: "the same writes from a process that is not a member", unit: "writes/s",
		ours: source{"client 256", "outside"}, beside: "callers in a member", theirs: source{"client 256", "inside"}, target: 0.9},
	{name: "durable/1", what: "durable writes, three members on one disk, 1 in flight", unit: "writes/s",
		ours: source{"durable 1 DIR", "rate"}, beside: "etcd", theirs: source{"etcd 1 DIR", "rate"}, target: 1.8},
	{name: "durable/64", what: "the same, 64 in flight", unit: "writes/s",
		ours: source{"durable 64 DIR", "rate"}, beside: "etcd", theirs: source{"etcd 64 DIR", "rate"}, target: 2.5},
	{name: "durable/256", main: true, what: "durable writes, 256 in flight", unit: "writes/s",
		ours: source{"durable 256 DIR", "rate"}, beside: "etcd", theirs: source{"etcd 256 DIR", "rate"}, target: 2.3},
	countRow("durable/256/frames", "frames of all members for each of these writes", "frames", source{"durable 256 DIR", "frames"}, 0.35),
	countRow("durable/256/syncs", "their synced writes for each", "syncs", source{"durable 256 DIR", "syncs"}, 0.06),
	storeRow("durable-outside/go", "durable writes from a Go client in its own process, 256 in flight", manyKeys,
		load.Turn{Writes: 1, ValueBytes: valueSize, InFlight: 256}),
	storeRow("durable-outside/http", "the same over HTTP", manyKeys,
		load.Turn{IsHTTP: true, Writes: 1, ValueBytes: valueSize, InFlight: 256}),
}, millionRows(), []row{
	{name: "messages/send", what: "durable messages between random keys, three members on one disk, 64 chains", unit: "messages/s",
		ours: source{"messages 64 DIR", "rate"}, beside: "one node of Restate", theirs: source{"restate 64 DIR sends", "rate"}, target: 3},
	{name: "messages/idempotent", what: "durable writes with an idempotency key, 256 in flight", unit: "writes/s",
		ours: source{"idempotent 256 DIR", "keyed"}, beside: "without one", theirs: source{"idempotent 256 DIR", "durable"}, target: 0.5},
	{name: "messages/idempotent/one", what: "the same to one actor, which moves its outcomes to records", unit: "writes/s",
		ours: source{"idempotent 256 DIR", "keyed-one"}, beside: "to 10,000 actors", theirs: source{"idempotent 256 DIR", "keyed"}},
	{name: "workflow/1", what: "workflows of three steps, three members on one disk, 1 in flight", unit: "runs/s",
		ours: source{"workflow 1 DIR", "rate"}, beside: "one node of Restate",
		theirs: source{"restate 1 DIR workflow", "rate"}, target: 1.5},
	{name: "workflow/1/dbos", what: "the same, compared with DBOS", unit: "runs/s",
		ours: source{"workflow 1 DIR", "rate"}, beside: "DBOS, one PostgreSQL", theirs: source{"dbos 1 DIR", "rate"}},
	{name: "workflow/256", what: "workflows of three steps, 256 in flight", unit: "runs/s",
		ours: source{"workflow 256 DIR", "rate"}, beside: "one node of Restate",
		theirs: source{"restate 256 DIR workflow", "rate"}, target: 2.5},
	{name: "workflow/256/dbos", what: "the same, compared with DBOS", unit: "runs/s",
		ours: source{"workflow 256 DIR", "rate"}, beside: "DBOS, one PostgreSQL", theirs: source{"dbos 256 DIR", "rate"}, target: 2.5},
	{name: "watch", what: "durable writes, 256 in flight, while one watcher follows all keys", unit: "writes/s",
		ours: source{"watch 256 DIR", "watched"}, beside: "without it", theirs: source{"watch 256 DIR", "alone"}, target: 0.8},
	{name: "topic", what: "batches of 100 events of 64 bytes, published and handled by one subscriber", unit: "events/s",
		ours: source{"topic 256 DIR", "events"}, beside: "durable writes", theirs: source{"topic 256 DIR", "writes"}, target: 1},
	{name: "balance", unit: "calls/s", slow: "4 minutes",
		what: "Zipf calls to six members that each run one handler of 4 ms at a time, after the leader has moved hot keys",
		ours: source{"balance 128 DIR", "enabled"}, beside: "no moves", theirs: source{"balance 128 DIR", "disabled"}, target: 1.2},
	{name: "memory/active", what: "memory of an active key, on top of its value of 64 bytes", unit: "bytes", less: true,
		ours: source{"memory 50000 DIR", "active"}, beside: wantedName, wanted: 900, target: 1},
	{name: "cold/reads", what: "uniform reads over HTTP of data that is five times the memory", unit: "reads/s", slow: "3 minutes",
		ours: source{coldPart, "rate"}, beside: "cached keys", theirs: source{coldPart, "cached"}},
	memoryRow("cold", coldPart, agentMemoryBytes, "3 minutes"),
	{name: "readers/memory", what: "the same with 400 HTTP readers and watchers of 1 MiB values that never read", unit: "MiB", less: true,
		ours: source{"readers 400 DIR", "rss"}, beside: "limit", wanted: memoryLimit >> 20, target: memoryTarget},
	{name: "expiry/p99", what: "p99 of 500 writes a second after 100,000 keys have expired in the same second", unit: "ms", less: true,
		ours: source{expiryPart, "p99"}, beside: "before", theirs: source{expiryPart, "before"}, target: 0.33, slow: "4 minutes"},
	{name: "expiry/rate", what: "keys that are deleted meanwhile", unit: "keys/s",
		ours: source{expiryPart, "rate"}, beside: "rate limit", wanted: 300, slow: "4 minutes"},
	{name: "retention/keys", unit: "keys", less: true, slow: "20 minutes",
		what: "20 minutes of workflows and idempotent calls, retained for a minute: most keys in the second half",
		ours: source{retentionPart, "second"}, beside: "first half", theirs: source{retentionPart, "first"}, target: 0.9},
	{name: "retention/rate", what: "calls in the second half", unit: "calls/s", slow: "20 minutes",
		ours: source{retentionPart, "second/rate"}, beside: "first half", theirs: source{retentionPart, "first/rate"}},
	memoryRow("retention", retentionPart, memoryLimit, "20 minutes"),
}, overloadRows("put", "writes"), overloadRows("keyed", "idempotent calls"), overloadRows("workflow", "workflows"), moveRows(), []row{
	largeRow(row{name: "memory", what: "5 million keys of 512 bytes on members with 256 MiB: peak resident anonymous memory of a member",
		unit: "MiB", less: true, beside: "limit", wanted: memoryLimit >> 20, target: memoryTarget}, "rss"),
	largeRow(row{name: "ready", what: "time from the start of a killed member until it is ready", unit: "s", less: true,
		beside: fewKeys, theirs: source{smallPart, "ready"}, target: 0.5}, "ready"),
	largeRow(row{name: "failover", what: "time until a key answers after its owner was killed", unit: "s", less: true,
		beside: fewKeys, theirs: source{smallPart, "failover"}, target: 0.5}, "failover"),
	largeRow(row{name: "idle", what: "processor time of an idle member", unit: "ms/s", less: true,
		beside: fewKeys, theirs: source{smallPart, "idle"}, target: 0.5}, "idle"),
	largeRow(row{name: "hot/64", what: "durable writes to 10,000 of the keys, 64 in flight", unit: "writes/s",
		beside: "etcd", theirs: source{"etcd 64 DIR", "rate"}, target: 2.5}, "hot/64"),
	largeRow(row{name: "hot/256", what: "the same, 256 in flight", unit: "writes/s",
		beside: "etcd", theirs: source{"etcd 256 DIR", "rate"}, target: 2.5}, "hot/256"),
	largeRow(row{name: "uniform", what: "durable writes to uniformly random keys, 256 in flight", unit: "writes/s",
		beside: "hot keys", theirs: source{largePart, "hot/256"}, target: 0.1}, "uniform"),
	largeRow(row{name: "disk/moved", what: "size of a store after a quarter of its ranges has left", unit: "MB", less: true,
		beside: "keys and values", theirs: source{largePart, "disk/moved/live"}, target: 0.67}, "disk/moved"),
	largeRow(row{name: "disk/deleted", what: "the same after half of the keys were deleted", unit: "MB", less: true,
		beside: "keys and values", theirs: source{largePart, "disk/deleted/live"}, target: 0.67}, "disk/deleted"),
	{name: "large/reminders", unit: "s", less: true, slow: "20 minutes",
		what: "1 million reminders wait without activations while a member is killed, and none is early or lost: the longest delay",
		ours: source{"reminders 1000000 DIR", "late"}, beside: wantedName, wanted: 1},
	{name: "large/sleepers", what: "peak memory of a member while 1 million runs start and wait", unit: "MiB", less: true,
		ours: source{"sleepers 1000000 DIR", "rss"}, beside: "limit", wanted: memoryLimit >> 20, target: memoryTarget, slow: "15 minutes"},
	{name: "large/topic", what: "peak memory of a member while 2.6 GiB of events are published and read", unit: "MiB", less: true,
		ours: source{"log 2700000 DIR", "rss"}, beside: "limit", wanted: memoryLimit >> 20, target: memoryTarget, slow: "5 minutes"},
	{name: "large/find", what: "a query of an index with 10 hits among 1 million keys: median latency", unit: "µs", less: true,
		ours: source{"find 1000000 DIR", "many"}, beside: fewKeys, theirs: source{"find 1000000 DIR", "few"},
		target: 0.33, slow: "5 minutes"},
	{name: "scale/idle", what: "100 members in virtual time: processor time of a member for an idle second", unit: "ms", less: true,
		ours: source{"size 100", "idle"}, beside: "20 members", theirs: source{"size 20", "idle"}, target: 1.0 / 6, slow: "8 minutes"},
	{name: "scale/step", what: "the same for one step of a change", unit: "ms", less: true,
		ours: source{"size 100", "step"}, beside: "20 members", theirs: source{"size 20", "step"}, target: 1.0 / 6, slow: "8 minutes"},
	{name: "scale/failover", what: "time until a key answers after its owner was killed", unit: "ms", less: true,
		ours: source{"size 100", "failover"}, beside: "3 members", theirs: source{"size 3", "failover"}, target: 0.67, slow: "8 minutes"},
	{name: "scale/balance", what: "copies on the fullest of 100 members in 3 zones", unit: "copies", less: true,
		ours: source{"size 100", "fullest"}, beside: "mean", theirs: source{"size 100", "mean"}, target: 0.8, slow: "8 minutes"},
}, rebalanceRows("add", "8 members are added to 24"), rebalanceRows("remove", "8 of 32 members are removed"),
	outsideRows(), logRows(), transferRows(), bulkRows(), waitRows())

var coldPart = fmt.Sprintf("cold %d DIR", coldKeys)

// memoryRow returns the row with the peak memory in a part.
func memoryRow(group, part string, limitBytes int, slow string) row {
	return row{name: group + "/memory", what: "peak resident anonymous memory of a member meanwhile", unit: "MiB", less: true,
		ours: source{part, "rss"}, beside: "limit", wanted: float64(limitBytes >> 20), target: memoryTarget, slow: slow}
}

func overloadRows(kind, calls string) []row {
	name, part := "overload/"+kind, "overload 256 DIR "+kind
	return []row{
		{name: name, what: calls + " that succeed in time under three times the capacity", unit: "calls/s",
			ours: source{part, "succeeded"}, beside: "capacity", theirs: source{part, "capacity"}, target: 0.8},
		memoryRow(name, part, memoryLimit, ""),
	}
}

// rebalanceRows returns the rows for a change with limited bandwidth.
func rebalanceRows(verb, what string) []row {
	part := "rebalance " + verb
	rows := []row{
		{name: "bytes", what: what + ", with limited bandwidth: bytes moved", unit: "MB",
			ours: source{part, "moved"}, beside: "minimum", theirs: source{part, "minimum"}, target: 0.67},
		{name: "time", what: "its duration in virtual time", unit: "s",
			ours: source{part, "took"}, beside: "minimum on the busiest link", theirs: source{part, "busiest"}, target: 0.5},
		{name: "plan/bytes", what: "mean error of the bytes that the plan predicts for each member", unit: "%",
			ours: source{part, "error/bytes"}, beside: wantedName, wanted: 15, target: 1},
		{name: "plan/time", what: "error of the duration that the plan predicts", unit: "%",
			ours: source{part, "error/took"}, beside: wantedName, wanted: 30, target: 1},
	}
	for i := range rows {
		rows[i].name = "scale/" + verb + "/" + rows[i].name
		rows[i].less = true
		rows[i].slow = "4 minutes"
	}
	return rows
}

const (
	largePart     = "large 5000000 DIR"
	expiryPart    = "expiry 100000 DIR"
	retentionPart = "retention 1200 DIR"
	memoryTarget  = 1 / 1.1
	smallPart     = "large 10000 DIR"
	fewKeys       = "with 10,000 keys"
)

// largeRow completes a row that shows a value of largePart.
func largeRow(r row, value string) row {
	r.name = "large/" + r.name
	r.ours = source{largePart, value}
	r.slow = "two hours"
	return r
}
