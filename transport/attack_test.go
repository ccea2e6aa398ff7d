package transport

import (
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// traffic sends messages and requests between two members until stop is closed. It fails the test
// if one is lost.
func traffic(t *testing.T, a, b *member, stop chan struct{}) (wait func() int) {
	var wg sync.WaitGroup
	sent := 0
	wg.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
			}
			if err := a.Send(b.id, Messages, 1, []byte("legitimate")); err != nil {
				t.Errorf("send: %v", err)
				return
			}
			sent++
			if _, err := a.RequestMember(ctx5(t), b.id, 1, []byte("legitimate")); err != nil {
				t.Errorf("request: %v", err)
				return
			}
		}
	})
	return func() int { wg.Wait(); return sent }
}

// Invalid input on the port is answered by closing its connection immediately. Other connections
// are not affected.
func TestGarbageOnThePort(t *testing.T) {
	for _, mode := range []string{"plain", "TLS"} {
		t.Run(mode, func(t *testing.T) {
			n, ca := loopback(t), newAuthority(t)
			set := func(id string) func(*member, *Config) {
				if mode == "plain" {
					return func(*member, *Config) {}
				}
				return secured(ca.config(ca.issue("chainmail://prod/member/" + id)))
			}
			a, b := n.start("a", &recorder{}, set("a")), n.start("b", &recorder{}, set("b"))
			a.Send("b", Messages, 1, nil)
			if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err != nil {
				t.Fatal(err)
			}
			eventually(t, "traffic begins", func() bool { return len(b.receivedFrame()) == 1 && b.Stats().Open == 2 })
			goroutines := runtime.NumGoroutine()
			stop := make(chan struct{})
			wait := traffic(t, a, b, stop)
			seed := testenv.Seed(t)
			var wg sync.WaitGroup
			for w := range 4 {
				wg.Go(func() { garbage(t, b.addr, rand.New(rand.NewPCG(seed, uint64(w))), 100) })
			}
			wg.Wait()
			close(stop)
			sent := wait()
			eventually(t, "all messages arrive", func() bool { return len(b.receivedFrame()) == sent+1 })
			eventually(t, "nothing is left of the garbage", func() bool {
				return b.Stats().Open == 2 && runtime.NumGoroutine() <= goroutines
			})
			eventually(t, fmt.Sprintf("all garbage is refused, seed %d", seed), func() bool {
				refused := uint64(0)
				for _, k := range b.Stats().Refused {
					refused += k
				}
				return refused == 400
			})
			if sent == 0 || a.down() > 0 {
				t.Errorf("seed %d: %d messages, %d losses", seed, sent, a.down())
			}
		})
	}
}

// garbage opens connections one after another and writes to each: random bytes, or valid ones that
// become invalid.
func garbage(t *testing.T, addr string, r *rand.Rand, conns int) {
	starts := [][]byte{nil, []byte(helloMagic), []byte(refusedMagic), {22, 3, 1, 0, 200}, []byte("GET / HTTP/1.1\r\n")}
	for range conns {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Error(err)
			return
		}
		b := slices.Clone(starts[r.IntN(len(starts))])
		for range 64 + r.IntN(4000) {
			b = append(b, byte(r.Uint32()))
		}
		c.SetDeadline(time.Now().Add(2 * time.Second))
		c.Write(b)
		if r.IntN(2) == 0 {
			c.(*net.TCPConn).CloseWrite()
			for err == nil {
				_, err = c.Read(make([]byte, 2000))
			}
			if isTimeout(err) {
				t.Errorf("connection stays open after %x", b[:20])
			}
		}
		c.Close()
	}
}

// silence opens silent connections from an address of this host until the given number is accepted.
func silence(t *testing.T, m *member, from string, k int) (end func()) {
	t.Helper()
	var conns []net.Conn
	before := m.pendingConns()
	for range k {
		c := dialFrom(t, from, m.addr)
		c.Write([]byte(helloMagic[:1]))
		conns = append(conns, c)
	}
	eventually(t, "all are accepted", func() bool { return m.pendingConns() == before+k })
	return func() {
		for _, c := range conns {
			c.Close()
		}
	}
}

