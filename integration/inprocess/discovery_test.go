package inprocess

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"chainmail"
	"chainmail/coordinator"
)

// names is a small name server. It knows addresses and SRV records.
type names struct {
	mu    sync.Mutex
	hosts map[string][]string // IPv4 addresses by name
	srv   map[string][]string // names of hosts by name
	port  int                 // in the SRV records
}

func (n *names) set(name string, ips ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts[name+"."] = ips
}

// answer returns the answer to a question. See RFC 1035, section 4.
func (n *names) answer(q []byte) []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	name, at := "", 12
	for q[at] != 0 {
		name += string(q[at+1:at+1+int(q[at])]) + "."
		at += 1 + int(q[at])
	}
	at += 5
	var records [][]byte
	kind := binary.BigEndian.Uint16(q[at-4:])
	switch kind {
	case 1: // A
		for _, ip := range n.hosts[name] {
			records = append(records, net.ParseIP(ip).To4())
		}
	case 33: // SRV
		for _, host := range n.srv[name] {
			r := binary.BigEndian.AppendUint16(make([]byte, 4), uint16(n.port))
			for _, part := range strings.Split(host, ".") {
				r = append(append(r, byte(len(part))), part...)
			}
			records = append(records, append(r, 0))
		}
	}
	out := append([]byte{q[0], q[1], 0x85, 0x80, 0, 1, 0, byte(len(records)), 0, 0, 0, 0}, q[12:at]...)
	if _, known := n.hosts[name]; !known && n.srv[name] == nil {
		out[3] |= 3 // no such name
	}
	for _, r := range records {
		out = append(out, 0xc0, 12, 0, byte(kind), 0, 1, 0, 0, 0, 0, 0, byte(len(r)))
		out = append(out, r...)
	}
	return out
}

// nameServer makes this process ask a new name server.
func nameServer(t *testing.T) *names {
	n := &names{hosts: map[string][]string{}, srv: map[string][]string{}}
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for b := make([]byte, 1500); ; {
			size, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			c.WriteTo(n.answer(b[:size]), from)
		}
	}()
	old := net.DefaultResolver
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "udp", c.LocalAddr().String())
	}}
	t.Cleanup(func() { net.DefaultResolver = old; c.Close(); <-ended })
	return n
}

// Three members know only one name. They form a cluster when each of them finds all three there, and
// not before. A fourth one joins by an SRV record. While it is down, all others get new addresses, and
// it finds them by the same record.
func TestClusterByName(t *testing.T) {
	dns := nameServer(t)
	l, err := net.Listen("tcp", "127.0.0.11:0")
	if err != nil {
		t.Skip("this system has only one loopback address:", err)
	}
	dns.port = l.Addr().(*net.TCPAddr).Port
	l.Close()
	name := fmt.Sprintf("dns:members.test.:%d", dns.port)
	begin := func(id, ip, dir, join string) *chainmail.Node {
		c := loopbackConfig(t, id)
		c.BindAddr, c.DataDir, c.Store = fmt.Sprintf("%s:%d", ip, dns.port), dir, chainmail.StorePebble
		c.RetryJoin, c.TLS.Mode = []string{join}, chainmail.TLSInsecure
		if join == name {
			c.BootstrapExpect = 3
		}
		return start(t, c)
	}
	dns.set("members.test", "127.0.0.11")
	ids, dirs, nodes := []string{"a", "b", "c"}, []string{t.TempDir(), t.TempDir(), t.TempDir()}, make([]*chainmail.Node, 3)
	for i, id := range ids {
		nodes[i] = begin(id, fmt.Sprint("127.0.0.1", i+1), dirs[i], name)
	}
	for _, n := range nodes {
		until(t, n.ID()+" says what it finds", func() bool {
			err := coordinator.Of(n).NotJoined()
			return err != nil && strings.Contains(err.Error(), name+" resolves to 127.0.0.11:") &&
				strings.Contains(err.Error(), "3 members are expected to form a cluster")
		})
	}
	dns.set("members.test", "127.0.0.12", "127.0.0.13") // a finds both, and nobody finds a
	until(t, "a knows that the others do not see the same", func() bool {
		err := coordinator.Of(nodes[0]).NotJoined()
		return err != nil && strings.Contains(err.Error(), "sees a, b, c, but not all of them see the same")
	})
	for _, n := range nodes {
		if s := coordinator.Of(n).Status(); s.HasState {
			t.Errorf("member %s is part of a cluster that not all see", n.ID())
		}
	}
	dns.set("members.test", "127.0.0.11", "127.0.0.12", "127.0.0.13")
	ready(t, nodes...)
	cluster := coordinator.Of(nodes[0]).Placement().ClusterID
	dns.set("a.test", "127.0.0.11")
	dns.mu.Lock()
	dns.srv["_members._tcp.test."] = []string{"a.test"}
	dns.mu.Unlock()
	away, records := t.TempDir(), "srv:_members._tcp.test."
	d := begin("d", "127.0.0.14", away, records)
	ready(t, d)
	d.Close()
	for i, id := range ids {
		nodes[i].Close()
		nodes[i] = begin(id, fmt.Sprint("127.0.0.2", i+1), dirs[i], name)
		ready(t, nodes...)
	}
	dns.set("a.test", "127.0.0.21")
	d = begin("d", "127.0.0.14", away, records)
	ready(t, d)
	nodes = append(nodes, d)
	for _, n := range nodes {
		if id := coordinator.Of(n).Placement().ClusterID; id != cluster {
			t.Errorf("member %s is in cluster %s, not %s", n.ID(), id, cluster)
		}
	}
}
