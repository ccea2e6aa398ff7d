package inprocess

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/rpc"
)

// supervised is a cluster in virtual time whose processes and data directories a test manages itself.
// Each host has a directory of its own name. Members a, b and c form the ring, and x is a standby.
type supervised struct {
	t       *testing.T
	network *chainmailtest.Network
	dir     string
	disks   disks
	nodes   map[string]*chainmail.Node // the last process on each host
	hosts   map[string]*chainmailtest.Host
	value   string // of all keys
}

const (
	supervisedKeys  = 12
	removeDownAfter = 6 * time.Second
)

func newSupervised(t *testing.T) *supervised {
	s := &supervised{t: t, network: chainmailtest.NewNetwork(), dir: t.TempDir(),
		nodes: map[string]*chainmail.Node{}, hosts: map[string]*chainmailtest.Host{}}
	t.Cleanup(func() {
		for host := range s.nodes {
			s.kill(host)
		}
		time.Sleep(time.Minute) // Raft's goroutines may be in a backoff, and the bubble must outlast them
	})
	s.start("a", "b", "c")
	voters := map[string]string{}
	for id, n := range s.nodes {
		voters[id] = n.Addr()
	}
	s.must(s.log().Bootstrap(waitContext(t), voters, false))
	ready(t, s.nodes["a"], s.nodes["b"], s.nodes["c"])
	s.start("x")
	ready(t, s.nodes["x"])
	s.write("first")
	return s
}

func (s *supervised) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// startAs starts the member id on a host.
func (s *supervised) startAs(id, host string) error {
	c := chainmail.Config{NodeID: id, BindAddr: chainmailtest.Address(host), DataDir: filepath.Join(s.dir, host), Workers: 1,
		RetryJoin: []string{chainmailtest.Address("a"), chainmailtest.Address("b")}, Logger: testLogger(host),
		TLS: chainmail.TLS{Mode: chainmail.TLSInsecure}, Membership: chainmail.Membership{RemoveDownAfter: removeDownAfter}}
	s.hosts[host] = s.network.Host(host)
	c.Network = s.hosts[host]
	s.disks.use(0, &c)
	n, err := chainmail.Start(s.t.Context(), c)
	if err == nil {
		s.nodes[host] = n
	}
	return err
}

func (s *supervised) start(ids ...string) {
	s.t.Helper()
	for _, id := range ids {
		s.must(s.startAs(id, id))
	}
}

func (s *supervised) kill(hosts ...string) {
	for _, host := range hosts {
		s.hosts[host].Kill()
	}
	for _, host := range hosts {
		s.nodes[host].Admin().Crash()
	}
}

func (s *supervised) hasEnded(host string) bool {
	select {
	case <-s.nodes[host].Done():
		return true
	default:
		return false
	}
}

// eachLink calls f for both directions of the links between a host and all others.
func (s *supervised) eachLink(host string, f func(from, to string)) {
	for _, other := range []string{"a", "b", "c", "x", "clone"} {
		if other != host {
			f(host, other)
			f(other, host)
		}
	}
}

func (s *supervised) isolate(host string) {
	s.eachLink(host, func(from, to string) { s.network.Cut(from, to, true) })
}

func (s *supervised) reconnect(host string) {
	s.eachLink(host, func(from, to string) { s.network.Cut(from, to, false) })
}

// move replaces one directory by another. The paths are relative to s.dir.
func (s *supervised) move(from, to string) {
	s.must(os.RemoveAll(filepath.Join(s.dir, to)))
	s.must(os.Rename(filepath.Join(s.dir, from), filepath.Join(s.dir, to)))
}

// copy makes a snapshot of a directory. The path is relative to s.dir.
func (s *supervised) copy(from, to string) {
	synctest.Wait() // no process is in the middle of a write
	s.must(os.CopyFS(filepath.Join(s.dir, to), os.DirFS(filepath.Join(s.dir, from))))
}

// log returns the coordinator of member a.
func (s *supervised) log() *coordinator.Coordinator { return coordinator.Of(s.nodes["a"]) }

func (s *supervised) record(id string) membership.Member {
	m, _ := s.log().Placement().Record(id)
	return m
}

// await waits until a member has a state and cause, as in "leaving (down)".
func (s *supervised) await(id, state string) {
	s.t.Helper()
	if s.log().Await(waitContext(s.t), func(*membership.Placement) bool { return s.record(id).StateText() == state }) != nil {
		s.t.Fatalf("member %s: got %s, want %s; %s", id, s.record(id).StateText(), state, s.log().Placement().HeldBack)
	}
}

// submit submits a change in place of the running one.
func (s *supervised) submit(q admin.ChangeRequest) error {
	s.log().CatchUp(s.t.Context())
	q.Retarget = s.log().Placement().Running != nil
	_, err := s.log().Submit(waitContext(s.t), q)
	return err
}

// eachKey calls f for all keys concurrently, and returns the errors.
func (s *supervised) eachKey(f func(key string) error) error {
	errs := make([]error, supervisedKeys)
	var wg sync.WaitGroup
	for k := range errs {
		wg.Go(func() { errs[k] = f(fmt.Sprint("k", k)) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (s *supervised) write(value string) {
	s.t.Helper()
	s.value = value
	s.must(s.eachKey(func(key string) error {
		_, err := s.nodes["a"].KV().Put(waitContext(s.t), key, []byte(value))
		return err
	}))
}

// read fails the test if a key is missing or has an old value. It returns the errors of the keys
// that do not answer in time.
func (s *supervised) read(timeout time.Duration) error {
	ctx := withTimeout(s.t, timeout)
	return s.eachKey(func(key string) error {
		got, _, err := s.nodes["a"].KV().Get(ctx, key)
		if err == nil && string(got) != s.value || errors.Is(err, rpc.ErrNotFound) {
			s.t.Errorf("key %s: got %.20q, %v; want %.20q", key, got, err, s.value)
		}
		return err
	})
}
