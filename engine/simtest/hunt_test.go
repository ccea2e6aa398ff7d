package simtest

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/testenv"
)

// hunt is the search of one plot. It covers all runs that differ from the default in a limited
// number of places.
type hunt struct {
	plot   *plot
	key    core.Key
	seen   map[uint64]int
	until  time.Time // zero: no limit
	runs   int
	cut    bool  // the time limit ended the search
	bad    error // the first violation
	choice map[int]int
}

func (h *hunt) play(choices map[int]int, from, left int, show bool) *world {
	w := newWorld(h.plot, h.key)
	w.choices, w.from, w.left, w.show = choices, from, left, show
	if !show {
		w.seen = h.seen
	}
	func() {
		defer func() {
			if p := recover(); p != nil {
				w.fail("panic: %v", p)
			}
		}()
		w.run()
	}()
	return w
}

// search runs the plot with some differences, and then with up to left further ones at later turns.
func (h *hunt) search(choices map[int]int, from, left int) {
	if h.bad != nil || h.cut {
		return
	}
	if !h.until.IsZero() && time.Now().After(h.until) {
		h.cut = true
		return
	}
	w := h.play(choices, from, left, false)
	h.runs++
	if w.bad != nil {
		h.bad, h.choice = w.bad, maps.Clone(choices)
		return
	}
	if left == 0 {
		return
	}
	for n := from; n < len(w.turns); n++ {
		for way := 1; way < len(w.turns[n].ways); way++ {
			choices[n] = way
			h.search(choices, n+1, left-1)
			delete(choices, n)
		}
	}
}

// deepen searches without differences, then with one, then with two, and so on.
func (h *hunt) deepen(maximum int) {
	for left := 0; left <= maximum && h.bad == nil && !h.cut; left++ {
		h.seen = map[uint64]int{}
		h.search(map[int]int{}, 0, left)
	}
}

var (
	searchDepth = flag.Int("differences", 0,
		"the search: in how many places a run may differ from the default; 0: as many as the plot says")
	searchFor  = flag.Duration("search", 0, "all plots together are searched for so long; 0: until all is searched")
	searchPlot = flag.String("plot", "", "search this plot alone")
)

// TestSearch searches all plots, several at a time.
func TestSearch(t *testing.T) {
	testenv.SkipIfShort(t)
	hunts := make([]*hunt, len(plots))
	next := make(chan int, len(plots))
	for i := range plots {
		next <- i
	}
	close(next)
	took := make([]time.Duration, len(plots))
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for i := range next {
				p := &plots[i]
				if *searchPlot != "" && p.name != *searchPlot {
					continue
				}
				key, err := keyOf(p)
				hunts[i] = &hunt{plot: p, key: key, bad: err}
				begin := time.Now()
				if *searchFor > 0 {
					hunts[i].until = begin.Add(*searchFor * time.Duration(runtime.GOMAXPROCS(0)) / time.Duration(len(plots)**parts))
				}
				maximum := p.differences
				if *searchDepth > 0 {
					maximum = *searchDepth
				}
				hunts[i].deepen(maximum)
				took[i] = time.Since(begin)
			}
		})
	}
	wg.Wait()
	runs, states := 0, 0
	for i, h := range hunts {
		if h == nil {
			continue
		}
		maximum := plots[i].differences
		if *searchDepth > 0 {
			maximum = *searchDepth
		}
		cut := ""
		if h.cut {
			cut = ", cut off by time"
		}
		fmt.Printf("search: %-8s differences=%d runs=%d states=%d seconds=%.1f  %s%s\n",
			plots[i].name, maximum, h.runs, len(h.seen), took[i].Seconds(), plots[i].about, cut)
		runs, states = runs+h.runs, states+len(h.seen)
		if h.bad != nil {
			t.Errorf("plot %s: %v\n%s", plots[i].name, h.bad, h.story())
		}
	}
	fmt.Printf("search: runs=%d states=%d\n", runs, states)
}

// story plays the run with the violation again and returns its trace.
func (h *hunt) story() string {
	w := h.play(h.choice, 0, 0, true)
	return strings.Join(w.trace, "\n")
}

// TestSearchFinds checks that the search finds planted bugs, each with two differences in the named
// plot. Otherwise a search without violations would prove little.
func TestSearchFinds(t *testing.T) {
	if *planted == 0 {
		t.Skip("builds the tests again for each; make planted-known runs it")
	}
	plants := map[string]*plant{}
	for _, p := range readPlants(t, plantedFile) {
		plants[p.name] = p
	}
	for _, x := range []struct{ bug, plot string }{
		{"first-answer", "lose"}, {"stayers-unfilled", "lose"}, {"gainers-suffice", "lose"}, {"base-alone", "lose"},
		{"one-source", "lose"}, {"one-source", "crash"}, {"done-without-pages", "crash"}, {"no-fence", "lose"},
	} {
		p := plants[x.bug]
		if p == nil {
			t.Fatalf("no bug is called %q", x.bug)
		}
		bin, err := p.build(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(bin, "-test.run=TestSearch$", "-plot", x.plot, "-differences", "2").CombinedOutput()
		if err == nil || !bytes.Contains(out, []byte(fmt.Sprintf("plot %s: ", x.plot))) {
			t.Errorf("%s is not found in plot %s: %v\n%s", x.bug, x.plot, err, out)
		}
	}
}
