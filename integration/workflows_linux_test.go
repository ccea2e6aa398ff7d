package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// externalSteps returns the attempts of steps that members have logged, as run, name, ID and time.
func externalSteps(t *testing.T, members ...*process.Member) (all [][]string) {
	for _, m := range members {
		for _, line := range logLines(t, m, "external ") {
			if _, rest, _ := strings.Cut(line, "external "); len(strings.Fields(rest)) == 4 {
				all = append(all, strings.Fields(rest))
			}
		}
	}
	return all
}

// All runs end without a person, through kill -9, a partition, a rolling upgrade to a program with other steps,
// and the replacement of a member. Each call takes effect once, and each external step keeps its ID.
func TestWorkflowsEndUnderFaults(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const callers = 128
	runs := testenv.Size[int64](2000, 10_000)
	older, err := ownBinary()
	if err != nil {
		t.Fatal(err)
	}
	newer, network := buildLater(t), newNetns(t, 4)
	c := startClusterWith(t, older, 3, process.Settings{Store: chainmail.StorePebble}, network.place)
	var started, ended atomic.Int64
	var isEnough atomic.Bool
	var wg sync.WaitGroup
	load, stop := context.WithCancel(t.Context())
	defer func() { stop(); wg.Wait() }()
	for i := range callers {
		via := c.clientOf(c.members[i%3].HTTP, c.members[(i+1)%3].HTTP)
		ask := func(id int64, method string, in, out any) error {
			ctx, done := context.WithTimeout(load, callTimeout)
			defer done()
			return via.Ask(ctx, "order", fmt.Sprint(id), method, in == nil, in, out)
		}
		wg.Go(func() {
			for load.Err() == nil && !isEnough.Load() {
				id := started.Add(1)
				for load.Err() == nil && ask(id, "start", id%3 == 0, nil) != nil {
				}
				for end := (*struct{})(nil); load.Err() == nil && end == nil; {
					ask(id, "result", nil, &end)
				}
				ended.Add(1)
			}
		})
	}
	proceed := func(to int64) {
		t.Helper()
		for ended.Load() < to {
			next := min(ended.Load()+100, to)
			c.until("runs end", func(context.Context) (bool, string) { return ended.Load() >= next, fmt.Sprint(next) })
		}
	}
	step := func() { t.Helper(); proceed(ended.Load() + runs/14) }
	c.runFaults(network, newer, step, func(int) {})
	proceed(max(runs, ended.Load()+100))
	isEnough.Store(true)
	c.until("all runs have ended", func(context.Context) (bool, string) {
		return ended.Load() == started.Load(), fmt.Sprint(ended.Load(), " of ", started.Load())
	})

	stepIDs, repeats := map[string]string{}, 0
	for _, x := range externalSteps(t, c.members...) {
		if first, ok := stepIDs[x[0]+x[1]]; ok && first != x[2] {
			t.Errorf("step %s of run %s ran with two IDs", x[1], x[0])
		} else if ok {
			repeats++
		} else {
			stepIDs[x[0]+x[1]] = x[2]
		}
	}
	var books int64
	c.must(c.client.Each(waitContext(t), "book", "", func(it api.Item) error {
		var b types.Book
		id, _ := strconv.Atoi(it.Key)
		err := json.Unmarshal(it.Value, &b)
		if books++; b.Text != map[bool]string{false: "ab", true: "abBA"}[id%3 == 0] || stepIDs[it.Key+"pay"] == "" {
			t.Errorf("run %d has entered %q, and has paid with the ID %q", id, b.Text, stepIDs[it.Key+"pay"])
		}
		return err
	}))
	if t.Logf("%d runs have ended; %d steps ran again", books, repeats); books != started.Load() {
		t.Errorf("%d runs were started", started.Load())
	}
}

// The runs of a killed member continue within a second of the failover.
func TestWorkflowsContinueAfterFailover(t *testing.T) {
	testenv.SkipUnlessRealTime(t)
	const runs = 900
	binary, err := ownBinary()
	if err != nil {
		t.Fatal(err)
	}
	c := startClusterWith(t, binary, 3, process.Settings{Store: chainmail.StorePebble}, nil)
	for i := range runs {
		c.must(c.client.Ask(waitContext(t), "stall", fmt.Sprint(i), "start", false, nil, nil))
	}
	attemptsAre := func(n int, members ...*process.Member) {
		c.until("all runs are in their step", func(context.Context) (bool, string) {
			got := len(externalSteps(t, members...))
			return got >= n, fmt.Sprint(got)
		})
	}
	attemptsAre(runs, c.members...)
	victim, others := c.members[2], c.members[:2]
	killed := time.Now()
	c.must(victim.Kill())
	attemptsAre(runs, others...)
	var last int64
	for _, x := range externalSteps(t, others...) {
		at, _ := strconv.ParseInt(x[3], 10, 64)
		last = max(last, at)
	}
	took := time.UnixMilli(last).Sub(killed)
	t.Logf("the %d runs of the member continued within %s of its death", len(externalSteps(t, victim)), took)
	if took > 1300*time.Millisecond { // a failover may take 300 ms
		t.Error("that is too late")
	}
}
