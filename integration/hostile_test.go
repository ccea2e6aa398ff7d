package integration

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/integration/internal/hostile"
	"chainmail/internal/api"
	"chainmail/internal/demo/load"
	"chainmail/internal/pki/certs"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

var (
	hostileFor  = flag.Duration("hostile", 0, "how long TestHostileClient attacks; 0: 10 minutes with -tags soak, else 10 seconds")
	hostileSeed = flag.Uint64("hostile.seed", 0, "decides what the attackers of TestHostileClient do; 0: the seed of all tests")
)

// attackedCluster is a cluster under attack.
type attackedCluster struct {
	*cluster
	founders  []*process.Member
	guest     *process.Member // joins and leaves again and again
	seen      atomic.Pointer[hostile.Cluster]
	attackers []*hostile.Attacker
	seed      uint64
}

// TestHostileClient attacks three members with certificates that do not make their holder a member.
// Meanwhile callers write and read, and a fourth member joins and leaves. Neither callers nor
// members may notice the attacks.
func TestHostileClient(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	d := cmp.Or(*hostileFor, 10*time.Second)
	if *hostileFor == 0 && testenv.Soak {
		d = 10 * time.Minute
	}
	dir := t.TempDir()
	if _, err := certs.CreateCA(dir, certs.CALifetime); err != nil {
		t.Fatal(err)
	}
	set := defaults(chainmail.StorePebble)
	set.Certs = dir
	s := &attackedCluster{cluster: startCluster(t, 3, set), seed: *hostileSeed}
	if s.seed == 0 {
		s.seed = testenv.Seed(t)
	}
	t.Logf("to attack in the same way: -hostile.seed %d", s.seed)
	s.founders = s.members
	s.importRows(200)
	removed := s.join(1)[0]
	s.addAndRemove(removed)
	s.guest = s.join(1)[0]
	s.load = load.Start(s.t.Context(), load.Config{Endpoints: s.endpoints(), Transport: &http.Transport{TLSClientConfig: s.tls},
		Counters: 100, Rows: s.rows,
		Writers: 2, Readers: 2, Interval: 5 * time.Millisecond, Seed: s.seed, Deadline: waitTimeout})
	s.awaitLoad(500)
	before := s.usage() // by now everything has happened once
	s.createAttackers(removed.ID)

	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { s.watch(ctx) })
	for _, a := range s.attackers {
		wg.Go(func() { a.Run(ctx) })
	}
	defer func() {
		stop()
		wg.Wait()
		s.checkNoBreaches()
	}()
	calls, changes := s.load.Open(), 0
	for end := time.Now().Add(d); time.Now().Before(end) && !t.Failed(); {
		s.addAndRemove(s.guest)
		changes += 2
		s.wipe(s.guest)
		s.must(s.guest.Start())
		s.awaitRegistered(s.guest.ID)
	}
	stop()
	wg.Wait()
	p := load.PausesOf(calls)
	t.Logf("%d changes; longest calls of keys: p50 %.0f ms, p99 %.0f ms, max %.0f ms", changes, p.P50, p.P99, p.Max)
	s.awaitUsage(before)
	s.verifyLoad(false)
}

// addAndRemove adds a member to the ring and removes it again.
func (s *attackedCluster) addAndRemove(m *process.Member) {
	s.t.Helper()
	s.must(s.apply(admin.ChangeRequest{Add: []string{m.ID}}))
	s.must(s.apply(admin.ChangeRequest{Remove: []string{m.ID}}))
	s.awaitExit(m)
	s.awaitPlacement(m.ID+" is unregistered", func(p *membership.Placement) bool { _, ok := p.Member(m.ID); return !ok })
}

// createAttackers creates the attackers. Each connects from its own address, because a host that opens too many
// connections gets no more of them.
func (s *attackedCluster) createAttackers(removed string) {
	s.t.Helper()
	s.refresh(s.t.Context())
	messages := s.samples()
	old, err := tls.LoadX509KeyPair(filepath.Join(s.set.Certs, removed+".pem"), filepath.Join(s.set.Certs, removed+"-key.pem"))
	s.must(err)
	for i, a := range []hostile.Config{
		{Name: "a stranger", ID: "stranger", Member: true,
			Certificate: s.certificate(certs.Request{Role: transport.RoleMember, ID: "stranger"})},
		{Name: "a removed member", ID: removed, Member: true, Certificate: &old},
		{Name: "a client", ID: "client", Keys: true, Certificate: s.certificate(certs.Request{Role: transport.RoleClient, ID: "client"})},
		{Name: "a member of another cluster", ID: "m1",
			Certificate: s.certificate(certs.Request{Cluster: "other", Role: transport.RoleMember, ID: "m1"})},
		{Name: "nobody", ID: "nobody"},
	} {
		a.Seed, a.Interval, a.Look, a.Messages = s.seed+uint64(i), 10*time.Millisecond, s.seen.Load, messages
		a.From = fmt.Sprintf("127.0.0.%d", 10+i)
		l, err := net.Listen("tcp", a.From+":0")
		if err != nil {
			s.t.Skipf("this system has one loopback address only: %v", err)
		}
		l.Close()
		s.attackers = append(s.attackers, hostile.New(a))
	}
}

