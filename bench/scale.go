package main

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

const (
	scaleLatency   = 250 * time.Microsecond // one way
	scaleBandwidth = 256 << 10              // bytes per second; it is so low that a minute of data fits into memory
	scaleValueSize = 4 << 10
	keysPerMember  = 500
)

// inVirtualTime is like asTest, and runs the measurement in a synctest bubble.
func inVirtualTime(measure func(*testing.T) values) (values, error) {
	return asTest(func(t *testing.T) (v values) {
		synctest.Test(t, func(t *testing.T) { v = measure(t) })
		return v
	})
}

// asTest runs a measurement as a test, because only that can create a synctest bubble. It prints the values
// and ends the process.
func asTest(measure func(*testing.T) values) (values, error) {
	out := json.NewEncoder(os.Stdout)
	os.Stdout = os.Stderr // for the messages of package testing
	testing.Main(func(string, string) (bool, error) { return true, nil }, []testing.InternalTest{{Name: "scale", F: func(t *testing.T) {
		if err := out.Encode(measure(t)); err != nil {
			t.Fatal(err)
		}
	}}}, nil, nil)
	panic("testing.Main has returned")
}

// kit is a cluster of the test kit, in three zones.
type kit struct {
	*chainmailtest.Cluster
	t *testing.T
}

func newKit(t *testing.T, members, keys, valueSize int) kit {
	fmt.Fprintf(os.Stderr, "forming a cluster of %d members with %d keys\n", members, keys)
	k := kit{chainmailtest.New(t, chainmailtest.Options{Members: members, Latency: scaleLatency,
		Config: func(i int, c *chainmail.Config) { c.Zone = fmt.Sprint("zone", i%3) }}), t}
	value := make([]byte, valueSize)
	k.must(inParallel(bulkLoaders, keys, func(i int) error {
		_, err := k.Any().KV().Put(t.Context(), key(i), value)
		return err
	}))
	time.Sleep(window) // until the last commits have reached all replicas
	return k
}

func (k kit) must(err error) {
	if err != nil {
		k.t.Fatal(err)
	}
}

func (k kit) ids(which []int) (out []string) {
	for _, i := range which {
		out = append(out, k.Node(i).ID())
	}
	return out
}

// change returns when a change is done.
func (k kit) change(q admin.ChangeRequest) {
	ch, err := k.Node(0).Coordinator().Submit(k.t.Context(), q)
	k.must(err)
	began := time.Now()
	for step := range ch.Steps {
		k.must(coordinator.Of(k.Node(0)).Await(k.t.Context(), func(p *membership.Placement) bool {
			return p.Version > ch.Started && (p.Running == nil || p.Running.StepDone > step)
		}))
		fmt.Fprintf(os.Stderr, "step %d of %d is done after %.1f s of virtual time\n", step+1, ch.Steps, time.Since(began).Seconds())
	}
	_, err = k.Node(0).Coordinator().Wait(k.t.Context(), ch.ID)
	k.must(err)
}

// measureSize measures what depends on the number of members. Each member holds the same number of keys.
func measureSize(t *testing.T, members int) values {
	const idleSeconds, steps = 5, 4
	k, v := newKit(t, members, members*keysPerMember, 64), values{}
	copies, fullest := 0, 0
	for _, m := range k.Node(0).Admin().Members(t.Context()) {
		copies = copies + m.Copies
		fullest = max(fullest, m.Copies)
	}
	v["fullest"], v["mean"] = float64(fullest), float64(copies)/float64(members)

	before := processorTime(nil)
	time.Sleep(idleSeconds * time.Second)
	v["idle"] = ms(processorTime(nil)-before) / idleSeconds / float64(members)

	victim, owned := members-1, 0
	for k.Owner("kv", key(owned)) != victim {
		owned++
	}
	began := time.Now()
	k.Kill(victim)
	_, _, err := k.Node(0).KV().Get(t.Context(), key(owned))
	k.must(err)
	v["failover"] = ms(time.Since(began))
	k.Restart(victim)
	k.Settle()

	joining := k.ids(k.Standby(steps))
	before = processorTime(nil)
	k.change(admin.ChangeRequest{Add: joining})
	v["step"] = ms(processorTime(nil)-before)/steps/float64(members) + ms(k.ringBuildTime())
	return v
}

