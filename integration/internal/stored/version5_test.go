package stored

// This file checks what generate/version5.go has written.

import (
	"chainmail/admin"
	"chainmail/integration/internal/stored/shop"
	"chainmail/workflow"
)

func (c *cluster) checkVersion5() {
	if c.facts.HasVersion5 {
		c.want("key from the founding", "heirloom")(c.value("founded"))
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
