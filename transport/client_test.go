package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/internal/budget"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
)

// visitor starts the transport of a client.
func (n *network) visitor(name string, secure *TLS) *Transport {
	n.tb.Helper()
	t, err := New(Config{Identity: func() Identity { return Identity{Member: name, Incarnation: 1, Version: 2} }, TLS: secure})
	if err != nil {
		n.tb.Fatal(err)
	}
	n.tb.Cleanup(func() { closeSoon(n.tb, t) })
	return t
}

// welcomes makes a member answer clients with what they send.
func welcomes(_ *member, c *Config) {
	c.Clients = func(Identity, string) Service {
		return service{Rest: func(_ context.Context, _ uint8, payload []byte) ([]byte, error) { return payload, nil }}
	}
}

// TestRolesAndClasses opens connections of every class with certificates of every role. Members may
// open all classes except client, and clients only that one.
func TestRolesAndClasses(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))), welcomes)
	tokens := n.start("tokens", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/tokens"))),
		welcomes, func(_ *member, c *Config) { c.AnyClient = func(string, []byte) bool { return true } })
	for _, role := range []string{RoleMember, RoleAdmin, RoleClient, RoleMetrics, ""} {
		cert := new(tls.Certificate)
		if role != "" {
			cert = ca.issue("chainmail://prod/" + role + "/x")
		}
		secure := ca.config(cert)
		from := n.start("x", &recorder{}, secured(secure)).Transport
		for class := ClassRaft; class <= ClassClient; class++ {
			if class == ClassClient {
				from = n.visitor("x", secure)
			}
			for _, to := range []*member{b, tokens} {
				may := role == RoleMember && class != ClassClient ||
					role == RoleClient && class == ClassClient || role == "" && class == ClassClient && to == tokens
				conn, raw, _, err := from.dial(ctx5(t), to.addr, class, to.id)
				if may != (err == nil) {
					t.Errorf("role %q dials %s, class %s: %v", role, to.id, class, err)
				}
				if conn != nil {
					from.conns.remove(raw)
				}
			}
		}
	}
}

// TestClientsAreNoMembers lets a client use the name of a member. That must not concern the member.
func TestClientsAreNoMembers(t *testing.T) {
	n := loopback(t)
	b := n.start("b", &recorder{}, welcomes, func(_ *member, c *Config) { c.Limits = Limits{OneMember: 1, Clients: 2} })
	a := n.start("a", &recorder{})
	ask := func(from *Transport) error { _, _, err := from.Request(ctx5(t), b.addr, 1, nil); return err }
	if err := ask(a.Transport); err != nil {
		t.Fatal(err)
	}
	open := a.Stats().Open
	x, y := n.visitor("a", nil), n.visitor("a", nil)
	for _, c := range []*Transport{x, y} {
		if err := ask(c); err != nil {
			t.Errorf("a client with the name of a member: %v", err)
		}
	}
	if err := ask(n.visitor("z", nil)); !errors.Is(err, ErrLimit) || !errors.Is(err, ErrUnreachable) {
		t.Errorf("a third client: %v", err)
	}
	b.DropUnlisted(func(string) bool { return true }) // the log lists no client
	if err := ask(n.visitor("late", nil)); !errors.Is(err, ErrLimit) {
		t.Errorf("connections of clients were closed: %v", err)
	}
	if got := a.Stats().Open; got != open {
		t.Errorf("the member had %d connections, and now has %d", open, got)
	}
	c := n.start("c", &recorder{})
	if _, _, err := x.Request(ctx5(t), c.addr, 1, nil); !errors.Is(err, ErrUnlisted) {
		t.Errorf("a member that serves no clients: %v", err)
	}
}

// clientBudget returns a budget with the given limit for the requests of clients, and for their answers.
func clientBudget(bytes int) *budget.Budget {
	b := new(budget.Budget)
	b.ClientRequests.SetLimit(bytes)
	b.ClientAnswers.SetLimit(bytes)
	return b
}

