package stored

// This file checks what generate/erasures.go has written.

import (
	"chainmail/integration/internal/stored/shop"
	"chainmail/rpc"
)

// finishErasure resumes the messages, for which the erasure of account/yan waits. No snapshot has it.
func (c *cluster) finishErasure() {
	if c.facts.HasErasures {
		must(c.t, c.Admin().Messages().Resume(c.ctx))
		c.checkErased("yan")
	}
}

func (c *cluster) checkErased(key string) {
	c.await("changes of account/"+key, []string{"omitted", "omitted", "deleted"}, func() (any, error) {
		return c.firstChanges(key, 3)
	})
	c.want("account/"+key, rpc.ErrNotFound)(shop.GetAccount.Ask(c.ctx, c, key, none))
	c.want("repeat of an erased call", rpc.ErrKeyReused)(shop.Deposit.Ask(c.ctx, c, key, 7, rpc.WithIdempotencyKey("opening")))
}
