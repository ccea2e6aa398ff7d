package inprocess

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
)

// meteringLoad calls 10,000 keys from a client, with a handler that takes time.
type meteringLoad struct {
	cumulative []float64    // probability of the ranks up to each
	shift      atomic.Int64 // the key with rank 0
	gap        time.Duration
}

const meteredKeys = 10_000

// newMeteringLoad returns a load by Zipf's law with an exponent. 0 is uniform.
func newMeteringLoad(exponent float64, callsPerSecond int) *meteringLoad {
	l := &meteringLoad{gap: time.Second / time.Duration(callsPerSecond)}
	sum := 0.0
	for rank := range meteredKeys {
		sum += math.Pow(float64(rank+1), -exponent)
		l.cumulative = append(l.cumulative, sum)
	}
	for i := range l.cumulative {
		l.cumulative[i] /= sum
	}
	return l
}

// run calls f while the calls go on. None may fail.
func (l *meteringLoad) run(t *testing.T, members int, f func(*chainmailtest.Cluster)) {
	typ := actor.NewType("meter", actor.Options[struct{ N int }]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *struct{ N int }, _ actor.None) (actor.None, error) {
		time.Sleep(5 * time.Millisecond)
		s.N++
		return actor.None{}, nil
	})
	seed := testenv.Seed(t)
	inBubble(t, chainmailtest.Options{Members: members, Types: []actor.Registered{typ}}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		client, random := c.Client(), rand.New(rand.NewPCG(seed, 1))
		l.shift.Store(int64(seed))
		wg.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Duration(random.ExpFloat64() * float64(l.gap))) {
				rank, _ := slices.BinarySearch(l.cumulative, random.Float64())
				wg.Go(func() {
					if _, err := add.Ask(t.Context(), client, l.key(rank), actor.None{}); err != nil {
						t.Error(err)
					}
				})
			}
		})
		f(c)
		stop()
		wg.Wait()
	})
}

func (l *meteringLoad) key(rank int) string {
	return fmt.Sprint((int64(rank) + l.shift.Load()) % meteredKeys)
}

// excess returns the expected load of the busiest owner, as a multiple of the least possible one.
func (l *meteringLoad) excess(c *chainmailtest.Cluster) float64 {
	loads, before := make([]float64, c.Len()), 0.0
	for rank, p := range l.cumulative {
		loads[c.Owner("meter", l.key(rank))] += p - before
		before = p
	}
	return slices.Max(loads) / max(1/float64(c.Len()), l.cumulative[0])
}

func steeringRevision(c *chainmailtest.Cluster) uint64 {
	return coordinator.Of(c.Any()).Placement().Steering.Revision
}

func TestLeaderEvensOutZipfLoad(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, members := range testenv.Sample(t, []int{3, 6, 9}) {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			l := newMeteringLoad(0.99, 80*members)
			l.run(t, members, func(c *chainmailtest.Cluster) {
				before := l.excess(c)
				time.Sleep(5 * time.Minute)
				after, settled := l.excess(c), steeringRevision(c)
				events, _ := c.Any().Admin().Events(0)
				moves := 0
				for _, e := range events {
					if strings.HasPrefix(e.Text, "key meter/") && strings.Contains(e.Text, ", because ") {
						moves++
					}
				}
				t.Logf("from %.2f to %.2f, with %d moves", before, after, moves)
				if after > 1.15 || moves == 0 && after != before {
					t.Errorf("got %.2f times the least load and %d events, want at most 1.15 and an event for each move", after, moves)
				}
				time.Sleep(testenv.Size(2*time.Minute, time.Hour))
				if got := steeringRevision(c); got != settled {
					t.Errorf("keys have moved under steady load, at revision %d", got)
				}
			})
		})
	}
}

func TestLeaderMovesNothingWithoutLastingHotKeys(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for name, exponent := range map[string]float64{"uniform": 0, "changing": 0.99} {
		t.Run(name, func(t *testing.T) {
			l := newMeteringLoad(exponent, 200)
			l.run(t, 6, func(c *chainmailtest.Cluster) {
				for range testenv.Size(12, 180) {
					time.Sleep(10 * time.Second)
					l.shift.Add(777)
				}
				if steeringRevision(c) != 0 {
					t.Errorf("got the moves %+v, want none", coordinator.Of(c.Any()).Placement().Steering)
				}
			})
		})
	}
}

// Two busy keys share an owner, and a third member is idle.
func TestLeaderSeparatesHotKeys(t *testing.T) {
	testenv.SkipIfShort(t)
	typ, sleep := sleeperType(0)
	inBubble(t, chainmailtest.Options{Types: []actor.Registered{typ}}, func(t *testing.T, c *chainmailtest.Cluster) {
		var keys []string
		for i := 0; len(keys) < 2; i++ {
			if c.Owner("sleeper", fmt.Sprint(i)) == 0 {
				keys = append(keys, fmt.Sprint(i))
			}
		}
		var wg sync.WaitGroup
		for _, key := range keys {
			wg.Go(func() {
				for range 350 { // 70 s
					if _, err := sleep.Ask(t.Context(), c, key, 200*time.Millisecond); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		if a, b := c.Owner("sleeper", keys[0]), c.Owner("sleeper", keys[1]); a == b {
			t.Errorf("got the owner m%d for both keys, want two owners", a)
		}
	})
}
