package coordinator

import (
	"errors"
	"math"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/upgrade"
)

// hostile sends messages to Raft as a member.
type hostile struct {
	*cluster
	*raft.NetworkTransport
	member string
}

func (c *cluster) hostile(member string) hostile { return hostile{c, c.impersonate(member), member} }

func (h hostile) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(h.member), Addr: []byte("rogue")}
}

// after returns a message that appends an entry to a member's log and commits it.
func (h hostile) after(m *member, e *raft.Log) *raft.AppendEntriesRequest {
	last, term := m.raft.LastIndex(), m.raft.CurrentTerm()
	var l raft.Log
	if err := m.stores.Log.GetLog(last, &l); err != nil {
		h.t.Fatal(err)
	}
	if e != nil {
		e.Index, e.Term = last+1, term
	}
	return &raft.AppendEntriesRequest{RPCHeader: h.header(), Term: term, PrevLogEntry: last,
		PrevLogTerm: l.Term, Entries: []*raft.Log{e}, LeaderCommitIndex: last + 1}
}

func (h hostile) append(m *member, q *raft.AppendEntriesRequest) error {
	var resp raft.AppendEntriesResponse
	return h.AppendEntries(raft.ServerID(m.id), raft.ServerAddress(addrOf(m.id)), q, &resp)
}

// TestStrangersDoNotSpeakRaft lets processes without a vote send newer terms, entries and requests
// for votes to each member. One process is a stranger, the other a standby, which anybody with a
// certificate may become. Nothing of it may reach Raft.
func TestStrangersDoNotSpeakRaft(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a", "b", "c")
		c.joined("d")
		c.pass(time.Minute)
		lead := c.leader()
		term, last := lead.raft.CurrentTerm(), lead.raft.LastIndex()
		for _, who := range []string{"stranger", "d"} {
			for _, m := range c.members {
				c.hostile(who).tryAll(m)
			}
		}
		if !lead.IsLeader() || lead.raft.CurrentTerm() != term {
			c.t.Errorf("%s led in term %d, which has ended", lead.id, term)
		}
		if now := lead.raft.LastIndex(); now != last {
			c.t.Errorf("the log went from entry %d to %d", last, now)
		}
	})
}

// TestNewMemberWaitsForItsCluster lets a stranger ask a member without any state for its vote, in a
// late term. The members in RetryJoin do not answer in time. If the member accepted that term, it
// would later depose the leader that lets it in.
func TestNewMemberWaitsForItsCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		for _, m := range c.members {
			c.net.isolate(addrOf(m.id))
		}
		x := c.start("x", func(cfg *Config) { cfg.RetryJoin = addrs("a", "b", "c") })
		h := c.hostile("stranger")
		q := &raft.RequestVoteRequest{RPCHeader: h.header(), Term: 1000, LastLogIndex: bootstrapIndex, LastLogTerm: 1}
		if h.RequestVote("x", raft.ServerAddress(addrOf("x")), q, &raft.RequestVoteResponse{}) == nil || x.raft.CurrentTerm() != 0 {
			t.Errorf("a new member is in term %d of a stranger", x.raft.CurrentTerm())
		}
	})
}

// TestNeverRegistered lets a process ask to join and then do nothing. Raft must not try to reach
// it forever.
func TestNeverRegistered(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a", "b", "c")
		lead := c.leader()
		c.net.host("stranger.test:1").serve(lead.Coordinator) // somebody answers there
		q := msgpack.Marshal(joinRequest{idRequest{ID: "stranger", Address: "stranger.test:1",
			Process: "p", Empty: true, Supports: upgrade.Supported()}, lead.cfg.ClusterName, ""})
		if _, err := lead.HandleRequest(c.ctx, "stranger", RequestJoin.Kind, q); err != nil || !c.lists("stranger") {
			c.t.Fatalf("the stranger was not let in: %v", err)
		}
		c.pass(2 * registerGrace)
		if c.lists("stranger") {
			c.t.Error("a process that never registered is still one of Raft's servers")
		}
	})
}

// tryAll sends a member all messages that could depose a leader or change the log.
func (h hostile) tryAll(m *member) {
	id, addr := raft.ServerID(m.id), raft.ServerAddress(addrOf(m.id))
	newer := m.raft.CurrentTerm() + 5
	for what, send := range map[string]func() error{
		"a heartbeat": func() error { return h.append(m, heartbeat(h.member, newer)) },
		"an entry":    func() error { return h.append(m, h.after(m, &raft.Log{Type: raft.LogCommand, Data: []byte("x")})) },
		"a vote": func() error {
			return h.RequestVote(id, addr, &raft.RequestVoteRequest{RPCHeader: h.header(), Term: newer,
				LastLogIndex: 1 << 20, LastLogTerm: newer, LeadershipTransfer: true}, &raft.RequestVoteResponse{})
		},
		"an election": func() error {
			return h.TimeoutNow(id, addr, &raft.TimeoutNowRequest{RPCHeader: h.header()}, &raft.TimeoutNowResponse{})
		},
	} {
		if send() == nil {
			h.t.Errorf("%s has taken %s of %s", m.id, what, h.member)
		}
	}
	if m.Status().Refused == 0 {
		h.t.Errorf("%s has not counted what it refused", m.id)
	}
}

