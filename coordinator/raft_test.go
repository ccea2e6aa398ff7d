package coordinator

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/coordinator/command"
	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
	"chainmail/internal/watchdog"
	"chainmail/ring"
)

var (
	_ raft.ConfigurationStore = (*fsm)(nil) // else a quiet cluster cannot take a snapshot after a change of its servers
	_ raft.WithPreVote        = redialing{}
	_ raft.WithClose          = redialing{}
)

// bare is a host with the Dial method that Raft's own transport needs.
type bare struct{ *host }

func (b bare) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return b.host.Dial(string(addr), timeout)
}

// impersonate is a transport that sends a leader's messages in the name of a member.
func (c *cluster) impersonate(member string) *raft.NetworkTransport {
	h := c.net.hostOf("rogue", member)
	t := raft.NewNetworkTransport(bare{h}, 1, patience, io.Discard)
	c.t.Cleanup(func() { t.Close(); h.Close() })
	return t
}

func heartbeat(member string, term uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax,
		ID: []byte(member), Addr: []byte("rogue")}, Term: term}
}

// TestHeartbeatsWait checks that heartbeats arrive in the same channel as all other messages,
// although Raft has set a handler for them.
func TestHeartbeatsWait(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		h := c.net.host("target")
		target := raft.NewNetworkTransport(bare{h}, 1, testHeartbeat, io.Discard)
		defer target.Close()
		serialTransport{NetworkTransport: target}.SetHeartbeatHandler(func(raft.RPC) { t.Error("a heartbeat took the fast path") })
		done := make(chan struct{})
		go func() {
			defer close(done)
			select {
			case rpc := <-target.Consumer():
				rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
			case <-time.After(patience):
				t.Error("no heartbeat came out")
			}
		}()
		var resp raft.AppendEntriesResponse
		if err := c.impersonate("a").AppendEntries("target", "target", heartbeat("a", 7), &resp); err != nil || !resp.Success {
			t.Errorf("heartbeat: %+v, %v", resp, err)
		}
		<-done
	})
}

// TestNoPipelines checks that Raft sends a member one message with entries at a time. See maxRPCsInFlight.
func TestNoPipelines(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a")
		if _, err := c.leader().netTransport.AppendEntriesPipeline("b", "b"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
			t.Errorf("a pipeline was made: %v", err)
		}
	})
}

// TestNewTermBesideWrites sends heartbeats of newer terms to a leader that writes all the time
// (hashicorp/raft#695). On the fast path, the term would change while the main loop writes the log.
// The old leader would then write entries in a term that another member leads.
func TestNewTermBesideWrites(t *testing.T) {
	t.Parallel() // in real time, because the writers never wait
	c := founded(t, "a")
	a := c.members["a"]
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				b, err := command.Encode(
					membership.Command{Limits: &membership.LimitsCommand{Limits: membership.Limits{Rate: int64(i<<20 + n)}}})
				if err != nil {
					t.Error(err)
					return
				}
				if a.raft.Apply(b, testHeartbeat).Error() != nil {
					a.sleep(c.ctx, time.Millisecond)
				}
			}
		})
	}
	rogue := c.impersonate("a")
	stolen := map[uint64]bool{}
	for range 10 {
		c.leader()
		term := a.raft.CurrentTerm() + 5
		stolen[term] = true
		var resp raft.AppendEntriesResponse
		if err := rogue.AppendEntries("a", raft.ServerAddress(addrOf("a")), heartbeat("a", term), &resp); err != nil {
			t.Fatal(err)
		}
		if a.raft.CurrentTerm() < term {
			t.Fatalf("term is %d after a heartbeat of term %d", a.raft.CurrentTerm(), term)
		}
	}
	c.leader()
	close(stop)
	wg.Wait()
	last, err := a.stores.Log.LastIndex()
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= last; i++ {
		var l raft.Log
		if err := a.stores.Log.GetLog(i, &l); err != nil {
			t.Fatal(err)
		}
		if stolen[l.Term] {
			t.Fatalf("entry %d was written with term %d, in which another led", i, l.Term)
		}
	}
}

