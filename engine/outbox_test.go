package engine

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/testenv"
)

// Messages of a lane arrive complete and in order, whatever else is sent. Each frame keeps the
// rules of wire.Append.
func TestOutboxKeepsTheOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	next := map[string]uint64{}
	var sent, frames int
	e := &Engine{start: time.Now()}
	others := &cluster{}
	e.cfg.Cluster = others
	others.send = func(ms []protocol.Message, _ protocol.Time, _ bool) {
		frames++
		size := 0
		for _, m := range ms {
			lane := fmt.Sprint(m.To, wire.LaneOf(m.Body.Kind()))
			if m.FromInc != next[lane] {
				t.Fatalf("message %d of %s comes after %d", m.FromInc, lane, next[lane])
			}
			next[lane]++
			sent++
			size += loadOfMessage(m.Body).bytes[forCalls]
			if len(ms) > 1 && !wire.Together(m.Body.Kind()) || m.To != ms[0].To || m.Version != ms[0].Version || m.Sent != ms[0].Sent {
				t.Fatalf("%+v is sent together with %+v", m, ms[0])
			}
		}
		if len(ms) > wire.MaxFrameMessages || len(ms) > 1 && size > maxBatchBytes {
			t.Fatalf("%d messages of %d bytes are sent together", len(ms), size)
		}
	}
	o := &outbox{e: e}
	count := map[string]uint64{}
	const all = 20000
	version := uint64(1)
	for i := range all {
		var body protocol.Body
		switch r.IntN(20) {
		case 0:
			body = &protocol.CopyRanges{}
		case 1:
			body = &protocol.LossCheck{}
		case 2:
			body = &protocol.Ask{Request: protocol.Request{Body: make([]byte, r.IntN(2*maxBatchBytes))}}
		case 3:
			body = &protocol.Accept{Pages: []protocol.Page{{Data: make([]byte, r.IntN(maxBatchBytes/2))}}}
		case 4, 5, 6:
			body = &protocol.Ask{}
		default:
			body = &protocol.Accepted{}
		}
		if r.IntN(500) == 0 {
			version++
		}
		m := protocol.Message{To: fmt.Sprint("m", r.IntN(3)), Version: version, Body: body}
		lane := fmt.Sprint(m.To, wire.LaneOf(body.Kind()))
		m.FromInc = count[lane] // the number within the lane
		count[lane]++
		if o.add(&m); i%1000 == 0 {
			o.flush(moreFollows)
		}
	}
	if o.flush(moreFollows); sent != all {
		t.Errorf("%d of %d messages are sent", sent, all)
	}
	if frames > all/2 {
		t.Errorf("%d messages take %d frames", all, frames)
	}
}

// What several callers of one member ask for together is committed and answered together: one frame
// goes to each replica, one comes back from it, and one has all answers.
func TestOneFrameForATurn(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) { // time stands still, so no frame leaves early
		g := newGroup()
		var mu sync.Mutex
		owners := map[string][]protocol.Key{}
		seen := map[protocol.Key]bool{}
		frames := map[string]int{}
		g.frames = func(ms []protocol.Message) {
			mu.Lock()
			defer mu.Unlock()
			frames[fmt.Sprintf("%T from %s to %s", ms[0].Body, ms[0].From, ms[0].To)]++
			for _, m := range ms {
				if a, ok := m.Body.(*protocol.Accept); ok && !seen[a.Key] {
					seen[a.Key] = true
					owners[m.From] = append(owners[m.From], a.Key)
				}
			}
		}
		es := map[string]*Engine{}
		for _, id := range []string{"a", "b", "c"} {
			es[id] = g.start(t, id, oneWorker)
		}
		for _, e := range es {
			e.SetPlacement(placement("a", "b", "c"))
		}
		for i := range 100 {
			if r := add(t, es["a"], fmt.Sprint("k", i), time.Minute); r.Code != protocol.CodeOK {
				t.Fatalf("%+v", r)
			}
		}
		synctest.Wait()
		mu.Lock()
		clear(frames)
		var asks []protocol.Message
		for i, k := range owners["b"] {
			asks = append(asks, protocol.Message{From: "a", FromInc: 7, To: "b", Version: 1,
				Shard: uint8(protocol.ShardOf(k, protocol.Shards)),
				Body: &protocol.Ask{ID: 1000 + uint64(i), Request: protocol.Request{Key: k, Method: kinds.Add,
					Body: kinds.AppendInt(nil, 1)}, Deadline: es["b"].Now().Add(time.Second)}})
		}
		mu.Unlock()
		if len(asks) < 10 {
			t.Fatalf("b owns %d keys", len(asks))
		}
		if len(es["b"].Deliver(asks, false)) > 0 {
			t.Fatal("the messages are refused")
		}
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		for _, want := range []string{"*protocol.Accept from b to a", "*protocol.Accept from b to c",
			"*protocol.Accepted from a to b", "*protocol.Accepted from c to b"} {
			if frames[want] != 1 {
				t.Errorf("%d frames with %s for %d writes", frames[want], want, len(asks))
			}
		}
	})
}
