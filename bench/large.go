package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"chainmail/admin"
	"chainmail/bench/load"
	"chainmail/internal/member"
	"chainmail/internal/raw"
)

const (
	memoryLimit = 256 << 20 // of each member of a large cluster
	bulkLoaders = 512       // writes in flight while the keys are filled, so that many share a sync
	// stride spreads consecutive numbers over all keys. It is a prime.
	stride = 7919
)

// largeValueSize is the size of a randomValue. partColdReads changes it.
var largeValueSize = 512

// memoryVariable is the environment variable with Limits.Memory of all members of a part.
const memoryVariable = "CHAINMAIL_BENCH_MEMORY"

// large is a durable cluster with more data than memory. Its methods are the phases of partLarge.
type large struct {
	*cluster
	dir      string
	keys     int
	rss      *rssMonitor
	coldRate float64 // measured writes per second to uniformly random keys
	values   values  // of the current phase
}

// startLarge starts three durable members with a memory limit.
func startLarge(keys int, dir string) (*large, error) {
	if err := os.Setenv(memoryVariable, strconv.Itoa(memoryLimit)); err != nil {
		return nil, err
	}
	c, err := startCluster(dir)
	if err != nil {
		return nil, err
	}
	return &large{cluster: c, dir: dir, keys: keys, values: values{}}, nil
}

// partLarge takes one cluster through all phases. Any failed call ends it with an error.
func partLarge(keys int, dir string) (values, error) {
	l, err := startLarge(keys, dir)
	if err != nil {
		return nil, err
	}
	l.monitorMemory()
	all := values{}
	for _, phase := range []struct {
		name string
		run  func() error
	}{
		{"load", l.load}, {"idle", l.idle}, {"write", l.write}, {"read", l.read}, {"kill and restart", l.restart},
		{"save a snapshot", l.snapshot}, {"replace a member", l.replace}, {"add a member", l.grow}, {"delete", l.deleteHalf},
	} {
		began := time.Now()
		if err := phase.run(); err != nil {
			return nil, fmt.Errorf("%s: %w", phase.name, err)
		}
		peak := float64(l.rss.takePeak()) / (1 << 20)
		fmt.Fprintf(os.Stderr, "%d keys: %s took %s and at most %.0f MiB%s\n",
			keys, phase.name, time.Since(began).Round(time.Second), peak, l.values)
		maps.Copy(all, l.values)
		clear(l.values)
		all["rss"] = max(all["rss"], peak)
	}
	l.rss.stop()
	return all, l.stop()
}

func (l *large) monitorMemory() {
	l.rss = startRSSMonitor()
	l.rss.add(os.Getpid())
	for _, m := range l.others {
		l.rss.add(m.cmd.Process.Pid)
	}
}

// randomValue returns a value that cannot be compressed.
func randomValue() []byte { return load.RandomBytes(largeValueSize) }

func (l *large) put(i int) error {
	_, err := l.KV().Put(context.Background(), key(i), randomValue())
	return err
}

func (l *large) get(i int) error {
	value, _, err := l.KV().Get(context.Background(), key(i))
	if err == nil && len(value) != largeValueSize {
		err = fmt.Errorf("key %s has %d bytes, not %d", key(i), len(value), largeValueSize)
	}
	return err
}

func (l *large) load() error { return inParallel(bulkLoaders, l.keys, l.put) }

// idle measures the processor time of a member after its compactions have ended.
func (l *large) idle() error {
	for last := int64(-1); last != diskBytes(l.dir); time.Sleep(window) {
		last = diskBytes(l.dir)
	}
	before := processorTime(l.others)
	time.Sleep(5 * window)
	l.values["idle"] = ms(processorTime(l.others)-before) / (5 * window).Seconds() / 3
	return nil
}