// TestLimitsOfClients sends more requests, and more bytes, than a member answers at the same time.
func TestLimitsOfClients(t *testing.T) {
	n := loopback(t)
	var entered sync.WaitGroup
	hold := make(chan struct{})
	b := n.start("b", &recorder{}, func(_ *member, c *Config) {
		c.Limits = Limits{ClientCalls: 3}
		c.Budget = clientBudget(100_000)
		c.Clients = func(Identity, string) Service {
			return service{Rest: func(_ context.Context, kind uint8, payload []byte) ([]byte, error) {
				if kind == 1 {
					entered.Done()
					<-hold
				}
				return payload, nil
			}}
		}
	})
	x := n.visitor("x", nil)
	ask := func(kind uint8, size int) error {
		_, _, err := x.Request(ctx5(t), b.addr, kind, make([]byte, size))
		return err
	}
	busy := &RemoteError{Code: ClientBusy}
	var asked sync.WaitGroup
	waiting := func(sizes ...int) {
		entered.Add(len(sizes))
		for _, size := range sizes {
			asked.Go(func() {
				if err := ask(1, size); err != nil {
					t.Error(err)
				}
			})
		}
		entered.Wait()
	}
	waiting(30_000)
	if err := ask(2, 30_000); err != nil {
		t.Errorf("less than half of the budget: %v", err)
	}
	eventually(t, "the answered request no longer counts", func() bool { return ask(2, 30_000) == nil })
	eventually(t, "only one request counts", func() bool { return b.cfg.Budget.ClientRequests.Used() == 30_000+requestOverhead })
	waiting(30_000)
	if err := ask(2, 1); !errors.Is(err, busy) {
		t.Errorf("too many bytes: %v", err)
	}
	b.cfg.Budget.ClientRequests.SetLimit(0)
	waiting(1)
	if err := ask(2, 0); !errors.Is(err, busy) {
		t.Errorf("too many requests: %v", err)
	}
	close(hold)
	asked.Wait()
	eventually(t, "there is room again", func() bool { return ask(2, 0) == nil })
	eventually(t, "a large request is answered alone", func() bool { return ask(2, 50000) == nil })
	if got := b.Stats().Busy; got < 2 {
		t.Errorf("%d refused requests are counted", got)
	}
	long := bytes.Repeat([]byte("x"), maxControl+1)
	eventually(t, "a request may be longer than those of members", func() bool {
		got, _, err := x.Request(ctx5(t), b.addr, 2, long)
		return err == nil && bytes.Equal(got, long)
	})
}

// TestClientsLeaveMembersThatHang connects a client to a member that reads and never answers. The
// client must not wait until its deadline. While requests wait at a member that answers pings, the
// connection stays.
func TestClientsLeaveMembersThatHang(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		l := n.listen("hangs")
		var wg sync.WaitGroup
		defer wg.Wait()
		defer l.Close()
		wg.Go(func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			readHello(conn)
			conn.Write(hello{protocol, protocol, ClassClient, ident("hangs")}.append(nil))
			io.Copy(io.Discard, conn)
		})
		n.start("busy", &recorder{}, func(_ *member, c *Config) {
			c.Clients = func(Identity, string) Service {
				return service{Rest: func(ctx context.Context, _ uint8, _ []byte) ([]byte, error) { <-ctx.Done(); return nil, ctx.Err() }}
			}
		})
		x := n.visitor("x", nil)
		x.cfg.Dial = n.dial
		for addr, want := range map[string]time.Duration{"hangs": clientPingInterval + hungTimeout, "busy": time.Minute} {
			ctx, done := context.WithTimeout(t.Context(), time.Minute)
			begin := time.Now()
			_, _, err := x.Request(ctx, addr, 1, nil)
			done()
			if took := time.Since(begin); err == nil || errors.Is(err, ErrUnreachable) || took < want-clientPingInterval || took > want {
				t.Errorf("a member that %s: %v after %s", addr, err, took)
			}
		}
	})
}

