package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/internal/test/testenv"
)

// These tests run in virtual time over connections in memory: minutes take milliseconds, and times
// are exact.

// dialMemory opens a connection to a member without a Transport.
func (n *network) dialMemory(addr string) net.Conn {
	n.tb.Helper()
	c, err := n.dial(context.Background(), addr)
	if err != nil {
		n.tb.Fatal(err)
	}
	return c
}

// shakeMemory is dialMemory with a HELLO.
func (n *network) shakeMemory(addr string, class Class, id string) net.Conn {
	n.tb.Helper()
	c := n.dialMemory(addr)
	if _, err := c.Write(hello{protocol, protocol, class, ident(id)}.append(nil)); err != nil {
		n.tb.Fatal(err)
	}
	if _, err := readAnswer(c); err != nil {
		n.tb.Fatal(err)
	}
	return c
}

// lasts returns how long the other side keeps a connection open.
func lasts(c net.Conn) time.Duration {
	begin := time.Now()
	io.Copy(io.Discard, c)
	c.Close()
	return time.Since(begin)
}

func TestSlowHandshakesAreClosedInTime(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n, ca := inMemory(t), newAuthority(t)
		b := n.start("b", &recorder{})
		s := n.start("s", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/s", virtual))))
		k := n.start("k", &recorder{}, sharing(secret(1)))
		hi := hello{protocol, protocol, ClassControl, ident("x")}.append(nil)
		tlsStart := []byte{22, 3, 1, 1, 0, 1}
		var wg sync.WaitGroup
		for _, c := range []struct {
			addr string
			send []byte
		}{{b.addr, nil}, {b.addr, hi[:1]}, {b.addr, hi[:9]}, {b.addr, hi[:len(hi)-1]}, {s.addr, nil},
			{s.addr, tlsStart[:1]}, {s.addr, tlsStart}, {k.addr, nil}, {k.addr, challenge(secret(2))}} {
			wg.Go(func() {
				conn := n.dialMemory(c.addr)
				if len(c.send) > 0 {
					conn.Write(c.send)
				}
				if d := lasts(conn); d != helloTimeout {
					t.Errorf("after %x and silence: closed after %s, want %s", c.send, d, helloTimeout)
				}
			})
		}
		// One byte per second does not help, because the whole handshake has one deadline.
		wg.Go(func() {
			conn := n.dialMemory(b.addr)
			begin := time.Now()
			for i := range hi {
				if _, err := conn.Write(hi[i : i+1]); err != nil {
					break
				}
				time.Sleep(time.Second)
			}
			conn.Close()
			if d := time.Since(begin); d > helloTimeout+time.Second {
				t.Errorf("a byte a second was let go on for %s", d)
			}
		})
		a := n.start("a", &recorder{})
		begin := time.Now()
		if _, err := a.RequestMember(context.Background(), "b", 1, nil); err != nil || time.Since(begin) != 0 {
			t.Errorf("a request meanwhile took %s, %v", time.Since(begin), err)
		}
		wg.Wait()
		eventually(t, "only the good connection is left", func() bool { return b.Stats().Open == 1 && s.Stats().Open+k.Stats().Open == 0 })
	})
}

// A connection that sends nothing, or half a frame, after its HELLO is dead after 45 s.
func TestSilentConnectionsAreClosedInTime(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{})
		one := appendFrame(nil, frame{kind: 1, payload: make([]byte, 100)})
		var wg sync.WaitGroup
		for class := ClassControl; class <= ClassBulk; class++ {
			for name, send := range map[string][]byte{"nothing": nil, "one byte": one[:1], "half a frame": one[:60]} {
				wg.Go(func() {
					c := n.shakeMemory(b.addr, class, class.String()+name)
					if len(send) > 0 {
						c.Write(send)
					}
					if d := lasts(c); d != idleTimeout {
						t.Errorf("%s, %s: closed after %s, want %s", class, name, d, idleTimeout)
					}
				})
			}
		}
		wg.Go(func() { // nobody takes this one
			if d := lasts(n.shakeMemory(b.addr, ClassRaft, "raft")); d != helloTimeout {
				t.Errorf("raft: closed after %s, want %s", d, helloTimeout)
			}
		})
		wg.Wait()
		synctest.Wait()
		if s := b.Stats(); s.Open != 0 || len(b.conns.pending.conns) != 0 {
			t.Errorf("open: %d, unknown: %d", s.Open, len(b.conns.pending.conns))
		}
	})
}