// TestRepairLog starts a member whose log has another term than the newest snapshot at the
// snapshot's index. Without the repair, Raft would install the same snapshot again and again
// (hashicorp/raft#697).
func TestRepairLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newCluster(t)
		kept := func(cfg *Config) { cfg.DataDir = dir }
		a := c.start("a", kept)
		if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a")
		if err := a.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		list, err := a.stores.Snapshots.List()
		if err != nil || len(list) == 0 {
			t.Fatal(list, err)
		}
		snap := *list[0]
		if err := a.SetLimits(c.ctx, membership.Limits{Rate: 7}); err != nil {
			t.Fatal(err)
		}
		a.close()

		edit := func(f func(raftstore.CheckedStore)) {
			t.Helper()
			db, err := raftstore.OpenBolt(filepath.Join(dir, raftstore.File))
			if err != nil {
				t.Fatal(err)
			}
			f(db)
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}
		}
		a = c.start("a", kept) // a log that agrees is left alone
		c.eventually("the log is replayed", func() bool { return a.Placement().Limits.Rate == 7 })
		a.close()
		edit(func(db raftstore.CheckedStore) {
			var l raft.Log
			if err := db.GetLog(snap.Index, &l); err != nil {
				t.Fatal(err)
			}
			l.Term += 3
			if err := errors.Join(db.SetUint64([]byte("CurrentTerm"), l.Term), db.StoreLog(&l)); err != nil {
				t.Fatal(err)
			}
		})
		c.mu.Lock()
		clear(c.digests) // what follows the snapshot is another log now
		c.mu.Unlock()
		a = c.start("a", kept)
		c.placed("a")
		if rate := a.Placement().Limits.Rate; rate != 0 {
			t.Errorf("an entry behind the conflict came back: rate %d", rate)
		}
		var l raft.Log
		if err := a.stores.Log.GetLog(snap.Index, &l); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("the conflicting entry: %+v, %v", l, err)
		}
		if err := a.SetLimits(c.ctx, membership.Limits{Rate: 8}); err != nil {
			t.Errorf("the repaired member takes nothing: %v", err)
		}
	})
}

// entry is a log entry with a new transfer rate.
func entry(t *testing.T, rate int64) *raft.Log {
	t.Helper()
	b, err := command.Encode(membership.Command{Limits: &membership.LimitsCommand{Limits: membership.Limits{Rate: rate}}})
	if err != nil {
		t.Fatal(err)
	}
	return &raft.Log{Data: b}
}

func formedFSM(t *testing.T) *fsm {
	t.Helper()
	f := newFSM(upgrade.Supported())
	f.set(&membership.Placement{ClusterID: "c1"})
	return f
}

func TestWatchIsLatestWins(t *testing.T) {
	t.Parallel()
	f := formedFSM(t)
	slow, gone := f.watch(), f.watch()
	gone.Close()
	gone.Close()
	for i := range int64(1000) { // nobody reads: this must not wait
		f.Apply(entry(t, i+1))
	}
	if p := <-slow.C(); p.Limits.Rate != 1000 {
		t.Errorf("the watcher gets rate %d, the newest is 1000", p.Limits.Rate)
	}
	select {
	case p := <-slow.C():
		t.Errorf("an older placement was kept: %s", p)
	default:
	}
	if f.Apply(entry(t, 1000)).(membership.Result).Code != membership.CodeUnchanged {
		t.Error("the same limits are a change")
	}
	select {
	case p := <-slow.C():
		t.Errorf("told of nothing new: %s", p)
	default:
	}
	if p := <-f.watch().C(); p.Limits.Rate != 1000 {
		t.Errorf("a new watcher begins with rate %d", p.Limits.Rate)
	}
	if p := <-gone.C(); p.Limits.Rate != 0 {
		t.Errorf("a closed watcher was told of rate %d", p.Limits.Rate)
	}
}

// TestWatchersComeAndGo reads, opens and closes watchers while entries are applied. Each must see
// increasing revisions, and the last one.
func TestWatchersComeAndGo(t *testing.T) {
	t.Parallel()
	f := formedFSM(t)
	const last = 3000
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			w := f.watch()
			defer func() { w.Close() }()
			var rev uint64
			for n := 0; rev < last; n++ {
				p := <-w.C()
				if p.Revision < rev {
					t.Errorf("revision %d after %d", p.Revision, rev)
					return
				}
				if rev = p.Revision; n%10 == 9 {
					w.Close()
					w = f.watch()
				}
			}
		})
	}
	for i := range int64(last) {
		f.Apply(entry(t, i+1))
	}
	wg.Wait()
}

// TestLaterVersionStops gives a log the entries of a cluster that a later version of the program has
// upgraded. This version stops there, and keeps what it has applied.
func TestLaterVersionStops(t *testing.T) {
	t.Parallel()
	newer := upgrade.Supported()
	apply := func(f *fsm, c membership.Command) any {
		b, err := command.Encode(c)
		if err != nil {
			t.Fatal(err)
		}
		return f.Apply(&raft.Log{Index: 7, Data: b})
	}
	for name, next := range map[string]func(*fsm) any{
		"upgrade": func(f *fsm) any { return apply(f, membership.Command{Upgrade: &membership.Upgrade{To: newer.Newest}}) },
		"entry":   func(f *fsm) any { return f.Apply(&raft.Log{Index: 7, Data: []byte{99}}) },
	} {
		f := newFSM(older())
		apply(f, membership.Command{Init: &membership.Init{ClusterID: "c", Ring: ring.Params{Hash: ring.HashV1, VNodes: 1}, Replicas: 1}})
		apply(f, membership.Command{Register: &membership.Register{Member: membership.Member{ID: "a",
			Incarnation: 1, Address: "a:1", Weight: 1, Supports: newer}}})
		before := f.p.Load()
		if r := next(f).(membership.Result); r.Code != membership.CodeVersion || before.Revision != 2 {
			t.Errorf("%s at revision %d: %+v", name, before.Revision, r)
		}
		apply(f, membership.Command{Limits: &membership.LimitsCommand{Limits: membership.Limits{Rate: 1}}})
		if _, err := f.Snapshot(); err == nil || f.p.Load() != before || len(f.versionErr) != 1 {
			t.Errorf("%s: the log goes on to %s; snapshot: %v", name, f.p.Load(), err)
		}
	}
}

