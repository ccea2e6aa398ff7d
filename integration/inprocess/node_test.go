package inprocess

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/member"
	"chainmail/rpc"
)

// A program without the driver of PostgreSQL names the import that is missing.
func TestPostgresIsMissing(t *testing.T) {
	driver := store.Postgres
	defer func() { store.Postgres = driver }()
	store.Postgres = nil
	c := loopbackConfig(t, "m1")
	c.DataDir, c.Store, c.StoreDSN = t.TempDir(), chainmail.StorePostgres, "host=localhost"
	if _, err := chainmail.Start(t.Context(), c); err == nil || !strings.Contains(err.Error(), `_ "chainmail/engine/store/postgres"`) {
		t.Error(err)
	}
}

// Start refuses an invalid configuration before it starts anything, and the error names the
// problem.
func TestConfigIsRefused(t *testing.T) {
	for _, x := range []struct {
		want string
		edit func(*chainmail.Config)
	}{
		{`"dev" runs one member`, func(c *chainmail.Config) { c.Dev, c.DataDir = true, "x" }},
		{`store "disk" is not known`, func(c *chainmail.Config) { c.Store = "disk" }},
		{`needs "data_dir"`, func(c *chainmail.Config) { c.Store = chainmail.StorePebble }},
		{`requires "dsn"`, func(c *chainmail.Config) { c.Store, c.DataDir = chainmail.StorePostgres, "x" }},
		{`requires "dsn"`, func(c *chainmail.Config) { c.StoreDSN = "host=h" }},
		{`"bootstrap_expect" is 4`, func(c *chainmail.Config) { c.BootstrapExpect = 4; c.RetryJoin = []string{"h:1"} }},
		{`"retry_join" is empty`, func(c *chainmail.Config) { c.BootstrapExpect = 3 }},
		{`"weight" is 65`, func(c *chainmail.Config) { c.Weight = 65 }},
		{`"replicas" is 8`, func(c *chainmail.Config) { c.Replicas = 8 }},
		{"max_message is -1", func(c *chainmail.Config) { c.Limits.State = -1 }},
		{"the size limit of a state is", func(c *chainmail.Config) { c.Limits.State = chainmail.MaxMessage + 1 }},
		{"mailbox is -2", func(c *chainmail.Config) { c.Limits.Mailbox = -2 }},
		{"queued_messages is -3", func(c *chainmail.Config) { c.Limits.Queued = -3 }},
		{"queued_bytes is -4", func(c *chainmail.Config) { c.Limits.QueuedBytes = -4 }},
		{`"retry_join": "nonsense"`, func(c *chainmail.Config) { c.RetryJoin = []string{"h:1", "nonsense"} }},
		{`"retry_join": ":8621"`, func(c *chainmail.Config) { c.RetryJoin = []string{":8621"} }},
		{`"retry_join": "h:0"`, func(c *chainmail.Config) { c.RetryJoin = []string{"h:0"} }},
		{`"retry_join": "h:x"`, func(c *chainmail.Config) { c.RetryJoin = []string{"h:x"} }},
		{`tls.mode "none" is not known`, func(c *chainmail.Config) { c.TLS.Mode = "none" }},
		{"leave one of them out", func(c *chainmail.Config) {
			c.TLS = chainmail.TLS{Mode: chainmail.TLSInsecure, CAFile: "x", CertFile: "x", KeyFile: "x"}
		}},
		{"must set all of", func(c *chainmail.Config) { c.TLS.CAFile = "x" }},
		{"a cluster key is 31 bytes", func(c *chainmail.Config) { c.ClusterKeys = [][]byte{make([]byte, 32), make([]byte, 31)} }},
		{"node_id", func(c *chainmail.Config) { c.NodeID = "a b" }},
		{"node_id", func(c *chainmail.Config) { c.NodeID = strings.Repeat("x", 65) }},
		{"wildcard", func(c *chainmail.Config) { c.Advertise, c.TLS.Mode = "0.0.0.0", chainmail.TLSInsecure }},
		{"no such file", func(c *chainmail.Config) { c.TLS = chainmail.TLS{CAFile: "none", CertFile: "none", KeyFile: "none"} }},
	} {
		c := loopbackConfig(t, "m1")
		x.edit(&c)
		n, err := chainmail.Start(t.Context(), c)
		if err == nil {
			n.Close()
		}
		if err == nil || !strings.Contains(err.Error(), x.want) {
			t.Errorf("want %q, got %v", x.want, err)
		}
	}
}

