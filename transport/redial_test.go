package transport

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// countDials counts the dials of a member. It blocks those beyond maximum, because virtual time does
// not pass while members dial without a pause.
func countDials(count *atomic.Int64, maximum int64) func(*member, *Config) {
	return func(_ *member, c *Config) {
		dial := c.Dial
		c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if count.Add(1) > maximum {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return dial(ctx, addr)
		}
	}
}

// An inbound connection ends the backoff of the outbound ones. That must not let two members drive
// each other, however their connections fail.
func TestMembersPauseBetweenDials(t *testing.T) {
	const seconds = 5
	for name, c := range map[string]struct {
		dialsPerSecond int64 // at most, of each member
		provoke        func(n *network, a, b *member)
	}{
		"each has the address of the next": {5, func(n *network, a, b *member) {
			c := n.start("c", &recorder{}, beats(&heartbeats{}))
			n.place("a", b.addr)
			n.place("b", c.addr)
			n.place("c", a.addr)
			a.Watch([]string{"b"})
			b.Watch([]string{"c"})
			c.Watch([]string{"a"})
		}},
		"heartbeat connections end at once": {25, func(_ *network, a, b *member) {
			a.cfg.HeartbeatHandler = hangsUp{&heartbeats{}, a}
			b.cfg.HeartbeatHandler = hangsUp{&heartbeats{}, b}
			a.Watch([]string{"b"})
			b.Watch([]string{"a"})
		}},
		"lanes end at once, and lost frames are sent again": {100, func(_ *network, a, b *member) {
			a.cfg.Handler = resends{a.recorder, a, "b"}
			b.cfg.Handler = resends{b.recorder, b, "a"}
			a.Send("b", Messages, 1, nil)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				n := inMemory(t)
				maximum := 2 * seconds * c.dialsPerSecond
				var dials atomic.Int64
				a := n.start("a", &recorder{}, beats(&heartbeats{}), countDials(&dials, maximum))
				b := n.start("b", &recorder{}, beats(&heartbeats{}), countDials(&dials, maximum))
				c.provoke(n, a, b)
				time.Sleep(seconds * time.Second)
				if got := dials.Load(); got < seconds || got > maximum {
					t.Errorf("got %d dials in %d s, want %d to %d", got, seconds, seconds, maximum)
				}
			})
		})
	}
}

func TestLaneDialsAtOnceWhenMemberIsBack(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		a := n.start("a", &recorder{})
		closeSoon(t, n.start("b", &recorder{}).Transport)
		if err := a.Send("b", Messages, 1, []byte("queued")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(firstDialTimeout / 2) // the pauses are long by now
		b := n.start("b", &recorder{})
		if err := b.Send("a", Messages, 1, nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Microsecond)
		if got := len(b.receivedFrame()); got != 1 {
			t.Errorf("got %d frames right after the member has connected, want the queued one", got)
		}
	})
}

// hangsUp closes each inbound heartbeat connection of m at its first heartbeat.
type hangsUp struct {
	*heartbeats
	m *member
}

func (h hangsUp) OnHeartbeat(string, []byte) {
	h.m.conns.drop(func(_ net.Conn, info connInfo) bool { return info.inbound })
}

// resends rejects each frame that m receives. It sends one to peer after each frame and each loss.
type resends struct {
	*recorder
	m    *member
	peer string
}

func (r resends) OnPeerDown(string) { r.m.Send(r.peer, Messages, 1, nil) }

func (r resends) OnFrame(from Peer, _ Lane, _ uint8, _ []byte, _ bool) {
	r.m.Reject(from)
	r.m.Send(r.peer, Messages, 1, nil)
}
