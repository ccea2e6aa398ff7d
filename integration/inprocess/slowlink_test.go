package inprocess

import (
	"crypto/rand"
	"fmt"
	"sync"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// totalSent returns the bytes that all members have sent.
func totalSent(c *chainmailtest.Cluster) (bytes int64) {
	for i := range c.Len() {
		sent, _ := c.Traffic(i)
		bytes += sent
	}
	return bytes
}

// makeSmallCalls begins 20 calls a second, through all members in turn. stop waits for them.
func makeSmallCalls(t *testing.T, c *chainmailtest.Cluster) (stop func()) {
	var wg sync.WaitGroup
	done := make(chan struct{})
	wg.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-done:
				return
			case <-time.After(50 * time.Millisecond):
			}
			wg.Go(func() {
				if _, err := c.Node(i%c.Len()).KV().Put(t.Context(), fmt.Sprint("small", i%50), nil); err != nil {
					t.Errorf("small call %d: got %v, want no error", i, err)
				}
			})
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}

// A value crosses the links once for each other replica, and once more if another member owns its key.
func TestLargePutsDoNotCongestSlowLinks(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const valueBytes, linkBytesPerSecond = 1_000_000, 10_000_000 / 8
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Latency: time.Millisecond})
		c.Limit(linkBytesPerSecond)
		stop := makeSmallCalls(t, c)
		defer stop()
		value := make([]byte, valueBytes)
		rand.Read(value)
		for owner, copies := range []int64{2, 3, 3} {
			key := keysOwnedBy(c, owner, "kv")[0]
			before := totalSent(c)
			must(c.Node(0).KV().Put(t.Context(), key, value))
			time.Sleep(3 * time.Second) // repairs begin after the answer
			moved := totalSent(c) - before
			t.Logf("%d bytes", moved)
			if limit := copies*valueBytes + 3*valueBytes/10; moved > limit {
				t.Errorf("key of member %d: got %d bytes on the links, want at most %d", owner, moved, limit)
			}
		}
	})
}

// keysOwnedBy returns enough keys of a member that periodic work adds little to the cost of each.
func keysOwnedBy(c *chainmailtest.Cluster, member int, typ string) (keys []string) {
	for i := 0; len(keys) < 50; i++ {
		if key := fmt.Sprint("k", i); c.Owner(typ, key) == member {
			keys = append(keys, key)
		}
	}
	return keys
}
