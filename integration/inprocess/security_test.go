package inprocess

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/detector"
	"chainmail/internal/logging"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/transport"
)

// warnings is a log sink that passes on the arguments of all messages that contain a text.
type warnings struct {
	text string
	seen chan string
}

func (w warnings) Accept(_ string, _ hclog.Level, msg string, args ...any) {
	if strings.Contains(msg, w.text) {
		select {
		case w.seen <- fmt.Sprint(args...):
		default: // the test needs only a few
		}
	}
}

// warned returns a logger, and a channel with the arguments of its messages that contain a text.
func warned(t *testing.T, text string) (*slog.Logger, <-chan string) {
	w := warnings{text, make(chan string, 64)}
	log := hclog.NewInterceptLogger(&hclog.LoggerOptions{Level: hclog.Warn, Output: t.Output()})
	log.RegisterSink(w)
	return logging.Slog(log), w.seen
}

// nobody is the transport.Handler of a process that only sends.
type nobody struct{ transport.Handler }

func (nobody) Admit(transport.Identity, transport.Class) error { return nil }
func (nobody) OnPeerDown(string)                               {}
func (nobody) OnMissed(string)                                 {}

// connectAs returns a transport that connects to a member under the given member id.
func connectAs(t *testing.T, to *chainmail.Node, member string) *transport.Transport {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	tr, err := transport.New(transport.Config{Listener: l, Advertise: l.Addr().String(), Handler: nobody{},
		Identity: func() transport.Identity {
			return transport.Identity{ClusterID: coordinator.Of(to).Placement().ClusterID, Member: member, Incarnation: 77}
		},
		Resolve: func(string) (string, bool) { return to.Addr(), true }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return tr
}

// sendAs connects to a member under the id connected, and sends a message that claims to come from
// another member.
func sendAs(t *testing.T, to *chainmail.Node, connected, member string, body protocol.Body) {
	t.Helper()
	tr := connectAs(t, to, connected)
	m := protocol.Message{From: member, FromInc: 77, To: to.ID(), Body: body}
	encode := func(dst []byte) []byte { return wire.Append(dst, []protocol.Message{m}, 0) }
	if err := tr.SendFunc(to.ID(), transport.Replication, uint8(body.Kind()), true, encode); err != nil {
		t.Fatal(err)
	}
}

// TestForgedPlacement tells each member of a version and a revision that are not in the log, under the id of
// another member. Each then asks the leader, and nothing changes.
func TestForgedPlacement(t *testing.T) {
	t.Parallel()
	nodes := loopbackCluster(t, 3, nil)
	for i, n := range nodes {
		who, p := nodes[(i+1)%len(nodes)].ID(), coordinator.Of(n).Placement()
		forged, _ := p.Member(who)
		member.Of(n).OnHeartbeat(who, detector.Report{Start: forged.Start, Revision: p.Revision + 1000}.Append(nil))
		key := protocol.Key{Type: "kv", Name: "k"}
		m := protocol.Message{From: who, FromInc: forged.Incarnation, To: n.ID(), Version: p.Version + 1000,
			Shard: uint8(protocol.ShardOf(key, protocol.Shards)), Body: &protocol.Release{Op: 1, Key: key, Revision: p.Revision + 1000}}
		if refused := member.Of(n).Engine.Deliver([]protocol.Message{m}, false); len(refused) > 0 {
			t.Fatalf("%s has not taken the message", n.ID())
		}
	}
	for _, n := range nodes {
		if _, err := n.KV().Put(waitContext(t), "key of "+n.ID(), []byte("x")); err != nil {
			t.Error(err)
		}
		s, err := member.Of(n).Engine.Stats(waitContext(t))
		if want := must(coordinator.Of(n).LeaderPlacement(waitContext(t))); err != nil || s.Revision > want.Revision {
			t.Errorf("%s goes by revision %d, the log has %d; %v", n.ID(), s.Revision, want.Revision, err)
		}
	}
}

// TestMembersSpeakForThemselves makes one member send a message that claims to come from another.
// It must be dropped, and its connection closed.
func TestMembersSpeakForThemselves(t *testing.T) {
	t.Parallel()
	log, dropped := warned(t, "dropped a message")
	nodes := loopbackCluster(t, 3, func(c *chainmail.Config) { c.Logger = log })
	sendAs(t, nodes[0], "m2", "m3", &protocol.Answer{ID: 1})
	select {
	case why := <-dropped:
		if !strings.Contains(why, `it is from "m3"`) {
			t.Error(why)
		}
	case <-time.After(waitTimeout):
		t.Fatal("the message was not dropped")
	}
	until(t, "the connection is closed and counted", func() bool { return member.Of(nodes[0]).Transport.Stats().BadFrames == 1 })
}

// later is a message of a kind that only a later version could know.
type later struct{}

func (later) Kind() protocol.Kind { return 200 }

// TestUnknownKinds sends messages of an unknown kind. The member skips two of them, and closes the
// connection at the third. The sender then connects again and goes on, because it has a later
// version, and keeps its new connection.
func TestUnknownKinds(t *testing.T) {
	t.Parallel()
	n := loopbackCluster(t, 1, nil)[0]
	tr := connectAs(t, n, n.ID())
	try := func(body protocol.Body, more ...byte) error {
		ms := []protocol.Message{{From: n.ID(), FromInc: 77, To: n.ID(), Body: body}}
		return tr.SendFunc(n.ID(), transport.Messages, 1, true, func(dst []byte) []byte { return append(wire.Append(dst, ms, 0), more...) })
	}
	send := func(body protocol.Body, more ...byte) {
		t.Helper()
		if err := try(body, more...); err != nil {
			t.Fatal(err)
		}
	}
	arrived := func() uint64 { return member.Of(n).Transport.Stats().Lanes["messages"].FramesIn }
	send(later{}, 1, 2, 3)
	send(later{}, 1, 2, 3)
	send(&protocol.Answer{ID: 1})
	until(t, "a known message arrives behind two unknown ones", func() bool { return arrived() == 3 })
	if s := member.Of(n).Transport.Stats(); s.BadFrames != 0 || tr.Stats().Reconnects != 0 {
		t.Errorf("the connection was closed after two unknown messages: %+v", s)
	}
	send(later{}, 1, 2, 3)
	until(t, "the connection is closed and counted", func() bool {
		return member.Of(n).Transport.Stats().BadFrames == 1 && tr.Stats().Reconnects > 0
	})
	until(t, "the sender connects again", func() bool { try(&protocol.Answer{ID: 1}); return arrived() > 4 })
	reconnects, before := tr.Stats().Reconnects, arrived()
	for range 10 {
		send(later{}, 1, 2, 3)
	}
	until(t, "the later ones arrive", func() bool { return arrived() >= before+10 })
	send(&protocol.Answer{ID: 1})
	until(t, "a known message follows on the same connection", func() bool { return arrived() >= before+11 })
	if s := member.Of(n).Transport.Stats(); s.BadFrames != 1 || tr.Stats().Reconnects != reconnects {
		t.Errorf("the connection was closed again: %+v", s)
	}
}

// TestOnlyListedMembersSend connects as processes that the log does not list, because they never
// joined or were removed. They may open only the connections that are needed to join.
func TestOnlyListedMembersSend(t *testing.T) {
	t.Parallel()
	nodes := loopbackCluster(t, 3, nil)
	gone := nodes[2]
	if err := gone.Leave(waitContext(t), fewReplicas); err != nil {
		t.Fatal(err)
	}
	n := nodes[0]
	until(t, "the incarnation that left is refused", func() bool {
		id := transport.Identity{Member: gone.ID(), Incarnation: gone.Admin().Incarnation()}
		return errors.Is(member.Of(n).Admit(id, transport.ClassRaft), transport.ErrRemoved)
	})
	for class := transport.ClassRaft; class <= transport.ClassHeartbeat; class++ {
		joins := class == transport.ClassRaft || class == transport.ClassControl
		for _, id := range []string{"stranger", gone.ID(), nodes[1].ID()} {
			err := member.Of(n).Admit(transport.Identity{Member: id, Incarnation: 99}, class)
			if may := joins || id == nodes[1].ID(); may != (err == nil) || err != nil && !errors.Is(err, transport.ErrUnlisted) {
				t.Errorf("%s opens a connection of class %s: %v", id, class, err)
			}
		}
	}
}

// TestStrangersReadNoKeys checks that members answer requests for data only from members that the
// log lists.
func TestStrangersReadNoKeys(t *testing.T) {
	t.Parallel()
	n := loopbackCluster(t, 1, nil)[0]
	for _, c := range []struct {
		id   string
		want error
	}{{"stranger", coordinator.ErrUnlisted}, {n.ID(), nil}} {
		tr := connectAs(t, n, c.id)
		for kind := coordinator.RequestReserve.Kind + 1; kind != 0; kind++ { // up to 255, and then it is 0
			_, err := member.Requests{Transport: tr}.At(n.Addr(), "")(waitContext(t), kind, nil)
			// This request has no answer. Its query must name its sender, which an empty one does not.
			const leftAttempts = 0x6d
			if errors.Is(err, coordinator.ErrUnlisted) != (c.want != nil || kind == leftAttempts) {
				t.Errorf("request of kind %#x by %s: %v", kind, c.id, err)
			}
		}
	}
}

// TestLogHasNoKeys makes successful and failing calls with the most detailed log level. Handlers,
// timers and Run functions fail with errors and panics that name keys. The log must not contain keys or
// values, because they may be personal data.
func TestLogHasNoKeys(t *testing.T) {
	t.Parallel()
	const name, other, value = "somebody's name", "another's name", "somebody's address"
	var text testenv.Buffer
	log := slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{Level: slog.LevelDebug - 4}))
	typ, open := diary(other)
	nodes := loopbackCluster(t, 3, func(c *chainmail.Config) { c.Logger, c.Types = log, []actor.Registered{typ} })
	for _, n := range nodes {
		ctx := waitContext(t)
		if _, err := n.KV().Put(ctx, name, []byte(value)); err != nil {
			t.Fatal(err)
		}
		if _, _, err := n.KV().Get(ctx, name); err != nil {
			t.Fatal(err)
		}
		if _, err := n.KV().CompareAndSwap(ctx, name, "", []byte(value)); !errors.Is(err, rpc.ErrStampMismatch) {
			t.Fatal(err)
		}
		if _, err := n.Counter().Add(withTimeout(t, 0), name, 1); err == nil {
			t.Fatal("a call without any time was answered")
		}
		if _, err := open.Ask(ctx, n, name, actor.None{}); err != nil {
			t.Fatal(err)
		}
	}
	for _, what := range []string{"handler panicked", "background work failed", "timer message failed"} {
		until(t, "the log has: "+what, func() bool { return strings.Contains(text.String(), what) })
	}
	for _, n := range nodes {
		n.Close()
	}
	all := text.String()
	for _, what := range []string{"call had no effect", "deactivation failed"} {
		if !strings.Contains(all, what) {
			t.Errorf("the log has no %q", what)
		}
	}
	for _, secret := range []string{name, other, value} {
		if i := strings.Index(all, secret); i >= 0 {
			t.Errorf("the log has %q: %q", secret, all[max(i-200, 0):min(i+100, len(all))])
		}
	}
}

// diary returns a type whose handlers, timers and hooks fail and name keys, and the method that
// starts them.
func diary(other string) (actor.Registered, *actor.Method[actor.None, int]) {
	type page struct{ N int }
	var fail *actor.Method[actor.None, int]
	typ := actor.NewType("diary", actor.Options[page]{
		Run: func(ctx context.Context, self *actor.Self[page]) error {
			_, err := fail.Ask(ctx, self.Node(), other, actor.None{})
			return fmt.Errorf("diary of %s: %w", self.Key(), err)
		},
		OnDeactivate: func(ctx context.Context, _ *page, _ string) {
			actor.Current(ctx).Delete() // has no effect
			panic("the diary of " + actor.Current(ctx).Key() + " is closed")
		},
	})
	fail = actor.Handle(typ, "fail", func(ctx context.Context, _ *page, _ actor.None) (int, error) {
		panic("nothing is written about " + actor.Current(ctx).Key())
	})
	return typ, actor.Handle(typ, "open", func(ctx context.Context, p *page, _ actor.None) (int, error) {
		p.N++
		return p.N, actor.After(ctx, "soon", time.Millisecond, fail, actor.None{})
	})
}
