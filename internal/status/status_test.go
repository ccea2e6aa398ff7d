package status

import (
	"testing"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

func TestTimeLeftKeepsToTheRateLimit(t *testing.T) {
	p := core.FillProgress{Active: true, Copied: 0.25, Bytes: 1 << 30, Copying: time.Second}
	for rate, want := range map[int64]time.Duration{
		0: 3 * time.Second, 1 << 40: 3 * time.Second, 1 << 20: 3072 * time.Second, 1: protocol.MaxWait,
	} {
		if got := filling("step", p, rate).TimeLeft; got != want {
			t.Errorf("at %d bytes a second: got %s, want %s", rate, got, want)
		}
	}
}
