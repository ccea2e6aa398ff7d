package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"sync"
	"time"

	"chainmail"
	"chainmail/bench/load"
	"chainmail/coordinator"
	"chainmail/internal/member"
)

// waitTimeout is how long the bench waits for members to start, and for changes.
const waitTimeout = 2 * time.Minute

// settings returns the settings of a member. Without a directory its copies are in memory.
func settings(id, dir string, join ...string) chainmail.Config {
	c := chainmail.Config{NodeID: id, BindAddr: "127.0.0.1:0", RetryJoin: join, Raft: chainmail.Raft{Heartbeat: time.Second},
		Membership: chainmail.Membership{RemoveDownAfter: -1}, Types: types, IdempotencyRetention: retention}
	c.Limits.Memory, _ = strconv.ParseInt(os.Getenv(memoryVariable), 10, 64) // 0 if it is not set
	if dir == "" {
		c.Store = chainmail.StoreMemory
	} else {
		c.DataDir = filepath.Join(dir, id)
	}
	return c
}

// partMember is a member in a process of its own. It prints its address, and reads the addresses of
// the members with which it forms a cluster. After that it answers questions.
func partMember(id, dir, join string) error {
	var addrs []string
	if join != "" {
		addrs = append(addrs, join)
	}
	n, err := chainmail.Start(context.Background(), settings(id, dir, addrs...))
	if err != nil {
		return err
	}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	if err := out.Encode(n.Addr()); err != nil {
		return err
	}
	if join == "" {
		var voters map[string]string
		if err := in.Decode(&voters); err != nil {
			return err
		}
		ctx, done := context.WithTimeout(context.Background(), waitTimeout)
		defer done()
		if err := coordinator.Of(n).Bootstrap(ctx, voters, true); err != nil {
			return err
		}
	}
	var stop func() error
	for {
		var question string
		if in.Decode(&question) != nil {
			return nil // the parent has closed the input, or is gone
		}
		var answer any = true
		switch question {
		case askCounters:
			answer = counters(n)
		case awaitReady:
			err = n.WaitReady(context.Background())
		case beginProfile:
			stop, err = startProfile(id)
		case stopProfile:
			err = stop()
		}
		if err := cmp.Or(err, out.Encode(answer)); err != nil {
			return err
		}
	}
}

// Commands that the parent sends to a member in a child process.
const (
	askCounters  = "counters"
	awaitReady   = "ready"
	beginProfile = "profile"
	stopProfile  = "profiled"
)

// heap returns the bytes that this member uses after a collection. It also writes their profile, if
// one is wanted.
func heap(member string) (float64, error) {
	runtime.GC()
	runtime.GC() // the first one only empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc), writeHeap(member)
}

// cluster is a cluster of three members. This process is m1, and the others are its children.
type cluster struct {
	*chainmail.Node
	others []*child
}

func startCluster(dir string) (*cluster, error) {
	n, err := chainmail.Start(context.Background(), settings("m1", dir))
	if err != nil {
		return nil, err
	}
	c := &cluster{Node: n}
	return c, c.bootstrap(dir)
}

// bootstrap starts the other members, and waits until the cluster serves.
func (c *cluster) bootstrap(dir string) error {
	voters := map[string]string{c.ID(): c.Addr()}
	for _, id := range []string{"m2", "m3"} {
		m, err := startChild("member", id, dir, "")
		if err != nil {
			return err
		}
		c.others = append(c.others, m)
		var addr string
		if err := m.Decode(&addr); err != nil {
			return fmt.Errorf("member %s has not started: %w", id, err)
		}
		voters[id] = addr
	}
	for _, m := range c.others {
		if err := m.Encode(voters); err != nil {
			return err
		}
	}
	ctx, done := context.WithTimeout(context.Background(), waitTimeout)
	defer done()
	if err := coordinator.Of(c.Node).Bootstrap(ctx, voters, true); err != nil {
		return err
	}
	return c.WaitReady(ctx)
}

// stop ends all members. Nothing is handed over, because nobody needs the keys any more.
func (c *cluster) stop() error {
	err := member.Of(c).Crash()
	for _, m := range c.others {
		err = errors.Join(err, m.stop())
	}
	return err
}

// startClusterWithKeys starts a cluster, and chooses count keys of a type that owner owns. If owner is
// "", the keys may have any owner.
func startClusterWithKeys(dir, typ, owner string, count int) (c *cluster, keys []string, err error) {
	if c, err = startCluster(dir); err != nil {
		return nil, nil, err
	}
	for i := 0; len(keys) < count; i++ {
		l, err := c.Admin().Locate(typ, key(i))
		if err != nil {
			return nil, nil, err
		}
		if owner == "" || l.Owner == owner {
			keys = append(keys, key(i))
		}
	}
	return c, keys, nil
}

func key(i int) string { return load.Key(i) }

// loaders is how many writes are in flight while keys are filled.
const loaders = 64

// fill writes a value of the given size to each key.
func fill(n *chainmail.Node, keys []string, size int) error {
	value := make([]byte, size)
	return inParallel(loaders, len(keys), func(i int) error {
		_, err := n.KV().Put(context.Background(), keys[i], value)
		return err
	})
}

// inParallel calls f for each number below count, with inFlight calls at a time. It returns the first
// error.
func inParallel(inFlight, count int, f func(i int) error) error {
	errs := make(chan error, inFlight)
	var wg sync.WaitGroup
	for w := range inFlight {
		wg.Go(func() {
			for i := w; i < count; i += inFlight {
				if err := f(i); err != nil {
					errs <- err
					return
				}
			}
		})
	}
	wg.Wait()
	close(errs)
	return <-errs
}
