package stored

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/integration/internal/stored/shop"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
)

// These are the names that the generator's cluster had.
const clusterName = "shop"

var members = []string{"m0", "m1", "m2"}

// testTimeout ends a test that hangs. It is far less than the hour that a set has left; see start.
const testTimeout = 3 * time.Minute

// cluster runs the present code on the data of a set. It calls through its first member.
type cluster struct {
	*chainmail.Node
	t     *testing.T
	ctx   context.Context
	facts shop.Facts
	world *shop.World
	clock *clock
	nodes []*chainmail.Node
}

// start starts the members on an in-memory network, and waits until they serve. Their data
// directories are in dir. Whatever the date is, their time of day is an hour before the first work
// of the set is due. edit may modify their configurations.
func start(t *testing.T, dir string, facts shop.Facts, edit func(*chainmail.Config)) *cluster {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	c := &cluster{t: t, ctx: ctx, facts: facts, world: shop.NewWorld(), clock: new(clock)}
	c.skipTo(shop.Delay - time.Hour)
	var logs testenv.Buffer
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the members said:\n%s", &logs)
		}
	})
	network := chainmailtest.NewNetwork(t)
	for _, id := range members {
		node, err := network.Start(id, func(cfg *chainmail.Config) {
			cfg.ClusterName = clusterName
			cfg.DataDir = filepath.Join(dir, id)
			cfg.Types = shop.Types()
			cfg.Dependencies = []any{c.world}
			cfg.Raft.Heartbeat = 500 * time.Millisecond
			cfg.Membership.DownAfter = time.Minute // on a busy machine, the leader could give up on the joining m2
			cfg.Logger = slog.New(slog.NewTextHandler(&logs, &slog.HandlerOptions{Level: slog.LevelWarn}))
			machine.Of(cfg).Clock = c.clock
			edit(cfg)
		})
		must(t, err)
		c.nodes = append(c.nodes, node)
	}
	c.Node = c.nodes[0]
	return c
}

// awaitReady waits until all members serve.
func (c *cluster) awaitReady() {
	c.t.Helper()
	for _, node := range c.nodes {
		must(c.t, node.WaitReady(c.ctx))
	}
}

// skipTo sets the members' time of day, as the time since the set's first key was written.
func (c *cluster) skipTo(age time.Duration) {
	c.clock.offset.Store(int64(time.Until(c.facts.Began.Add(age))))
}

// want returns a function that checks the results of a call: c.want("the sum", 3)(add(1, 2)).
// If want is an error, the call must fail with it.
func (c *cluster) want(what string, want any) func(got any, err error) {
	return func(got any, err error) {
		c.t.Helper()
		if !matches(got, err, want) {
			c.t.Fatalf("%s: got %+v, %v, want %+v", what, got, err, want)
		}
	}
}

// await is like want, but repeats a read until it has the wanted result.
func (c *cluster) await(what string, want any, read func() (any, error)) {
	c.t.Helper()
	got, err := read()
	for !matches(got, err, want) {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-c.ctx.Done():
			c.t.Fatalf("%s: still got %+v, %v, want %+v", what, got, err, want)
		}
		// A read that the timeout has ended would hide the last real result.
		if next, nextErr := read(); c.ctx.Err() == nil {
			got, err = next, nextErr
		}
	}
}

func matches(got any, err error, want any) bool {
	if wantErr, ok := want.(error); ok {
		return errors.Is(err, wantErr)
	}
	return err == nil && reflect.DeepEqual(got, want)
}

// clock is a machine.Clock whose time of day differs from the machine's.
type clock struct{ offset atomic.Int64 }

func (*clock) Now() time.Time    { return time.Now() }
func (c *clock) Wall() time.Time { return time.Now().Add(time.Duration(c.offset.Load())) }
