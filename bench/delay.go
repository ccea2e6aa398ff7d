package main

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"time"
)

const (
	// tcpWindowBytes is the most that a connection carries in one round trip: the largest send buffer
	// of Linux, by default.
	tcpWindowBytes = 4 << 20
	// maxDelayedReads is how many reads of a connection can be on their way. More wait in the kernel.
	maxDelayedReads = 1 << 12
)

// partDistant replaces a member while there are no calls, and while all traffic between members has
// the given round trip. With 0s it passes the same proxies, so that only the delay differs.
func partDistant(keys int, dir, roundTrip, build string) (values, error) {
	d, err := time.ParseDuration(roundTrip)
	if err != nil {
		return nil, fmt.Errorf("round trip: %w", err)
	}
	a, err := newLoadedAgents(keys, dir, build, founders)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	a.network = &slowNetwork{roundTrip: d}
	defer a.network.close()
	if err := a.add(founders...); err != nil {
		return nil, err
	}
	if _, err := a.prepare(replace); err != nil {
		return nil, err
	}
	progress("replacing a member with a round trip of %s", d)
	began := time.Now()
	if err := a.apply(replace); err != nil {
		return nil, err
	}
	return values{"took": time.Since(began).Seconds()}, a.checkCopies(keys)
}

// slowNetwork is a set of TCP proxies that delay all bytes. It needs no privileges. It has the window
// of TCP, but neither its handshake nor its slow start.
type slowNetwork struct {
	roundTrip time.Duration
	listeners []net.Listener
}

// proxy returns a new address on loopback whose connections lead to target.
func (n *slowNetwork) proxy(target string) (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	n.listeners = append(n.listeners, l)
	go func() {
		for in, err := l.Accept(); err == nil; in, err = l.Accept() {
			out, err := net.Dial("tcp", target)
			if err != nil {
				in.Close()
				continue
			}
			go copyDelayed(out, in, n.roundTrip)
			go copyDelayed(in, out, n.roundTrip)
		}
	}()
	return l.Addr().String(), nil
}

// close closes the listeners. Connections end with their members.
func (n *slowNetwork) close() {
	for _, l := range n.listeners {
		l.Close()
	}
}

// segment is the result of one read.
type segment struct {
	data []byte
	sent time.Time
}

// copyDelayed writes each byte half a round trip after it has read it. It closes to at the end.
func copyDelayed(to io.WriteCloser, from io.Reader, roundTrip time.Duration) {
	defer to.Close()
	segments := make(chan segment, maxDelayedReads)
	go readWithinWindow(segments, from, roundTrip)
	for s := range segments {
		time.Sleep(time.Until(s.sent.Add(roundTrip / 2)))
		to.Write(s.data) // if it fails, so does the read of the other direction, which closes from
	}
}

// readWithinWindow reads at most tcpWindowBytes in each round trip. It closes segments at the end.
func readWithinWindow(segments chan<- segment, from io.Reader, roundTrip time.Duration) {
	defer close(segments)
	var unacknowledged []segment
	buf := make([]byte, bufferBytes)
	for inFlight := 0; ; {
		for inFlight+len(buf) > tcpWindowBytes {
			oldest := unacknowledged[0]
			time.Sleep(time.Until(oldest.sent.Add(roundTrip)))
			inFlight -= len(oldest.data)
			unacknowledged = unacknowledged[1:]
		}
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		s := segment{bytes.Clone(buf[:n]), time.Now()}
		inFlight += n
		unacknowledged = append(unacknowledged, s)
		segments <- s
	}
}
