package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"chainmail/actor"
)

// parts are the measurements, by name. Each runs in a process of its own.
var parts = map[string]func(a arguments) (values, error){
	"cluster": func(a arguments) (values, error) { return partCluster(a.number(0), a.text(1), "") },
	"client":  func(a arguments) (values, error) { return partClient(a.number(0)) },
	"durable": func(a arguments) (values, error) { return partCluster(a.number(0), "", a.text(1)) },
	"floor":   func(a arguments) (values, error) { return partFloor(a.number(0)) },
	"raft":    func(a arguments) (values, error) { return partRaft(a.number(0)) },
	"etcd": func(a arguments) (values, error) {
		if a.text(2) == "restore" {
			return partEtcdRestore(a.number(0), a.text(1))
		}
		return partPeer("etcd", a.number(0), a.text(1), "")
	},
	"copy": func(a arguments) (values, error) {
		return asTest(func(t *testing.T) values { return measureCopy(t, a.number(0)) })
	},
	"memory": func(a arguments) (values, error) { return partMemory(a.number(0), a.text(1)) },
	"change": func(a arguments) (values, error) {
		return partChange(a.number(0), a.text(1), a.text(2), a.text(3), a.text(4))
	},
	"fill":     func(a arguments) (values, error) { return partFill(a.number(0), a.text(1), a.number(2), a.text(3)) },
	"replace":  func(a arguments) (values, error) { return partReplace(a.number(0), a.text(1)) },
	"distant":  func(a arguments) (values, error) { return partDistant(a.number(0), a.text(1), a.text(2), a.text(3)) },
	"restart":  func(a arguments) (values, error) { return partRestart(a.number(0), a.text(1)) },
	"snapshot": func(a arguments) (values, error) { return partSnapshot(a.number(0), a.text(1)) },
	"restore": func(a arguments) (values, error) {
		return partRestore(a.number(0)/restoreDivisor, a.text(1))
	},
	"store-floor": func(a arguments) (values, error) { return partStoreFloor(a.number(0), a.text(1), a.text(2)) },
	"large":       func(a arguments) (values, error) { return partLarge(a.number(0), a.text(1)) },
	"size": func(a arguments) (values, error) {
		return inVirtualTime(func(t *testing.T) values { return measureSize(t, a.number(0)) })
	},
	"rebalance": func(a arguments) (values, error) {
		return inVirtualTime(func(t *testing.T) values { return measureRebalance(t, a.text(0) == "add") })
	},
	"waits": func(a arguments) (values, error) {
		return asTest(func(t *testing.T) values { return measureWaits(t, a.text(0)) })
	},
	"messages":   func(a arguments) (values, error) { return partMessages(a.number(0), a.text(1)) },
	"restate":    func(a arguments) (values, error) { return partPeer("restate", a.number(0), a.text(1), a.text(2)) },
	"dbos":       func(a arguments) (values, error) { return partPeer("dbos", a.number(0), a.text(1), "") },
	"workflow":   func(a arguments) (values, error) { return partWorkflow(a.number(0), a.text(1)) },
	"sleepers":   func(a arguments) (values, error) { return partSleepers(a.number(0), a.text(1)) },
	"idempotent": func(a arguments) (values, error) { return partIdempotent(a.number(0), a.text(1)) },
	"expiry":     func(a arguments) (values, error) { return partExpiry(a.number(0), a.text(1)) },
	"watch":      func(a arguments) (values, error) { return partWatch(a.number(0), a.text(1)) },
	"topic":      func(a arguments) (values, error) { return partTopic(a.number(0), a.text(1)) },
	"log":        func(a arguments) (values, error) { return partLargeTopic(a.number(0), a.text(1)) },
	"find":       func(a arguments) (values, error) { return partFind(a.number(0), a.text(1)) },
	"overload":   func(a arguments) (values, error) { return partOverload(a.number(0), a.text(1), a.text(2)) },
	"retention":  func(a arguments) (values, error) { return partRetention(a.number(0), a.text(1)) },
	"readers":    func(a arguments) (values, error) { return partSlowReaders(a.number(0), a.text(1)) },
	"cold":       func(a arguments) (values, error) { return partColdReads(a.number(0), a.text(1)) },
	"outside":    func(a arguments) (values, error) { return partOutside(a.text(0), a.text(1)) },
	"append":     func(a arguments) (values, error) { return partAppend(a.number(0), a.text(1)) },
	"long-log":   func(a arguments) (values, error) { return partLongLog(a.number(0), a.text(1)) },
	"stream":     func(a arguments) (values, error) { return partStream(a.number(0), a.text(1), a.text(2)) },
	"nats":       func(a arguments) (values, error) { return partPeer("nats", a.number(0), a.text(1), a.text(2)) },
	"transfer":   func(a arguments) (values, error) { return partTransfer(a.number(0), a.text(1), a.text(2)) },
	"found":      func(a arguments) (values, error) { return partFound(a.number(0), a.text(1), a.text(2)) },
	"refill":     func(a arguments) (values, error) { return partRefill(a.number(0), a.text(1), a.text(2)) },
	"followers":  func(a arguments) (values, error) { return partFollowers(a.number(0), a.text(1)) },
	"balance":    func(a arguments) (values, error) { return partBalance(a.number(0), a.text(1)) },
	"reminders":  func(a arguments) (values, error) { return partReminders(a.number(0), a.text(1)) },
}

// helpers are processes that parts start.
var helpers = map[string]func(a arguments) error{
	"member":        func(a arguments) error { return partMember(a.text(0), a.text(1), a.text(2)) },
	"agent":         func(a arguments) error { return partAgent(a.text(0), agentTypes[a.text(1)]) },
	"command":       func(a arguments) error { return partCommand(a.text(0), a[1:]) },
	"caller":        func(a arguments) error { return partCaller(a.number(0), a.text(1)) },
	"turns":         func(a arguments) error { return partTurns(a.text(0), a.text(1)) },
	"store":         func(a arguments) error { return partStore(a.number(0), a.text(1), a.text(2)) },
	"etcd-store":    func(a arguments) error { return partPeerStore("etcd", a.number(0), a.text(1)) },
	"floor-replica": func(arguments) error { return partFloorReplica() },
	"raft-follower": func(a arguments) error { return partRaftFollower(a.text(0)) },
}

// agentTypes are the types of the members, by agents.types.
var agentTypes = map[string][]actor.Registered{"": {customers, meters}, "outside": outsideTypes, "bulk": bulkTypes}

// values are the results of one measurement, by name.
type values map[string]float64

// String formats the values as the continuation of a line.
func (v values) String() (s string) {
	for _, name := range slices.Sorted(maps.Keys(v)) {
		s += ", " + name + " " + number(v[name])
	}
	return s
}

// arguments are those of a part. Missing ones are empty.
type arguments []string

func (a arguments) text(i int) string {
	if i < len(a) {
		return a[i]
	}
	return ""
}

func (a arguments) number(i int) int {
	n, _ := strconv.Atoi(a.text(i))
	return n
}

// runPart is what the process of a part does. Measurements print their values.
func runPart(name string, a arguments) error {
	prepareHeap()
	if help, ok := helpers[name]; ok {
		return help(a)
	}
	measure, ok := parts[name]
	if !ok {
		return fmt.Errorf("no part is called %q", name)
	}
	go exitWithParent()
	v, err := measure(a)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(v)
}

func us(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
