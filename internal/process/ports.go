package process

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// Members get ports between lowPort and highPort. The OS takes ephemeral ports from above this
// range, so an outgoing connection cannot take a member's port while the member restarts.
//
// Several test processes may run members at the same time, so the range is divided into blocks. A
// process reserves a block by listening on its first port, and uses only its own blocks.
const (
	lowPort, highPort = 10240, 32767
	blockSize         = 64
)

// reserved holds the ports that this process has not handed out yet. Ports are never reused,
// because a stopped member may restart on its old port.
var reserved struct {
	sync.Mutex
	free  []int
	locks []net.Listener // each keeps one block reserved
}

// Addresses returns n loopback addresses for members to listen on. While this process runs, they
// are not handed out again, by it or by another process.
func Addresses(n int) ([]string, error) {
	reserved.Lock()
	defer reserved.Unlock()
	for len(reserved.free) < n {
		if err := takeBlock(); err != nil {
			return nil, err
		}
	}
	out := make([]string, n)
	for i, port := range reserved.free[:n] {
		out[i] = address(port)
	}
	reserved.free = reserved.free[n:]
	return out, nil
}

func address(port int) string { return fmt.Sprintf("%s:%d", host, port) }

// takeBlock reserves a block of ports for this process, and adds them to reserved.free. It skips
// ports that are in use, because the members of a process that has exited may still listen for a
// moment.
func takeBlock() error {
	const blocks = (highPort - lowPort + 1) / blockSize
	var last error
	for _, b := range rand.Perm(blocks) {
		first := lowPort + b*blockSize
		lock, err := net.Listen("tcp", address(first))
		if err != nil {
			last = err
			continue
		}
		reserved.locks = append(reserved.locks, lock)
		for port := first + 1; port < first+blockSize; port++ {
			if l, err := net.Listen("tcp", address(port)); err == nil {
				l.Close()
				reserved.free = append(reserved.free, port)
			}
		}
		return nil
	}
	return fmt.Errorf("no free ports between %d and %d: %w", lowPort, highPort, last)
}
