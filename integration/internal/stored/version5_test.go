package stored

// This file checks what generate/version5.go has written.

import (
	"path/filepath"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/integration/internal/stored/shop"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

// The snapshot is gone, so a member that tried to load it again would not become ready.
func TestFoundedDataDirectoryOpens(t *testing.T) {
	forEach(t, process.Releases, func(t *testing.T, release process.Release) {
		dir, facts := extract(t, release, "pebble")
		if !facts.HasVersion5 {
			t.Skip("the release cannot found a cluster")
		}
		testenv.VirtualTime(t, func(t *testing.T) {
			time.Sleep(time.Until(facts.Ended))
			node, err := chainmailtest.NewNetwork(t).Start("m0", func(cfg *chainmail.Config) {
				cfg.ClusterName = clusterName
				cfg.DataDir = filepath.Join(dir, "founded")
			})
			must(t, err)
			must(t, node.WaitReady(t.Context()))
			if value, _, err := node.KV().Get(t.Context(), "heirloom"); err != nil || string(value) != "clock" {
				t.Errorf("got %q, %v, want clock", value, err)
			}
		})
	})
}

func (c *cluster) checkVersion5() {
	if c.facts.HasVersion5 {
		c.want("start of an erased run", workflow.ErrEnded)(nil, shop.Parcels.Start(c.ctx, c, "secret", "diary"))
	}
}

// checkSteering checks a restarted cluster. No snapshot has its placement.
func (c *cluster) checkSteering() {
	if c.facts.HasVersion5 {
		p, err := c.Coordinator().Placement(c.ctx)
		c.want("cordons", []string{"m1"})(p.Cordoned, err)
		c.want("preferred owners", []admin.PreferredOwner{{Type: "kv", Key: "greeting", Member: "m0", Owner: "m0"}})(p.Owners, err)
	}
}

// awaitPostponedVisit awaits the message with annotations, which is due after shop.Delay.
func (c *cluster) awaitPostponedVisit() {
	if c.facts.HasVersion5 {
		c.await("visit/summer", "2027-04-01 00:00:00 in Europe/Oslo, int 4", func() (any, error) {
			return shop.DescribeVisit.Ask(c.ctx, c, "summer", none)
		})
	}
}
