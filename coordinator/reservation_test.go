package coordinator

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/internal/peer"
)

// slowAnswers delays the answers to requests, so that concurrent checks see the same old state.
type slowAnswers struct{ Requester }

func (s slowAnswers) At(addr, member string) peer.Destination {
	if member != "" {
		return s.Requester.At(addr, member)
	}
	return func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
		defer time.Sleep(10 * time.Millisecond)
		return s.Requester.At(addr, member)(ctx, kind, payload)
	}
}

// Of two concurrent bootstraps with different lists that overlap, only one writes anything. Each
// letter is a voter, and the first one of a list runs the bootstrap.
func TestOnlyOneOfConflictingBootstrapsSucceeds(t *testing.T) {
	for _, pair := range []string{"abc edc", "abc cabde", "abc dba", "abc cb", "cde abc"} {
		runVirtual(t, pair, func(t *testing.T) {
			c := newCluster(t)
			for _, id := range names(5) {
				c.start(id, func(cfg *Config) { cfg.Requests = slowAnswers{cfg.Requests} })
			}
			lists := strings.Fields(pair)
			var errs [2]error
			var wg sync.WaitGroup
			for i, list := range lists {
				ids := strings.Split(list, "")
				wg.Go(func() { errs[i] = c.members[ids[0]].Bootstrap(c.ctx, voters(ids...), false) })
			}
			wg.Wait()
			winner := 0
			if errs[0] != nil {
				winner = 1
			}
			if errs[winner] != nil || !errors.Is(errs[1-winner], ErrFormed) {
				t.Fatalf("got %v, want one success and one %q", errs, ErrFormed)
			}
			for id, m := range c.members {
				if !strings.Contains(lists[winner], id) && m.Status().HasState {
					t.Errorf("%s has a Raft log, but is not among the voters %s", id, lists[winner])
				}
			}
		})
	}
}

func TestAbandonedReservationExpires(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.start("a", nil)
		if err := a.reserveFounders(c.ctx, voters("a", "b")); !errors.Is(err, ErrSilentVoter) {
			t.Fatalf("got %v without b, want %v", err, ErrSilentVoter)
		}
		began := time.Now()
		if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil || time.Since(began) < reservationTTL {
			t.Errorf("got %v after %s, want success after %s", err, time.Since(began), reservationTTL)
		}
	})
}
