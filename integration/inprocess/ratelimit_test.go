package inprocess

import (
	"context"
	"crypto/rand"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

type album struct {
	Photo []byte `page:"photo"`
	Views int    `page:"views"`
}

var (
	albums   = actor.NewType("album", actor.Options[album]{})
	setPhoto = actor.Handle(albums, "set", func(_ context.Context, a *album, bytes int) (actor.None, error) {
		a.Photo = make([]byte, bytes)
		rand.Read(a.Photo)
		return actor.None{}, nil
	})
	viewPhoto = actor.Handle(albums, "view", func(_ context.Context, a *album, _ actor.None) (int, error) {
		a.Views++
		return a.Views, nil
	})
)

// m2 is away while states are written. When it returns, it must get each of them once, within the rate limit.
func TestRepairKeepsTheRateLimit(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const rate, photoBytes, keys, seconds = 128 << 10, 32 << 10, 128, 10
	for name, x := range map[string]struct {
		hasOlder, isBusy bool
		idle             time.Duration
	}{
		"new keys":                     {},
		"new keys without activations": {idle: 7 * time.Minute},
		"overwritten keys":             {hasOlder: true},
		"keys that go on changing":     {hasOlder: true, isBusy: true},
	} {
		o := chainmailtest.Options{Types: []actor.Registered{albums}, Durable: true,
			Config: func(_ int, c *chainmail.Config) { c.Transfer.Rate = rate }}
		t.Run(name, func(t *testing.T) {
			inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
				var names []string
				for i := 0; len(names) < keys; i++ {
					// An owner needs the state for its calls, which the limit does not hold up.
					if name := strconv.Itoa(i); !x.isBusy || c.Owner("album", name) != 2 {
						names = append(names, name)
					}
				}
				callAll := func(call func(name string) error) {
					var g errgroup.Group
					for _, name := range names {
						g.Go(func() error { return call(name) })
					}
					if err := g.Wait(); err != nil {
						t.Fatal(err)
					}
				}
				set := func(name string) error {
					_, err := setPhoto.Ask(t.Context(), c.Node(0), name, photoBytes)
					return err
				}
				view := func(name string) error {
					_, err := viewPhoto.Ask(t.Context(), c.Node(0), name, actor.None{})
					return err
				}
				if x.hasOlder {
					callAll(set)
				}
				c.Stop(2)
				c.Settle()
				callAll(set)
				time.Sleep(10*time.Second + x.idle) // until the commits no longer wait for a connection
				_, before := c.Traffic(2)
				c.Restart(2)
				receivedAfter := func(seconds int) int64 {
					for range seconds {
						if x.isBusy {
							callAll(view)
						}
						time.Sleep(time.Second)
					}
					_, received := c.Traffic(2)
					return received - before
				}
				const slack = 1280 << 10 // the burst, a whole state from each shard of each owner, and other traffic
				got := receivedAfter(seconds)
				if want := int64(seconds*rate + slack); got > want {
					t.Errorf("got %d KiB in %d s, want at most %d", got>>10, seconds, want>>10)
				}
				const missed = keys * photoBytes
				got = receivedAfter(missed/rate + 5 - seconds)
				if got < missed || got > missed*5/4 {
					t.Errorf("got %d KiB for %d KiB of missed states", got>>10, missed>>10)
				}
			})
		})
	}
}
