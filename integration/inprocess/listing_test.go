package inprocess

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// listed returns all keys of a type with their pages, from a list in pages of a few keys.
func listed(ctx context.Context, n *chainmail.Node, typ string, limit int) (map[string]map[string][]byte, error) {
	out := map[string]map[string][]byte{}
	for after, more := "", true; more; {
		p, err := member.Of(n).List(ctx, raw.ListQuery{Type: typ, After: after, Limit: limit})
		if err != nil {
			return nil, err
		}
		for _, it := range p.Items {
			if it.Key <= after {
				return nil, fmt.Errorf("%q comes after %q", it.Key, after)
			}
			after = it.Key
			out[it.Key] = it.Pages
		}
		more = p.More
	}
	return out, nil
}

// A list has every key and a state that the key had during the call, while the keys are written, and
// while members die, come back, join and leave.
func TestListIsComplete(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{})
	const keys = 200
	var begun, ended [keys]atomic.Int64
	ctx, done := context.WithTimeout(t.Context(), 2*time.Minute)
	defer done()
	add := func(i int) error {
		begun[i].Add(1)
		_, err := c.Any().Counter().Add(ctx, fmt.Sprintf("k%03d", i), 1)
		if err == nil {
			ended[i].Add(1)
		}
		return err
	}
	for i := range keys {
		if err := add(i); err != nil {
			t.Fatal(err)
		}
	}
	load, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for w := range 4 {
		wg.Go(func() {
			for i := w; load.Err() == nil; i += 4 {
				add(i % 50) // the other keys stay idle
			}
		})
	}
	lists := 0
	wg.Go(func() {
		for ; load.Err() == nil; lists++ {
			var minimum [keys]int64
			for i := range minimum {
				minimum[i] = ended[i].Load()
			}
			all, err := listed(ctx, c.Any(), "counter", 30)
			if errors.Is(err, rpc.ErrClosed) { // that member was killed
				continue
			}
			if err != nil || len(all) != keys {
				t.Errorf("list %d has %d keys, want %d: %v", lists, len(all), keys, err)
				return
			}
			for i := range keys {
				n, err := kinds.SumIn(all[fmt.Sprintf("k%03d", i)])
				if err != nil || n < minimum[i] || n > begun[i].Load() {
					t.Errorf("k%03d is listed with %d, not %d to %d; %v", i, n, minimum[i], begun[i].Load(), err)
				}
			}
		}
	})
	c.Kill(2)
	c.Restart(2)
	c.Settle()
	c.Change(2, 0)
	stop()
	wg.Wait()
	t.Log(lists, "lists")
}

// A list at a closed member says so, also if that member has left the ring and does not ask itself.
func TestListAtClosedMember(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4})
		c.Remove(0)
		c.Kill(1)
		for i := range 2 {
			if _, err := listed(t.Context(), c.Node(i), "kv", 1); !errors.Is(err, rpc.ErrClosed) {
				t.Errorf("member %d: %v", i, err)
			}
		}
	})
}

// A list fails if keys may be missing. Its error names the members that did not answer.
func TestListIsNeverTooShort(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{Durable: true})
	for i := range 20 {
		if _, err := c.Any().KV().Put(t.Context(), fmt.Sprint(i), nil); err != nil {
			t.Fatal(err)
		}
	}
	c.Stop(0, 1, 2)
	c.Restart(0)
	ctx, done := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer done()
	if all, err := listed(ctx, c.Node(0), "kv", 100); !errors.Is(err, rpc.ErrUnavailable) {
		t.Errorf("%d keys are listed without two of three members: %v", len(all), err)
	}
	c.Restart(1)
	ctx, done = context.WithTimeout(t.Context(), time.Minute)
	defer done()
	if all, err := listed(ctx, c.Node(1), "kv", 100); err != nil || len(all) != 20 {
		t.Errorf("%d keys are listed, want 20: %v", len(all), err)
	}
}

// If two members do not reach each other, only the first page of a list takes longer.
func TestListWithoutOneLink(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{})
	const keys = 60
	for i := range keys {
		if _, err := c.Any().KV().Put(t.Context(), fmt.Sprint(i), nil); err != nil {
			t.Fatal(err)
		}
	}
	c.Partition([]int{0}, []int{2})
	ctx, done := context.WithTimeout(t.Context(), keys*time.Second/2)
	defer done()
	if all, err := listed(ctx, c.Node(0), "kv", 1); err != nil || len(all) != keys {
		t.Errorf("%d keys are listed, want %d: %v", len(all), keys, err)
	}
}

// A list has the keys whose last write it cannot fetch from their owner, because the link is broken.
func TestListWithoutTheOwner(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		key := "k"
		for i := 0; c.Owner("kv", key) != 2; i++ {
			key = fmt.Sprint("k", i)
		}
		if _, err := c.Node(2).KV().Put(t.Context(), key, []byte("old")); err != nil {
			t.Fatal(err)
		}
		c.Partition([]int{0}, []int{2})
		if _, err := c.Node(2).KV().Put(t.Context(), key, []byte("new")); err != nil {
			t.Fatal(err)
		}
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		all, err := listed(ctx, c.Node(0), "kv", 1)
		if value, _ := kinds.ValueIn(all[key]); err != nil || string(value) != "new" {
			t.Errorf("the list has %q: %v", all, err)
		}
	})
}

// A member that was too slow for one list is asked again as soon as a list needs it.
func TestListAfterSlowAnswer(t *testing.T) {
	testenv.SkipIfShort(t)
	const keys = 20
	for name, fault := range map[string]func(*testing.T, *chainmailtest.Cluster){
		"the third member cannot be reached": func(_ *testing.T, c *chainmailtest.Cluster) {
			c.Partition([]int{0}, []int{2})
		},
		"the third member refills": func(t *testing.T, c *chainmailtest.Cluster) {
			if err := coordinator.Of(c.Node(0)).SetLimits(t.Context(), membership.Limits{Rate: 1}); err != nil {
				t.Fatal(err)
			}
			c.Kill(2)
			c.Restart(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := chainmailtest.New(t, chainmailtest.Options{})
				for i := range keys {
					if _, err := c.Any().KV().Put(t.Context(), fmt.Sprint(i), make([]byte, 256<<10)); err != nil {
						t.Fatal(err)
					}
				}
				fault(t, c)
				time.Sleep(10 * time.Second)
				c.Delay(1, 0, 20*time.Millisecond)
				ctx, done := context.WithTimeout(t.Context(), 10*time.Millisecond)
				defer done()
				if _, err := listed(ctx, c.Node(0), "kv", keys); !errors.Is(err, rpc.ErrUnavailable) {
					t.Fatalf("the list did not need m1: %v", err)
				}
				c.Delay(1, 0, 0)
				ctx, done = context.WithTimeout(t.Context(), 3*time.Second)
				defer done()
				if all, err := listed(ctx, c.Node(0), "kv", keys); err != nil || len(all) != keys {
					t.Errorf("%d keys are listed, want %d: %v", len(all), keys, err)
				}
			})
		})
	}
}

// A list ends when its member is closed. Callers can then ask another one.
func TestListOfClosedMember(t *testing.T) {
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{})
	c.Kill(0)
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	if _, err := member.Of(c.Node(0)).List(ctx, raw.ListQuery{Type: "kv", Limit: 1}); !errors.Is(err, rpc.ErrClosed) {
		t.Error(err)
	}
}