// slowLink is a connection whose writes are buffered at once, and pass at 64 KiB a second.
type slowLink struct {
	net.Conn
	buffered chan []byte
}

func (c slowLink) Write(b []byte) (int, error) {
	for chunk := range slices.Chunk(bytes.Clone(b), 4<<10) {
		c.buffered <- chunk
	}
	return len(b), nil
}

func (c slowLink) SetWriteDeadline(time.Time) error { return nil }

func (c slowLink) carry(ctx context.Context) {
	for {
		select {
		case chunk := <-c.buffered:
			syncx.Sleep(ctx, time.Duration(len(chunk))*time.Second/(64<<10))
			c.Conn.Write(chunk)
		case <-ctx.Done():
			return
		}
	}
}

// The client's pings wait behind its request, for much longer than hungTimeout.
func TestClientWaitsWhileItsLargeRequestArrives(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		n.start("b", &recorder{}, welcomes)
		x := n.visitor("x", nil)
		x.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := n.dial(ctx, addr)
			link := slowLink{conn, make(chan []byte, 1024)}
			go link.carry(t.Context())
			return link, err
		}
		large := make([]byte, 512<<10)
		if got, _, err := x.Request(t.Context(), "b", 1, large); err != nil || len(got) != len(large) {
			t.Errorf("got %d bytes and %v, want the echo of %d bytes", len(got), err, len(large))
		}
	})
}

// TestStrangersSendNothingLong sends the beginning of a long request. The member waits for the rest
// only if the beginning shows who the client is.
func TestStrangersSendNothingLong(t *testing.T) {
	n := loopback(t)
	b := n.start("b", &recorder{}, welcomes, func(_ *member, c *Config) {
		c.AnyClient = func(_ string, start []byte) bool { return bytes.HasPrefix(start, []byte("known")) }
	})
	x := n.visitor("x", nil)
	long := append([]byte("known"), make([]byte, 2*readStep)...)
	if got, _, err := x.Request(ctx5(t), b.addr, 1, long); err != nil || !bytes.Equal(got, long) {
		t.Errorf("a client that is known: %v", err)
	}
	conn, raw, _, err := x.dial(ctx5(t), b.addr, ClassClient, "b")
	if err != nil {
		t.Fatal(err)
	}
	defer x.conns.remove(raw)
	f := appendFrame(nil, frame{typ: request, payload: appendRequest(nil, 0, make([]byte, 2*readStep))})
	if _, err := conn.Write(f[:headerSize+readStep]); err != nil {
		t.Fatal(err)
	}
	conn.SetReadDeadline(time.Now().Add(idleTimeout / 2))
	if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a stranger's connection stays open: %v", err)
	}
}

// TestStrangersTakeNoPlaces connects more clients that may not call than there are places. Clients
// that may call still get all places, and strangers are disconnected soon.
func TestStrangersTakeNoPlaces(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{}, welcomes, func(_ *member, c *Config) {
			c.Limits = Limits{Clients: 2}
			c.AnyClient = func(_ string, start []byte) bool { return bytes.HasPrefix(start, []byte("known")) }
		})
		x := n.visitor("x", nil)
		x.cfg.Dial = n.dial
		var strangers []net.Conn
		for range 5 {
			conn, _, _, err := x.dial(t.Context(), b.addr, ClassClient, "b")
			if err != nil {
				t.Fatal(err)
			}
			if _, err := conn.Write(appendFrame(nil, frame{typ: request, payload: appendRequest(nil, 0, []byte("stranger"))})); err != nil {
				t.Fatal(err)
			}
			strangers = append(strangers, conn)
		}
		ask := func() error {
			c := n.visitor("y", nil)
			c.cfg.Dial = n.dial
			_, _, err := c.Request(t.Context(), b.addr, 1, []byte("known"))
			return err
		}
		for range 2 {
			if err := ask(); err != nil {
				t.Errorf("strangers have the places of clients: %v", err)
			}
		}
		if err := ask(); !errors.Is(err, &RemoteError{Code: ClientEarly}) || !strings.Contains(err.Error(), "client_connections") {
			t.Errorf("a third client: %v", err)
		}
		began := time.Now()
		for _, c := range strangers {
			io.Copy(io.Discard, c)
		}
		if took := time.Since(began); took > helloTimeout {
			t.Errorf("strangers stay for %s", took)
		}
	})
}

