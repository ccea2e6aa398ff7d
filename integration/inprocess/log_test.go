package inprocess

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// text collects the log of a member.
type text struct{ testenv.Buffer }

func (t *text) lines(words string) (out []string) {
	for l := range strings.Lines(t.String()) {
		if strings.Contains(l, words) {
			out = append(out, l)
		}
	}
	return out
}

// One member is silent for a long time. The others log that in a few lines, and also log changes
// and readiness. The events of a member that restarts later have their original times.
func TestLogAndEventsReportSilentMember(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	var logs [4]text
	inBubble(t, chainmailtest.Options{Members: 4, Durable: true, Config: func(i int, c *chainmail.Config) {
		c.Membership.RemoveDownAfter = -1
		c.Logger = slog.New(slog.NewTextHandler(&logs[i], nil))
	}}, func(t *testing.T, c *chainmailtest.Cluster) {
		formed := time.Now()
		c.Pause(3)
		time.Sleep(20 * time.Minute)
		for i := range 3 {
			if bad := append(logs[i].lines("level=WARN"), logs[i].lines("level=ERROR")...); len(bad) > 60 {
				t.Errorf("m%d has logged %d warnings and errors: %s", i, len(bad), strings.Join(bad[:20], ""))
			}
			for _, words := range []string{"begins: +m0 +m1 +m2 +m3", "this member is ready", "member m3 is down"} {
				if n := len(logs[i].lines(words)); n == 0 || n > 4 {
					t.Errorf("m%d has %d lines with %q: %v", i, n, words, logs[i].lines(words))
				}
			}
		}
		before := len(logs[0].lines("change c-"))
		c.Restart(0)
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := c.Node(0).WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
		events, _ := c.Node(0).Admin().Events(0)
		i := slices.IndexFunc(events, func(e admin.Event) bool {
			return strings.HasPrefix(e.Text, "change c-") && strings.HasSuffix(e.Text, "done")
		})
		if i < 0 || events[i].At.After(formed) {
			t.Errorf("the ring was formed by %s, and the events of the restarted member are %v", formed, events)
		}
		if n := len(logs[0].lines("change c-")); n != before {
			t.Errorf("the restarted member has logged an old change again: %d lines, before %d", n, before)
		}
		c.Resume(3)
	})
}
