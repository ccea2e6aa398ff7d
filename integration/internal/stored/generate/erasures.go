package main

import (
	"chainmail/integration/internal/stored/shop"
	"chainmail/rpc"
)

// writeErasure leaves an account that was erased.
func (g *generator) writeErasure() {
	g.openAccount("zoe")
	check(shop.Command(g.Node(0), "actors", "erase", shop.Accounts.Name(), "zoe", "--yes"))
	g.facts.HasErasures = true
}

// beginErasure leaves an erasure that cannot end, because durable messages are paused. So it comes last.
func (g *generator) beginErasure() {
	g.openAccount("yan")
	check(shop.Command(g.Node(0), "messages", "pause"))
	check(shop.Command(g.Node(0), "actors", "erase", shop.Accounts.Name(), "yan", "--yes", "--detach"))
}

// openAccount gives an account a unique value, an outcome, and two events in the feed.
func (g *generator) openAccount(key string) {
	must(shop.SetProfile.Ask(g.ctx, g, key, shop.Profile{Mail: key + "@example.com", City: "Lima"}))
	must(shop.Deposit.Ask(g.ctx, g, key, 7, rpc.WithIdempotencyKey("opening")))
}