// TestAnsweredRequestsLeaveTheirPlaces sends the next request as soon as one is answered, to a
// member that takes one at a time.
func TestAnsweredRequestsLeaveTheirPlaces(t *testing.T) {
	n := loopback(t)
	b := n.start("b", &recorder{}, calls(func(_ []byte, answer func([]byte, error)) func() { answer(nil, nil); return nil }),
		func(_ *member, c *Config) { c.Limits = Limits{ClientCalls: 1} })
	x := n.visitor("x", nil)
	for i := range 4000 {
		if _, _, err := x.Request(t.Context(), b.addr, uint8(1+i%2), nil); err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
	}
}

// calls makes a member answer requests of kind 2 by Service.Call, and others with what they send.
func calls(f func([]byte, func([]byte, error)) func()) func(*member, *Config) {
	return func(m *member, c *Config) {
		welcomes(m, c)
		rest := c.Clients(Identity{}, "").Answer
		c.Clients = func(Identity, string) Service { return service{Call: f, Calls: 2, Rest: rest} }
	}
}

// Each request ends at its own deadline.
func TestRequestUntil(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{}, calls(func([]byte, func([]byte, error)) func() { return nil }))
		x := n.visitor("x", nil)
		x.cfg.Dial = n.dial
		var wg sync.WaitGroup
		for _, d := range []time.Duration{5 * time.Second, time.Second, 9 * time.Second, 3 * time.Second} {
			wg.Go(func() {
				began := time.Now()
				_, err := x.RequestUntil(t.Context(), began.Add(d), b.addr, "b", 2, appendPayload(nil))
				if !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != d {
					t.Errorf("a request with %v ends after %v: %v", d, time.Since(began), err)
				}
			})
			synctest.Wait()
		}
		wg.Wait()
	})
}

// TestCallsNeedNoGoroutine checks the answers of Service.Call, which come later and in any order. A
// call is cancelled when its caller gives up, and when the connection ends. A panic ends the
// connection, and the member goes on.
func TestCallsNeedNoGoroutine(t *testing.T) {
	n := loopback(t)
	later := make(chan func(), 100)
	cancelled := make(chan string, 100)
	b := n.start("b", &recorder{}, calls(func(payload []byte, answer func([]byte, error)) func() {
		text := string(payload)
		switch text {
		case "panic":
			panic("on purpose")
		case "no":
			answer(nil, errors.New("never"))
			return nil
		}
		later <- func() { answer([]byte(text+"!"), nil) }
		return func() { cancelled <- text }
	}))
	x := n.visitor("x", nil)
	ask := func(ctx context.Context, text string) (string, error) {
		b, _, err := x.Request(ctx, b.addr, 2, []byte(text))
		return string(b), err
	}
	var wg sync.WaitGroup
	for i := range 50 {
		wg.Go(func() {
			if got, err := ask(ctx5(t), fmt.Sprint(i)); err != nil || got != fmt.Sprint(i, "!") {
				t.Errorf("request %d: %q, %v", i, got, err)
			}
		})
	}
	var ready []func()
	for range 50 {
		ready = append(ready, <-later)
	}
	for _, f := range slices.Backward(ready) {
		f()
	}
	wg.Wait()
	if _, err := ask(ctx5(t), "no"); !errors.Is(err, &RemoteError{Code: ClientBad}) {
		t.Errorf("a refusal arrives as %v", err)
	}
	ctx, giveUp := context.WithCancel(ctx5(t))
	wg.Go(func() { ask(ctx, "given up") })
	<-later
	giveUp()
	if text := <-cancelled; text != "given up" {
		t.Errorf("%q was cancelled", text)
	}
	wg.Go(func() { ask(ctx5(t), "open") })
	<-later
	if _, err := ask(ctx5(t), "panic"); err == nil || errors.Is(err, &RemoteError{Code: ClientBad}) {
		t.Errorf("a request whose outcome nobody knows ends with %v", err)
	}
	for text := ""; text != "open"; {
		text = <-cancelled
	}
	wg.Wait()
}