func TestDevNode(t *testing.T) {
	n := start(t, chainmail.Config{Dev: true})
	ctx := waitContext(t)
	if sum, err := n.Counter().Add(ctx, "visits", 2); err != nil || sum != 2 {
		t.Fatal(sum, err)
	}
	if _, _, err := n.KV().Get(ctx, "a"); !errors.Is(err, rpc.ErrNotFound) {
		t.Fatal(err)
	}
	stamp, err := n.KV().Put(ctx, "a", []byte("x"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.KV().CompareAndSwap(ctx, "a", "", []byte("y")); !errors.Is(err, rpc.ErrStampMismatch) {
		t.Fatal(err)
	}
	if _, err := n.KV().CompareAndSwap(ctx, "a", stamp, []byte("y")); err != nil {
		t.Fatal(err)
	}
	v, _, err := n.KV().Get(ctx, "a")
	if err != nil || string(v) != "y" {
		t.Fatal(string(v), err)
	}
	if was, err := n.KV().Delete(ctx, "a"); err != nil || !was {
		t.Fatal(was, err)
	}
	if _, _, err := n.KV().Get(ctx, "a"); !errors.Is(err, rpc.ErrNotFound) {
		t.Fatal(err)
	}
}

// Invalid calls are refused with an error that names the problem. The error has the same class on
// every member.
func TestWrongCalls(t *testing.T) {
	t.Parallel()
	nodes := newGroup(t).cluster(3, nil)
	ctx := waitContext(t)
	for _, n := range nodes { // one of them owns the key, the others send it the call
		for name, x := range map[string]struct {
			class error
			text  string
			call  func() error
		}{
			"key too long": {rpc.ErrRejected, "1 to 1024", func() error {
				_, err := n.KV().Put(ctx, strings.Repeat("k", 1025), nil)
				return err
			}},
			"no key": {rpc.ErrRejected, "1 to 1024", func() error { _, err := n.KV().Put(ctx, "", nil); return err }},
			"value too big": {rpc.ErrRejected, "at most 1048576", func() error {
				_, err := n.KV().Put(ctx, "big", make([]byte, 1<<20+1))
				return err
			}},
			"no such method": {rpc.ErrRejected, "no method", func() error {
				_, err := n.Invoke(ctx, rpc.Request{Type: "kv", Key: "k", Method: "explode"})
				return err
			}},
			"no such type": {rpc.ErrRejected, "", func() error {
				_, err := n.Invoke(ctx, rpc.Request{Type: "nope", Key: "k", Method: "get"})
				return err
			}},
			"absent": {rpc.ErrNotFound, "no value", func() error { _, _, err := n.KV().Get(ctx, "absent"); return err }},
			"other stamp": {rpc.ErrStampMismatch, "stamp", func() error {
				_, err := n.KV().CompareAndSwap(ctx, "absent", "1.1.1@m1", nil)
				return err
			}},
		} {
			err := x.call()
			var call *rpc.Error
			if !errors.Is(err, x.class) || !errors.As(err, &call) || call.Type == "" || call.Version == 0 ||
				!strings.Contains(err.Error(), x.text) {
				t.Errorf("%s at %s gives %v", name, n.ID(), err)
			}
		}
	}
	expired, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
	defer cancel()
	if _, err := nodes[0].Counter().Add(expired, "c", 1); err == nil {
		t.Error("a call whose time is up is answered")
	}
}

// The caller may change an answer. A repeat of its request is answered as before.
func TestAnswersAreTheCallers(t *testing.T) {
	t.Parallel()
	nodes := newGroup(t).cluster(1, nil)
	ctx := waitContext(t)
	one := []byte{0, 0, 0, 0, 0, 0, 0, 1}
	var first []byte
	for i := range 3 {
		a, err := nodes[0].Invoke(ctx, rpc.Request{Type: "counter", Key: "k", Method: "add", Body: one,
			IdempotencyKey: "r"})
		if err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			first = bytes.Clone(a.Body)
		} else if !bytes.Equal(a.Body, first) {
			t.Errorf("repeat %d is answered with %x, not %x", i, a.Body, first)
		}
		a.Body[0] ^= 1
	}
}

// An owner refuses a message if too many others already wait there for a placement. The caller
// learns immediately that the message was not run.
func TestFullPlacementQueueIsOverloaded(t *testing.T) {
	t.Parallel()
	nodes := newGroup(t).cluster(2, nil)
	caller, owner := nodes[0], nodes[1]
	key := keyOf(t, caller, "counter", owner.ID())
	ctx := waitContext(t)
	if _, err := caller.Counter().Add(ctx, key, 1); err != nil {
		t.Fatal(err)
	}
	v := coordinator.Of(caller).Placement().View()
	v.Version++
	v.Revision++
	const parked = 8192 // the limit in package core
	k := protocol.Key{Type: "counter", Name: key}
	for range parked {
		member.Of(owner).Engine.Deliver([]protocol.Message{{From: "x", To: owner.ID(), Version: v.Version,
			Shard: uint8(protocol.ShardOf(k, protocol.Shards)), Body: &protocol.Release{Key: k}}}, false)
	}
	if _, err := member.Of(owner).Engine.Stats(ctx); err != nil { // the owner has received them
		t.Fatal(err)
	}
	member.Of(caller).Engine.SetPlacement(v)
	began := time.Now()
	_, err := caller.Counter().Add(ctx, key, 1)
	want := owner.ID() + " has too many messages waiting for placement"
	if !errors.Is(err, rpc.ErrOverloaded) || !strings.Contains(err.Error(), want) {
		t.Errorf("after %s: %v", time.Since(began), err)
	}
	// The placement is not in the log, so the owner does not accept it from the caller's member.
	member.Of(owner).Engine.SetPlacement(v)
	sum := int64(0)
	for errors.Is(err, rpc.ErrOverloaded) && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
		sum, err = caller.Counter().Add(ctx, key, 1)
	}
	if err != nil || sum != 2 {
		t.Errorf("with the placement: %d, %v", sum, err)
	}
}

