package coordinator

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc64"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
)

// TestSnapshotAfterServersChanged takes snapshots on a member without new commands, also directly
// after its servers have changed.
func TestSnapshotAfterServersChanged(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a")
		a := c.members["a"]
		if err := a.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		if err := a.raft.AddNonvoter("x", "x.test:1", 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		if err := a.raft.Snapshot().Error(); err != nil {
			t.Errorf("snapshot after the servers changed: %v", err)
		}
		list, err := a.stores.Snapshots.List()
		if err != nil || len(list) == 0 || len(list[0].Configuration.Servers) != 2 {
			t.Errorf("newest snapshot %+v, %v", list, err)
		}
	})
}

// TestSnapshotReachesNewMember lets a member join after the beginning of the log was deleted.
func TestSnapshotReachesNewMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		short := func(cfg *Config) { cfg.snapshotThreshold, cfg.trailingLogs = 1, 1 }
		a := c.start("a", short)
		if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a")
		for i := range 20 {
			if err := a.SetLimits(c.ctx, membership.Limits{Rate: int64(i + 1)}); err != nil {
				t.Fatal(err)
			}
		}
		if err := a.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		if first, err := a.stores.Log.FirstIndex(); err != nil || first < 10 {
			t.Fatalf("the log begins at %d, %v", first, err)
		}
		c.join("d")
		c.submit(c.members["d"], admin.ChangeRequest{Add: []string{"d"}})
		c.placed("a", "d")
		if p := c.members["d"].Placement(); p.Limits.Rate != 20 {
			t.Errorf("limits of the new member: %+v", p.Limits)
		}
	})
}

// TestLogAfterSnapshot has a member that was away for so long that it gets a snapshot. The entries
// after that do not follow those that it had. It must be able to start again.
func TestLogAfterSnapshot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newCluster(t)
		short := func(cfg *Config) { cfg.snapshotThreshold, cfg.trailingLogs = 1, 1 }
		kept := func(cfg *Config) { cfg.DataDir = dir }
		a, b := c.start("a", short), c.start("b", kept)
		c.start("c", short)
		if err := a.Bootstrap(c.ctx, voters("a", "b", "c"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a", "b", "c")
		b.close()
		set := func(rate int64) {
			c.eventually("the limit is set", func() bool { return c.leader().SetLimits(c.ctx, membership.Limits{Rate: rate}) == nil })
		}
		for i := range 20 {
			set(int64(i + 1))
		}
		if err := c.leader().raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		for rate := range int64(3) {
			b = c.start("b", kept)
			set(100 + rate)
			c.eventually("b has the last entry", func() bool { return b.Placement().Limits.Rate == 100+rate })
			b.close()
		}
		c.start("b", kept)
	})
}

// TestLateSnapshot has an old snapshot arrive a second time, after newer entries were stored. That
// happens if the leader sends it again because the first copy takes too long.
//
// It needs virtual time. The members keep only one entry before a snapshot, so after a Raft request
// has timed out, the leader could not continue until its next snapshot.
func TestLateSnapshot(t *testing.T) {
	dir := t.TempDir()
	virtual(t, 1, func(c *cluster, _ *rand.Rand) { lateSnapshot(c, dir) })
}

