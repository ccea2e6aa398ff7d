package dns

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail/internal/test/testenv"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The hosts of the tests. Dials to all others succeed.
const (
	refusing = "192.0.2.1"
	silent   = "192.0.2.2"
	first    = "192.0.2.3"
	second   = "2001:db8::4"
)

// answer is how the name server answers.
type answer struct {
	delay time.Duration
	ips   []string
	err   error
}

// world is a name server and a network in virtual time.
type world struct {
	*Dialer
	t *testing.T

	mu      sync.Mutex
	answer  answer
	lookups int
	down    map[string]bool // hosts that have become silent
}

func inWorld(t *testing.T, f func(*world)) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w := &world{t: t, down: map[string]bool{silent: true}}
		w.Dialer = &Dialer{NewCache(w.lookupHost), w.dialIP}
		defer w.Close()
		f(w)
	})
}

func (w *world) set(a answer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answer = a
}

func (w *world) lookupHost(ctx context.Context, _ string) ([]string, error) {
	w.mu.Lock()
	a := w.answer
	w.lookups++
	w.mu.Unlock()
	select {
	case <-time.After(a.delay):
		return a.ips, a.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// connTo is a connection to a host.
type connTo struct {
	net.Conn
	host string
}

func (connTo) Close() error { return nil }

func (w *world) dialIP(ctx context.Context, _, addr string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(addr)
	switch {
	case host == refusing:
		return nil, syscall.ECONNREFUSED
	case w.down[host]:
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return connTo{host: host}, nil
}

// expect dials with the timeout of a heartbeat. want is the host that is reached, or the error.
func (w *world) expect(want any, wantTime time.Duration) {
	w.t.Helper()
	ctx, done := context.WithTimeout(w.t.Context(), 2*time.Second)
	defer done()
	began := time.Now()
	conn, err := w.Dial(ctx, "member:1")
	got, _ := conn.(connTo)
	wantErr, _ := want.(error)
	isRight := errors.Is(err, wantErr) && (err != nil || got.host == want)
	if took := time.Since(began); !isRight || took != wantTime {
		w.t.Errorf("got %q and %v after %s, want %v after %s", got.host, err, took, want, wantTime)
	}
}

func TestSlowLookupOutlivesItsDials(t *testing.T) {
	inWorld(t, func(w *world) {
		w.set(answer{delay: 5 * time.Second, ips: []string{first}})
		w.expect(context.DeadlineExceeded, 2*time.Second)
		w.expect(context.DeadlineExceeded, 2*time.Second)
		w.expect(first, time.Second)
		if w.lookups != 1 {
			t.Errorf("got %d lookups, want 1", w.lookups)
		}
	})
}

func TestKnownAddressOutlastsNameServer(t *testing.T) {
	for name, broken := range map[string]answer{
		"slow":    {delay: 5 * time.Second, ips: []string{first}},
		"silent":  {delay: time.Hour},
		"failing": {delay: time.Second, err: &net.DNSError{IsTemporary: true}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.set(answer{ips: []string{first}})
				w.expect(first, 0)
				w.set(broken)
				w.expect(first, fastLookupTime)
				for range 100 {
					w.expect(first, 0)
					time.Sleep(time.Second)
				}
			})
		})
	}
}

// The process at the old address may still run, or its machine may be gone.
func TestNewAddressIsFoundWithTheLookup(t *testing.T) {
	inWorld(t, func(w *world) {
		w.set(answer{ips: []string{first}})
		w.expect(first, 0)
		w.set(answer{delay: time.Millisecond, ips: []string{second}})
		w.expect(second, time.Millisecond)

		w.down[second] = true
		w.set(answer{delay: time.Second, ips: []string{first}})
		w.expect(first, time.Second)
	})
}

// Callers conclude from these errors that nobody listens.
func TestRefusalAndUnknownNameAreReported(t *testing.T) {
	inWorld(t, func(w *world) {
		w.set(answer{delay: time.Second, ips: []string{refusing}})
		w.expect(syscall.ECONNREFUSED, time.Second)
		gone := &net.DNSError{IsNotFound: true}
		w.set(answer{delay: time.Second, err: gone})
		w.expect(syscall.ECONNREFUSED, 0)
		time.Sleep(2 * time.Second)
		w.expect(gone, time.Second)
	})
}

func TestAllAddressesAreTried(t *testing.T) {
	inWorld(t, func(w *world) {
		w.set(answer{ips: []string{refusing, silent, second, first}})
		w.expect(second, fallbackDelay)
	})
}