type total struct{ N int }

// A slow read delays the messages of its own key, but no others.
func TestLongLocalRead(t *testing.T) {
	typ := actor.NewType("total", actor.Options[total]{LocalReads: true})
	begun, goOn := make(chan struct{}), make(chan struct{})
	get := actor.Query(typ, "get", func(_ context.Context, s *total, slow bool) (int, error) {
		if slow {
			close(begun)
			<-goOn
		}
		return s.N, nil
	})
	add := actor.Handle(typ, "add", func(_ context.Context, s *total, n int) (int, error) { s.N += n; return s.N, nil })
	n := start(t, chainmail.Config{Dev: true, Types: []actor.Registered{typ}})
	ctx := waitContext(t)
	for _, key := range []string{"long", "other"} { // when the second call returns, the first one's change is committed
		if _, err := add.Ask(ctx, n, key, 1); err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if sum, err := get.Ask(ctx, n, "long", true); err != nil || sum != 1 {
			t.Errorf("the long read gives %d, %v", sum, err)
		}
	})
	<-begun
	later := make(chan int, 1)
	wg.Go(func() {
		sum, err := add.Ask(ctx, n, "long", 1)
		if err != nil {
			t.Error(err)
		}
		later <- sum
	})
	for calls := 0; calls == 0; { // until the message has been sent
		if err := member.Of(n).Engine.Each(ctx, func(c *core.Core) { calls += c.Stats().Calls }); err != nil {
			t.Fatal(err)
		}
	}
	if sum, err := add.Ask(ctx, n, "other", 1); err != nil || sum != 2 {
		t.Errorf("meanwhile another key gives %d, %v", sum, err)
	}
	select {
	case <-later:
		t.Error("a message has run beside a read of its actor")
	default:
	}
	close(goOn)
	wg.Wait()
	if sum := <-later; sum != 2 {
		t.Errorf("the message after the read gives %d", sum)
	}
}