// ringBuildTime returns the processor time for building a ring. Each real member spends it in each step, but the
// members of one process share their rings.
func (k kit) ringBuildTime() time.Duration {
	const builds = 100
	p, before := coordinator.Of(k.Node(0)).Placement(), processorTime(nil)
	for range builds {
		_, err := ring.New(p.Ring, p.Base)
		k.must(err)
	}
	return (processorTime(nil) - before) / builds
}

// measureRebalance adds 8 members to 24, or removes 8 of 32. The busiest link needs about a minute for the
// copies that the first and the last ring imply.
func measureRebalance(t *testing.T, adds bool) values {
	const few, many, replicas = 24, 32, 3
	members, part := many, replicas*(1.0/few-1.0/many) // of the keys, that a member gains
	if adds {
		members = few
		part = replicas * 1.0 / many
	}
	keys := int(time.Minute.Seconds() * scaleBandwidth / scaleValueSize / part)
	k := newKit(t, members, keys, scaleValueSize)
	var q admin.ChangeRequest
	if adds {
		q.Add = k.ids(k.Standby(many - few))
	} else {
		q.Remove = k.ids([]int{24, 25, 26, 27, 28, 29, 30, 31})
	}
	plan, err := k.Node(0).Coordinator().Plan(t.Context(), q)
	k.must(err)
	first := k.replicaSets(keys)
	k.Limit(scaleBandwidth)

	var took time.Duration
	sent, received := k.traffic(func() {
		began := time.Now()
		k.change(q)
		took = time.Since(began)
	})
	gained := map[string]float64{}
	for i, set := range k.replicaSets(keys) {
		for _, id := range set {
			if !slices.Contains(first[i], id) {
				gained[id] += scaleValueSize
			}
		}
	}
	v := values{"took": took.Seconds(), "planned/took": plan.DurationAt(scaleBandwidth).Seconds()}
	for _, x := range plan.Transfers {
		v["minimum"], v["busiest"] = v["minimum"]+gained[x.Member]/1e6, max(v["busiest"], gained[x.Member]/scaleBandwidth)
		v["moved"] += received[x.Member] / 1e6
		v["error/bytes"] += math.Abs(float64(x.ReceivesBytes)-received[x.Member]) + math.Abs(float64(x.SendsBytes)-sent[x.Member])
	}
	v["error/bytes"] *= 100 / (2 * v["moved"] * 1e6)
	v["error/took"] = 100 * math.Abs(v["planned/took"]-v["took"]) / v["took"]
	return v
}

func (k kit) replicaSets(keys int) (out [][]string) {
	for i := range keys {
		at, err := k.Node(0).Admin().Locate("kv", key(i))
		k.must(err)
		out = append(out, at.Replicas)
	}
	return out
}

// traffic returns the bytes that each member sends and receives during f, beyond those of an idle cluster.
func (k kit) traffic(f func()) (sent, received map[string]float64) {
	sent = map[string]float64{}
	received = map[string]float64{}
	add := func(factor float64) {
		for i := range k.Len() {
			out, in := k.Traffic(i)
			sent[k.Node(i).ID()] += factor * float64(out)
			received[k.Node(i).ID()] += factor * float64(in)
		}
	}
	add(-1)
	time.Sleep(window)
	add(1)
	idleSent, idleReceived, began := sent, received, time.Now()
	sent = map[string]float64{}
	received = map[string]float64{}
	add(-1)
	f()
	add(1)
	for id := range sent {
		windows := float64(time.Since(began)) / float64(window)
		sent[id] = sent[id] - windows*idleSent[id]
		received[id] = received[id] - windows*idleReceived[id]
	}
	return sent, received
}
