package chainmailtest

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"
)

// Network runs members on named hosts, and connects them in memory. A Cluster is built on one. Use
// a Network directly to test how members find each other, or to move their disks and addresses.
//
// Data that is sent over a broken link waits until the link works again. As with TCP, nothing is
// lost and no connection is reset. All methods are safe for concurrent use.
type Network struct {
	ctx context.Context // for the start of members
	dir string

	mu        sync.Mutex
	processes map[string]process   // by host: the last one that has started
	listeners map[string]*listener // by address
	cut       map[link]bool
	delay     map[link]time.Duration
	paused    map[string]bool
	pipes     map[*pipe]bool   // pipes that their reader has not closed
	latency   time.Duration    // of links without a Delay
	cards     map[string]*card // by host
	changed   chan struct{}    // closed and replaced when a link changes
}

// link is a directed link from one host to another.
type link struct{ from, to string }

// NewNetwork returns a network without hosts. All its links work. The members that Start has
// started are killed when the test ends.
func NewNetwork(t TB) *Network {
	n := &Network{
		ctx:       context.WithoutCancel(t.Context()),
		dir:       t.TempDir(),
		processes: map[string]process{},
		listeners: map[string]*listener{},
		cut:       map[link]bool{},
		delay:     map[link]time.Duration{},
		paused:    map[string]bool{},
		pipes:     map[*pipe]bool{},
		cards:     map[string]*card{},
		changed:   make(chan struct{}),
	}
	t.Cleanup(func() { n.killAll() })
	return n
}

// Cut breaks the link from one host to another, or repairs it if broken is false. The other
// direction does not change.
func (n *Network) Cut(from, to string, broken bool) {
	n.change(func() { n.cut[link{from, to}] = broken })
}

// Delay makes everything that one host sends to another arrive later by d.
func (n *Network) Delay(from, to string, d time.Duration) {
	n.change(func() { n.delay[link{from, to}] = d })
}

// change calls f, which modifies links, with mu held. It then applies the result to the existing
// connections and wakes all goroutines that wait for a link.
func (n *Network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	for l := range n.pipes {
		l.set(n.open(l.link), n.delayOf(l.link))
	}
	close(n.changed)
	n.changed = make(chan struct{})
}

// open reports whether data can pass over the link w. The caller holds mu.
func (n *Network) open(w link) bool {
	return w.from == w.to || !n.cut[w] && !n.paused[w.from] && !n.paused[w.to]
}

// delayOf returns the delay of a link. The caller holds mu.
func (n *Network) delayOf(w link) time.Duration { return cmp.Or(n.delay[w], n.latency) }

// card is the network interface of a host.
type card struct{ out, in direction }

// cardOf returns the network interface of a host. The caller holds mu.
func (n *Network) cardOf(name string) *card {
	if n.cards[name] == nil {
		n.cards[name] = &card{}
	}
	return n.cards[name]
}

// direction simulates a host's bandwidth limit and counts its traffic. It is a FIFO queue for all
// data that the host sends, or for all that it receives.
type direction struct {
	mu             sync.Mutex
	bytesPerSecond int64     // 0: unlimited
	free           time.Time // when the queued data has passed
	bytes          int64     // that were ever queued
}

// pass counts n bytes of traffic, and returns how long the bandwidth limit delays them.
func (d *direction) pass(n int) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.bytes += int64(n)
	if d.bytesPerSecond == 0 {
		return 0
	}
	wait := max(time.Until(d.free), 0) + time.Duration(n)*time.Second/time.Duration(d.bytesPerSecond)
	d.free = time.Now().Add(wait)
	return wait
}

// port is the port number in the address of every simulated host.
const port = "1"

// Address returns the listen address of the host with the given name.
func Address(name string) string { return net.JoinHostPort(name, port) }

// Host returns access to the network from the host with the given name, for a client or another
// program that Start does not run.
func (n *Network) Host(name string) Host { return n.host(name) }