func (l *large) write() error {
	hot := min(manyKeys, l.keys)
	if err := inParallel(loaders, hot, l.put); err != nil {
		return err
	}
	for _, w := range []struct {
		name           string
		inFlight, keys int
	}{{"hot/64", 64, hot}, {"hot/256", 256, hot}, {"uniform", 256, l.keys}} {
		r, err := load.Closed(w.inFlight, warmUp, 3*window, func(_ int, r *rand.Rand) error { return l.put(r.IntN(w.keys)) })
		if err != nil {
			return err
		}
		l.values[w.name] = r.Rate
	}
	l.coldRate = l.values["uniform"]
	return nil
}

// read reads a tenth of the keys, which is about as much as fits into memory.
func (l *large) read() error {
	return inParallel(256, l.keys/10, func(i int) error { return l.get(i * stride % l.keys) })
}

// restart kills m2, and measures the time until one of its keys answers. Then it measures the start of m2.
func (l *large) restart() error {
	owned := 0
	for ; ; owned++ {
		if at, err := l.Admin().Locate("kv", key(owned)); err != nil {
			return err
		} else if at.Owner == "m2" {
			break
		}
	}
	began := time.Now()
	l.kill(0)
	if err := l.get(owned); err != nil {
		return err
	}
	l.values["failover"] = time.Since(began).Seconds()
	began = time.Now()
	err := l.join("m2")
	l.values["ready"] = time.Since(began).Seconds()
	return err
}

// kill ends the child at index i with SIGKILL.
func (l *large) kill(i int) {
	l.others[i].cmd.Process.Kill()
	l.others[i].cmd.Wait()
	l.others = slices.Delete(l.others, i, i+1)
}

// join starts a member, and waits until it is ready.
func (l *large) join(id string) error {
	m, err := startChild("member", id, l.dir, l.Addr())
	if err != nil {
		return err
	}
	l.others = append(l.others, m)
	if l.rss != nil {
		l.rss.add(m.cmd.Process.Pid)
	}
	return cmp.Or(m.Decode(new(string)), m.ask(awaitReady, new(bool)))
}

// snapshot reads all keys in the way that the HTTP API does for cluster snapshot save.
func (l *large) snapshot() error {
	q, saved := raw.SnapshotQuery{Types: []string{"kv"}}, 0
	for more := true; more; {
		page, err := member.Of(l).ReadSnapshot(context.Background(), q)
		if err != nil {
			return err
		}
		saved += len(page.Keys)
		more = page.More
		q.From = page.Next
	}
	if saved != l.keys {
		return fmt.Errorf("%d keys were saved, not %d", saved, l.keys)
	}
	return nil
}

// replace replaces m3 by m4 under reads and writes of cold keys, at a quarter of their highest rate. The
// calls do not wait for each other, so a fixed rate would overload a slow machine whatever the members do.
func (l *large) replace() error {
	if err := l.join("m4"); err != nil {
		return err
	}
	calls := load.StartSteady(time.Duration(4*float64(time.Second)/l.coldRate), func(i int) error {
		if i%2 == 0 {
			return l.put(i * stride % l.keys)
		}
		return l.get(i * stride % l.keys)
	})
	err := l.change(admin.ChangeRequest{Add: []string{"m4"}, Remove: []string{"m3"}})
	calls.Stop()
	_, failed := calls.Take()
	l.kill(0) // m3
	return cmp.Or(err, failed)
}

func (l *large) change(q admin.ChangeRequest) error {
	ch, err := l.Coordinator().Submit(context.Background(), q)
	if err == nil {
		_, err = l.Coordinator().Wait(context.Background(), ch.ID)
	}
	return err
}

// grow adds a fourth member, so that a quarter of its ranges leaves m1.
func (l *large) grow() error {
	if err := cmp.Or(l.join("m5"), l.change(admin.ChangeRequest{Add: []string{"m5"}})); err != nil {
		return err
	}
	return l.awaitSpace("disk/moved", 1)
}

func (l *large) deleteHalf() error {
	err := inParallel(bulkLoaders, l.keys/2, func(i int) error {
		_, err := l.KV().Delete(context.Background(), key(2*i))
		return err
	})
	if err != nil {
		return err
	}
	return l.awaitSpace("disk/deleted", 2)
}

