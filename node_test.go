package chainmail

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/store"
	"chainmail/internal/bridge"
	"chainmail/internal/member"
)

// A program without the driver of PostgreSQL names the import that is missing.
func TestPostgresIsMissing(t *testing.T) {
	driver := store.Postgres
	defer func() { store.Postgres = driver }()
	store.Postgres = nil
	c := testConfig(t, "m1")
	c.DataDir, c.Store, c.StoreDSN = t.TempDir(), StorePostgres, "host=localhost"
	if _, err := Start(t.Context(), c); err == nil || !strings.Contains(err.Error(), `_ "chainmail/store/postgres"`) {
		t.Error(err)
	}
}

// Start refuses an invalid configuration before it starts anything, and the error names the
// problem.
func TestConfigIsRefused(t *testing.T) {
	for _, x := range []struct {
		want string
		edit func(*Config)
	}{
		{"dev runs one member", func(c *Config) { c.Dev, c.DataDir = true, "x" }},
		{`store "disk" is not known`, func(c *Config) { c.Store = "disk" }},
		{"needs a data_dir", func(c *Config) { c.Store = StoreBolt }},
		{"need each other", func(c *Config) { c.Store, c.DataDir = StorePostgres, "x" }},
		{"need each other", func(c *Config) { c.StoreDSN = "host=h" }},
		{"bootstrap_expect is 4", func(c *Config) { c.BootstrapExpect = 4; c.RetryJoin = []string{"h:1"} }},
		{"retry_join is empty", func(c *Config) { c.BootstrapExpect = 3 }},
		{"weight is 65", func(c *Config) { c.Weight = 65 }},
		{"replicas is 8", func(c *Config) { c.Replicas = 8 }},
		{"max_message is -1", func(c *Config) { c.Limits.State = -1 }},
		{"the limit of a state is", func(c *Config) { c.Limits.State = MaxMessage + 1 }},
		{"mailbox is -2", func(c *Config) { c.Limits.Mailbox = -2 }},
		{"held_messages is -3", func(c *Config) { c.Limits.Held = -3 }},
		{"held_bytes is -4", func(c *Config) { c.Limits.HeldBytes = -4 }},
		{`retry_join has "nonsense"`, func(c *Config) { c.RetryJoin = []string{"h:1", "nonsense"} }},
		{`retry_join has ":8621"`, func(c *Config) { c.RetryJoin = []string{":8621"} }},
		{`retry_join has "h:0"`, func(c *Config) { c.RetryJoin = []string{"h:0"} }},
		{`retry_join has "h:x"`, func(c *Config) { c.RetryJoin = []string{"h:x"} }},
		{`tls.mode "none" is not known`, func(c *Config) { c.TLS.Mode = "none" }},
		{"leave one of them out", func(c *Config) { c.TLS = TLS{Mode: TLSInsecure, CAFile: "x", CertFile: "x", KeyFile: "x"} }},
		{"together", func(c *Config) { c.TLS.CAFile = "x" }},
		{"a cluster key has 31 bytes", func(c *Config) { c.ClusterKeys = [][]byte{make([]byte, 32), make([]byte, 31)} }},
		{"node_id", func(c *Config) { c.NodeID = "a b" }},
		{"node_id", func(c *Config) { c.NodeID = strings.Repeat("x", 65) }},
		{"wildcard", func(c *Config) { c.Advertise, c.TLS.Mode = "0.0.0.0", TLSInsecure }},
		{"no such file", func(c *Config) { c.TLS = TLS{CAFile: "none", CertFile: "none", KeyFile: "none"} }},
	} {
		c := testConfig(t, "m1")
		x.edit(&c)
		n, err := Start(t.Context(), c)
		if err == nil {
			n.Close()
		}
		if err == nil || !strings.Contains(err.Error(), x.want) {
			t.Errorf("want %q, got %v", x.want, err)
		}
	}
}

