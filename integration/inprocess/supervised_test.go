package inprocess

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/machine"
	"chainmail/rpc"
)

// supervised is a cluster in virtual time whose processes and data directories a test manages itself.
// Each host has a directory of its own name. Members a, b and c form the ring, and x is a standby.
type supervised struct {
	*chainmailtest.Network
	t     *testing.T
	disks disks
	value string // of all keys
}

const (
	supervisedKeys  = 12
	removeDownAfter = 6 * time.Second
)

func newSupervised(t *testing.T) *supervised {
	// Raft's goroutines may be in a backoff when the members are killed. The bubble must outlast them.
	t.Cleanup(func() { time.Sleep(time.Minute) })
	s := &supervised{Network: chainmailtest.NewNetwork(t), t: t}
	s.start("a", "b", "c")
	voters := map[string]string{}
	for _, id := range founders {
		voters[id] = chainmailtest.Address(id)
	}
	s.must(s.log().Bootstrap(waitContext(t), voters, false))
	ready(t, s.Node("a"), s.Node("b"), s.Node("c"))
	s.start("x")
	ready(t, s.Node("x"))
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
	_, err := s.Start(host, func(c *chainmail.Config) {
		c.NodeID = id
		c.Workers = 1
		c.RetryJoin = hostAddrs("a", "b")
		c.Logger = testLogger(host)
		c.Membership.RemoveDownAfter = removeDownAfter
		c.Raft = chainmail.Raft{}
		machine.Of(c).RaftCommitTimeout = 0 // followers must learn of each short-lived state in time
		s.disks.use(0, c)
	})
	return err
}

func (s *supervised) start(ids ...string) {
	s.t.Helper()
	for _, id := range ids {
		s.must(s.startAs(id, id))
	}
}

func (s *supervised) hasEnded(host string) bool {
	select {
	case <-s.Node(host).Done():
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
	s.eachLink(host, func(from, to string) { s.Cut(from, to, true) })
}

func (s *supervised) reconnect(host string) {
	s.eachLink(host, func(from, to string) { s.Cut(from, to, false) })
}

// move replaces one directory by another. The paths begin with a host.
func (s *supervised) move(from, to string) {
	s.must(os.RemoveAll(s.Dir(to)))
	s.must(os.Rename(s.Dir(from), s.Dir(to)))
}

// copy makes a snapshot of a directory. The paths begin with a host.
func (s *supervised) copy(from, to string) {
	synctest.Wait() // no process is in the middle of a write
	s.must(os.CopyFS(s.Dir(to), os.DirFS(s.Dir(from))))
}

// log returns the coordinator of member a.
func (s *supervised) log() *coordinator.Coordinator { return coordinator.Of(s.Node("a")) }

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
		_, err := s.Node("a").KV().Put(waitContext(s.t), key, []byte(value))
		return err
	}))
}

// read fails the test if a key is missing or has an old value. It returns the errors of the keys
// that do not answer in time.
func (s *supervised) read(timeout time.Duration) error {
	ctx := withTimeout(s.t, timeout)
	return s.eachKey(func(key string) error {
		got, _, err := s.Node("a").KV().Get(ctx, key)
		if err == nil && string(got) != s.value || errors.Is(err, rpc.ErrNotFound) {
			s.t.Errorf("key %s: got %.20q, %v; want %.20q", key, got, err, s.value)
		}
		return err
	})
}
