package stored

// This file checks what generate/logs.go has written.

import (
	"bytes"
	"fmt"
	"slices"

	"chainmail/actor"
	"chainmail/integration/internal/stored/shop"
	"chainmail/internal/member"
	"chainmail/internal/raw"
)

// savedLogs describes the logs of a set at one time.
type savedLogs struct {
	entries  map[string][]string // by room
	segments int
}

// The logs before and after the full snapshot.
var (
	logsBefore = savedLogs{segments: 5, entries: map[string][]string{
		"lobby": {"1 ada one 25000", "2 ada two 25000", "3 ada three 25000", "4 redacted", "5 ada five 25000",
			"6 ada six 25000", "7 redacted", "8 bob eight 0", "9 redacted"},
		"quiet":  {"0 cy hello 25000"},
		"closed": {"0 cy hello 25000"},
	}}
	logsAfter = savedLogs{segments: 3, entries: map[string][]string{
		"lobby": {"3 ada three 25000", "4 redacted", "5 redacted", "6 ada six 25000", "7 redacted", "8 bob eight 0",
			"9 redacted", "10 bob ten 0"},
		"quiet":  {"0 cy hello 25000"},
		"closed": nil,
	}}
)

func (c *cluster) checkLogs(want savedLogs) {
	if c.facts.LogCursor == "" {
		return
	}
	for room, entries := range want.entries {
		c.want("log of room/"+room, entries)(collect(shop.Remarks.Read(c.ctx, c, room, ""), c.describeEntry))
		backward, err := collect(shop.Remarks.Backward(c.ctx, c, room, ""), c.describeEntry)
		slices.Reverse(backward)
		c.want("log of room/"+room+", read backward", entries)(backward, err)
	}
	page, err := member.Of(c.Node).List(c.ctx, raw.ListQuery{Type: "room@log", Limit: 100})
	c.want("segments", want.segments)(len(page.Items), err)
}

// checkLogCursor checks that a follower resumes where it was. A restore would end its cursor.
func (c *cluster) checkLogCursor() {
	if c.facts.LogCursor == "" {
		return
	}
	want := []string{"7 redacted", "8 bob eight 0", "9 redacted", "10 bob ten 0"}
	c.want("entries after the cursor", want)(collect(shop.Remarks.Read(c.ctx, c, "lobby", c.facts.LogCursor), c.describeEntry))
}

// continueLog changes a stored segment, and appends after it.
func (c *cluster) continueLog() {
	if c.facts.LogCursor == "" {
		return
	}
	c.want("redaction", none)(shop.Moderate.Ask(c.ctx, c, "quiet", shop.Moderation{Authors: []string{"cy"}}))
	c.want("next offset", uint64(1))(shop.Say.Ask(c.ctx, c, "quiet", shop.Remark{Author: "dan", Text: "again"}))
	got, err := collect(shop.Remarks.Read(c.ctx, c, "quiet", ""), func(e actor.LogEntry[shop.Remark]) string { return e.Value.Text })
	c.want("texts of room/quiet", []string{"", "again"})(got, err)
}

func (c *cluster) describeEntry(e actor.LogEntry[shop.Remark]) string {
	if e.Redacted {
		return fmt.Sprint(e.Offset, " redacted", e.Key, e.Value.Text)
	}
	isInSet := !e.Time.Before(c.facts.Began) && !e.Time.After(c.facts.Ended)
	c.want("time of an entry is within the set", true)(isInSet, nil)
	return fmt.Sprint(e.Offset, " ", e.Key, " ", e.Value.Text, " ", bytes.Count(e.Value.Picture, []byte("picture ")))
}
