package main

// This file writes what cluster version 5 has added, apart from what each cluster stores by itself.

import (
	"context"
	"os"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/integration/internal/stored/shop"
)

// writeFounded leaves the data directory of a sole member that has begun with a snapshot. The other cluster cannot
// begin so, because its topics would then begin with a gap.
func writeFounded(ctx context.Context) {
	const file = "origin.snap"
	startIn := func(dir, backup string) *chainmailtest.Cluster {
		return chainmailtest.New(program{ctx}, chainmailtest.Options{Members: 1, Durable: dir != "", Backup: backup,
			Config: func(_ int, cfg *chainmail.Config) { cfg.DataDir = dir }})
	}
	origin := startIn("", "")
	must(origin.Node(0).KV().Put(ctx, "heirloom", []byte("clock")))
	must(origin.Node(0).Admin().Save(ctx, file, admin.SaveOptions{}))
	origin.Kill(0)
	startIn("founded", file).Kill(0)
	check(os.Remove(file))
}

// writeVersion5 leaves a message with annotations, and the mark of an erased run.
func (g *generator) writeVersion5() {
	at := time.Date(2027, time.April, 1, 0, 0, 0, 0, must(time.LoadLocation("Europe/Oslo")))
	must(shop.PostponeLater.Ask(g.ctx, g, "summer", shop.Visit{At: at, Guests: 4}))
	check(shop.Parcels.Start(g.ctx, g, "secret", "diary"))
	check(shop.Parcels.Terminate(g.ctx, g, "secret"))
	g.await("run secret has ended", func() bool { return must(shop.Parcels.Describe(g.ctx, g, "secret")).Status.HasEnded() })
	check(shop.Command(g.Node(0), "actors", "erase", shop.Parcels.Name(), "secret", "--yes"))
	g.facts.HasVersion5 = true
}

// steer adds a cordon and a preferred owner to the Raft log.
func (g *generator) steer() {
	co := g.Node(0).Coordinator()
	check(co.Cordon(g.ctx, "m1"))
	check(co.SetOwner(g.ctx, "kv", "greeting", "m0"))
}
