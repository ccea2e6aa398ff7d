package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/bench/load"
	"chainmail/client"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

const (
	// linesPath begins the route on which partAgent serves the log of a key.
	linesPath = "/lines/"
	// appendInterval is the time between two entries of the followed log.
	appendInterval = 500 * time.Millisecond
	// publicConnections is the setting http_connections. Half of them may be streams of one remote address. The
	// limit on open files may lower it.
	publicConnections = 8000
)

// sseFollower reads server-sent events as a browser does. It resumes at a random member.
type sseFollower struct {
	lastID   string
	next     atomic.Uint64 // the offset that it expects
	hasWrong atomic.Bool   // it has got another offset, or a reset
}

// audience is the followers of one log.
type audience struct {
	urls      atomic.Pointer[[]string] // as a load balancer would have them
	followers []sseFollower

	mu     sync.Mutex
	delays load.Histogram // since the entries were appended
}

// partFollowers appends to a log with SSE followers, while a member is replaced and all are restarted in turn.
// The delay and the processor time of a delivery are those before the changes.
func partFollowers(count int, dir string) (values, error) {
	a, err := newAgents(dir, "")
	if err != nil {
		return nil, err
	}
	a.types = "outside"
	a.memoryBytes = outsideMemoryBytes
	a.publicAddrs = map[string]string{}
	defer a.stop()
	if err := a.add(founders...); err != nil {
		return nil, err
	}
	ctx, done := context.WithCancel(context.Background())
	defer done()
	writer, err := client.Dial(ctx, client.Config{Members: []string{a.configs["m1"].Cluster, a.configs["m2"].Cluster}})
	if err != nil {
		return nil, err
	}
	defer writer.Close()

	all := &audience{followers: make([]sseFollower, count)}
	all.useMembers(a)
	for i := range all.followers {
		go all.follow(ctx, &all.followers[i])
	}
	// The idempotency key lets the client repeat an append, so the log has exactly one entry for each number.
	post := func(number int) error {
		ctx, done := context.WithTimeout(ctx, waitTimeout)
		defer done()
		_, err := appendLine.Ask(ctx, writer, key(0), zeroValue, rpc.WithIdempotencyKey(fmt.Sprint(number)))
		return err
	}
	if err := post(-1); err != nil {
		return nil, err
	}
	all.await(1)
	posts := load.StartSteady(appendInterval, post)
	v, err := all.measureDeliveries(a)
	err = cmp.Or(err, all.changeMembers(a))
	posts.Stop()
	appended, failed := posts.Take()
	if err := cmp.Or(err, failed); err != nil {
		return nil, err
	}
	v["followers"] = float64(count)
	v["entries"] = float64(1 + appended.Count())
	v["complete"] = float64(all.await(uint64(v["entries"])))
	v["longest"] = ms(all.takeDelays().Longest())
	return v, nil
}

func (all *audience) measureDeliveries(a *agents) (values, error) {
	if err := a.startPhase("deliver"); err != nil {
		return nil, err
	}
	all.takeDelays()
	before := a.cost()
	time.Sleep(max(3*window, 5*appendInterval))
	used, delays := a.cost().processor-before.processor, all.takeDelays()
	return values{"p50": ms(delays.Quantile(0.5)), "p99": ms(delays.Quantile(0.99)),
		"processor": us(used) / float64(max(delays.Count(), 1))}, a.endPhase()
}

// changeMembers replaces a member, and then restarts all in turn.
func (all *audience) changeMembers(a *agents) error {
	if err := a.add(replace.add...); err != nil {
		return err
	}
	all.useMembers(a)
	progress("%s", replace.name)
	if err := a.apply(replace); err != nil {
		return err
	}
	a.kill(replace.remove[0])
	all.useMembers(a)
	for _, id := range []string{"m1", "m2", replace.add[0]} {
		progress("restart %s", id)
		if err := a.running[id].ask(agentRequest{Stop: true}, new(usage)); err != nil {
			return err
		}
		a.kill(id)
		if err := a.start(id); err != nil {
			return err
		}
	}
	return nil
}

// useMembers sends further connections to the members that run now.
func (all *audience) useMembers(a *agents) {
	var urls []string
	for id := range a.running {
		urls = append(urls, "http://"+a.publicAddrs[id]+linesPath+key(0))
	}
	all.urls.Store(&urls)
}

// await waits up to waitTimeout for all followers, and returns how many have got exactly the first entries.
func (all *audience) await(entries uint64) (complete int) {
	end := time.Now().Add(waitTimeout)
	for i := range all.followers {
		f := &all.followers[i]
		for f.next.Load() < entries && time.Now().Before(end) {
			time.Sleep(pollInterval)
		}
		if f.next.Load() == entries && !f.hasWrong.Load() {
			complete++
		}
	}
	return complete
}

func (all *audience) takeDelays() *load.Histogram {
	all.mu.Lock()
	defer all.mu.Unlock()
	taken := all.delays
	all.delays = load.Histogram{}
	return &taken
}

// follow runs a follower until ctx ends. Its first connections are spread over a second, like the later ones.
func (all *audience) follow(ctx context.Context, f *sseFollower) {
	for syncx.Sleep(ctx, rand.N(time.Second)) {
		urls := *all.urls.Load()
		q, _ := http.NewRequestWithContext(ctx, http.MethodGet, urls[rand.IntN(len(urls))], nil) // the URL is valid
		q.Header.Set("Last-Event-ID", f.lastID)
		r, err := http.DefaultClient.Do(q)
		if err != nil {
			continue
		}
		all.readEvents(f, bufio.NewScanner(r.Body))
		r.Body.Close()
		if r.StatusCode != http.StatusOK { // a browser would give up
			f.hasWrong.Store(true)
		}
	}
}

// readEvents reads a stream to its end. An event counts only once its empty line has come.
func (all *audience) readEvents(f *sseFollower, in *bufio.Scanner) {
	id, kind := f.lastID, ""
	var data []byte
	for in.Scan() {
		switch name, value, _ := bytes.Cut(in.Bytes(), []byte(": ")); string(name) {
		case "id":
			id = string(value)
		case "event":
			kind = string(value)
		case "data":
			data = append(data, value...)
		case "":
			all.handleEvent(f, kind, data)
			f.lastID = id
			kind = ""
			data = data[:0]
		}
	}
}

func (all *audience) handleEvent(f *sseFollower, kind string, data []byte) {
	if kind == "reset" {
		f.hasWrong.Store(true)
	}
	if kind != "" || len(data) == 0 {
		return
	}
	var e struct {
		Offset uint64
		Time   time.Time
	}
	if json.Unmarshal(data, &e) != nil || e.Offset != f.next.Load() {
		f.hasWrong.Store(true)
	}
	f.next.Store(e.Offset + 1)
	all.mu.Lock()
	defer all.mu.Unlock()
	all.delays.Add(time.Since(e.Time))
}
