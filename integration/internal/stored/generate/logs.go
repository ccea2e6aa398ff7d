package main

import (
	"bytes"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/integration/internal/stored/shop"
)

// picture has 200 KB, so that a few entries fill a segment.
var picture = bytes.Repeat([]byte("picture "), 25_000)

// writeLogs leaves a log with several segments and a tail, trimmed and redacted, and two with one segment.
func (g *generator) writeLogs() {
	for _, text := range []string{"zero", "one", "two", "three", "four", "five", "six"} {
		g.say("lobby", shop.Remark{Author: "ada", Text: text, Picture: picture})
	}
	g.say("lobby", shop.Remark{Author: "eve", Text: "seven", Picture: picture})
	g.say("lobby", shop.Remark{Author: "bob", Text: "eight"})
	g.say("lobby", shop.Remark{Author: "eve", Text: "nine"})
	g.moderate("lobby", shop.Moderation{Before: 1, Offsets: []uint64{4}, Authors: []string{"eve"}})
	for _, room := range []string{"quiet", "closed"} {
		g.say(room, shop.Remark{Author: "cy", Text: "hello", Picture: picture})
	}
	for e, err := range shop.Remarks.Read(g.ctx, g, "lobby", "") {
		if must(e, err).Offset == 6 {
			g.facts.LogCursor = e.Cursor
		}
	}
}

// changeLogs deletes, rewrites and keeps segments that the full snapshot has.
func (g *generator) changeLogs() {
	g.moderate("lobby", shop.Moderation{Before: 3, Offsets: []uint64{5}})
	g.say("lobby", shop.Remark{Author: "bob", Text: "ten"})
	must(shop.CloseRoom.Ask(g.ctx, g, "closed", actor.None{}))
	g.awaitSegments("closed")
}

func (g *generator) say(room string, remark shop.Remark) {
	must(shop.Say.Ask(g.ctx, g, room, remark))
	g.awaitSegments(room)
}

func (g *generator) moderate(room string, m shop.Moderation) {
	must(shop.Moderate.Ask(g.ctx, g, room, m))
	g.awaitSegments(room)
}

// awaitSegments waits for the messages of a room, so that timing does not decide which segments it has.
func (g *generator) awaitSegments(room string) {
	g.await("room "+room+" has no messages", func() bool {
		q := admin.MessageQuery{Type: shop.Rooms.Name(), Key: room, Limit: 1}
		return len(must(g.Node(0).Admin().Messages().List(g.ctx, q)).Messages) == 0
	})
}