// sink keeps a snapshot.
type sink struct {
	bytes.Buffer
	fail, cancelled bool
}

func (s *sink) Write(b []byte) (int, error) {
	if s.fail {
		return 0, errors.New("disk is full")
	}
	return s.Buffer.Write(b)
}
func (*sink) ID() string      { return "test" }
func (*sink) Close() error    { return nil }
func (s *sink) Cancel() error { s.cancelled = true; return nil }

func TestSnapshotAndRestore(t *testing.T) {
	t.Parallel()
	f := formedFSM(t)
	f.Apply(entry(t, 5))
	snap, err := f.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	f.Apply(entry(t, 6)) // after the snapshot was taken, before it is written
	var s sink
	if err := snap.Persist(&s); err != nil {
		t.Fatal(err)
	}
	snap.Release()
	g := newFSM(upgrade.Supported())
	w := g.watch()
	<-w.C()
	if err := g.Restore(io.NopCloser(bytes.NewReader(s.Bytes()))); err != nil {
		t.Fatal(err)
	}
	if p := <-w.C(); p.Limits.Rate != 5 {
		t.Errorf("restored rate %d", p.Limits.Rate)
	}
	if err := g.Restore(io.NopCloser(bytes.NewReader(s.Bytes()[:40]))); !errors.Is(err, membership.ErrShort) ||
		g.p.Load().Limits.Rate != 5 {
		t.Errorf("half a snapshot: %v", err)
	}
	full := sink{fail: true}
	if err := snap.Persist(&full); err == nil || !full.cancelled {
		t.Errorf("a snapshot that cannot be written: %v, cancelled %v", err, full.cancelled)
	}
}

// TestMemberStopsWhenLogCannotBeWritten closes the log of a voter, which then has to write an entry
// or a new term. Raft itself would try again later, or panic.
func TestMemberStopsWhenLogCannotBeWritten(t *testing.T) {
	for what, write := range map[string]func(*cluster, *member){
		"entry": func(c *cluster, _ *member) {
			ctx, done := context.WithTimeout(c.ctx, 10*testHeartbeat)
			defer done()
			c.leader().SetLimits(ctx, membership.Limits{Rate: 7})
		},
		"term": func(c *cluster, a *member) {
			c.impersonate("b").AppendEntries("a", raft.ServerAddress(addrOf("a")),
				heartbeat("b", a.raft.CurrentTerm()+5), &raft.AppendEntriesResponse{})
		},
	} {
		runVirtual(t, what, func(t *testing.T) {
			c, dir := newCluster(t), t.TempDir()
			a := c.start("a", func(cfg *Config) { cfg.DataDir = dir })
			c.start("b", nil)
			c.start("c", nil)
			if err := a.Bootstrap(c.ctx, voters("a", "b", "c"), false); err != nil {
				t.Fatal(err)
			}
			c.placed("a", "b", "c")
			if err := a.stores.Close(); err != nil {
				t.Fatal(err)
			}
			write(c, a)
			select {
			case <-a.Failed():
			case <-time.After(patience / 4):
				t.Error("the member goes on")
			}
			if err := a.Err(); err == nil || !strings.Contains(err.Error(), "member a cannot write its Raft log in "+dir) {
				t.Errorf("the reason is %v", err)
			}
			a.close()
			c.forget("a")
			c.leader()
		})
	}
}

// readOnlyDisk refuses all writes.
type readOnlyDisk struct{ watchdog.Disk }

func (readOnlyDisk) Write(string, func() error) error { return syscall.EROFS }

// TestTermCannotBeWrittenAtStart starts Raft with a log that can only be read.
func TestTermCannotBeWrittenAtStart(t *testing.T) {
	dir := t.TempDir()
	s, err := raftstore.Open(dir, "a", hclog.NewNullLogger(), &watchdog.Watch{Disk: readOnlyDisk{}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	h := newNetwork().host(addrOf("a"))
	defer h.Close()
	l := &local{cfg: Config{Self: membership.Member{ID: "a", Address: addrOf("a"), Weight: 1}, Streams: h, Requests: h,
		DataDir: dir, ClusterName: "test", Init: membership.Init{Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}}},
		fsm: newFSM(upgrade.Supported()), opened: make(chan struct{}), ended: make(chan struct{})}
	if err := l.cfg.complete(); err != nil {
		t.Fatal(err)
	}
	l.log = l.cfg.Logger
	l.stores = s
	if err := l.startRaft((*local).filteredTransport); err == nil ||
		!strings.Contains(err.Error(), "member a cannot write its Raft log in "+dir) {
		t.Errorf("Raft was started: %v", err)
	}
	close(l.ended)
	l.netTransport.Close()
}
