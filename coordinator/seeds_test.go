package coordinator

import (
	"context"
	"slices"
	"testing"
	"time"

	"chainmail/internal/dns"
	"chainmail/internal/test/testenv"
)

func TestSlowLookupOfSeedFinishesAndDelaysNothing(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		list, want := []string{"dns:members:1"}, []string{"192.0.2.1:1"}
		d := &discovery{local: &local{cfg: Config{RetryJoin: list}}}
		d.resolved.Store(&seeds{})
		d.lookups = dns.NewCache(func(ctx context.Context, _ string) ([]string, error) {
			select {
			case <-time.After(5 * time.Second):
				return want, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		defer d.lookups.Close()
		if _, err := d.seeds(t.Context()); err == nil {
			t.Error("got no error before the first answer, want one that prevents a bootstrap")
		}
		if got, err := d.awaitAddresses(t.Context(), list); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v and %v for a join, want %v", got, err, want)
		}
		for range 10 {
			began := time.Now()
			if got, err := d.seeds(t.Context()); err != nil || !slices.Equal(got.addrs, want) || time.Since(began) != 0 {
				t.Fatalf("got %v and %v after %s, want %v at once", got.addrs, err, time.Since(began), want)
			}
			time.Sleep(2 * lookupTTL)
		}
	})
}
