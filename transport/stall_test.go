package transport

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/internal/test/testenv"
)

// lossyConn loses everything from the first write for which drops returns true, as TCP does when one
// segment never arrives. drops gets the class of the connection and the bytes, which may be the HELLO.
type lossyConn struct {
	net.Conn
	drops  func(Class, []byte) bool
	class  Class
	isDead bool
}

func (c *lossyConn) Write(b []byte) (int, error) {
	if c.class == 0 {
		c.class = Class(b[6])
	}
	c.isDead = c.isDead || c.drops(c.class, b)
	if c.isDead {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// wrapsConns passes the connections that a member dials through wrap.
func wrapsConns(wrap func(net.Conn) net.Conn) func(*member, *Config) {
	return func(_ *member, c *Config) {
		dial := c.Dial
		c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := dial(ctx, addr)
			if err != nil {
				return nil, err
			}
			return wrap(conn), nil
		}
	}
}

// withHeartbeats starts a and b, with heartbeats from a to b at the default interval.
func withHeartbeats(t *testing.T, wrap func(net.Conn) net.Conn) (a, b *member, seen *heartbeats) {
	n := inMemory(t)
	seen = &heartbeats{}
	a = n.start("a", &recorder{}, wrapsConns(wrap), func(_ *member, c *Config) { c.HeartbeatHandler = seen })
	b = n.start("b", &recorder{}, beats(&heartbeats{}))
	a.Watch([]string{"b"})
	return a, b, seen
}

// stallsWithin waits for d, and returns at how many heartbeats a lane was stalled.
func (p *heartbeats) stallsWithin(d time.Duration) int64 {
	before := p.stalls.Load()
	time.Sleep(d)
	return p.stalls.Load() - before
}

// One lost frame is enough to find the stall. It is reported without a gap, and ends without further
// frames.
func TestStalledLaneIsReportedUntilItWorks(t *testing.T) {
	for name, drops := range map[string]func([]byte) bool{
		"nothing passes":         func([]byte) bool { return true },
		"only handshakes pass":   func(b []byte) bool { return string(b[:4]) != helloMagic },
		"large packets are lost": func(b []byte) bool { return len(b) > 1400 },
	} {
		for lane := range lanes {
			t.Run(name+"/"+lane.class().String(), func(t *testing.T) {
				testenv.VirtualTime(t, func(t *testing.T) {
					var isRepaired atomic.Bool
					a, _, seen := withHeartbeats(t, func(c net.Conn) net.Conn {
						return &lossyConn{Conn: c, drops: func(class Class, b []byte) bool {
							return class == lane.class() && !isRepaired.Load() && drops(b)
						}}
					})
					time.Sleep(defaultBeat / 2)
					a.Send("b", lane, 1, make([]byte, 2000))
					if got := seen.stallsWithin(ackTimeout - defaultBeat); got != 0 {
						t.Errorf("got %d stalls before the timeout, want 0", got)
					}
					time.Sleep(defaultBeat)
					if got, want := seen.stallsWithin(time.Minute), int64(time.Minute/defaultBeat); got != want {
						t.Errorf("got %d stalls during the fault, want %d", got, want)
					}
					isRepaired.Store(true)
					time.Sleep(helloTimeout + maxDialBackoff + time.Second)
					if got := seen.stallsWithin(time.Minute); got != 0 {
						t.Errorf("got %d stalls after the repair, want 0", got)
					}
				})
			})
		}
	}
}

func TestLateAcknowledgementDoesNotHideStall(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		a, _, seen := withHeartbeats(t, func(c net.Conn) net.Conn {
			return &lossyConn{Conn: c, drops: func(_ Class, b []byte) bool { return len(b) > 1400 }}
		})
		a.Send("b", Bulk, 1, nil)
		time.Sleep(ackDelay / 2)
		a.Send("b", Bulk, 1, make([]byte, 2000))
		if got := seen.stallsWithin(ackTimeout + time.Second); got == 0 {
			t.Error("got no stall, want one for the second frame")
		}
	})
}

func TestSlowLaneIsNotStalled(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		a, b, seen := withHeartbeats(t, func(c net.Conn) net.Conn { return slowConn{c} })
		a.Send("b", Bulk, 1, make([]byte, 30*slowRate))
		if got := seen.stallsWithin(time.Minute); got != 0 || len(b.receivedFrame()) != 1 {
			t.Errorf("got %d stalls and %d frames, want 0 and 1", got, len(b.receivedFrame()))
		}
		a.Close()
		time.Sleep(time.Second) // for a write of slowConn
	})
}

// The acknowledgement of the last frame is lost with its connection.
func TestUnusedLaneIsNotStalledAfterItsConnectionEnds(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		a, _, seen := withHeartbeats(t, func(c net.Conn) net.Conn { return c })
		a.Send("b", Bulk, 1, nil)
		time.Sleep(ackDelay / 2)
		a.Drop("b")
		if got := seen.stallsWithin(time.Minute); got != 0 {
			t.Errorf("got %d stalls, want 0", got)
		}
	})
}

// blackHole is the connection to a process that has vanished with its address. It takes all bytes, and
// its end is never reported.
type blackHole struct {
	net.Conn
	hasVanished *atomic.Bool
	closed      chan struct{}
	once        sync.Once
}

func (c *blackHole) Write(b []byte) (int, error) {
	if c.hasVanished.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *blackHole) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil && c.hasVanished.Load() {
		<-c.closed
	}
	return n, err
}

func (c *blackHole) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func TestAnswerReachesProcessThatHasReplacedAVanishedOne(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var hasVanished atomic.Bool
		n, atA, atOld, atNew := inMemory(t), &recorder{}, &recorder{}, &recorder{}
		a := n.start("a", atA, wrapsConns(func(c net.Conn) net.Conn {
			if hasVanished.Load() {
				return c
			}
			return &blackHole{Conn: c, hasVanished: &hasVanished, closed: make(chan struct{})}
		}))
		old := n.start("b", atOld)
		a.Send("b", Messages, 1, nil)
		eventually(t, "the first frame arrives", func() bool { return len(atOld.receivedFrame()) == 1 })
		hasVanished.Store(true)
		old.Close()

		b := n.start("b", atNew, identity(func(id *Identity) { id.Start++ }))
		b.Send("a", Messages, 1, nil)
		eventually(t, "the request arrives", func() bool { return len(atA.receivedFrame()) == 1 })
		a.Send("b", Messages, 1, nil)
		eventually(t, "the answer arrives", func() bool { return len(atNew.receivedFrame()) == 1 })
	})
}

func TestHeartbeatEndsADialToAnAbandonedAddress(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var hasHung atomic.Bool
		n, atB := inMemory(t), &recorder{}
		a := n.start("a", &recorder{}, beats(&heartbeats{}), func(_ *member, c *Config) {
			c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if !hasHung.Swap(true) {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return n.dial(ctx, addr)
			}
		})
		n.start("b", atB, beats(&heartbeats{}))
		a.Send("b", Messages, 1, nil)
		synctest.Wait()
		a.Watch([]string{"b"})
		eventually(t, "the frame arrives", func() bool { return len(atB.receivedFrame()) == 1 })
	})
}