// Pings keep idle connections open. Requests may take longer than any of the time limits.
func TestIdleConnectionsLive(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		n.start("b", &recorder{onRequest: func(ctx context.Context, _ Peer, _ uint8, p []byte) ([]byte, error) {
			select {
			case <-time.After(10 * time.Minute):
			case <-ctx.Done():
			}
			return p, ctx.Err()
		}})
		a := n.start("a", &recorder{})
		for l := Messages; l < lanes; l++ {
			a.Send("b", l, 1, nil)
		}
		begin := time.Now()
		if got, err := a.RequestMember(context.Background(), "b", 1, []byte("x")); err != nil ||
			string(got) != "x" || time.Since(begin) != 10*time.Minute {
			t.Errorf("a long request: %q, %v after %s", got, err, time.Since(begin))
		}
		if s := a.Stats(); s.Open != 4 || s.Reconnects != 0 || a.down() != 0 {
			t.Errorf("after 10 minutes: %d open, %d lost", s.Open, s.Reconnects)
		}
		// The connection for requests is closed when nobody uses it. Those of the lanes stay open.
		time.Sleep(idleTimeout + 2*maxPingInterval)
		if s := a.Stats(); s.Open != 3 {
			t.Errorf("%d open", s.Open)
		}
		ctx, done := context.WithTimeout(context.Background(), time.Second)
		defer done()
		if _, err := a.RequestMember(ctx, "b", 1, nil); errors.Is(err, ErrUnreachable) {
			t.Errorf("next request: %v", err)
		}
	})
}

// A queue that never empties must not delay pings. A queue that is full for long must not delay
// pongs too much, or the connection would be taken for dead.
func TestBusyConnectionsLive(t *testing.T) {
	for name, c := range map[string]struct{ begin, each, size int }{
		"never empty": {100, 1, 1000}, // never enough for a whole step of the writer
		"full":        {1, 3, 8000},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				n := inMemory(t)
				var a *member
				var got atomic.Int64
				started := make(chan struct{})
				send := func(k int) {
					for range k {
						a.Send("b", Bulk, 1, make([]byte, c.size)) // ErrBusy is fine: the queue is full
					}
				}
				n.start("b", &recorder{onFrame: func(receivedFrame) {
					<-started
					got.Add(1)
					send(c.each)
					time.Sleep(50 * time.Millisecond)
				}})
				a = n.start("a", &recorder{})
				send(c.begin)
				close(started)
				time.Sleep(3 * time.Minute)
				if s := a.Stats(); s.Reconnects != 0 || a.Pressure("b", Bulk) == 0 {
					t.Errorf("%d connections were lost, %d bytes wait", s.Reconnects, a.Pressure("b", Bulk))
				}
				if got.Load() < 3000 {
					t.Errorf("%d frames in 3 minutes", got.Load())
				}
			})
		})
	}
}

// A slow connection is not a dead one.
func TestSlowLine(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{})
		a := n.start("a", &recorder{})
		dial := a.cfg.Dial
		a.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			c, err := dial(ctx, addr)
			return slowConn{c}, err
		}
		const size = 4 << 20
		a.Send("b", Bulk, 1, make([]byte, size))
		time.Sleep(size/slowRate*time.Second + time.Second)
		if len(b.receivedFrame()) != 1 || a.Stats().Reconnects != 0 {
			t.Errorf("%d frames arrived, %d connections were lost", len(b.receivedFrame()), a.Stats().Reconnects)
		}
	})
}

const slowRate = 48 << 10 // bytes in a second

// slowConn takes a second for every slowRate bytes. It observes write deadlines as well as it can.
type slowConn struct{ net.Conn }

func (c slowConn) Write(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		var m int
		m, err = c.Conn.Write(b[n:min(n+slowRate, len(b))])
		n += m
		time.Sleep(time.Duration(m) * time.Second / slowRate)
	}
	return n, err
}

// The sender detects a peer that accepts nothing after 10 s, and one that answers no ping after 45
// s.
func TestDeadPeersAreSeenInTime(t *testing.T) {
	for name, c := range map[string]struct {
		reads bool
		want  time.Duration
	}{"takes nothing": {false, writeTimeout}, "answers no ping": {true, idleTimeout}} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				n := inMemory(t)
				l := n.listen("b")
				n.place("b", "b")
				over := make(chan struct{})
				var wg sync.WaitGroup
				defer wg.Wait()
				defer l.Close()
				defer close(over)
				wg.Go(func() {
					conn, err := l.Accept()
					if err != nil {
						return
					}
					readHello(conn)
					conn.Write(hello{protocol, protocol, ClassMessages, ident("b")}.append(nil))
					if c.reads {
						io.Copy(io.Discard, conn)
					} else {
						<-over
					}
					conn.Close()
				})
				a := n.start("a", &recorder{})
				begin := time.Now()
				if err := a.Send("b", Messages, 1, make([]byte, 100)); err != nil {
					t.Fatal(err)
				}
				for a.down() == 0 && time.Since(begin) < 2*idleTimeout {
					time.Sleep(time.Second)
				}
				if d := time.Since(begin); d != c.want && d != c.want+time.Second {
					t.Errorf("seen after %s, want %s", d, c.want)
				}
			})
		})
	}
}