// joined is join with production's timeouts.
func (c *cluster) joined(ids ...string) {
	c.t.Helper()
	var known []string
	for id := range c.members {
		known = append(known, addrOf(id))
	}
	for _, id := range ids {
		c.start(id, func(cfg *Config) { production(cfg); cfg.RetryJoin = known })
	}
	c.eventually("members register", func() bool {
		return !slices.ContainsFunc(ids, func(id string) bool { _, ok := c.leaderPlacement().Member(id); return !ok })
	})
}

// TestRaftSeesNoBadMessage sends a follower messages of a voter that would end its process, now or
// at its next start.
func TestRaftSeesNoBadMessage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		m, lead := c.follower(), c.leader()
		h := c.hostile(lead.id)
		snapshot := func(q raft.InstallSnapshotRequest, body string) func() error {
			return func() error {
				q.RPCHeader, q.Size, q.Term = h.header(), int64(len(body)), m.raft.CurrentTerm()
				return h.InstallSnapshot(raft.ServerID(m.id), raft.ServerAddress(addrOf(m.id)), &q,
					&raft.InstallSnapshotResponse{}, strings.NewReader(body))
			}
		}
		entry := func(e *raft.Log, change func(*raft.AppendEntriesRequest)) func() error {
			return func() error {
				q := h.after(m, e)
				if change != nil {
					change(q)
				}
				return h.append(m, q)
			}
		}
		servers := raft.EncodeConfiguration(raft.Configuration{Servers: m.servers()})
		for what, send := range map[string]func() error{
			"a command that is none":       entry(&raft.Log{Type: raft.LogCommand, Data: []byte("garbage")}, nil),
			"a command of a later version": entry(&raft.Log{Type: raft.LogCommand, Data: []byte("\x63\x81\xa6Format\x63")}, nil),
			"an unknown type":              entry(&raft.Log{Type: 77}, nil),
			"a broken configuration":       entry(&raft.Log{Type: raft.LogConfiguration, Data: []byte("\xff")}, nil),
			"an empty configuration": entry(&raft.Log{Type: raft.LogConfiguration,
				Data: raft.EncodeConfiguration(raft.Configuration{})}, nil),
			"no entry": entry(nil, nil),
			"a gap": entry(&raft.Log{Type: raft.LogNoop},
				func(q *raft.AppendEntriesRequest) { q.Entries[0].Index += 7 }),
			"the last term": entry(&raft.Log{Type: raft.LogNoop},
				func(q *raft.AppendEntriesRequest) { q.Term = math.MaxUint64 }),
			"another sender": entry(&raft.Log{Type: raft.LogNoop},
				func(q *raft.AppendEntriesRequest) { q.ID = []byte(m.id) }),
			"another member's address": entry(&raft.Log{Type: raft.LogNoop},
				func(q *raft.AppendEntriesRequest) { q.Addr = []byte(addrOf(m.id)) }),
			"another history": entry(&raft.Log{Type: raft.LogNoop}, func(q *raft.AppendEntriesRequest) {
				q.PrevLogEntry, q.PrevLogTerm, q.Entries[0].Index, q.Entries[0].Term, q.Term = 0, 0, 1, q.Term+1, q.Term+1
			}),
			"a broken snapshot": snapshot(raft.InstallSnapshotRequest{SnapshotVersion: 1,
				Configuration: servers, LastLogIndex: 1 << 20}, "garbage"),
			"a snapshot without servers": snapshot(raft.InstallSnapshotRequest{SnapshotVersion: 1,
				LastLogIndex: 1 << 20}, "garbage"),
			"a snapshot in the first format of Raft": snapshot(raft.InstallSnapshotRequest{Peers: []byte("\xff")}, "garbage"),
		} {
			if err := send(); err == nil {
				t.Errorf("%s has taken %s", m.id, what)
			}
		}
		last := m.raft.LastIndex()
		fromDeposedLeader := entry(&raft.Log{Type: raft.LogNoop}, func(q *raft.AppendEntriesRequest) { q.Term-- })
		if err := fromDeposedLeader(); err != nil || m.raft.LastIndex() != last {
			t.Errorf("a newer entry from a deposed leader: got %v and index %d, want no error and %d", err, m.raft.LastIndex(), last)
		}
		if err := lead.SetLimits(c.ctx, membership.Limits{Rate: 77}); err != nil {
			t.Fatal(err)
		}
		c.eventually("the follower goes on", func() bool { return m.Placement().Limits.Rate == 77 })
	})
}

