package main

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
)

// The floor is the least work that a replicated write can cause. The caller's process stores the
// value in a map and sends it to two others over one connection each. They store it and confirm.
// The write is done when one of them has confirmed.
//
//	write    worker 4 B, number 4 B, key 8 B, value 256 B
//	confirm  worker 4 B, number 4 B
const (
	confirmSize = 8
	writeSize   = confirmSize + 8 + valueSize
)

// table is the state of one process of the floor.
type table struct {
	sync.Mutex
	values map[uint64][]byte
}

func (t *table) put(key uint64, value []byte) {
	t.Lock()
	t.values[key] = append(t.values[key][:0], value...)
	t.Unlock()
}

// acceptOne prints an address for the parent, and returns the parent's connection to it.
func acceptOne() (net.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	if err := json.NewEncoder(os.Stdout).Encode(l.Addr().String()); err != nil {
		return nil, err
	}
	return l.Accept()
}

// partFloorReplica stores and confirms what its parent writes.
func partFloorReplica() error {
	c, err := acceptOne()
	if err != nil {
		return err
	}
	t := table{values: map[uint64][]byte{}}
	r, w := bufio.NewReaderSize(c, 64<<10), bufio.NewWriterSize(c, 64<<10)
	frame := make([]byte, writeSize)
	for {
		if _, err := io.ReadFull(r, frame); err != nil {
			return nil // the parent has closed the connection
		}
		t.put(binary.BigEndian.Uint64(frame[confirmSize:]), frame[confirmSize+8:])
		// Writes fail if the parent has ended after the other replica's answers. The next read does, too.
		w.Write(frame[:confirmSize])
		if r.Buffered() < writeSize {
			w.Flush()
		}
	}
}

// sender writes frames to a connection. Frames that are added during a write go out as one batch.
type sender struct {
	mu      sync.Mutex
	added   *sync.Cond
	waiting []byte
}

func newSender(c net.Conn) *sender {
	s := &sender{}
	s.added = sync.NewCond(&s.mu)
	go func() {
		var out []byte
		for {
			s.mu.Lock()
			for len(s.waiting) == 0 {
				s.added.Wait()
			}
			out, s.waiting = s.waiting, out[:0]
			s.mu.Unlock()
			if _, err := c.Write(out); err != nil {
				return
			}
		}
	}()
	return s
}

func (s *sender) send(frame []byte) {
	s.mu.Lock()
	s.waiting = append(s.waiting, frame...)
	s.mu.Unlock()
	s.added.Signal()
}

// floor is the process that takes the writes.
type floor struct {
	mine     table
	replicas []*child
	conns    []net.Conn
	senders  []*sender
}

// startFloor starts the two other processes. confirmed is called for each answer of both.
func startFloor(confirmed func(worker uint32, frame []byte)) (*floor, error) {
	f := &floor{mine: table{values: map[uint64][]byte{}}}
	for range 2 {
		if err := f.dial("floor-replica", confirmed); err != nil {
			return nil, err
		}
	}
	return f, nil
}

func (f *floor) dial(part string, confirmed func(worker uint32, frame []byte)) error {
	p, c, err := dialChild(part)
	if err != nil {
		return err
	}
	go func() {
		r := bufio.NewReaderSize(c, 64<<10)
		var frame [confirmSize]byte
		for {
			if _, err := io.ReadFull(r, frame[:]); err != nil {
				return
			}
			confirmed(binary.BigEndian.Uint32(frame[:]), frame[:])
		}
	}()
	f.replicas, f.conns, f.senders = append(f.replicas, p), append(f.conns, c), append(f.senders, newSender(c))
	return nil
}

func (f *floor) write(frame []byte) {
	if f.mine.values != nil {
		f.mine.put(binary.BigEndian.Uint64(frame[confirmSize:]), frame[confirmSize+8:])
	}
	for _, s := range f.senders {
		s.send(frame)
	}
}

func (f *floor) stop() (err error) {
	for i, c := range f.conns {
		c.Close()
		err = cmp.Or(err, f.replicas[i].stop())
	}
	return err
}

// maxCallers is the largest number of writes in flight.
const maxCallers = 1 << 10

// caller is a worker of the floor, which has one write in flight.
type caller struct {
	number atomic.Uint32 // of the write that is not yet confirmed, else 0
	last   uint32
	frame  [writeSize]byte
	done   chan struct{}
}

// partFloor measures the floor.
func partFloor(inFlight int) (_ values, err error) {
	callers := make([]caller, maxCallers)
	for i := range callers {
		callers[i].done = make(chan struct{}, 1)
	}
	wake := func(worker uint32, frame []byte) {
		if w := &callers[worker]; w.number.CompareAndSwap(binary.BigEndian.Uint32(frame[4:]), 0) {
			w.done <- struct{}{}
		}
	}
	f, err := startFloor(wake)
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, f.stop()) }()
	return measureWrites(inFlight, f.replicas, func(worker int, r *rand.Rand) error {
		c := &callers[worker]
		c.last = max(c.last+1, 1)
		binary.BigEndian.PutUint32(c.frame[:], uint32(worker))
		binary.BigEndian.PutUint32(c.frame[4:], c.last)
		binary.BigEndian.PutUint64(c.frame[confirmSize:], r.Uint64N(manyKeys))
		c.number.Store(c.last)
		f.write(c.frame[:])
		<-c.done
		return nil
	})
}
