//go:build !unix

package transport

import "net"

// directTo returns nil: on this platform, all writes go through the writer goroutine.
func directTo(net.Conn) func(data []byte) int { return nil }

// newSocket returns c unchanged: this platform has no fast path for sockets.
func newSocket(c net.Conn, _ *wakeup) net.Conn { return c }
