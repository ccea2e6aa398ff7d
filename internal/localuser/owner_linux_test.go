package localuser

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

var lookups = map[string]func(socket) (int, error){
	"netlink": askKernel,
	"tables":  func(s socket) (int, error) { return searchTables(s, "/proc/net/tcp", "/proc/net/tcp6") },
}

// connect returns the two ends of a connection to a loopback address. The dialer's socket is of
// IPv6 if the address is, even if that is a mapped one.
func connect(t *testing.T, ip netip.Addr) (dialer *os.File, accepted net.Conn) {
	t.Helper()
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(ip, 0)))
	if err != nil {
		t.Skip("no such loopback address:", err)
	}
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).Port
	family, to := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: ip.As16(), Port: port})
	if ip.Is4() {
		family, to = unix.AF_INET, &unix.SockaddrInet4{Addr: ip.As4(), Port: port}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Skip("no such address family:", err)
	}
	dialer = os.NewFile(uintptr(fd), "dialer")
	t.Cleanup(func() { dialer.Close() })
	if err := unix.Connect(fd, to); err != nil && !errors.Is(err, unix.EINTR) { // it then continues by itself
		t.Fatal(err)
	}
	if accepted, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { accepted.Close() })
	return dialer, accepted
}

func otherEnd(c net.Conn) socket {
	return socket{canonical(c.RemoteAddr().(*net.TCPAddr).AddrPort()), canonical(c.LocalAddr().(*net.TCPAddr).AddrPort())}
}

func TestSocketHasAnOwnerUntilItIsClosed(t *testing.T) {
	for _, ip := range []string{"127.0.0.1", "127.0.0.2", "::1", "::ffff:127.0.0.1"} {
		t.Run(ip, func(t *testing.T) {
			dialer, accepted := connect(t, netip.MustParseAddr(ip))
			if err := unix.Shutdown(int(dialer.Fd()), unix.SHUT_WR); err != nil { // it may still read an answer
				t.Fatal(err)
			}
			io.Copy(io.Discard, accepted)
			for name, lookUp := range lookups {
				if uid, err := lookUp(otherEnd(accepted)); uid != os.Geteuid() || err != nil {
					t.Errorf("%s: got uid %d, %v, want %d", name, uid, err, os.Geteuid())
				}
			}
			if err := Check(accepted); err != nil {
				t.Errorf("got %v, want the own user to pass", err)
			}
			dialer.Close()
			for name, lookUp := range lookups {
				if uid, err := lookUp(otherEnd(accepted)); !errors.Is(err, errNoOwner) {
					t.Errorf("%s after Close: got uid %d, %v, want no owner", name, uid, err)
				}
			}
			if Check(accepted) == nil {
				t.Error("a closed connection passes, want an error")
			}
		})
	}
}

func TestListenerIsNoEndOfAConnection(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	s := socket{canonical(l.Addr().(*net.TCPAddr).AddrPort()), netip.MustParseAddrPort("127.0.0.1:1")}
	for name, lookUp := range lookups {
		if uid, err := lookUp(s); !errors.Is(err, errNoOwner) {
			t.Errorf("%s: got uid %d, %v, want no owner", name, uid, err)
		}
	}
}

func TestSystemWithoutTablesCannotTell(t *testing.T) {
	if _, err := searchTables(socket{}, os.DevNull, filepath.Join(t.TempDir(), "tcp6")); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("got %v, want %v", err, errors.ErrUnsupported)
	}
}
