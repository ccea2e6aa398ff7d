package inprocess

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

// dataFilter is the network of a member. While drops returns true for an address, the lanes to it lose
// all that is written. Heartbeats, Raft and requests pass.
type dataFilter struct {
	machine.Network
	drops func(addr string) bool
}

func (f dataFilter) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := f.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &filteredConn{Conn: conn, drops: func() bool { return f.drops(addr) }}, nil
}

type filteredConn struct {
	net.Conn
	drops  func() bool
	class  transport.Class // from the HELLO
	isDead bool
}

func (c *filteredConn) Write(b []byte) (int, error) {
	if c.class == 0 {
		c.class = transport.Class(b[6])
	}
	isLane := c.class >= transport.ClassMessages && c.class <= transport.ClassBulk
	c.isDead = c.isDead || isLane && c.drops()
	if c.isDead {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// The leader's data fails to reach one member, or both. All members must show the broken links, calls must
// avoid them, and nobody may be marked as down.
func TestLinkThatPassesOnlyHeartbeatsIsBroken(t *testing.T) {
	for _, broken := range []int{1, 2} {
		t.Run(fmt.Sprint(broken, " links"), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				g := newGroup(t)
				var dropped atomic.Pointer[[][2]string] // from a member to an address
				dropped.Store(new([][2]string))
				leader, second, third := g.three(func(c *chainmail.Config) {
					joinFounders(c)
					id := c.NodeID
					machine.Of(c).Network = dataFilter{machine.Of(c).Network, func(addr string) bool {
						return slices.Contains(*dropped.Load(), [2]string{id, addr})
					}}
				})
				putAll := func(at string) (err error) {
					for i := 0; i < 20 && err == nil; i++ {
						_, err = g.Node(at).KV().Put(withTimeout(t, time.Second), fmt.Sprint(i), []byte("v"))
					}
					return err
				}
				allShow := func(links int) bool {
					all := g.Node(third).Admin().Members(t.Context())
					return !slices.ContainsFunc(all, func(m admin.MemberStatus) bool { return len(m.BrokenLinks) != links })
				}
				if err := putAll(leader); err != nil {
					t.Fatal(err)
				}

				links := [][2]string{{leader, chainmailtest.Address(second)}, {leader, chainmailtest.Address(third)}}[:broken]
				dropped.Store(&links)
				for i := range 20 { // these may fail, because nobody knows of the fault yet
					g.Node(leader).KV().Put(withTimeout(t, 50*time.Millisecond), fmt.Sprint(i), nil)
				}
				time.Sleep(6 * time.Second)
				if !allShow(broken) {
					t.Fatalf("got %+v, want %d broken links at each member", g.Node(third).Admin().Members(t.Context()), broken)
				}
				time.Sleep(10 * time.Second)
				if err := putAll(second); err != nil || !allShow(broken) {
					t.Errorf("got %v, want calls to avoid the links while they are shown", err)
				}
				for _, m := range coordinator.Of(g.Node(leader)).Placement().Members {
					if m.Down {
						t.Errorf("got %s down, want all members up", m.ID)
					}
				}

				dropped.Store(new([][2]string))
				time.Sleep(8 * time.Second)
				if err := putAll(leader); err != nil || !allShow(0) {
					t.Errorf("got %v after the repair, want no error and no broken link", err)
				}
			})
		})
	}
}
