package inprocess

import (
	"context"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
)

func BenchmarkDevAdd(b *testing.B) {
	n, err := chainmail.Start(b.Context(), chainmail.Config{Dev: true})
	if err != nil {
		b.Fatal(err)
	}
	defer n.Close()
	b.ReportAllocs()
	for b.Loop() {
		if _, err := n.Counter().Add(b.Context(), "a", 1); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkDevAddParallel(b *testing.B) {
	n, err := chainmail.Start(b.Context(), chainmail.Config{Dev: true})
	if err != nil {
		b.Fatal(err)
	}
	defer n.Close()
	b.ReportAllocs()
	b.SetParallelism(64)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if _, err := n.Counter().Add(b.Context(), "a", 1); err != nil {
				b.Error(err)
			}
		}
	})
}

type point struct{ N int64 }

// points defines a type whose queries need no replica, so a benchmark measures only the path to the
// actor and back.
func points() (t *actor.Type[point], get *actor.Method[actor.None, int64], add *actor.Method[int64, int64]) {
	t = actor.NewType("point", actor.Options[point]{LocalReads: true})
	get = actor.Query(t, "get", func(_ context.Context, p *point, _ actor.None) (int64, error) { return p.N, nil })
	add = actor.Handle(t, "add", func(_ context.Context, p *point, n int64) (int64, error) { p.N += n; return p.N, nil })
	return t, get, add
}

// BenchmarkLocalAsk measures calls to an actor that this member owns.
func BenchmarkLocalAsk(b *testing.B) {
	typ, get, add := points()
	n, err := chainmail.Start(b.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{typ}})
	if err != nil {
		b.Fatal(err)
	}
	defer n.Close()
	b.Run("query", func(b *testing.B) {
		measure(b, func() error { _, err := get.Ask(b.Context(), n, "p", actor.None{}); return err })
	})
	b.Run("handle", func(b *testing.B) {
		measure(b, func() error { _, err := add.Ask(b.Context(), n, "p", 1); return err })
	})
}

// measure runs f repeatedly, and reports the median in addition to the mean.
func measure(b *testing.B, f func() error) {
	b.ReportAllocs()
	var took []time.Duration
	for b.Loop() {
		began := time.Now()
		if err := f(); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(began))
	}
	b.ReportMetric(float64(median(took)), "ns/median")
}

// BenchmarkRemoteAsk measures calls to an actor that another member owns, and compares them with a
// round trip of 64 bytes over plain TCP.
func BenchmarkRemoteAsk(b *testing.B) {
	typ, get, _ := points()
	nodes := loopbackCluster(b, 3, func(c *chainmail.Config) { c.Types = []actor.Registered{typ} })
	key := keyOf(b, nodes[0], "point", nodes[1].ID())
	ping, done := pingPong(b)
	defer done()
	var mine, bare []time.Duration
	b.ReportAllocs()
	for b.Loop() { // alternate, so that both run under the same load of the machine
		began := time.Now()
		if _, err := get.Ask(b.Context(), nodes[0], key, actor.None{}); err != nil {
			b.Fatal(err)
		}
		between := time.Now()
		ping()
		mine, bare = append(mine, between.Sub(began)), append(bare, time.Since(between))
	}
	b.ReportMetric(float64(median(mine)), "ns/median")
	b.ReportMetric(float64(median(mine))/float64(median(bare)), "x-of-bare-tcp")
}

// BenchmarkReplicatedPut writes values of 256 bytes to 10,000 keys on three members in this
// process. 256 callers do that at the same time. The processor time of a write depends less on what
// else the machine does than its duration.
func BenchmarkReplicatedPut(b *testing.B) {
	nodes := loopbackCluster(b, 3, nil)
	value := make([]byte, 256)
	put := func(key int) error {
		_, err := nodes[0].KV().Put(b.Context(), strconv.Itoa(key), value)
		return err
	}
	for i := range 10_000 {
		if err := put(i); err != nil {
			b.Fatal(err)
		}
	}
	const callers = 256
	b.SetParallelism(callers / runtime.GOMAXPROCS(0))
	b.ReportAllocs()
	b.ResetTimer()
	began := processorTime(b)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if err := put(rand.N(10_000)); err != nil {
				b.Error(err)
				return
			}
		}
	})
	b.ReportMetric(float64((processorTime(b)-began).Microseconds())/float64(b.N), "cpu-µs/op")
}

func processorTime(b *testing.B) time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		b.Fatal(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

func median(took []time.Duration) time.Duration {
	slices.Sort(took)
	return took[len(took)/2]
}

// pingPong returns a function that sends 64 bytes over TCP and waits for them to come back.
func pingPong(b *testing.B) (trip func(), done func()) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	go func() {
		c, err := l.Accept()
		if err == nil {
			// Hide the connection's type, so that io.Copy does not splice. A real server reads the bytes.
			io.Copy(c, struct{ io.Reader }{c})
			c.Close()
		}
	}()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		b.Fatal(err)
	}
	buf := make([]byte, 64)
	return func() {
		if _, err := c.Write(buf); err != nil {
			b.Fatal(err)
		}
		if _, err := io.ReadFull(c, buf); err != nil {
			b.Fatal(err)
		}
	}, func() { c.Close(); l.Close() }
}
