package hostile

import (
	"context"
	"fmt"
	"net"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/actors/calls"
	"chainmail/internal/msgpack"
	"chainmail/internal/peer"
	"chainmail/transport"
)

// abortHandshake opens a connection that never completes a handshake. It sends noise, the protocol of
// another port, the beginning of a message, or nothing.
func (a *Attacker) abortHandshake(ctx context.Context, to Target) {
	conn, err := a.dialer().DialContext(ctx, "tcp", pick(a, to.Cluster, to.HTTP))
	if err != nil {
		return
	}
	begin := pick(a, nil, []byte("CML\n"), []byte("CMLX"), []byte{22, 3, 1, 0, 200}, []byte("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"),
		hello(transport.ClassRaft, a.identity(to.Raft.LeaderID)), a.mutated(hello(transport.ClassControl, a.identity(a.ID))))
	conn.SetDeadline(time.Now().Add(time.Second))
	conn.Write(append(begin, a.noise(a.rng.IntN(2000))...))
	if a.rng.IntN(2) == 0 {
		conn.Close()
		return
	}
	a.silent = append(a.silent, conn)
	if len(a.silent) > maxSilentConns {
		a.silent[0].Close()
		a.silent = a.silent[1:]
	}
}

// floodConns is more connections than the API of a member accepts.
const floodConns = 1100

// exhaustConnections occasionally holds all connections that the HTTP API accepts, for a second.
func (a *Attacker) exhaustConnections(ctx context.Context, to Target) {
	if a.rng.IntN(20) > 0 {
		return
	}
	var all []net.Conn
	for range floodConns {
		conn, err := a.dialer().DialContext(ctx, "tcp", to.HTTP)
		if err != nil {
			break
		}
		all = append(all, conn)
	}
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
	}
	for _, conn := range all {
		conn.Close()
	}
}

// sendFrames sends messages of every kind, under its own ID or that of a member. The target must
// not accept any of them.
func (a *Attacker) sendFrames(ctx context.Context, to Target) {
	id := a.identity(pick(a, a.ID, to.Raft.LeaderID, to.Raft.Member))
	class := transport.ClassMessages + transport.Class(a.rng.IntN(4))
	conn, err := a.open(ctx, to.Cluster, class, id)
	if err != nil {
		return
	}
	defer conn.Close()
	a.breach(to, "takes frames of class %s from %s", class, id.Member)
	for range 50 {
		m := pick(a, a.Messages...)
		m.From = id.Member
		m.To = to.Raft.Member
		m.FromInc = id.Incarnation
		m.Version = id.Version
		b := wire.Append(nil, []protocol.Message{m}, 0)
		if a.rng.IntN(4) > 0 {
			b = a.mutated(b)
		}
		if _, err := conn.Write(frame(uint8(m.Body.Kind()), pick[uint8](a, oneWay, oneWay, oneWay, ping), 0, b)); err != nil {
			return
		}
	}
}

// sendAsClient sends messages of every kind as a client. The target may accept the connection only
// with a client's certificate, and may answer only calls to actors.
func (a *Attacker) sendAsClient(ctx context.Context, to Target) {
	conn, err := a.open(ctx, to.Cluster, transport.ClassClient, a.identity(pick(a, a.ID, to.Raft.Member)))
	if err != nil {
		return
	}
	defer conn.Close()
	if !a.Keys {
		a.breach(to, "takes requests of clients from %s", a.ID)
	}
	for i := range 50 {
		m := pick(a, a.Messages...)
		if _, ok := m.Body.(*protocol.Ask); ok {
			continue
		}
		b := wire.Append(calls.AppendToken(nil, ""), []protocol.Message{m}, 0)
		intact := a.rng.IntN(3) > 0
		if !intact {
			b = a.mutated(b)
		}
		typ, err := roundTrip(conn, calls.KindCall, i, b)
		if err != nil {
			return
		}
		if typ == response && intact {
			a.breach(to, "takes a message of kind %d from a client", m.Body.Kind())
		}
	}
}

// peerRequest is a request between members.
type peerRequest struct {
	what    string
	kind    uint8
	body    []byte
	allowed bool // a process that wants to join may send it
}

