package watchdog

import (
	"runtime/debug"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// The level rises only if several collections agree, because each may have counted garbage. It does
// not change back and forth while the share stays near a limit.
func TestLevels(t *testing.T) {
	var g Gauge
	collections := uint64(0)
	for i, x := range []struct {
		used, times int // times is the number of collections that leave this much
		want        Level
	}{
		{800, 100, Enough},
		{990, confirmations - 1, Enough}, {700, 1, Enough}, {990, confirmations - 1, Enough}, {920, 1, Low},
		{899, 100, Low}, {901, 100, Low}, {860, 100, Low},
		{990, confirmations - 1, Low}, {990, 1, Scarce},
		{910, 100, Scarce}, {890, 1, Low}, {840, 1, Enough}, {899, 100, Enough},
	} {
		for range x.times {
			collections++
			was := g.Level()
			for look := range 3 { // further looks at the same collection change nothing
				changed := g.record(Usage{Used: uint64(x.used), Limit: 1000, Collections: collections})
				if changed != (look == 0 && g.Level() != was) {
					t.Errorf("step %d: level %d after %d, changed %t", i, g.Level(), was, changed)
				}
			}
		}
		if g.Level() != x.want {
			t.Errorf("step %d, %d of 1000 in use: level %d, want %d", i, x.used, g.Level(), x.want)
		}
	}
	for range confirmations {
		collections++
		g.record(Usage{Used: 990, Limit: 1000, Collections: collections})
	}
	if g.Level() != Scarce || !g.record(Usage{}) || g.Level() != Enough {
		t.Errorf("level %d without a limit", g.Level())
	}
}

var hold [][]byte

// The runtime's numbers show what is in use, and not garbage.
func TestGarbageDoesNotCount(t *testing.T) {
	testenv.SkipIfShort(t)
	read := newReader()
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // the limit alone decides when to collect
	debug.SetMemoryLimit(1 << 30)
	const size, many = 1 << 20, 90
	limit := read().Used + 100*size
	debug.SetMemoryLimit(int64(limit))
	var g Gauge
	var changes atomic.Int32
	go g.Watch(t.Context(), func(Level) { changes.Add(1) })
	var made [][]byte
	for seen, last := 0, uint64(0); seen < 3*confirmations; { // the heap reaches the limit again and again
		made = append(made[max(0, len(made)-many/2):], make([]byte, size))
		if n := g.Usage().Collections; n != last {
			seen, last = seen+1, n
		}
	}
	if n := changes.Load(); n > 0 {
		t.Errorf("garbage has changed the level %d times, it is %d now", n, g.Level())
	}
	made = nil
	wait := func(want ...Level) {
		t.Helper()
		for late := time.Now().Add(time.Minute); !slices.Contains(want, g.Level()); time.Sleep(time.Millisecond) {
			if made = append(made[:0], make([]byte, size)); time.Now().After(late) {
				t.Fatalf("level %d, want one of %d: %s", g.Level(), want, g.Usage())
			}
		}
	}
	for range many + 5 {
		hold = append(hold, make([]byte, size))
	}
	wait(Low, Scarce)
	hold = nil
	wait(Enough)
}