// samples returns a message of each kind that members send.
func (s *attackedCluster) samples() (out []protocol.Message) {
	s.t.Helper()
	b, err := os.ReadFile("../engine/wire/testdata/messages-1.golden")
	s.must(err)
	for line := range strings.Lines(string(b)) {
		_, text, _ := strings.Cut(strings.TrimSpace(line), " ")
		b, err := hex.DecodeString(text)
		s.must(err)
		out, err = wire.Parse(out, b, 0)
		s.must(err)
	}
	return out
}

// refresh asks the members for the state of the cluster, and stores it for the attackers and for
// watch.
func (s *attackedCluster) refresh(ctx context.Context) {
	ctx, done := context.WithTimeout(ctx, waitTimeout)
	defer done()
	now := &hostile.Cluster{}
	var err error
	now.Placement, err = api.GetPlacement.Call(ctx, s.client, nil)
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) {
			s.t.Errorf("no member tells the placement: %v", err)
		}
		return
	}
	for _, m := range s.founders {
		x := hostile.Target{Cluster: m.Cluster, HTTP: m.HTTP}
		c := s.clientOf(s.url(m))
		x.Raft, err = api.GetRaft.Call(ctx, c, nil)
		c.Close()
		if err != nil {
			if !errors.Is(ctx.Err(), context.Canceled) {
				s.t.Errorf("%s does not answer: %v", m.ID, err)
			}
			return
		}
		now.Targets = append(now.Targets, x)
	}
	guest := hostile.Target{Cluster: s.guest.Cluster, HTTP: s.guest.HTTP, Raft: now.Targets[0].Raft, New: true}
	guest.Raft.Member = s.guest.ID
	now.Targets = append(now.Targets, guest)
	s.seen.Store(now)
}

// watch checks that the founders keep running, and that the leader and its term stay the same.
func (s *attackedCluster) watch(ctx context.Context) {
	was := s.seen.Load().Targets[0].Raft
	for !s.t.Failed() {
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
			return
		}
		s.refresh(ctx)
		for i, x := range s.seen.Load().Targets[:len(s.founders)] {
			if x.Raft.LeaderID != was.LeaderID || x.Raft.Term != was.Term {
				s.t.Errorf("%s led in term %d; now %s says that %q leads in term %d",
					was.LeaderID, was.Term, x.Raft.Member, x.Raft.LeaderID, x.Raft.Term)
			}
			if !s.founders[i].Running() {
				s.t.Errorf("%s has ended", s.founders[i].ID)
			}
		}
	}
}

// usage is the memory, open files and goroutines of a member's process.
type usage struct{ heap, memory, files, goroutines float64 }

func (s *attackedCluster) usage() (out []usage) {
	s.t.Helper()
	for _, m := range s.founders {
		out = append(out, usage{s.metric(m, "go_memstats_heap_alloc_bytes"), s.metric(m, "process_resident_memory_bytes"),
			s.metric(m, "process_open_fds"), s.metric(m, "go_goroutines")})
	}
	return out
}

// awaitUsage waits until each member uses about as much as before. It allows some memory that has
// not been collected yet.
func (s *attackedCluster) awaitUsage(before []usage) {
	s.t.Helper()
	s.until("the members need no more than before", func(context.Context) (bool, string) {
		after := s.usage()
		ok := true
		for i, b := range before {
			a := after[i]
			ok = ok && a.heap < 1.5*b.heap+16<<20 && a.memory < 1.5*b.memory+64<<20 &&
				a.files <= b.files+32 && a.goroutines <= b.goroutines+64
		}
		return ok, fmt.Sprintf("before %+v, after %+v", before, after)
	})
	for i, a := range s.usage() {
		b := before[i]
		s.t.Logf("%s: heap %.0f MiB, then %.0f; memory %.0f MiB, then %.0f; open files %.0f, then %.0f; goroutines %.0f, then %.0f",
			s.founders[i].ID,
			b.heap/(1<<20), a.heap/(1<<20), b.memory/(1<<20), a.memory/(1<<20), b.files, a.files, b.goroutines, a.goroutines)
	}
}

// checkNoBreaches checks that all attackers were active and that none of them achieved anything.
func (s *attackedCluster) checkNoBreaches() {
	s.t.Helper()
	for _, a := range s.attackers {
		s.t.Logf("%s has attacked %d times, and was served %d times", a.Name, a.Tried(), a.Served())
		if a.Tried() == 0 || (a.Member || a.Keys) != (a.Served() > 0) {
			s.t.Errorf("%s does not reach the members, or does not attack", a.Name)
		}
		for what, n := range a.Breaches() {
			s.t.Errorf("%s, %d times: %s", a.Name, n, what)
		}
	}
}
