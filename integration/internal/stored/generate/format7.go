package main

import (
	"context"
	"errors"
	"log"
	"time"

	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/integration/internal/stored/shop"
	"chainmail/rpc"
	"chainmail/workflow"
)

// generateFormat7 writes the set of store format 7. Its stores are only refused, so they need no
// change of the ring. A third snapshot, paused.snap, adds what only its conversion could get wrong.
func (g *generator) generateFormat7(takesSnapshots bool) {
	g.writeAll(takesSnapshots)
	g.facts.Histories = must(shop.Histories(g.ctx, g))
	g.facts.StepIDs = g.world.StepIDs()
	if takesSnapshots {
		must(shop.Imitate.Ask(g.ctx, g, "mimic", "no run"))
		g.writeTrips()
		g.writeOpenCalls()
		check(shop.Command(g.Node(0), "snapshot", "save", "paused.snap", "--since", "incremental.snap"))
	}
	g.Kill(0, 1, 2)
	g.facts.Ended = time.Now().UTC()
}

// writeTrips leaves children that must recognize the step that has started them.
func (g *generator) writeTrips() {
	awaitLeg := func(id string) {
		g.await("leg "+id+" waits", func() bool {
			run, err := shop.Legs.Describe(g.ctx, g, id)
			return err == nil && run.Status == workflow.Waiting
		})
	}
	check(shop.Trips.Start(g.ctx, g, "shared", "bag"))
	awaitLeg("out-shared")
	check(shop.Legs.Start(g.ctx, g, "out-shared", "bag")) // now only an abort cancels it

	check(shop.Trips.Start(actor.WithMetadata(g.ctx, map[string]string{"user": "cy"}), g, "undoing", "bag"))
	awaitLeg("out-undoing")
	check(shop.Delivered.Send(g.ctx, g, shop.Legs, "out-undoing", "bob"))
	awaitLeg("back-undoing")
}

// writeOpenCalls leaves calls with an idempotency key at each stage. It pauses durable messages while
// their handlers run, so that the answers stay in the cursors of the receivers.
func (g *generator) writeOpenCalls() {
	key := rpc.WithIdempotencyKey
	must(g.Node(0).KV().Put(g.ctx, "voucher", []byte("first"), kv.WithTTL(shop.Delay), key("voucher")))
	must(g.Node(0).KV().Put(g.ctx, "voucher", []byte("second")))
	if _, err := shop.Write.Ask(g.ctx, g, "closed", shop.LineThatWaits, key("refused")); !errors.Is(err, rpc.ErrUnavailable) {
		log.Fatalf("got %v, want a refusal", err)
	}

	abandon := func(till, idempotencyKey string, amount int) {
		ctx, cancel := context.WithTimeout(g.ctx, time.Second)
		defer cancel()
		if _, err := shop.Add.Ask(ctx, g, till, amount, key(idempotencyKey)); !errors.Is(err, rpc.ErrUnknownOutcome) {
			log.Fatalf("got %v, want an unknown outcome", err)
		}
	}
	abandon("busy", "ran", 1)
	abandon("busy", "stored", 2)
	abandon(shop.RefusingTill, "refused", 4)
	must(shop.CopyTill.Ask(g.ctx, g, "copy", "original"))
	g.await("the handlers run", func() bool {
		begun := g.world.StepIDs()
		return begun["add busy"] != "" && begun["add original"] != "" && begun["add "+shop.RefusingTill] != ""
	})
	check(shop.Command(g.Node(0), "messages", "pause"))
	g.world.Open()
	// These queries wait for the handlers.
	for till, want := range map[string]int{"busy": 1, "original": 7, shop.RefusingTill: 0, "copy": 0} {
		got, err := shop.GetTill.Ask(g.ctx, g, till, actor.None{})
		if got.Total != want || err != nil && !errors.Is(err, rpc.ErrNotFound) {
			log.Fatalf("till %s: got %+v, %v, want the total %d", till, got, err, want)
		}
	}
}
