package integration

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/coordinator/membership"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// netns is a set of network namespaces. Each member has one, and a bridge in another one connects
// them. Nothing of this is visible outside.
type netns struct {
	t    *testing.T
	name string
}

// netnsCount counts the networks created so far, so that parallel tests use different names.
var netnsCount atomic.Int32

// newNetns creates the network. It skips the test where namespaces cannot be created.
func newNetns(t *testing.T, members int) *netns {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("only root can make network namespaces")
	}
	if runtime.GOARCH != "amd64" {
		t.Skip("the number of setns is known for amd64 only")
	}
	testenv.Program(t, "ip")
	s := &netns{t, fmt.Sprintf("cm%d-%d", os.Getpid(), netnsCount.Add(1))}
	if out, err := exec.Command("ip", "netns", "add", s.name+"sw").CombinedOutput(); err != nil {
		t.Skipf("no network namespaces here: %v %s", err, out)
	}
	t.Cleanup(func() { exec.Command("ip", "netns", "del", s.name+"sw").Run() })
	s.ip("-n", s.name+"sw", "link", "add", "br0", "type", "bridge")
	s.ip("-n", s.name+"sw", "link", "set", "br0", "up")
	for i := range members {
		s.addHost(i)
	}
	return s
}

// addHost creates the i-th namespace, and connects it to the others.
func (s *netns) addHost(i int) {
	ns, veth, port := s.ns(i), fmt.Sprint(s.name, "v", i), fmt.Sprint("p", i)
	s.ip("netns", "add", ns)
	s.t.Cleanup(func() { exec.Command("ip", "netns", "del", ns).Run() })
	s.ip("-n", ns, "link", "add", "name", veth, "type", "veth", "peer", "name", port, "netns", s.name+"sw")
	s.ip("-n", s.name+"sw", "link", "set", port, "master", "br0")
	s.ip("-n", s.name+"sw", "link", "set", port, "up")
	s.ip("-n", ns, "addr", "add", s.addr(i)+"/24", "dev", veth)
	s.ip("-n", ns, "link", "set", veth, "up")
	s.ip("-n", ns, "link", "set", "lo", "up")
}

func (s *netns) ns(i int) string   { return fmt.Sprint(s.name, "n", i) }
func (s *netns) addr(i int) string { return fmt.Sprint("10.77.0.", i+1) }

func (s *netns) ip(args ...string) {
	s.t.Helper()
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		s.t.Fatalf("ip %s: %v %s", strings.Join(args, " "), err, out)
	}
}

// setLinkUp connects a member to the others, or cuts it off. When it is cut off, its connections stall
// and are not reset.
func (s *netns) setLinkUp(i int, in bool) {
	s.t.Helper()
	s.ip("-n", s.name+"sw", "link", "set", fmt.Sprint("p", i), map[bool]string{true: "up", false: "down"}[in])
}

// place returns where the i-th member runs. The member's API listens on the loopback of its
// namespace. A listener of this process forwards callers to it.
func (s *netns) place(i int) *process.Place {
	s.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go s.forward(conn, i)
		}
	}()
	return &process.Place{Host: s.addr(i), Wrap: []string{"ip", "netns", "exec", s.ns(i)}, HTTP: l.Addr().String()}
}

func (s *netns) forward(from net.Conn, i int) {
	defer from.Close()
	to, err := s.dial(i, "127.0.0.1:8620")
	if err != nil {
		return
	}
	defer to.Close()
	go func() { io.Copy(to, from); to.(*net.TCPConn).CloseWrite() }()
	io.Copy(from, to)
}

const sysSetns = 308 // the number of the system call on amd64

// dial opens a connection inside a member's namespace. A socket stays in the namespace where it was
// created.
func (s *netns) dial(i int, addr string) (conn net.Conn, err error) {
	if runtime.GOARCH != "amd64" {
		return nil, syscall.ENOSYS
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so that the thread ends with the goroutine
		f, e := os.Open("/run/netns/" + s.ns(i))
		if e != nil {
			err = e
			return
		}
		defer f.Close()
		if _, _, no := syscall.RawSyscall(sysSetns, f.Fd(), syscall.CLONE_NEWNET, 0); no != 0 {
			err = no
			return
		}
		conn, err = (&net.Dialer{Timeout: time.Second}).Dial("tcp4", addr)
	}()
	<-done
	return conn, err
}