// A Service may leave calls undone until Pause. It comes also if they are longer than one read.
func TestPauseFollowsCalls(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var open []func([]byte, error)
		batching := service{Calls: 2,
			Call: func(_ []byte, answer func([]byte, error)) func() { open = append(open, answer); return nil },
			Flush: func() {
				for ; len(open) > 0; open = open[1:] {
					open[0](nil, nil)
				}
			}}
		n := inMemory(t)
		b := n.start("b", &recorder{}, func(_ *member, c *Config) { c.Clients = func(Identity, string) Service { return batching } })
		x := n.visitor("x", nil)
		x.cfg.Dial = n.dial
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				if _, err := x.RequestUntil(t.Context(), time.Now().Add(time.Millisecond),
					b.addr, "b", 2, appendPayload(make([]byte, i*readStep/8))); err != nil {
					t.Errorf("call %d: %v", i, err)
				}
			})
		}
		wg.Wait()
	})
}

// Small requests of a client that does not read must not pile up large answers.
func TestAnswersAreLimited(t *testing.T) {
	const requests, size, fit = 20, 1 << 20, 3
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{}, func(_ *member, c *Config) { c.Budget = clientBudget(2 * fit * size) },
			calls(func(_ []byte, answer func([]byte, error)) func() { answer(make([]byte, size), nil); return nil }))
		x := n.visitor("x", nil)
		x.cfg.Dial = n.dial
		conn, raw, _, err := x.dial(t.Context(), b.addr, ClassClient, "b")
		if err != nil {
			t.Fatal(err)
		}
		defer x.conns.remove(raw)
		in := newFrameReader(conn, maxFrame)
		for range 2 { // answers that were read make room again
			for i := range uint64(requests) {
				conn.Write(appendFrame(nil, frame{kind: 2, typ: request, correlation: i, payload: appendRequest(nil, 0, nil)}))
				synctest.Wait()
			}
			kept := 0
			for range requests {
				switch f, err := in.next(); {
				case err != nil:
					t.Fatal(err)
				case f.typ == response:
					kept++
				case !errors.Is(parseFailure(f.payload), &RemoteError{Code: ClientLost}):
					t.Errorf("a dropped answer arrives as %v", parseFailure(f.payload))
				}
			}
			if kept != fit {
				t.Errorf("%d answers were kept, want %d", kept, fit)
			}
		}
	})
}

// Requests count against the budget of all clients from their first chunk on. Those that do not fit
// are refused, and clients that stall while the budget is short are disconnected.
func TestUnfinishedRequestsAreLimited(t *testing.T) {
	const clients, size, fit = 10, 1 << 20, 4
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{}, welcomes, func(_ *member, c *Config) { c.Budget = clientBudget(fit * size) })
		x := n.visitor("x", nil)
		x.cfg.Dial = n.dial
		whole := appendFrame(nil, frame{kind: 1, typ: request, payload: make([]byte, size-requestOverhead)})
		start, end := whole[:len(whole)-1], whole[len(whole)-1:]
		var conns []net.Conn
		for range clients {
			conn, raw, _, err := x.dial(t.Context(), b.addr, ClassClient, "b")
			if err != nil {
				t.Fatal(err)
			}
			defer x.conns.remove(raw)
			conn.Write(start)
			synctest.Wait()
			conns = append(conns, conn)
		}
		if got := b.cfg.Budget.ClientRequests.Used(); got != fit*size {
			t.Errorf("got %d bytes of unfinished requests, want %d", got, fit*size)
		}
		if _, _, err := x.Request(t.Context(), b.addr, 1, []byte("small")); err != nil {
			t.Errorf("a small request: %v", err)
		}

		refused := conns[fit]
		answers := newFrameReader(refused, maxFrame)
		refused.Write(end)
		if f, err := answers.next(); err != nil || !errors.Is(parseFailure(f.payload), &RemoteError{Code: ClientBusy}) {
			t.Fatalf("got an answer of type %d and the error %v, want ClientBusy", f.typ, err)
		}
		corrupt := conns[fit+1]
		corrupt.Write([]byte{^end[0]})
		if f, err := newFrameReader(corrupt, maxFrame).next(); err == nil {
			t.Errorf("got an answer of type %d to a corrupt frame, want a closed connection", f.typ)
		}

		time.Sleep(stallTimeout)
		synctest.Wait()
		refused.Write(whole)
		if f, err := answers.next(); err != nil || f.typ != response {
			t.Errorf("got an answer of type %d and the error %v after the others have stalled, want a response", f.typ, err)
		}
	})
}

