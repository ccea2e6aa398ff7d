//go:build !unix

package transport

import "net"

// directTo returns nil, so the writer sends everything.
func directTo(net.Conn) func(data []byte) int { return nil }

// quick returns the connection as it is.
func quick(c net.Conn, _ *wakeup) net.Conn { return c }
