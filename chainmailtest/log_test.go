package chainmailtest_test

import (
	"log/slog"
	"strings"
	"testing"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// Restarts are left out, because the course of their elections depends on Raft's random timers.
func TestRaftIsQuietInHealthyStartsAndJoins(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var text testenv.Buffer
		log := slog.New(slog.NewJSONHandler(&text, nil))
		c := chainmailtest.New(t, chainmailtest.Options{
			Config: func(_ int, c *chainmail.Config) { c.Logger = log }})
		c.Add(2)
		c.Settle()
		if !strings.Contains(text.String(), "entering follower state") {
			t.Error("got no line of Raft, want its changes of state")
		}
		for line := range strings.Lines(text.String()) {
			isRaft := strings.Contains(line, `raft"`)
			if isRaft && (!strings.Contains(line, `"level":"INFO"`) || strings.Contains(line, "{}")) {
				t.Errorf("got %s, want no warning and no empty value", strings.TrimSpace(line))
			}
		}
	})
}
