package dns

import (
	"context"
	"fmt"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

func TestCacheEvictsNamesThatAreNotUsed(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := NewCache(func(context.Context, string) ([]string, error) { return []string{first}, nil })
		defer c.Close()
		for i := range maxNames + 10 {
			c.Lookup(t.Context(), "stays")
			c.Lookup(t.Context(), fmt.Sprint("guest", i))
			time.Sleep(time.Second)
		}
		if len(c.latest) != maxNames || c.latest["stays"] == nil || c.latest["guest0"] != nil {
			t.Errorf("got %d names, want the %d that were used last", len(c.latest), maxNames)
		}
	})
}