// isolate cuts off the i-th member, and waits until it is marked as down. Until heal is called, the
// client asks only the others, because that member still answers with the last placement it knows.
func (c *cluster) isolate(network *netns, i int) (heal func()) {
	c.t.Helper()
	m := c.members[i]
	network.setLinkUp(i, false)
	c.client.SetEndpoints(c.endpointsBut(m))
	c.awaitPlacement(m.ID+" is down", func(p *membership.Placement) bool { x, _ := p.Member(m.ID); return x.Down })
	return func() {
		c.t.Helper()
		network.setLinkUp(i, true)
		c.awaitPlacement(m.ID+" is up", func(p *membership.Placement) bool { x, _ := p.Member(m.ID); return !x.Down })
		c.client.SetEndpoints(c.endpoints())
	}
}

// The network cuts off one member after the other under load, for longer than it takes to be
// detected as down. The majority goes on. The member that is cut off commits nothing and reads
// nothing stale. After the heal all members agree.
func TestNetworkPartition(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	b, err := ownBinary()
	if err != nil {
		t.Fatal(err)
	}
	s := newNetns(t, 3)
	c := &actorCluster{startClusterWith(t, b, 3, process.Settings{Store: chainmail.StoreMemory}, s.place)}
	l := c.mail(6, c.endpoints())
	l.awaitMails(200)
	total := 0
	cut := c.members[:2]
	if testenv.Soak {
		cut = c.members
	}
	for i, m := range cut {
		key := c.ownedKey("ledger", m)
		c.must(c.client.Ask(waitContext(t), "ledger", key, "post", false, types.Mail{From: "me", Seq: 0}, nil))
		heal := c.isolate(s, i)
		c.must(c.client.Ask(waitContext(t), "ledger", key, "post", false, types.Mail{From: "me", Seq: 1}, nil))
		c.checkIsolated(m, key)
		l.awaitMails(100)
		heal()
		c.awaitReady(c.members...)
		log := c.ledger(key)
		for k, x := range log {
			if x.From == "me" && x.Seq != k || x.From == "alone" && k < 2 || len(log) > 3 {
				t.Errorf("%s holds %v", key, log)
			}
		}
		total += len(log)
	}
	l.check()
	t.Logf("%d own mails, errors %v", total, len(l.failed()))
}

// This is TestLinearizableUnderFaults with partitions too. A member that is cut off still gets calls.
func TestLinearizableUnderPartitions(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	network := newNetns(t, 0)
	place := func(i int) *process.Place {
		network.addHost(i)
		return network.place(i)
	}
	r := newHistoryRun(startClusterWith(t, binary, 3, defaults(chainmail.StorePebble), place))
	partition := func(m *process.Member) {
		i := slices.Index(r.members, m)
		network.setLinkUp(i, false)
		r.stall("cut off", m)
		network.setLinkUp(i, true)
	}
	r.run(partition, partition, r.suspend)
}

// checkIsolated sends requests to a member that is cut off and owned the key. The member must not
// acknowledge the write or answer the read.
func (c *actorCluster) checkIsolated(m *process.Member, key string) {
	c.t.Helper()
	for _, x := range []struct{ method, body string }{{"read", ""}, {"post", `{"from":"alone","seq":9}`}} {
		out, _, code := run(c.t, nil, append([]string{"--http-addr", m.HTTP, "--timeout", "2s"}, ask(key, x.method, x.body)...)...)
		if code == 0 {
			c.t.Errorf("%s alone answers %s of %s: %s", m.ID, x.method, key, out)
		}
	}
}

func ask(key, method, body string) []string {
	args := []string{"actors", "ask", "ledger", key, method}
	if body != "" {
		args = append(args, body)
	}
	return args
}
