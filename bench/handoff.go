package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"runtime"
	"runtime/debug"
	"slices"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/bench/load"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
)

// partHandoff measures how fast a member that joins three others receives its keys. All members are
// in this process.
func partHandoff(keyCount, size int) (values, error) {
	nodes, err := startThree()
	if err != nil {
		return nil, err
	}
	value := make([]byte, size)
	if err := inParallel(loaders, keyCount, func(i int) error {
		_, err := nodes[0].KV().Put(context.Background(), key(i), value)
		return err
	}); err != nil {
		return nil, err
	}
	if _, err := chainmail.Start(context.Background(), settings("m4", "", nodes[0].Addr())); err != nil {
		return nil, err
	}
	warmHeap(keyCount, size)
	stop, err := startProfile("all")
	if err != nil {
		return nil, err
	}
	// The other members learn of the end only with the next message of Raft, up to 100 ms later.
	leader := slices.IndexFunc(nodes, func(n *chainmail.Node) bool { return coordinator.Of(n).IsLeader() })
	took, err := addToRing(nodes[max(leader, 0)], "m4")
	if err := cmp.Or(err, stop()); err != nil {
		return nil, err
	}
	for _, m := range nodes[0].Admin().Members(context.Background()) {
		if m.ID == "m4" {
			gained := float64(m.TakenKeys) * float64(size)
			return values{"rate": gained / 1e6 / took.Seconds(), "wire": float64(m.BytesIn) / gained, "took": ms(took)}, nil
		}
	}
	return nil, errors.New("member m4 has joined, but is not listed")
}

// warmHeap prepares the heap for a measurement. It fills enough memory for keyCount keys and frees it
// again. It also turns the garbage collector off. New memory is slow to use, so without warmHeap the
// results vary by up to a third.
func warmHeap(keyCount, size int) {
	const piece = 64 << 10
	perKey := size + size/4 + 256 // Go rounds sizes up, and a key needs more than its value
	runtime.GC()
	debug.SetGCPercent(-1)
	used := make([][]byte, keyCount*perKey/piece)
	for i := range used {
		used[i] = bytes.Repeat([]byte{1}, piece)
	}
	runtime.KeepAlive(used)
	runtime.GC()
}

// startThree starts a cluster of three members in this process.
func startThree() ([]*chainmail.Node, error) {
	var nodes []*chainmail.Node
	voters := map[string]string{}
	for _, id := range []string{"m1", "m2", "m3"} {
		n, err := chainmail.Start(context.Background(), settings(id, ""))
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
		voters[id] = n.Addr()
	}
	return nodes, bootstrapNodes(voters, nodes...)
}

// addToRing puts a member that has joined on the ring. It returns how long the change took, from its
// submission to its end in the log.
func addToRing(n *chainmail.Node, id string) (time.Duration, error) {
	ctx, done := context.WithTimeout(context.Background(), waitTimeout)
	defer done()
	if err := coordinator.Of(n).Await(ctx, func(p *membership.Placement) bool {
		m, _ := p.Member(id)
		return m.Incarnation != 0
	}); err != nil {
		return 0, fmt.Errorf("member %s has not joined: %w", id, err)
	}
	began := time.Now()
	ch, err := n.Coordinator().Submit(ctx, admin.ChangeRequest{Add: []string{id}})
	if err == nil {
		_, err = n.Coordinator().Wait(ctx, ch.ID)
	}
	return time.Since(began), err
}

// partJoin measures what callers notice while a member joins. Each member is a process of its own.
// With collect, nobody joins, and one member collects its garbage instead.
func partJoin(keyCount int, collect bool) (values, error) {
	c, keys, err := startClusterWithKeys("", "kv", "", keyCount)
	if err != nil {
		return nil, err
	}
	if err := fill(c.Node, keys, valueSize); err != nil {
		return nil, err
	}
	if err := c.settle(); err != nil {
		return nil, err
	}
	joiner, err := startChild("member", "m4", "", c.Addr())
	if err != nil {
		return nil, err
	}
	c.others = append(c.others, joiner)
	value := make([]byte, valueSize)
	s := load.StartSteady(time.Second/2000, func(i int) (err error) {
		k := keys[i*7919%keyCount] // a prime, so that the keys are spread
		if i%2 == 0 {
			_, err = c.KV().Put(context.Background(), k, value)
		} else {
			_, _, err = c.KV().Get(context.Background(), k)
		}
		return err
	})
	time.Sleep(warmUp)
	s.Take()
	time.Sleep(window)
	calm, err := s.Take()
	if err != nil {
		return nil, err
	}
	if collect {
		go runtime.GC()
		time.Sleep(window)
	} else if _, err := addToRing(c.Node, "m4"); err != nil {
		return nil, err
	}
	meanwhile, err := s.Take()
	if err != nil {
		return nil, err
	}
	s.Stop()
	return values{"before": ms(calm.Quantile(0.99)), "p99": ms(meanwhile.Quantile(0.99)), "longest": ms(meanwhile.Longest())}, c.stop()
}

// partCopy sends the content of a map over a TCP connection into another map: the least work that a
// handoff can cause. With checked, both sides also compute the checksums of a handoff.
func partCopy(keyCount, size int, checked bool) (values, error) {
	check := func([]byte) {}
	if checked {
		check = checkTwice
	}
	m := make(map[string][]byte, keyCount)
	for i := range keyCount {
		m[key(i)] = bytes.Repeat([]byte{1}, size) // zeros would all be one page of the system
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close()
	got := make(chan error, 1)
	go func() { got <- receive(l, keyCount, check) }()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	warmHeap(keyCount, size)
	began := time.Now()
	w := bufio.NewWriterSize(c, 256<<10)
	var h [8]byte
	for k, v := range m {
		binary.BigEndian.PutUint32(h[:], uint32(len(k)))
		binary.BigEndian.PutUint32(h[4:], uint32(len(v)))
		check(v)
		w.Write(h[:])
		w.WriteString(k)
		w.Write(v)
	}
	if err := w.Flush(); err != nil {
		return nil, err
	}
	err = <-got
	took := time.Since(began)
	return values{"rate": float64(keyCount*size) / 1e6 / took.Seconds(), "took": ms(took)}, err
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checkTwice computes two checksums of a value. They represent those of its page and of its frame.
func checkTwice(value []byte) {
	crc32.Checksum(value, castagnoli)
	crc32.Checksum(value, castagnoli)
}

func receive(l net.Listener, keys int, check func([]byte)) error {
	c, err := l.Accept()
	if err != nil {
		return err
	}
	defer c.Close()
	r := bufio.NewReaderSize(c, 256<<10)
	m := map[string][]byte{}
	var h [8]byte
	for len(m) < keys {
		if _, err := io.ReadFull(r, h[:]); err != nil {
			return err
		}
		kl := binary.BigEndian.Uint32(h[:])
		b := make([]byte, kl+binary.BigEndian.Uint32(h[4:]))
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		check(b[kl:])
		m[string(b[:kl])] = b[kl:]
	}
	return nil
}