// A client that stalls in a request of the size of the whole budget keeps nobody out: not at all if it has
// only announced that size, and only for stepTimeout if it has sent it.
func TestStalledRequestKeepsNobodyOut(t *testing.T) {
	const size = 1 << 20
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{}, welcomes, func(_ *member, c *Config) { c.Budget = clientBudget(size) })
		x := n.visitor("x", nil)
		x.cfg.Dial = n.dial
		conn, raw, _, err := x.dial(t.Context(), b.addr, ClassClient, "b")
		if err != nil {
			t.Fatal(err)
		}
		defer x.conns.remove(raw)
		go io.Copy(io.Discard, conn) // pongs
		ask := func() error {
			synctest.Wait()
			_, _, err := x.Request(t.Context(), b.addr, 1, make([]byte, size/4))
			return err
		}
		whole := appendFrame(nil, frame{kind: 1, typ: request, payload: make([]byte, size)})
		conn.Write(whole[:2*readStep])
		if err := ask(); err != nil {
			t.Errorf("beside an announced request: %v", err)
		}
		time.Sleep(stallTimeout + time.Millisecond)
		conn.Write(whole[2*readStep : len(whole)-2])
		if err := ask(); !errors.Is(err, &RemoteError{Code: ClientBusy}) {
			t.Errorf("beside a request that is filling the budget: got %v, want ClientBusy", err)
		}
		time.Sleep(stepTimeout)
		conn.Write(whole[len(whole)-2 : len(whole)-1])
		if err := ask(); err != nil {
			t.Errorf("beside a request that trickles: %v", err)
		}
	})
}

// A caller that has given up must not be told to send less.
func TestLateIsNotBusy(t *testing.T) {
	n := loopback(t)
	b, x := n.start("b", &recorder{}, welcomes), n.visitor("x", nil)
	ctx, giveUp := context.WithCancel(ctx5(t))
	_, _, first := x.Request(ctx, b.addr, 1, nil)
	giveUp()
	if _, _, err := x.Request(ctx, b.addr, 1, nil); first != nil || !errors.Is(err, ErrUnreachable) || !errors.Is(err, context.Canceled) {
		t.Errorf("before the end of the context: %v; after it: %v", first, err)
	}
}

// service is a Service of functions. Call serves the requests of the kind Calls, and Rest all others.
type service struct {
	Calls uint8
	Call  func(payload []byte, answer func([]byte, error)) (cancel func())
	Rest  func(ctx context.Context, kind uint8, payload []byte) ([]byte, error)
	Flush func()
}

func (s service) Mode(kind uint8) Mode {
	if s.Call != nil && kind == s.Calls {
		return ModeCall
	}
	return ModeBlocking
}

func (s service) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	return s.Rest(ctx, kind, payload)
}

func (s service) Start(_ uint8, payload []byte, answer func([]byte, error)) func() {
	return s.Call(payload, answer)
}

func (s service) Pause() {
	if s.Flush != nil {
		s.Flush()
	}
}
