package transport

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// The kinds of request of waitingService.
const (
	kindEcho uint8 = 1 + iota
	kindWait
	kindPoll
)

// waitingService answers kindEcho at once, and other requests never.
type waitingService struct{ service }

func (waitingService) Mode(kind uint8) Mode {
	if kind == kindPoll {
		return ModePoll
	}
	return ModeBlocking
}

func (waitingService) Answer(ctx context.Context, kind uint8, _ []byte) ([]byte, error) {
	if kind != kindEcho {
		<-ctx.Done()
	}
	return nil, ctx.Err()
}

func TestNewClientEvictsTheIdlestOne(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		b := n.start("b", &recorder{}, func(_ *member, c *Config) {
			c.Limits = Limits{Clients: 4}
			c.Clients = func(Identity, string) Service { return waitingService{} }
		})
		// connect starts a client, and makes a request that may go on in the background.
		connect := func(kind uint8) *Transport {
			x := n.visitor("x", nil)
			x.cfg.Dial = n.dial
			go x.Request(t.Context(), b.addr, kind, nil)
			time.Sleep(time.Second)
			return x
		}
		waits, calls, polls, rests := connect(kindWait), connect(kindEcho), connect(kindPoll), connect(kindEcho)
		if err := connect(kindEcho).Refused(); !errors.Is(err, ErrLimit) {
			t.Errorf("got %v while no client has been idle for long, want ErrLimit", err)
		}
		time.Sleep(minIdleTime)
		if _, _, err := calls.Request(t.Context(), b.addr, kindEcho, nil); err != nil {
			t.Fatal(err)
		}
		for i, idlest := range []*Transport{polls, rests} {
			if got := connect(kindEcho).Stats().Open; got != 1 || idlest.Stats().Open != 0 {
				t.Errorf("new client %d: got %d connections, and the idlest has %d; want 1 and 0", i, got, idlest.Stats().Open)
			}
		}
		if err := connect(kindEcho).Refused(); !errors.Is(err, ErrLimit) || waits.Stats().Open+calls.Stats().Open != 2 {
			t.Errorf("got %v while all clients are in use, want ErrLimit and no eviction", err)
		}
	})
}

// exhaustedListener fails as if the process had no file descriptors left, until failures is used up.
type exhaustedListener struct {
	net.Listener
	failures atomic.Int64
}

func (l *exhaustedListener) Accept() (net.Conn, error) {
	if l.failures.Add(-1) >= 0 {
		return nil, &net.OpError{Op: "accept", Err: syscall.EMFILE}
	}
	return l.Listener.Accept()
}

func TestAcceptOutlastsLackOfDescriptors(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := inMemory(t)
		n.start("b", &recorder{}, func(_ *member, c *Config) {
			l := &exhaustedListener{Listener: c.Listener}
			l.failures.Store(20)
			c.Listener = l
		})
		if _, err := n.start("a", &recorder{}).RequestMember(t.Context(), "b", 1, nil); err != nil {
			t.Error(err)
		}
	})
}
