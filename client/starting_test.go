package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"chainmail/client"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/ring"
	"chainmail/rpc"
	"chainmail/transport"
)

// listener is what a transport needs of a member that only serves clients.
type listener struct{ transport.Handler }

func (listener) OnPeerDown(string) {}

// onlyMember starts a member that answers only clients. call returns the sum of the counter that a
// message is for.
func onlyMember(t *testing.T, call func() (int64, error)) (addr string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	shown, err := calls.NewView(&membership.Placement{Revision: 1, Version: 1, Base: []ring.Member{{ID: "a", Weight: 1}},
		Ring:     ring.Params{Hash: ring.HashV1, VNodes: 1},
		Replicas: map[string]int{"": 1}, Members: []membership.Member{{ID: "a", Address: l.Addr().String()}}})
	if err != nil {
		t.Fatal(err)
	}
	answer := func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
		_, payload, err := calls.CutToken(payload)
		if err != nil {
			return nil, err
		}
		if seen, _ := calls.ParseSeen(payload); kind == calls.KindPlacement && seen == shown.Seen {
			<-ctx.Done() // there is no newer one
			return nil, nil
		}
		sum, err := call()
		if err != nil || kind == calls.KindPlacement {
			return shown.Body, err
		}
		ms, err := wire.Parse(nil, payload, 0)
		if err != nil {
			return nil, err
		}
		return wire.Append(nil, []protocol.Message{{Body: &protocol.Answer{ID: ms[0].Body.(*protocol.Ask).ID,
			Result: protocol.Result{Body: kinds.AppendInt(nil, sum)}}}}, 0), nil
	}
	a, err := transport.New(transport.Config{Listener: l, Handler: listener{}, Resolve: func(string) (string, bool) { return "", false },
		Identity: func() transport.Identity { return transport.Identity{Member: "a", Incarnation: 1} },
		Clients:  func(transport.Identity, string) transport.Service { return service(answer) }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.Close() })
	return l.Addr().String()
}

// TestMemberIsStarting connects a client to a member that is still starting, and makes a call while
// the member starts again. Neither fails, because nothing was run.
func TestMemberIsStarting(t *testing.T) {
	t.Parallel()
	var early atomic.Int32 // how many requests still come too early
	addr := onlyMember(t, func() (int64, error) {
		if early.Add(-1) >= 0 {
			return 0, fmt.Errorf("member a: %w", transport.ErrStarting)
		}
		return 7, nil
	})
	ctx, done := context.WithTimeout(t.Context(), patience)
	defer done()
	early.Store(3)
	x, err := client.Dial(ctx, client.Config{Members: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	early.Store(10)
	if n, err := x.Counter().Get(ctx, "c"); n != 7 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
}

// TestMemberPanics calls a member that panics while it serves the call. The call may have taken
// effect, so it is repeated under its idempotency key. Without one, its outcome is unknown.
func TestMemberPanics(t *testing.T) {
	var panics atomic.Int32
	addr := onlyMember(t, func() (int64, error) {
		if panics.Add(-1) >= 0 {
			panic("a mistake")
		}
		return 7, nil
	})
	ctx, done := context.WithTimeout(t.Context(), patience)
	defer done()
	x, err := client.Dial(ctx, client.Config{Members: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	panics.Store(3)
	if n, err := x.Counter().Add(ctx, "c", 1); n != 7 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
	panics.Store(1)
	add := calls.Call{Request: protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: "c"}, Method: kinds.Add}}
	if _, err := calls.Of(x).Do(ctx, add); !errors.Is(err, rpc.ErrUnknownOutcome) || !strings.Contains(err.Error(), "a mistake") {
		t.Errorf("without an idempotency key: %v", err)
	}
}

// TestDialGoesOn connects a client through a member that refuses it and one that is still starting.
func TestDialGoesOn(t *testing.T) {
	t.Parallel()
	var early atomic.Int32
	early.Store(5)
	starting := onlyMember(t, func() (int64, error) {
		if early.Add(-1) >= 0 {
			return 0, transport.ErrStarting
		}
		return 7, nil
	})
	refusing := onlyMember(t, func() (int64, error) { return 0, errors.New("the token is not valid") })
	for _, seeds := range [][]string{{refusing, starting}, {starting, refusing}} {
		early.Store(5)
		ctx, done := context.WithTimeout(t.Context(), patience)
		x, err := client.Dial(ctx, client.Config{Members: seeds})
		done()
		if err != nil {
			t.Fatal(err)
		}
		x.Close()
	}
	ctx, done := context.WithTimeout(t.Context(), patience)
	defer done()
	if _, err := client.Dial(ctx, client.Config{Members: []string{refusing, refusing}}); err == nil ||
		ctx.Err() != nil || !strings.Contains(err.Error(), "the token is not valid") {
		t.Errorf("when all members refuse: %v", err)
	}
}

// service is a transport.Service that answers each request with a function.
type service func(ctx context.Context, kind uint8, payload []byte) ([]byte, error)

func (service) Mode(uint8) transport.Mode                       { return transport.ModeBlocking }
func (service) Start(uint8, []byte, func([]byte, error)) func() { return nil }
func (service) Pause()                                          {}

func (s service) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	return s(ctx, kind, payload)
}
