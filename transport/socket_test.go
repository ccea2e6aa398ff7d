package transport

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"regexp"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

func tcpPair(t testing.TB) (near, far *net.TCPConn) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if near, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err == nil {
		far, err = l.AcceptTCP()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { near.Close(); far.Close() })
	return near, far
}

// A socket must return what the connection below it would.
func TestSocketIsAConnection(t *testing.T) {
	read := func(c net.Conn) (int, error) { return c.Read(make([]byte, 8)) }
	write := func(c net.Conn) (int, error) { return c.Write([]byte("abc")) }
	flood := func(c net.Conn) (_ int, err error) {
		for much := make([]byte, 1<<20); err == nil; {
			_, err = c.Write(much)
		}
		return 0, err
	}
	soon := func(near, _ *net.TCPConn) { near.SetDeadline(time.Now().Add(timeSlice)) }
	past := func(near, far *net.TCPConn) { write(far); near.SetDeadline(time.Now().Add(-time.Second)) }
	closed := func(near, _ *net.TCPConn) { time.AfterFunc(timeSlice, func() { near.Close() }) }
	ports := regexp.MustCompile(`:\d+`)
	for name, x := range map[string]struct {
		prepare func(near, far *net.TCPConn)
		do      func(net.Conn) (int, error)
	}{
		"read":            {func(_, far *net.TCPConn) { write(far) }, read},
		"read nothing":    {func(_, _ *net.TCPConn) {}, func(c net.Conn) (int, error) { return c.Read(nil) }},
		"end":             {func(_, far *net.TCPConn) { far.Close() }, read},
		"reset":           {func(_, far *net.TCPConn) { far.SetLinger(0); far.Close() }, read},
		"write after end": {func(near, _ *net.TCPConn) { near.CloseWrite() }, write},
		"silent":          {soon, read},
		"full":            {soon, flood},
		"late read":       {past, read},
		"late write":      {past, write},
		"closed read":     {closed, read},
		"closed write":    {closed, flood},
	} {
		try := func(wrap func(net.Conn) net.Conn) string {
			near, far := tcpPair(t)
			x.prepare(near, far)
			return ports.ReplaceAllString(fmt.Sprint(x.do(wrap(near))), "")
		}
		want := try(func(c net.Conn) net.Conn { return c })
		for _, state := range []int32{noTimer, wasRead} {
			var tr wakeup
			tr.state.Store(state)
			if got := try(func(c net.Conn) net.Conn { return newSocket(c, &tr) }); got != want {
				t.Errorf("%s in state %d: %s, want %s", name, state, got, want)
			}
		}
	}
}

func TestSocketMovesMuch(t *testing.T) {
	near, far := tcpPair(t)
	sent := make([]byte, maxFrame+1)
	rand.Read(sent)
	go func() {
		defer near.Close()
		if n, err := newSocket(near, &wakeup{}).Write(sent); n != len(sent) || err != nil {
			t.Errorf("%d of %d bytes were written: %v", n, len(sent), err)
		}
	}()
	if got, err := io.ReadAll(newSocket(far, &wakeup{})); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%d bytes have arrived, and they are not the %d that were sent: %v", len(got), len(sent), err)
	}
}

func TestTimerRunsOnlyWithTraffic(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var tr wakeup
		for range 2 {
			for i := range readsPerTimer + 10 {
				if got := tr.allowRawRead(); got != (i >= readsPerTimer) {
					t.Errorf("at read %d, the timer is running: %v", i, got)
				}
				time.Sleep(timeSlice - 1)
			}
			time.Sleep(2 * timeSlice)
		}
	})
}