func TestDevNode(t *testing.T) {
	n := start(t, Config{Dev: true})
	ctx := patient(t)
	if sum, err := n.Counter().Add(ctx, "visits", 2); err != nil || sum != 2 {
		t.Fatal(sum, err)
	}
	if _, _, err := n.KV().Get(ctx, "a"); !errors.Is(err, ErrNotFound) {
		t.Fatal(err)
	}
	stamp, err := n.KV().Put(ctx, "a", []byte("x"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.KV().CompareAndSwap(ctx, "a", "", []byte("y")); !errors.Is(err, ErrStampMismatch) {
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
	if _, _, err := n.KV().Get(ctx, "a"); !errors.Is(err, ErrNotFound) {
		t.Fatal(err)
	}
}

// Invalid calls are refused with an error that names the problem. The error has the same class on
// every member.
func TestWrongCalls(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 3, nil)
	ctx := patient(t)
	for _, n := range nodes { // one of them owns the key, the others send it the call
		for name, x := range map[string]struct {
			class error
			text  string
			call  func() error
		}{
			"key too long":   {ErrRejected, "1 to 1024", func() error { _, err := n.KV().Put(ctx, strings.Repeat("k", 1025), nil); return err }},
			"no key":         {ErrRejected, "1 to 1024", func() error { _, err := n.KV().Put(ctx, "", nil); return err }},
			"value too big":  {ErrRejected, "at most 1048576", func() error { _, err := n.KV().Put(ctx, "big", make([]byte, 1<<20+1)); return err }},
			"no such method": {ErrRejected, "no method", func() error { _, err := n.Ask(ctx, "kv", "k", "explode", nil); return err }},
			"no such type":   {ErrRejected, "", func() error { _, err := n.Ask(ctx, "nope", "k", "get", nil); return err }},
			"absent":         {ErrNotFound, "no value", func() error { _, _, err := n.KV().Get(ctx, "absent"); return err }},
			"other stamp":    {ErrStampMismatch, "stamp", func() error { _, err := n.KV().CompareAndSwap(ctx, "absent", "1.1.1@m1", nil); return err }},
		} {
			err := x.call()
			var call *CallError
			if !errors.Is(err, x.class) || !errors.As(err, &call) || call.Type == "" || call.Version == 0 || !strings.Contains(err.Error(), x.text) {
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

// TestOddRings makes two members compute wrong rings from the placement, as a broken program would.
// One of them has served before, and one is joining. Both stop themselves, and the other members
// continue.
func TestOddRings(t *testing.T) {
	t.Parallel()
	var odd atomic.Bool
	edit := func(c *Config) {
		right := new(member.RingDigests)
		c.hooks.Digest = func(p *membership.Placement) uint64 {
			if odd.Load() {
				return right.Of(p) + 1
			}
			return right.Of(p)
		}
	}
	nodes := cluster(t, 3, func(c *Config) {
		if c.NodeID == "m2" {
			edit(c)
		}
	})
	// Members compare the digests of their rings when they connect.
	digest := func(n *Node) [2]uint64 { id := n.self.Identity(); return [2]uint64{id.Version, id.RingDigest} }
	end := patient(t)
	for a, b := digest(nodes[0]), digest(nodes[1]); a != b || a[1] == 0; a, b = digest(nodes[0]), digest(nodes[1]) {
		select {
		case <-time.After(10 * time.Millisecond): // one of the two has an older placement
		case <-end.Done():
			t.Fatalf("two members show version and digest %v and %v", a, b)
		}
	}
	odd.Store(true)
	stops := func(n *Node) {
		t.Helper()
		select {
		case <-n.Failed():
		case <-patient(t).Done():
			t.Fatalf("%s goes on with other rings", n.ID())
		}
		if err := n.Err(); !errors.Is(err, coordinator.ErrDiverged) || !strings.Contains(err.Error(), "and its rings") {
			t.Errorf("%s stopped with %v", n.ID(), err)
		}
	}
	stops(nodes[1])
	if err := nodes[1].Close(); err != nil {
		t.Error(err)
	}
	if _, err := nodes[1].Counter().Add(limit(t, 5*time.Second), "visits", 1); err == nil {
		t.Error("a member that has stopped itself goes on serving")
	}
	c := testConfig(t, "m4")
	c.RetryJoin = []string{nodes[0].Addr()}
	edit(&c)
	stops(start(t, c))
	for _, n := range []*Node{nodes[0], nodes[2]} {
		if _, err := n.Counter().Add(patient(t), "visits", 1); err != nil || n.Err() != nil {
			t.Errorf("%s does not go on: %v, %v", n.ID(), err, n.Err())
		}
	}
}

// The caller may change an answer. A repeat of its request is answered as before.
func TestAnswersAreTheCallers(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 1, nil)
	ctx := patient(t)
	one := []byte{0, 0, 0, 0, 0, 0, 0, 1}
	var first []byte
	began := time.Now()
	for i := range 3 {
		a, err := nodes[0].Ask(ctx, "counter", "k", "add", one, Once("r", began))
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
func TestFullOfParkedIsOverloaded(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 2, nil)
	caller, owner := nodes[0], nodes[1]
	key := keyOf(t, caller, "counter", owner.ID())
	ctx := patient(t)
	if _, err := caller.Counter().Add(ctx, key, 1); err != nil {
		t.Fatal(err)
	}
	v := bridge.Placement(caller.Coordinator().Placement())
	v.Version++
	v.Revision++
	const parked = 8192 // the limit in package core
	k := core.Key{Type: "counter", Name: key}
	for range parked {
		owner.engine.Deliver([]core.Message{{From: "x", To: owner.ID(), Version: v.Version, Shard: uint8(core.ShardOf(k, core.Shards)), Body: &core.Release{Key: k}}}, false)
	}
	if _, err := owner.engine.Stats(ctx); err != nil { // the owner has received them
		t.Fatal(err)
	}
	caller.engine.SetPlacement(v, false)
	began := time.Now()
	_, err := caller.Counter().Add(ctx, key, 1)
	if !errors.Is(err, ErrOverloaded) || !strings.Contains(err.Error(), fmt.Sprintf("%s has %d messages waiting for placement", owner.ID(), parked)) {
		t.Errorf("after %s: %v", time.Since(began), err)
	}
	owner.engine.SetPlacement(v, false) // the placement is not in the log, so the owner does not accept it from the caller's member
	sum := int64(0)
	for errors.Is(err, ErrOverloaded) && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
		sum, err = caller.Counter().Add(ctx, key, 1)
	}
	if err != nil || sum != 2 {
		t.Errorf("with the placement: %d, %v", sum, err)
	}
}

type total struct{ N int }

// A slow read delays the messages of its own key, but no others.
func TestLongReadOfAnInlineActor(t *testing.T) {
	typ := actor.NewType("total", actor.Options[total]{Inline: true, LocalReads: true})
	begun, goOn := make(chan struct{}), make(chan struct{})
	get := actor.Query(typ, "get", func(_ context.Context, s *total, slow bool) (int, error) {
		if slow {
			close(begun)
			<-goOn
		}
		return s.N, nil
	})
	add := actor.Handle(typ, "add", func(_ context.Context, s *total, n int) (int, error) { s.N += n; return s.N, nil })
	n := start(t, Config{Dev: true, Types: []actor.Registered{typ}})
	ctx := patient(t)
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
		if err := n.engine.Each(ctx, func(c *core.Core) { calls += c.Stats().Calls }); err != nil {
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

// TestDistrustedReadsAskTheReplicas tells a member that others may have taken over its keys. The
// member must not answer reads in the caller's goroutine until the replicas have confirmed that it
// still owns the key.
func TestDistrustedReadsAskTheReplicas(t *testing.T) {
	typ := actor.NewType("total", actor.Options[total]{Inline: true, LocalReads: true, Codec: actor.JSON})
	get := actor.Query(typ, "get", func(_ context.Context, s *total, _ struct{}) (int, error) { return s.N, nil })
	add := actor.Handle(typ, "add", func(_ context.Context, s *total, n int) (int, error) { s.N += n; return s.N, nil })
	n := start(t, Config{Dev: true, Types: []actor.Registered{typ}})
	if _, err := add.Ask(t.Context(), n, "k", 1); err != nil {
		t.Fatal(err)
	}
	read := &core.Request{Key: core.Key{Type: "total", Name: "k"}, Method: "get", Body: []byte("{}")}
	if _, _, here := n.host.Answer(read); !here {
		t.Error("what was committed just now is not answered here")
	}
	n.host.RevokeLeases(&core.RevokeLeases{Until: n.engine.Now()})
	if _, _, here := n.host.Answer(read); here {
		t.Error("what was settled before is answered here")
	}
	if sum, err := get.Ask(t.Context(), n, "k", struct{}{}); err != nil || sum != 1 {
		t.Errorf("the read gives %d, %v", sum, err)
	}
}
