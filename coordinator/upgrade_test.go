package coordinator

import (
	"errors"
	"strings"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

// older are the cluster versions that an older program supports. TestMain adds a version.
func older() admin.Versions {
	return admin.Versions{Oldest: 1, Newest: upgrade.Supported().Newest - 1}
}

// TestUpgrade raises the version of the cluster when all members support it. A member with the older
// program can join before, and is refused afterwards.
func TestUpgrade(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		old := func(cfg *Config) { cfg.Self.Supports, cfg.Self.Program = older(), "1.4" }
		a := c.start("a", old)
		if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a")
		b := c.start("b", func(cfg *Config) { cfg.Self.Program, cfg.RetryJoin = "1.5", addrs("a") })
		c.eventually("b is listed", func() bool { _, ok := a.Placement().Member("b"); return ok })
		var r *Refusal
		if u, err := b.FinalizeUpgrade(c.ctx); !errors.As(err, &r) || r.Code != membership.CodeVersion ||
			!strings.Contains(err.Error(), "member a has a program (1.4)") || u.Version != older().Newest || len(u.Prevents) != 1 {
			t.Fatalf("the version rises although a does not support it: %+v, %v", u, err)
		}
		c.submit(b, admin.ChangeRequest{Add: []string{"b"}, Remove: []string{"a"}})
		a.reportUntilUnregistered()
		a.close()
		c.forget("a")
		if u, err := b.FinalizeUpgrade(c.ctx); err != nil || u.Version != upgrade.Supported().Newest || len(u.Prevents) != 0 {
			t.Fatalf("%+v, %v", u, err)
		}
		c.mayFork = true // a member may fail
		d := c.start("d", func(cfg *Config) { old(cfg); cfg.RetryJoin = addrs("b") })
		select {
		case <-d.Failed():
		case <-c.ctx.Done():
			t.Fatal("a member with an older program goes on")
		}
		if err := d.Err(); !errors.Is(err, ErrClusterVersion) ||
			!strings.Contains(err.Error(), "start it with the program that member b has (1.5)") {
			t.Error(err)
		}
	})
}
