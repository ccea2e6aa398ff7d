package inprocess

import (
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
)

// A member's wall clock is corrected while it restarts. The others must not take its messages for late.
func TestRestartWithCorrectedClock(t *testing.T) {
	offset := time.Hour
	o := chainmailtest.Options{Durable: true, Config: func(i int, c *chainmail.Config) {
		if i == 0 {
			machine.Of(c).Clock = testenv.OffsetClock(offset)
		}
	}}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		key := ownedBy(t, c, "counter", 1)
		for _, offset = range []time.Duration{0, -time.Hour, time.Hour} {
			c.Stop(0)
			c.Restart(0)
			c.Settle()
			if _, err := c.Node(0).Counter().Add(withTimeout(t, time.Second), key, 1); err != nil {
				t.Errorf("with a clock that is off by %s: %v", offset, err)
			}
		}
	})
}