// evictAfter sets after which silence a new connection may replace an old one from the same
// address.
func (m *member) evictAfter(d time.Duration) {
	m.conns.mu.Lock()
	defer m.conns.mu.Unlock()
	m.conns.pending.evictAfter = d
}

func (m *member) pendingConns() int {
	m.conns.mu.Lock()
	defer m.conns.mu.Unlock()
	return len(m.conns.pending.conns)
}

// dialFrom opens a connection from another address of this host, which owns all of 127.0.0.0/8.
func dialFrom(t *testing.T, from, addr string) net.Conn {
	t.Helper()
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", addr)
	if err != nil {
		t.Skipf("this host does not let a connection come from %s: %v", from, err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// tooMany checks that a connection from an address is closed immediately.
func tooMany(t *testing.T, from, addr string) {
	t.Helper()
	c := dialFrom(t, from, addr)
	c.SetReadDeadline(time.Now().Add(5 * time.Second))
	if _, err := c.Read(make([]byte, 1)); err == nil || isTimeout(err) {
		t.Errorf("one too many from %s: %v", from, err)
	}
}

// At most 64 connections may be silent, 8 of them from one address. One more is closed immediately,
// and the open ones are not affected. When all places are taken, the address with the most
// connections gives way.
func TestLimitOfUnknownConnections(t *testing.T) {
	n := loopback(t)
	a, b := n.start("a", &recorder{}), n.start("b", &recorder{})
	a.Send("b", Messages, 1, nil)
	if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err != nil {
		t.Fatal(err)
	}
	eventually(t, "traffic begins", func() bool { return len(b.receivedFrame()) == 1 })
	eventually(t, "all are known", func() bool { return b.pendingConns() == 0 })
	b.evictAfter(time.Hour)
	const maximum, maxPerAddress = 64, 8
	ends := []func(){silence(t, b, "127.0.0.2", maxPerAddress)}
	tooMany(t, "127.0.0.2", b.addr)
	c := n.start("c", &recorder{})
	if _, err := c.RequestMember(ctx5(t), "b", 1, nil); err != nil {
		t.Errorf("a member beside a host that is silent too often: %v", err)
	}
	for i := range maximum/maxPerAddress - 1 {
		ends = append(ends, silence(t, b, fmt.Sprintf("127.0.0.%d", 3+i), maxPerAddress))
	}
	eventually(t, "it is counted", func() bool { return b.Stats().Refused[ErrLimit.Error()] == 1 })
	stop := make(chan struct{})
	wait := traffic(t, a, b, stop)
	eventually(t, "open connections go on", func() bool { return len(b.receivedFrame()) > 100 })
	var more []net.Conn
	for i := range 8 { // from further hosts that say nothing: they take the places of those above
		more = append(more, dialFrom(t, fmt.Sprintf("127.0.0.%d", 100+i), b.addr))
	}
	d := n.start("d", &recorder{})
	if _, err := d.RequestMember(ctx5(t), "b", 1, nil); err != nil {
		t.Errorf("a member while all places are taken by hosts that say nothing: %v", err)
	}
	if k := b.pendingConns(); k > maximum {
		t.Errorf("%d connections say nothing", k)
	}
	close(stop)
	wait()
	for _, end := range ends {
		end()
	}
	for _, c := range more {
		c.Close()
	}
	eventually(t, "there is room again", func() bool { return b.pendingConns() == 0 })
}

// Somebody on a member's own host opens silent connections. The member still reaches the others.
func TestSilentNeighbour(t *testing.T) {
	n := loopback(t)
	b := n.start("b", &recorder{})
	b.evictAfter(0)
	end := silence(t, b, "127.0.0.1", DefaultLimits.Silent)
	defer end()
	a := n.start("a", &recorder{})
	if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err != nil {
		t.Error(err)
	}
	if k := b.pendingConns(); k != DefaultLimits.Silent-1 {
		t.Errorf("%d silent connections are left, want %d", k, DefaultLimits.Silent-1)
	}
}

// Members may have only so many connections. One that opens too many loses an old one of the class
// with the most. New limits apply to the next connection.
func TestLimitOfConnections(t *testing.T) {
	n := loopback(t)
	b := n.start("b", &recorder{}, func(_ *member, c *Config) { c.Limits = Limits{Members: 5, OneMember: 3} })
	greet := func(id string, class Class) (net.Conn, error) {
		t.Helper()
		c := n.raw(b.addr)
		t.Cleanup(func() { c.Close() })
		c.Write(hello{protocol, protocol, class, ident(id)}.append(nil))
		_, err := readAnswer(c)
		return c, err
	}
	must := func(id string, class Class) net.Conn {
		t.Helper()
		c, err := greet(id, class)
		if err != nil {
			t.Fatalf("%s, class %s: %v", id, class, err)
		}
		return c
	}
	must("x", ClassMessages)
	old := must("x", ClassControl)
	must("x", ClassControl)
	must("x", ClassReplication)
	old.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := old.Read(make([]byte, 1)); err == nil || isTimeout(err) {
		t.Errorf("the oldest control connection stays open: %v", err)
	}
	eventually(t, "it has gone", func() bool { return b.Stats().Open == 3 })
	first := must("y", ClassMessages)
	must("z", ClassMessages)
	if _, err := greet("v", ClassMessages); !errors.Is(err, ErrLimit) {
		t.Errorf("one too many: %v", err)
	}
	eventually(t, "both are counted", func() bool { return b.Stats().Refused[ErrLimit.Error()] == 2 })
	again := must("y", ClassMessages) // replaces first, although the total is reached
	lasts(first)
	again.Close()
	eventually(t, "there is room again", func() bool { return b.Stats().Open == 4 })
	must("v", ClassMessages)
	b.SetLimits(Limits{Members: 6})
	must("w", ClassMessages)
	if _, err := greet("u", ClassMessages); !errors.Is(err, ErrLimit) {
		t.Errorf("one too many after the limits were changed: %v", err)
	}
}

func TestOrigin(t *testing.T) {
	t.Parallel()
	for addr, want := range map[string]string{
		"192.0.2.7:1": "192.0.2.7/32", "[::ffff:192.0.2.7]:1": "192.0.2.7/32", "[2001:db8::1]:9": "2001:db8::/64",
		"[2001:db8:0:0:ffff::]:9": "2001:db8::/64", "[2001:db8:0:1::]:9": "2001:db8:0:1::/64", "[fe80::1%lo]:9": "fe80::/64",
	} {
		a, err := net.ResolveTCPAddr("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		if got := Origin(a).String(); got != want {
			t.Errorf("%s comes from %s, not %s", addr, got, want)
		}
	}
	if Origin(address("x")).IsValid() {
		t.Error("what is no IP address has an origin")
	}
}

// A peer that closes a connection at any point leaves no goroutine or connection behind.
func TestHalfOpenConnectionsLeaveNothing(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	b := n.start("b", &recorder{})
	s := n.start("s", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/s"))))
	goroutines := runtime.NumGoroutine()
	hi := hello{protocol, protocol, ClassBulk, ident("x")}.append(nil)
	whole := appendFrame(hi, frame{kind: 1, payload: make([]byte, 300)})
	for cut := range whole {
		for _, m := range []*member{b, s} {
			c := n.raw(m.addr)
			c.Write(whole[:cut])
			if cut%2 == 0 { // a reset instead of an orderly end
				c.(*net.TCPConn).SetLinger(0)
			}
			c.Close()
		}
		if cut%50 == 0 {
			tc := tls.Client(n.raw(s.addr), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{alpn},
				Certificates: []tls.Certificate{*ca.issue("chainmail://prod/member/x")}})
			tc.Write(whole[:cut])
			tc.NetConn().Close()
		}
	}
	eventually(t, "nothing is left", func() bool {
		return b.Stats().Open+s.Stats().Open == 0 && runtime.NumGoroutine() <= goroutines
	})
	if len(b.receivedFrame())+len(s.receivedFrame()) > 0 {
		t.Error("half a frame was handled")
	}
}

// TestLimitsFitALargeCluster checks that each of 200 members may open all its connections, as
// DefaultLimits counts them.
func TestLimitsFitALargeCluster(t *testing.T) {
	const others, raft, control, heartbeats = 199, 2, 1, 1
	each := raft + control + int(lanes) + heartbeats
	if d := DefaultLimits; d.OneMember < each || d.Members < others*each {
		t.Errorf("%+v do not allow %d connections of each of %d members", d, each, others)
	}
}
