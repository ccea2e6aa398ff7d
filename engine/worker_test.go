package engine

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"weak"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
)

// Members with different numbers of workers serve the same keys. No write is lost, and queries
// cover the keys of all shards.
func TestWorkers(t *testing.T) {
	g := newGroup()
	stores := map[string]*memory{}
	var es []*Engine
	for id, workers := range map[string]int{"a": 1, "b": 3, "c": protocol.Shards} {
		stores[id] = newMemory(0)
		es = append(es, g.start(t, id, func(c *Config) { c.Workers, c.Store = workers, stores[id] }))
	}
	for _, e := range es {
		e.SetPlacement(placement("a", "b", "c"))
	}
	const keys, writes = 40, 25
	var wg sync.WaitGroup
	var names []string
	for i := range keys {
		name := fmt.Sprint("k", i)
		names = append(names, name)
		wg.Go(func() {
			for n := range writes {
				if r := add(t, es[(i+n)%3], name, time.Minute); r.Code != protocol.CodeOK {
					t.Errorf("%+v", r)
				}
			}
		})
	}
	wg.Wait()
	slices.Sort(names)
	ctx, done := context.WithTimeout(context.Background(), time.Minute)
	defer done()
	for _, e := range es {
		for _, k := range names {
			r, err := e.Ask(ctx, protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: k}, Method: kinds.Get})
			if n, _ := kinds.ParseInt(r.Body); err != nil || n != writes {
				t.Errorf("%s is %d, want %d: %+v, %v", k, n, writes, r, err)
			}
		}
		var all []string
		for after, more := "", true; more; {
			some, err := e.Copies(ctx, protocol.CopyQuery{Index: protocol.ByName, Type: kinds.Counter, Prefix: "k", After: after, Limit: 7})
			if err != nil {
				t.Fatal(err)
			}
			after, more = some.Next, some.More
			for _, x := range some.Copies {
				all = append(all, x.Name)
			}
		}
		if !slices.Equal(all, names) {
			t.Errorf("%s lists %v, want %v", e.cfg.Core.Self, all, names)
		}
		if s, err := e.Stats(ctx); err != nil || s.Calls != 0 || s.Queued != 0 {
			t.Errorf("%+v, %v", s, err)
		}
	}
}

// A frame has messages for two workers, and one of them has no room. Its messages are returned, so
// that their callers are told.
func TestOneWorkerIsFull(t *testing.T) {
	e := newGroup().start(t, "a", func(c *Config) { c.Workers = 2 })
	full := e.workers[1]
	full.lock.Lock()
	defer full.lock.Unlock()
	ask := func(shard uint8) protocol.Message {
		return protocol.Message{From: "b", To: "a", Shard: shard,
			Body: &protocol.Ask{Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}}}}
	}
	for n := 0; len(e.Deliver([]protocol.Message{ask(1)}, false)) == 0; n++ {
		if n > 2*maxQueue {
			t.Fatal("the queue has no limit")
		}
	}
	if refused := e.Deliver([]protocol.Message{ask(0), ask(1)}, false); len(refused) != 1 || refused[0].Shard != 1 {
		t.Errorf("%d of the messages are returned: %+v", len(refused), refused)
	}
}

func TestCallerIsToldOfARefusedAnswer(t *testing.T) {
	g, asks := newGroup(), make(chan protocol.Message, 1)
	g.spy = func(m protocol.Message) {
		if m.Body.Kind() == protocol.KindAsk {
			asks <- m
		}
	}
	e, p := g.start(t, "a", oneWorker), placement("a", "b")
	p.Base = p.Base[1:] // b owns all keys
	p.Next = p.Base
	p.Target = p.Base
	e.SetPlacement(p)
	results := make(chan protocol.Result)
	go func() { results <- add(t, e, "k", time.Minute) }()
	ask := <-asks
	answer := func(id uint64) []protocol.Message {
		body := &protocol.Answer{ID: id, Result: protocol.Result{Body: make([]byte, 1<<20)}}
		return []protocol.Message{{From: "b", To: "a", Shard: ask.Shard, Body: body}}
	}
	e.workers[0].lock.Lock()
	for len(e.Deliver(answer(0), false)) == 0 { // no call has this ID
	}
	e.Deliver(answer(ask.Body.(*protocol.Ask).ID), false)
	e.workers[0].lock.Unlock()
	if r := <-results; r.Code != protocol.CodeUnknownOutcome || !strings.Contains(r.Text, "no room") {
		t.Errorf("got %s: %s, want an unknown outcome for lack of room", r.Code, r.Text)
	}
}

// The inbox stops counting a batch when the worker takes it, and fills again meanwhile. So the worker
// must free each message as soon as it has processed it.
func TestProcessedInputsAreFreed(t *testing.T) {
	w := startProbe(t, nil, oneWorker).workers[0]
	var body weak.Pointer[byte]
	isFreed := make(chan bool)
	w.lock.Lock() // so that both items are in one batch
	// If this goroutine were preempted, the collector would take a dead variable in its frame for a pointer.
	var sender sync.WaitGroup
	sender.Go(func() {
		answer := &protocol.Answer{ID: 1, Result: protocol.Result{Body: make([]byte, 1<<20)}}
		body = weak.Make(&answer.Result.Body[0])
		w.enqueue(item{in: &core.Recv{Msg: protocol.Message{From: "a", To: "a", Body: answer}}, shards: 1})
	})
	sender.Wait()
	w.enqueue(item{shards: 1, do: func(*core.Core) {
		runtime.GC()
		isFreed <- body.Value() == nil
	}})
	w.lock.Unlock()
	if !<-isFreed {
		t.Error("the worker still holds a message that it has processed")
	}
}