// Host opens connections on a Network. Addresses are host:port; see Address.
type Host interface {
	Listen(ctx context.Context, addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// host is one member's access to the in-memory network, from its start until it is killed. It
// implements Host.
type host struct {
	n    *Network
	name string
	dead chan struct{}

	mu    sync.Mutex
	conns map[*conn]bool // nil once it is dead
}

func (n *Network) host(name string) *host {
	return &host{n: n, name: name, dead: make(chan struct{}), conns: map[*conn]bool{}}
}

// kill closes everything that the host has open, like a kernel after SIGKILL. Data that was already
// written is still delivered.
func (h *host) kill() {
	h.mu.Lock()
	conns := h.conns
	h.conns = nil
	h.mu.Unlock()
	if conns == nil {
		return
	}
	close(h.dead)
	for c := range conns {
		c.closePipes()
	}
}

// Listen opens a listener at addr on the in-memory network.
func (h *host) Listen(_ context.Context, addr string) (net.Listener, error) {
	l := &listener{host: h, addr: netAddr(addr), conns: make(chan net.Conn), closed: make(chan struct{})}
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	if old := h.n.listeners[addr]; old != nil && !old.isClosed() {
		return nil, fmt.Errorf("listen at %s: %w", addr, syscall.EADDRINUSE)
	}
	h.n.listeners[addr] = l
	return l, nil
}

// Dial connects to addr over the in-memory network. It blocks while the link is cut or paused in
// either direction, as if the SYN had been lost.
func (h *host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	to, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	there, back := link{h.name, to}, link{to, h.name}
	for {
		h.n.mu.Lock()
		open, moved := h.n.open(there) && h.n.open(back), h.n.changed
		trip := h.n.delayOf(there) + h.n.delayOf(back)
		l := h.n.listeners[addr]
		h.n.mu.Unlock()
		switch {
		case !open:
			select {
			case <-moved:
				continue
			case <-ctx.Done():
				return nil, fmt.Errorf("dial %s: %w", addr, context.Cause(ctx))
			case <-h.dead:
				return nil, net.ErrClosed
			}
		case l == nil || l.isClosed():
			return nil, fmt.Errorf("dial %s: %w", addr, syscall.ECONNREFUSED)
		}
		if err := h.wait(ctx, trip); err != nil {
			return nil, fmt.Errorf("dial %s: %w", addr, err)
		}
		return h.connect(ctx, l)
	}
}

func (h *host) wait(ctx context.Context, d time.Duration) error {
	if d == 0 {
		return nil
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-h.dead:
		return net.ErrClosed
	}
}

func (h *host) connect(ctx context.Context, l *listener) (net.Conn, error) {
	out, in := h.n.newPipes(h.name, l.host.name)
	near := &conn{host: h, in: in, out: out, local: netAddr(h.name), remote: l.addr}
	far := &conn{host: l.host, in: out, out: in, local: l.addr, remote: netAddr(h.name)}
	if !h.track(near) {
		far.closePipes()
		return nil, net.ErrClosed
	}
	err := error(syscall.ECONNREFUSED)
	if l.host.track(far) {
		select {
		case l.conns <- far:
			return near, nil
		case <-l.closed:
		case <-l.host.dead:
		case <-h.dead:
			err = net.ErrClosed
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	near.Close()
	far.Close()
	return nil, fmt.Errorf("dial %s: %w", l.addr, err)
}

// track records a connection, so that kill closes it. If the host is dead already, track closes it
// and returns false.
func (h *host) track(c *conn) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.conns == nil {
		c.closePipes()
		return false
	}
	h.conns[c] = true
	return true
}

type netAddr string

func (netAddr) Network() string  { return "memory" }
func (a netAddr) String() string { return string(a) }

type listener struct {
	host   *host
	addr   netAddr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *listener) isClosed() bool {
	select {
	case <-l.closed:
	case <-l.host.dead:
	default:
		return false
	}
	return true
}

// Accept waits for the next in-memory connection. With the methods below, it implements
// net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
	case <-l.host.dead:
	}
	return nil, net.ErrClosed
}

func (l *listener) Close() error   { l.once.Do(func() { close(l.closed) }); return nil }
func (l *listener) Addr() net.Addr { return l.addr }