// awaitSpace waits until no member has orphans and the store of m1 has not shrunk for reclaimWait. Then it
// records the size of that store and of its live data. Of the keys, every nth still exists.
func (l *large) awaitSpace(name string, nth int) error {
	held := 0
	for i := nth - 1; i < l.keys; i += nth {
		at, err := l.Admin().Locate("kv", key(i))
		if err != nil {
			return err
		}
		if slices.Contains(at.Replicas, l.ID()) {
			held++
		}
	}
	dir := filepath.Join(l.dir, l.ID(), "copies")
	hasOrphans := func(m admin.MemberStatus) bool { return m.Sweeping || m.Orphans > 0 }
	smallest := diskBytes(dir)
	for since := time.Now(); time.Since(since) < reclaimWait; time.Sleep(warmUp) {
		if size := diskBytes(dir); size < smallest-smallest/100 || l.anyMember(hasOrphans) {
			smallest = size
			since = time.Now()
		}
	}
	l.values[name], l.values[name+"/live"] = float64(diskBytes(dir))/1e6, float64(held*(len(key(0))+largeValueSize))/1e6
	return nil
}

// anyMember reports whether the status of some member meets a condition.
func (l *large) anyMember(condition func(admin.MemberStatus) bool) bool {
	return slices.ContainsFunc(l.Admin().Members(context.Background()), condition)
}

// diskBytes returns the size of the files below a directory. It ignores files that vanish meanwhile.
func diskBytes(dir string) (sum int64) {
	filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			if info, err := e.Info(); err == nil {
				sum += info.Size()
			}
		}
		return nil
	})
	return sum
}

// partReminders sets one reminder for each key, and kills a member while they wait. It fails if a waiting
// reminder keeps its key active, or if one fires early or not at all.
func partReminders(keys int, dir string) (values, error) {
	l, err := startLarge(keys, dir)
	if err != nil {
		return nil, err
	}
	ctx := context.Background()
	delay := 5*time.Second + time.Duration(keys)*500*time.Microsecond // longer than it takes to set all
	first := time.Now().Add(delay)
	err = inParallel(bulkLoaders, keys, func(i int) error {
		_, err := setAlarm.Ask(ctx, l, key(i), delay)
		return err
	})
	if err != nil {
		return nil, err
	}
	last := time.Now().Add(delay)
	isActive := func(m admin.MemberStatus) bool { return m.Activations > 0 }
	for l.anyMember(isActive) {
		time.Sleep(warmUp)
		if time.Now().After(first) {
			return nil, errors.New("keys have stayed active until the first reminder was due")
		}
	}
	l.kill(0)
	for time.Sleep(time.Until(last) + window); l.anyMember(isActive); { // the overdue reminders are still firing
		time.Sleep(warmUp)
	}
	late, err := l.checkAlarms()
	return values{"late": late.Seconds()}, cmp.Or(err, l.stop())
}

// checkAlarms returns the longest delay of the reminders, all of which must have fired. It lists the keys,
// because a call would activate a key and so fire a reminder that the sweep has missed.
func (l *large) checkAlarms() (late time.Duration, err error) {
	listed := 0
	for e, err := range alarms.List(context.Background(), l, "") {
		if err != nil {
			return 0, err
		}
		if a := e.State; a.Fired == 0 {
			return 0, fmt.Errorf("the reminder of key %s has not fired", e.Key)
		} else if a.Fired < a.Due {
			return 0, fmt.Errorf("the reminder of key %s was due at %s, but fired at %s", e.Key, time.Unix(0, a.Due), time.Unix(0, a.Fired))
		}
		listed = listed + 1
		late = max(late, time.Duration(e.State.Fired-e.State.Due))
	}
	if listed != l.keys {
		return 0, fmt.Errorf("%d keys were listed, not %d", listed, l.keys)
	}
	return late, nil
}