// sendPeerRequests sends requests of every kind that members send each other.
func (a *Attacker) sendPeerRequests(ctx context.Context, to Target) {
	id := a.identity(pick(a, a.ID, a.ID, a.ID, to.Raft.LeaderID, to.Raft.Member))
	conn, err := a.open(ctx, to.Cluster, transport.ClassControl, id)
	if err != nil {
		return
	}
	defer conn.Close()
	if !a.Member || id.Member != a.ID {
		a.breach(to, "takes requests from %s", id.Member)
	}
	all := a.peerRequests(to)
	for i := range 20 {
		q := pick(a, all...)
		if a.rng.IntN(4) == 0 && q.kind != coordinator.RequestRelay.Kind {
			relayed := msgpack.Marshal(coordinator.RelayedRequest{Kind: q.kind, Payload: q.body})
			q = peerRequest{"a relayed request: " + q.what, coordinator.RequestRelay.Kind, relayed, q.allowed}
		}
		intact := a.rng.IntN(3) > 0
		if !intact {
			q.body = a.mutated(q.body)
		}
		typ, err := roundTrip(conn, q.kind, i, q.body)
		if err != nil {
			return
		}
		switch {
		case typ != response || !intact: // a mutated request may have become a harmless one
		case q.allowed:
			a.served.Add(1)
		default:
			a.breach(to, "does for %s: %s", id.Member, q.what)
		}
	}
}

// peerRequests returns requests that would harm the cluster, and requests that are allowed to a process
// that wants to join.
func (a *Attacker) peerRequests(to Target) []peerRequest {
	p := a.Look().Placement
	victim := pick(a, p.Members...)
	var process string
	for _, t := range a.Look().Targets {
		if t.Raft.Member == victim.ID {
			process = t.Raft.Process
		}
	}
	join := func(id, addr string) []byte {
		return msgpack.Marshal(map[string]any{"id": id, "address": addr, "process": process, "empty": true,
			"cluster_name": to.Raft.ClusterName})
	}
	out := []peerRequest{
		{"status", coordinator.RequestStatus.Kind, msgpack.Marshal(peer.None{}), true},
		{"placement", coordinator.RequestPlacement.Kind, msgpack.Marshal(peer.None{}), true},
		{"digest", coordinator.RequestDigest.Kind,
			msgpack.Marshal(map[string]any{"member": a.ID, "cluster_id": p.ClusterID,
				"revision": p.Revision, "digest": a.rng.Uint64()}), true},
		{"fetch", coordinator.RequestFetch.Kind, msgpack.Marshal(a.rng.Uint64N(p.Revision + 2)), true},
		{"join", coordinator.RequestJoin.Kind, join(a.ID, pick(a, "127.0.0.1:1", "nowhere.invalid:1", victim.Address)), true},
		{"a join in the name of a member", coordinator.RequestJoin.Kind, join(victim.ID, pick(a, "127.0.0.1:1", victim.Address)), false},
		{"a claim in the name of a member", coordinator.RequestID.Kind, join(victim.ID, "127.0.0.1:1"), false},
		{"a verdict in the name of a member", coordinator.RequestVerdict.Kind,
			msgpack.Marshal(map[string]any{"id": victim.ID, "incarnation": victim.Incarnation}), false},
	}
	for kind := uint8(0x50); kind <= 0x60; kind++ { // see package peer
		out = append(out, peerRequest{"a question of members about keys", kind, a.noise(a.rng.IntN(20)), false})
	}
	thief, squatter := victim, victim
	thief.Address = "127.0.0.1:1"
	thief.Incarnation = 77
	squatter.ID = a.ID
	squatter.Incarnation = 77
	ref := &membership.ChangeRef{}
	if p.Running != nil {
		ref.ID = p.Running.ID
	}
	for _, c := range []membership.Command{
		{Register: &membership.Register{Member: thief, Seen: victim.Incarnation}},
		{Register: &membership.Register{Member: squatter}},
		{Change: &membership.ChangeCommand{Remove: []string{victim.ID}, Retarget: true, Accept: membership.WarningsExcept()}},
		{Mark: &membership.Mark{Member: victim.ID, Incarnation: victim.Incarnation, Down: true}},
		{Phase: &membership.PhaseCommand{Member: victim.ID, Incarnation: victim.Incarnation, Start: victim.Start,
			Phase: membership.Stopped}},
		{Depart: &membership.Depart{Member: victim.ID, Incarnation: victim.Incarnation, Version: p.Version,
			Event: membership.EventDrained}},
		{Unregister: &membership.Unregister{Member: victim.ID, Incarnation: victim.Incarnation}},
		{Advance: &membership.Advance{Version: p.Version, Stage: p.Stage}},
		{Abort: ref}, {Pause: ref},
		{Limits: &membership.LimitsCommand{Limits: membership.Limits{Rate: 1}}},
	} {
		if b, err := command.Encode(c); err == nil {
			out = append(out, peerRequest{fmt.Sprintf("a command for the log: %q", b), coordinator.RequestPropose.Kind,
				msgpack.Marshal(b), false})
		}
	}
	return out
}