func lateSnapshot(c *cluster, dir string) {
	t := c.t
	short := func(cfg *Config) { cfg.snapshotThreshold, cfg.trailingLogs = 1, 1 }
	a := c.start("a", short)
	if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil {
		t.Fatal(err)
	}
	c.placed("a")
	set := func(rate int64) {
		t.Helper()
		if err := a.SetLimits(c.ctx, membership.Limits{Rate: rate}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range int64(20) {
		set(i + 1)
	}
	if err := a.raft.Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	kept := func(cfg *Config) { short(cfg); cfg.DataDir, cfg.RetryJoin = dir, addrs("a") }
	d := c.start("d", kept)
	has := func(rate int64) {
		t.Helper()
		c.eventually("d has the last entry", func() bool { return d.Placement().Limits.Rate == rate })
	}
	has(20)
	list, err := d.stores.Snapshots.List()
	if err != nil || len(list) == 0 {
		t.Fatal(list, err)
	}
	meta, r, err := d.stores.Snapshots.Open(list[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	body, err := io.ReadAll(r)
	r.Close()
	if err != nil {
		t.Fatal(err)
	}
	for i := range int64(5) {
		set(100 + i)
	}
	has(104)
	h := c.hostile("a")
	late := func() *raft.InstallSnapshotRequest {
		return &raft.InstallSnapshotRequest{RPCHeader: h.header(), SnapshotVersion: raft.SnapshotVersionMax,
			Term: d.raft.CurrentTerm(), LastLogIndex: meta.Index, LastLogTerm: meta.Term,
			Configuration:      raft.EncodeConfiguration(meta.Configuration),
			ConfigurationIndex: meta.ConfigurationIndex, Size: int64(len(body))}
	}

	before := d.raft.LastIndex()
	answer := make(chan raft.RPCResponse, 1)
	d.rpcs <- raft.RPC{Command: late(), Reader: bytes.NewReader(body), RespChan: answer} // past the check, which may have come too early
	if r := <-answer; r.Error != nil {
		t.Fatal(r.Error)
	}
	if last, err := d.stores.Log.LastIndex(); err != nil || last < before {
		t.Errorf("the log ends at entry %d, and entry %d was acknowledged; %v", last, before, err)
	}
	set(200)
	has(200)

	if err := d.raft.Snapshot().Error(); err != nil { // now the log no longer begins after the old one
		t.Fatal(err)
	}
	if err := h.InstallSnapshot("d", raft.ServerAddress(addrOf("d")), late(),
		&raft.InstallSnapshotResponse{}, bytes.NewReader(body)); err == nil {
		t.Error("d goes back to an old snapshot")
	}
	set(201)
	has(201)
	d.close()
	d = c.start("d", kept)
	set(202)
	has(202)
}

// TestDamagedSnapshot flips a bit of the newest snapshot. The log has no longer all entries since
// the one before. The member must not start without them, even if the checksum of hashicorp/raft
// was changed to fit.
func TestDamagedSnapshot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newCluster(t)
		kept := func(cfg *Config) { cfg.DataDir, cfg.snapshotThreshold, cfg.trailingLogs = dir, 1, 1 }
		a := c.start("a", kept)
		if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a")
		for i := range 20 {
			if err := a.SetLimits(c.ctx, membership.Limits{Rate: int64(i + 1)}); err != nil {
				t.Fatal(err)
			}
			if i%10 == 9 {
				if err := a.raft.Snapshot().Error(); err != nil {
					t.Fatal(err)
				}
			}
		}
		a.close()
		a = c.start("a", kept) // with sound snapshots it starts
		a.close()
		list, err := a.stores.Snapshots.List()
		if err != nil || len(list) != 2 {
			t.Fatal(list, err)
		}
		path := filepath.Join(dir, "snapshots", list[0].ID, "state.bin")
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		raw[len(raw)/2] ^= 1
		if err := os.WriteFile(path, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		refused := func(what string) {
			t.Helper()
			if _, err := raftstore.Open(dir, "a", hclog.NewNullLogger(), nil, nil); !errors.Is(err, ErrDamaged) ||
				!strings.Contains(err.Error(), "newest intact snapshot") {
				t.Errorf("%s: %v", what, err)
			}
		}
		refused("with a damaged snapshot")
		path = filepath.Join(dir, "snapshots", list[0].ID, "meta.json")
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		var meta map[string]any
		if err := json.Unmarshal(text, &meta); err != nil {
			t.Fatal(err)
		}
		if meta["CRC"] == nil {
			t.Fatalf("no checksum to change in %s", text)
		}
		meta["CRC"] = binary.BigEndian.AppendUint64(nil, crc64.Checksum(raw, crc64.MakeTable(crc64.ECMA)))
		if text, err = json.Marshal(meta); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, r, err := a.stores.Snapshots.(raftstore.CheckedSnapshots).SnapshotStore.Open(list[0].ID); err != nil {
			t.Fatalf("the changed checksum does not fit: %v", err)
		} else {
			r.Close()
		}
		refused("with a changed snapshot")
	})
}

// TestEntryAfterSnapshotTwice has the first entry after a snapshot arrive again, as it does if the
// answer was lost. If the member refused it, the leader would send that snapshot again and again.
func TestEntryAfterSnapshotTwice(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.start("a", func(cfg *Config) { cfg.snapshotThreshold, cfg.trailingLogs = 1, 1 })
		if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a")
		if err := a.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		d := c.start("d", func(cfg *Config) { cfg.RetryJoin = addrs("a") })
		var entry raft.Log
		c.eventually("d has an entry after the snapshot", func() bool {
			first, err := d.stores.Log.FirstIndex()
			return err == nil && first > 1 && d.raft.AppliedIndex() >= first && d.stores.Log.GetLog(first, &entry) == nil
		})
		h := c.hostile("a")
		for term, want := range map[uint64]bool{entry.Term: true, entry.Term - 1: false} {
			q := &raft.AppendEntriesRequest{RPCHeader: h.header(), Term: entry.Term,
				PrevLogEntry: entry.Index - 1, PrevLogTerm: term, Entries: []*raft.Log{&entry}}
			var resp raft.AppendEntriesResponse
			if err := h.AppendEntries("d", raft.ServerAddress(addrOf("d")), q, &resp); err != nil || resp.Success != want {
				t.Errorf("entry %d after one of term %d: accepted is %t, want %t; %v", entry.Index, term, resp.Success, want, err)
			}
		}
	})
}

// TestLeaderWithOldSnapshot restarts all members from snapshots that do not list the newest voters.
// The new leader must not take them for servers that have never registered.
func TestLeaderWithOldSnapshot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newCluster(t)
		start := func(ids ...string) {
			for _, id := range ids {
				c.start(id, func(cfg *Config) { cfg.DataDir, cfg.RetryJoin = filepath.Join(dir, id), addrs("a", "b", "c") })
			}
		}
		start("a", "b", "c")
		if err := c.members["a"].Bootstrap(c.ctx, voters("a", "b", "c"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a", "b", "c")
		for _, m := range c.members {
			if err := m.raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}
		start("d", "e")
		c.eventually("d and e register", func() bool { return len(c.leaderPlacement().Members) == 5 })
		c.submit(c.leader(), admin.ChangeRequest{Add: []string{"d", "e"}})
		c.placed(names(5)...)
		c.eventually("five votes", func() bool { return len(c.votes()) == 5 })
		for _, m := range c.members {
			m.kill()
		}

		start("a", "b", "c")
		c.eventually("d and e are marked down", func() bool {
			return c.isDown("d") && c.isDown("e") || len(c.votes()) < 5
		})
		if votes := c.votes(); len(votes) != 5 {
			t.Errorf("after the restart, the voters are %v", votes)
		}
	})
}
