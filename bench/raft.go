package main

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"
)

// states is a Raft state machine that keeps one value for each key.
type states map[uint64][]byte

func (s states) Apply(l *raft.Log) any {
	s[binary.BigEndian.Uint64(l.Data)] = l.Data[8:]
	return nil
}
func (s states) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.New("not needed here") }
func (s states) Restore(r io.ReadCloser) error       { return r.Close() }

// streams are plain TCP connections.
type streams struct{ net.Listener }

func (streams) Dial(a raft.ServerAddress, d time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", string(a), d)
}

// raftTimeout is long, so that no follower starts an election while the processors are busy.
const raftTimeout = 10 * time.Second

// raftServer starts a server of hashicorp/raft with its stores in memory.
func raftServer(id string, timeout time.Duration) (*raft.Raft, raft.Server, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, raft.Server{}, err
	}
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(id)
	c.LogOutput = io.Discard
	c.HeartbeatTimeout = timeout
	c.ElectionTimeout = timeout
	c.MaxAppendEntries = 64
	c.BatchApplyCh = true
	s := raft.NewInmemStore()
	r, err := raft.NewRaft(c, states{}, s, s, raft.NewInmemSnapshotStore(),
		raft.NewNetworkTransport(streams{l}, 4, time.Second, io.Discard))
	return r, raft.Server{ID: c.LocalID, Address: raft.ServerAddress(l.Addr().String())}, err
}

// partRaftFollower is a follower in a process of its own. It prints its address.
func partRaftFollower(id string) error {
	_, me, err := raftServer(id, raftTimeout)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(os.Stdout).Encode(me); err != nil {
		return err
	}
	exitWithParent()
	return nil
}

// partRaft measures Apply on the leader. This process is the first voter, so it leads.
func partRaft(inFlight int) (_ values, err error) {
	leader, me, err := raftServer("r1", time.Second)
	if err != nil {
		return nil, err
	}
	if err := leader.BootstrapCluster(raft.Configuration{Servers: []raft.Server{me}}).Error(); err != nil {
		return nil, err
	}
	select {
	case <-leader.LeaderCh():
	case <-time.After(waitTimeout):
		return nil, fmt.Errorf("hashicorp/raft has elected no leader within %s", waitTimeout)
	}
	var followers []*child
	for _, id := range []string{"r2", "r3"} {
		f, err := startChild("raft-follower", id)
		if err != nil {
			return nil, err
		}
		defer func() { err = cmp.Or(err, f.stop()) }()
		var s raft.Server
		if err := f.Decode(&s); err != nil {
			return nil, err
		}
		if err := leader.AddVoter(s.ID, s.Address, 0, waitTimeout).Error(); err != nil {
			return nil, err
		}
		followers = append(followers, f)
	}
	return measureWrites(inFlight, followers, func(_ int, r *rand.Rand) error {
		entry := binary.BigEndian.AppendUint64(make([]byte, 0, 8+valueSize), r.Uint64N(manyKeys))
		return leader.Apply(entry[:8+valueSize], waitTimeout).Error()
	})
}