// dials records the times at which a member tries to connect.
func dials(m *member) func() []time.Duration {
	var mu sync.Mutex
	var at []time.Duration
	begin, dial := time.Now(), m.cfg.Dial
	m.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		mu.Lock()
		at = append(at, time.Since(begin))
		mu.Unlock()
		return dial(ctx, addr)
	}
	return func() []time.Duration { mu.Lock(); defer mu.Unlock(); return slices.Clone(at) }
}

// The pause between attempts grows to 1 to 2 s for a peer that cannot be reached, and to 30 to 60 s
// for one that refuses permanently.
func TestNoRetryStorm(t *testing.T) {
	for name, c := range map[string]struct {
		spoil            func(*Identity)
		gone             bool
		minimum, maximum int
	}{
		"unreachable":     {gone: true, minimum: 150, maximum: 320},
		"another cluster": {spoil: func(i *Identity) { i.ClusterID = "c2" }, minimum: 5, maximum: 11},
		"another ring":    {spoil: func(i *Identity) { i.RingDigest++ }, minimum: 5, maximum: 11},
		"no cluster yet":  {spoil: func(i *Identity) { i.ClusterID = "" }, minimum: 150, maximum: 320},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				n := inMemory(t)
				a := n.start("a", &recorder{})
				if c.gone {
					n.place("b", "nowhere")
				} else {
					n.start("b", &recorder{}, identity(c.spoil))
				}
				count := dials(a)
				for begin := time.Now(); time.Since(begin) < 5*time.Minute; time.Sleep(10 * time.Millisecond) {
					a.Send("b", Messages, 1, nil)
				}
				if k := len(count()); k < c.minimum || k > c.maximum {
					t.Errorf("%d attempts in 5 minutes, want %d to %d", k, c.minimum, c.maximum)
				}
			})
		})
	}
}

// Frames sent while a member starts are not lost.
func TestSendBeforeTheMemberListens(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		a := n.start("a", &recorder{})
		n.place("b", "b")
		if err := a.Send("b", Messages, 1, []byte("early")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(firstDialTimeout / 2)
		b := n.start("b", &recorder{})
		time.Sleep(firstDialTimeout)
		if h := b.receivedFrame(); len(h) != 1 || h[0].text != "early" || a.down() != 0 {
			t.Errorf("arrived: %v, losses: %d", h, a.down())
		}
	})
}

// When a working connection fails, it is replaced at the next send and not earlier, without a
// pause.
func TestReconnectAtOnce(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		a, b := n.start("a", &recorder{}), n.start("b", &recorder{})
		count := dials(a)
		a.Send("b", Messages, 1, []byte("1"))
		time.Sleep(time.Minute)
		b.conns.mu.Lock()
		for c := range b.conns.all {
			c.Close()
		}
		b.conns.mu.Unlock()
		begin := time.Now()
		synctest.Wait()
		if len(count()) != 1 || a.down() != 1 {
			t.Errorf("%d attempts and %d losses with nothing to send", len(count()), a.down())
		}
		time.Sleep(time.Nanosecond) // the least pause there is
		if err := a.Send("b", Messages, 1, []byte("2")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if len(b.receivedFrame()) != 2 || time.Since(begin) > time.Microsecond {
			t.Errorf("%d frames after %s", len(b.receivedFrame()), time.Since(begin))
		}
		time.Sleep(time.Minute)
		if len(count()) != 2 || a.down() != 1 {
			t.Errorf("%d attempts and %d losses in the end", len(count()), a.down())
		}
	})
}

// Frames that were queued when a connection failed are lost, and the sender was told so. They must
// not arrive later.
func TestNothingComesAfterItsLossWasReported(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		a := n.start("a", &recorder{})
		n.place("b", "b")
		for range 5 {
			if err := a.Send("b", Messages, 1, []byte("lost")); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		for a.down() == 0 {
			time.Sleep(time.Millisecond)
		}
		b := n.start("b", &recorder{})
		time.Sleep(maxDialBackoff)
		if a.down() != 1 {
			t.Errorf("the loss was reported %d times", a.down())
		}
		if err := a.Send("b", Messages, 1, []byte("new")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if h := b.receivedFrame(); len(h) != 1 || h[0].text != "new" {
			t.Errorf("heard %v", h)
		}
	})
}

// If the dialer does not renew a Raft connection, the listener ends it a few minutes later, so that
// no certificate stays in use for longer.
func TestOldRaftConnectionsAreClosed(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n, ca := inMemory(t), newAuthority(t)
		a := n.start("a", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/a", virtual))))
		b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b", virtual))))
		go func() {
			if c, err := b.RaftLayer().Accept(); err == nil {
				io.Copy(io.Discard, c)
				c.Close()
			}
		}()
		conn, raw, _, err := a.dial(t.Context(), b.addr, ClassRaft, "b")
		if err != nil {
			t.Fatal(err)
		}
		defer a.conns.remove(raw)
		if d := lasts(conn); d != defaultRenew+renewGrace {
			t.Errorf("closed after %s, want %s", d, defaultRenew+renewGrace)
		}
	})
}
