package actor_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// The writes wait for their replicas for longer than a dedup table remembers. Each was sent only
// once, so it cannot have run.
func TestWriteThatHasWaitedForReplicasRuns(t *testing.T) {
	typ := actor.NewType("tally", actor.Options[steps]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, _ actor.None) (int, error) {
		s.N++
		return s.N, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Types: []actor.Registered{typ}})
		callers := map[string]actor.Asker{"a member": c.Node(0), "a client": c.Client()}
		var keys []string
		for i := 0; len(keys) < len(callers); i++ {
			if key := fmt.Sprint(i); c.Owner("tally", key) == 0 {
				keys = append(keys, key)
			}
		}
		c.Kill(1, 2)
		var wg sync.WaitGroup
		for name, a := range callers {
			key := keys[0]
			keys = keys[1:]
			wg.Go(func() {
				if n, err := add.Ask(within(t, time.Minute), a, key, actor.None{}); n != 1 || err != nil {
					t.Errorf("from %s: got %d, %v, want 1", name, n, err)
				}
			})
		}
		time.Sleep(15 * time.Second)
		c.Restart(1, 2)
		wg.Wait()
	})
}
