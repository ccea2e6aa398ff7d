package hostile

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
)

// Target is a member as an Attacker sees it.
type Target struct {
	Cluster, HTTP string // host:port
	Raft          coordinator.Status
	New           bool // it may not know its cluster yet, so nothing that it accepts is a breach
}

// Cluster is what an Attacker knows about the cluster, which is as much as a member knows.
type Cluster struct {
	Placement membership.Placement
	Targets   []Target
}

// Config describes an Attacker.
type Config struct {
	Name        string           // for reports
	ID          string           // the id in the certificate
	Certificate *tls.Certificate // nil: none
	Member      bool             // the certificate has the role of a member in this cluster, so its holder may ask to join
	Keys        bool             // the certificate allows reading and changing keys over HTTP
	From        string           // address of this host to connect from
	Seed        uint64
	Interval    time.Duration      // between two attacks
	Look        func() *Cluster    // returns the current state of the cluster
	Messages    []protocol.Message // one sample of each kind
}

// attackTimeout is the longest time that one attack may take. Members close silent connections
// sooner.
const attackTimeout = 10 * time.Second

// maxSilentConns is how many silent connections an Attacker keeps open.
const maxSilentConns = 40

// Attacker attacks one member at a time, in random order.
type Attacker struct {
	Config
	rng    *rand.Rand
	web    *http.Client
	silent []net.Conn
	tried  atomic.Int64
	served atomic.Int64

	mu       sync.Mutex
	breaches map[string]int
}

// New returns an Attacker. It attacks nothing until Run is called.
func New(cfg Config) *Attacker {
	a := &Attacker{Config: cfg, rng: rand.New(rand.NewPCG(cfg.Seed, 0)), breaches: map[string]int{}}
	t := &http.Transport{DialContext: a.dialer().DialContext, TLSClientConfig: a.tls(), MaxIdleConnsPerHost: 2}
	a.web = &http.Client{Transport: t, Timeout: attackTimeout}
	return a
}

// Run attacks until ctx ends.
func (a *Attacker) Run(ctx context.Context) {
	attacks := []func(context.Context, Target){
		a.abortHandshake, a.exhaustConnections, a.sendFrames, a.sendPeerRequests, a.sendAsClient, a.sendRaft, a.sendHTTP,
	}
	for ctx.Err() == nil {
		c := a.Look()
		attack, to := attacks[a.rng.IntN(len(attacks))], c.Targets[a.rng.IntN(len(c.Targets))]
		limit, done := context.WithTimeout(ctx, attackTimeout)
		attack(limit, to)
		done()
		a.tried.Add(1)
		select {
		case <-time.After(a.Interval):
		case <-ctx.Done():
		}
	}
	for _, c := range a.silent {
		c.Close()
	}
	a.web.CloseIdleConnections()
}

// Tried returns how many attacks there were.
func (a *Attacker) Tried() int64 { return a.tried.Load() }

// Served returns how often members carried out a request that the certificate allows.
func (a *Attacker) Served() int64 { return a.served.Load() }

// Breaches returns what members accepted although they must refuse it, and how often.
func (a *Attacker) Breaches() map[string]int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.breaches)
}

func (a *Attacker) breach(by Target, format string, args ...any) {
	if by.New {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.breaches[by.Raft.Member+" "+fmt.Sprintf(format, args...)]++
}

// mutated returns b with some bytes changed, removed or added.
func (a *Attacker) mutated(b []byte) []byte {
	b = append([]byte(nil), b...)
	for range 1 + a.rng.IntN(4) {
		at := a.rng.IntN(len(b) + 1)
		switch n := min(a.rng.IntN(9), len(b)-at); a.rng.IntN(4) {
		case 0:
			b = append(b[:at], b[at+n:]...)
		case 1:
			b = append(b[:at:at], append(a.noise(n), b[at:]...)...)
		case 2:
			for i := range n {
				b[at+i] = 0xff // the largest lengths and numbers
			}
		default:
			copy(b[at:at+n], a.noise(n))
		}
	}
	return b
}

func (a *Attacker) noise(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(a.rng.Uint32())
	}
	return b
}

func pick[T any](a *Attacker, of ...T) T { return of[a.rng.IntN(len(of))] }