// TestVirtualLeaderNeverHeardOf keeps a member away until the members that it knew have been
// replaced. If one of them is left, the member must find the leader and catch up. If none is left,
// it needs an address in retry_join.
func TestVirtualLeaderNeverHeardOf(t *testing.T) {
	for _, told := range []bool{false, true} {
		virtual(t, 1, func(c *cluster, _ *rand.Rand) {
			c.grown("a", "b", "c")
			dir := c.t.TempDir()
			start := func(known ...string) *member {
				return c.start("x", func(cfg *Config) { production(cfg); cfg.DataDir, cfg.RetryJoin = dir, addrs(known...) })
			}
			away := start("a", "b", "c")
			c.eventually("x follows", func() bool { return away.Placement().ClusterID != "" && away.HasLeader() })
			away.kill()
			c.forget("x")

			gone := []string{"a", "b"}
			if told {
				gone = append(gone, "c")
			}
			c.joined("d", "e", "f")
			c.submit(c.leader(), admin.ChangeRequest{Add: []string{"d", "e", "f"}, Remove: gone})
			for _, id := range gone {
				c.members[id].reportUntilUnregistered()
				c.members[id].kill()
				c.forget(id)
			}
			c.eventually("a new member leads", func() bool {
				l := c.leader()
				if l.id == "c" {
					l.TransferLeadership()
				}
				return l.id != "c"
			})
			want := c.leaderPlacement().Revision
			back := start()
			if told {
				c.pass(time.Minute)
				if back.Placement().Revision >= want {
					c.t.Error("a member took the log of others that nobody it knows has named")
				}
				back.kill()
				back = start("e")
			}
			c.eventually("x has caught up", func() bool { return back.Placement().Revision >= want })
		})
	}
}

// lists reports whether the leader has a member among Raft's servers.
func (c *cluster) lists(id string) bool {
	return slices.ContainsFunc(c.leader().servers(), func(s raft.Server) bool { return string(s.ID) == id })
}

// TestEntriesThatMeanNothing starts a cluster whose logs have entries that no version can read. All
// members skip them.
func TestEntriesThatMeanNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		ids := []string{"a", "b", "c"}
		root := t.TempDir()
		const listed = "\x63\x81\xa6Format\x63" // a later version could have written it
		var skip []uint64
		start := func() {
			for _, id := range ids {
				c.start(id, func(cfg *Config) { cfg.DataDir, cfg.SkipEntries = filepath.Join(root, id), skip })
			}
		}
		start()
		if err := c.members["a"].Bootstrap(c.ctx, voters(ids...), false); err != nil {
			t.Fatal(err)
		}
		c.placed(ids...)
		want := uint64(0)
		c.eventually("all have the same log", func() bool {
			want = c.leader().raft.LastIndex()
			for _, m := range c.members {
				if m.raft.LastIndex() != want || m.raft.AppliedIndex() != want {
					return false
				}
			}
			return true
		})
		for _, m := range c.members {
			m.kill()
		}
		bad := []raft.Log{{Type: raft.LogCommand, Data: []byte("garbage")}, {Type: raft.LogCommand}, {Type: 77},
			{Type: raft.LogConfiguration, Data: []byte("\xff")}, {Type: raft.LogCommand, Data: []byte(listed)}}
		for _, id := range ids {
			dir := filepath.Join(root, id)
			s, err := raftstore.Open(dir, id, hclog.NewNullLogger(), nil, nil)
			if err != nil {
				t.Fatal(err)
			}
			var l raft.Log
			if err := s.Log.GetLog(want, &l); err != nil {
				t.Fatal(err)
			}
			for i, e := range bad {
				e.Index, e.Term = want+1+uint64(i), l.Term
				if err := s.Log.StoreLog(&e); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if s, err := raftstore.Open(dir, id, hclog.NewNullLogger(), nil, nil); err == nil {
				s.Close()
				t.Fatal("an entry of a later version is skipped although nobody has listed it")
			} else if !strings.Contains(err.Error(), "skip_entries") {
				t.Errorf("the error does not say how to go on: %v", err)
			}
		}
		skip = []uint64{want + uint64(len(bad))}
		start()
		if err := c.leader().SetLimits(c.ctx, membership.Limits{Rate: 77}); err != nil {
			t.Fatal(err)
		}
		c.eventually("all go on", func() bool {
			for _, m := range c.members {
				if m.Placement().Limits.Rate != 77 || m.Status().Skipped < uint64(len(bad)) {
					return false
				}
			}
			return true
		})
	})
}

// TestLongMessage checks that a member may send only a limited number of bytes before it gets an
// answer.
func TestLongMessage(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	go far.Write(make([]byte, 10)) // ends when near is closed
	c := &inboundConn{Conn: near, left: maxReceived, ended: make(chan struct{})}
	c.left = 3
	for range 3 {
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, errTooLong) {
		t.Errorf("read after the end of what may come: %v", err)
	}
}
