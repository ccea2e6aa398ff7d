package hostile

import (
	"context"
	"io"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/transport"
)

// stream lets Raft's own client use the connections of an Attacker. Outside coordinator only this
// package imports Raft.
type stream struct {
	a      *Attacker
	ctx    context.Context
	id     transport.Identity
	closed chan struct{}
}

func (s stream) Dial(addr raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	return s.a.open(s.ctx, string(addr), transport.ClassRaft, s.id)
}

func (s stream) Accept() (net.Conn, error) {
	<-s.closed
	return nil, net.ErrClosed
}

func (s stream) Close() error {
	close(s.closed)
	return nil
}

func (stream) Addr() net.Addr { return &net.TCPAddr{} }

// sendRaft sends Raft requests that would end a leader's term or change the log.
func (a *Attacker) sendRaft(ctx context.Context, to Target) {
	id := a.identity(pick(a, a.ID, a.ID, to.Raft.LeaderID))
	if a.rng.IntN(3) == 0 {
		if conn, err := a.open(ctx, to.Cluster, transport.ClassRaft, id); err == nil {
			conn.Write(append([]byte{byte(a.rng.IntN(7))}, a.noise(a.rng.IntN(4000))...))
			conn.Close()
		}
		return
	}
	t := raft.NewNetworkTransport(stream{a, ctx, id, make(chan struct{})}, 1, attackTimeout, io.Discard)
	defer t.Close()
	server, addr, now := raft.ServerID(to.Raft.Member), raft.ServerAddress(to.Cluster), to.Raft
	h := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id.Member),
		Addr: []byte(pick(a, "127.0.0.1:1", to.Raft.LeaderAddr))}
	term := pick(a, now.Term, now.Term+1, now.Term+1000, 1<<64-1)
	what := pick(a, "a heartbeat", "an entry", "a vote", "a pre-vote", "an election", "a snapshot")
	var err error
	switch what {
	case "a heartbeat":
		err = t.AppendEntries(server, addr, &raft.AppendEntriesRequest{RPCHeader: h, Term: term}, &raft.AppendEntriesResponse{})
	case "an entry":
		e := &raft.Log{Index: now.LastIndex + 1, Term: now.Term, Type: raft.LogType(a.rng.IntN(8)), Data: a.noise(a.rng.IntN(100))}
		err = t.AppendEntries(server, addr, &raft.AppendEntriesRequest{RPCHeader: h, Term: term,
			PrevLogEntry: now.LastIndex, PrevLogTerm: now.Term,
			Entries: []*raft.Log{e}, LeaderCommitIndex: now.LastIndex + 1}, &raft.AppendEntriesResponse{})
	case "a vote":
		err = t.RequestVote(server, addr, &raft.RequestVoteRequest{RPCHeader: h, Term: term,
			LastLogIndex: 1 << 40, LastLogTerm: term, LeadershipTransfer: true}, &raft.RequestVoteResponse{})
	case "a pre-vote":
		err = t.RequestPreVote(server, addr, &raft.RequestPreVoteRequest{RPCHeader: h, Term: term,
			LastLogIndex: 1 << 40, LastLogTerm: term}, &raft.RequestPreVoteResponse{})
	case "an election":
		err = t.TimeoutNow(server, addr, &raft.TimeoutNowRequest{RPCHeader: h}, &raft.TimeoutNowResponse{})
	case "a snapshot":
		body := string(a.noise(a.rng.IntN(4000)))
		alone := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(a.ID), Address: "127.0.0.1:1"}}}
		err = t.InstallSnapshot(server, addr, &raft.InstallSnapshotRequest{RPCHeader: h, SnapshotVersion: 1, Term: term,
			LastLogIndex: now.LastIndex + 1000, LastLogTerm: term,
			Configuration: raft.EncodeConfiguration(alone), Size: int64(len(body))},
			&raft.InstallSnapshotResponse{}, strings.NewReader(body))
	}
	if err == nil {
		a.breach(to, "takes for Raft %s from %s", what, id.Member)
	}
}
