package localuser

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
)

// ErrOtherUser is the error for a connection with a user that is neither this process's nor root.
var ErrOtherUser = errors.New("without credentials, a member admits only its own user and root")

// Check returns nil if the other end of conn belongs to this process's user or to root, or if the
// system cannot tell. For another user, the error matches ErrOtherUser. It makes several system
// calls, so call it once for each connection.
func Check(conn net.Conn) error {
	local, isTCP := conn.LocalAddr().(*net.TCPAddr)
	remote, hasPeer := conn.RemoteAddr().(*net.TCPAddr)
	if !isTCP || !hasPeer {
		return nil
	}
	// A loopback port can be reached from each address of the machine, so none is exempt.
	switch uid, err := ownerOf(socket{local: canonical(remote.AddrPort()), remote: canonical(local.AddrPort())}); {
	case errors.Is(err, errors.ErrUnsupported):
		return nil
	case err != nil:
		return fmt.Errorf("find the user at %s: %w", remote, err)
	case uid != 0 && uid != os.Geteuid():
		return fmt.Errorf("%w; it runs as uid %d, and the other end as uid %d", ErrOtherUser, os.Geteuid(), uid)
	}
	return nil
}

// socket identifies one end of a TCP connection. Its addresses are canonical.
type socket struct{ local, remote netip.AddrPort }

// canonical returns a without a zone, and as IPv4 if it is mapped. The two ends of a connection may
// differ in both.
func canonical(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}
