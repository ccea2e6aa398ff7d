package inprocess

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/transport"
)

// clientTransport returns the transport of a client.
func clientTransport(t *testing.T) *transport.Transport {
	t.Helper()
	tr, err := transport.New(transport.Config{Identity: func() transport.Identity {
		return transport.Identity{Member: "m1", Incarnation: 77, Version: 1}
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return tr
}

// TestClientsOnlySendMessagesToKeys sends everything that a client could send, under the name of a
// member. Only messages to keys and requests for the placement are answered.
func TestClientsOnlySendMessagesToKeys(t *testing.T) {
	t.Parallel()
	n := loopbackCluster(t, 1, nil)[0]
	x := clientTransport(t)
	send := func(kind uint8, body []byte) (protocol.Result, error) {
		t.Helper()
		b, _, err := x.Request(waitContext(t), n.Addr(), kind, append(calls.AppendToken(nil, ""), body...))
		if err != nil || kind != calls.KindCall {
			return protocol.Result{}, err
		}
		ms, err := wire.Parse(nil, b, 0)
		if err != nil {
			t.Fatal(err)
		}
		return ms[0].Body.(*protocol.Answer).Result, nil
	}
	add := func(change func(a *protocol.Ask)) *protocol.Ask {
		a := &protocol.Ask{ID: 1,
			Request:  protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: "c"}, Method: kinds.Add, Body: kinds.AppendInt(nil, 1)},
			Deadline: protocol.Time(time.Minute)}
		change(a)
		return a
	}
	frame := func(bodies ...protocol.Body) (b []byte) {
		var ms []protocol.Message
		for _, body := range bodies {
			ms = append(ms, protocol.Message{From: n.ID(), To: n.ID(), FromInc: n.Admin().Incarnation(), Version: 99, Body: body})
		}
		return wire.Append(nil, ms, 0)
	}
	plain := func(*protocol.Ask) {}

	if r, err := send(calls.KindCall, frame(add(plain))); err != nil || r.Code != protocol.CodeOK {
		t.Fatalf("a message to a key: %+v, %v", r, err)
	}
	bad := &transport.RemoteError{Code: transport.ClientBad}
	for kind := range 256 {
		if k := uint8(kind); k != calls.KindCall && k != calls.KindPlacement {
			if _, err := send(k, frame(add(plain))); !errors.Is(err, bad) {
				t.Errorf("request of kind %d: %v", k, err)
			}
		}
	}
	for what, b := range map[string][]byte{
		"nothing":      nil,
		"noise":        []byte(strings.Repeat("noise", 10)),
		"two messages": frame(add(plain), add(plain)),
		"an answer":    frame(&protocol.Answer{ID: 1}),
		"a promise":    frame(&protocol.Promise{Op: 1}),
		"a preparation": frame(&protocol.Prepare{Op: 1, Key: protocol.Key{Type: kinds.Counter, Name: "c"},
			Epoch: protocol.Epoch{Version: 99, Number: 99, Member: n.ID()}}),
		"a write":     frame(&protocol.Accept{Op: 1}),
		"a pull":      frame(&protocol.PullKey{}),
		"a purge":     frame(&protocol.Purge{}),
		"a release":   frame(&protocol.Release{Op: 1, Key: protocol.Key{Type: "kv", Name: "k"}}),
		"a handler's": frame(add(func(a *protocol.Ask) { a.Path = []protocol.Key{{Type: "x", Name: "y"}} })),
		"a mark":      frame(add(func(a *protocol.Ask) { a.Key.Type = "@core" })),
		"a job":       frame(add(func(a *protocol.Ask) { a.Method = "@do" })),
		"a reminder":  frame(add(func(a *protocol.Ask) { a.Method = "@remind" })),
		"an idle key": frame(add(func(a *protocol.Ask) { a.Method = protocol.IdleMethod })),
		"a touch":     frame(add(func(a *protocol.Ask) { a.Method = protocol.TouchMethod })),

		"a delivery":         frame(add(func(a *protocol.Ask) { a.Method = protocol.DeliverMethod })),
		"a fetch":            frame(add(func(a *protocol.Ask) { a.Method = protocol.FetchMethod })),
		"a list of calls":    frame(add(func(a *protocol.Ask) { a.Key.Type, a.Method = protocol.OutcomeType, protocol.ListMethod })),
		"a read of a record": frame(add(func(a *protocol.Ask) { a.Key.Type, a.Method = protocol.OutcomeType, protocol.ReadOutcomeMethod })),
		"a move of outcomes": frame(add(func(a *protocol.Ask) { a.Method = protocol.MoveOutcomesMethod })),
		"a keyed delete":     frame(add(func(a *protocol.Ask) { a.Method, a.IdempotencyKey = protocol.DeleteMethod, "id" })),
	} {
		if r, err := send(calls.KindCall, b); !errors.Is(err, bad) {
			t.Errorf("%s: %+v, %v", what, r, err)
		}
	}
	for what, change := range map[string]func(a *protocol.Ask){
		"an empty key":   func(a *protocol.Ask) { a.Key.Name = "" },
		"a long key":     func(a *protocol.Ask) { a.Key.Name = strings.Repeat("k", protocol.DefaultName+1) },
		"a long message": func(a *protocol.Ask) { a.Body = make([]byte, n.Admin().Limits().State) },
		"a long id":      func(a *protocol.Ask) { a.RequestID = strings.Repeat("i", dedup.MaxIdempotencyKeyBytes+1) },
	} {
		if r, err := send(calls.KindCall, frame(add(change))); err != nil || r.Code != protocol.CodeRejected {
			t.Errorf("%s: %+v, %v", what, r, err)
		}
	}
	// A request that was delayed for long may have been repeated meanwhile, and its idempotency key
	// may have expired.
	late := protocol.Message{Sent: -protocol.Time(10 * time.Minute), Body: add(func(a *protocol.Ask) {
		a.RequestID, a.Deadline = "late", protocol.Time(time.Hour)
	})}
	if r, err := send(calls.KindCall, wire.Append(nil, []protocol.Message{late}, 0)); err != nil || r.AppCode != protocol.AppTooOld {
		t.Errorf("a request that is ten minutes late: %+v, %v", r, err)
	}
	if sum, err := n.Counter().Get(waitContext(t), "c"); sum != 1 || err != nil {
		t.Errorf("the counter is %d, %v", sum, err)
	}
	if v := coordinator.Of(n).Placement().Version; v >= 99 {
		t.Errorf("the placement has version %d", v)
	}
}

// A client of 0.6.1 sends no cluster version, and cannot decode an annotation.
func TestOlderClientGetsNoAnnotation(t *testing.T) {
	t.Parallel()
	events := topic.New[time.Time]("times", topic.Options{Partitions: 1})
	clocks := actor.NewType("clock", actor.Options[actor.None]{})
	at := time.Date(2027, 4, 1, 0, 0, 0, 0, time.FixedZone("CEST", 7200))
	now := actor.Handle(clocks, "now", func(context.Context, *actor.None, actor.None) (time.Time, error) { return at, nil })
	n := loopbackCluster(t, 1, func(c *chainmail.Config) { c.Types = []actor.Registered{clocks, events} })[0]
	if _, err := now.Ask(waitContext(t), n, "0", actor.None{}, rpc.WithIdempotencyKey("once")); err != nil {
		t.Fatal(err)
	}
	if err := events.PublishBatch(waitContext(t), n, []topic.Record[time.Time]{{Value: at}}); err != nil {
		t.Fatal(err)
	}
	x := clientTransport(t)
	plain, _ := actor.CBOR.Marshal(&at)
	for _, q := range []protocol.Request{
		{Key: protocol.Key{Type: "clock", Name: "0"}, Method: "now"},
		{Key: protocol.Key{Type: "clock", Name: "0"}, Method: "now", IdempotencyKey: "once"},
		{Key: protocol.Key{Type: "times", Name: "0"}, Method: "read"},
	} {
		q.Body = []byte("\xa0") // an empty map
		ask := protocol.Message{Body: &protocol.Ask{ID: 1, Request: q, Deadline: protocol.Time(time.Minute)}}
		b, _, err := x.Request(waitContext(t), n.Addr(), calls.KindCall, wire.Append(calls.AppendToken(nil, ""), []protocol.Message{ask}, 0))
		if err != nil {
			t.Fatal(err)
		}
		_, a, err := wire.ParseOne[*protocol.Answer](b)
		if err != nil || !bytes.Contains(a.Result.Body, plain) || bytes.Contains(a.Result.Body, []byte("CEST")) {
			t.Errorf("%+v: got %+v, %v, want the time without its zone", q, a, err)
		}
	}
}
