package integration

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/internal/api"
	"chainmail/internal/demo/load"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

var (
	failoverRounds = flag.Int("failover.rounds", 6,
		"rounds of each kind in TestFailoverTimes; from the 4th on, members that were stopped twice notice another one")
	failoverExact = flag.Bool("failover.exact", false, "hold TestFailoverTimes to the promised times: the machine has nothing else to do")
	overload      = flag.Duration("overload", 0, "how long TestOverload runs; 0: 20 s, and 30 minutes with -tags soak")
)

// defaults returns settings with the timeouts of production.
func defaults(store string) process.Settings {
	return process.Settings{Store: store, Multiplier: 1, Extra: "membership {\n  down_after = \"1s\"\n}\n"}
}

// probe sends requests for counters to one member until each counter has answered. It returns how
// long the slowest one took.
func probe(t *testing.T, m *process.Member, keys int) time.Duration {
	cl := api.NewClient([]string{m.HTTP}, "", nil)
	defer cl.Close()
	began := time.Now()
	took := make([]time.Duration, keys)
	var wg sync.WaitGroup
	for i := range took {
		wg.Go(func() {
			for time.Since(began) < waitTimeout {
				ctx, done := context.WithTimeout(t.Context(), 5*time.Second)
				_, err := cl.Add(ctx, fmt.Sprint("probe-", i), 1)
				done()
				took[i] = time.Since(began)
				if err == nil {
					return
				}
				time.Sleep(5 * time.Millisecond) // the pause of a caller that tries again
			}
			t.Errorf("probe-%d does not answer at %s", i, m.ID)
		})
	}
	wg.Wait()
	return slices.Max(took)
}

// TestFailoverTimes kills and suspends members of a cluster of three, including the leader, and
// measures when all keys answer again. Other processes may make all times longer. But a suspended
// leader may not cost more than another suspended member.
func TestFailoverTimes(t *testing.T) {
	testenv.SkipUnlessRealTime(t)
	const keys = 32
	c := startCluster(t, 3, defaults(chainmail.StorePebble))
	var follower time.Duration // the longest time until all keys answered after a follower was suspended
	for _, x := range []struct {
		name    string
		lead    bool
		end     syscall.Signal
		maximum time.Duration
	}{
		{"killed", false, syscall.SIGKILL, 300 * time.Millisecond}, {"killed leader", true, syscall.SIGKILL, 300 * time.Millisecond},
		{"stopped", false, syscall.SIGSTOP, 1500 * time.Millisecond}, {"stopped leader", true, syscall.SIGSTOP, 1500 * time.Millisecond},
	} {
		var took, led []time.Duration
		for range *failoverRounds {
			for _, m := range c.members {
				probe(t, m, keys)
			}
			lead, m := c.leader()
			if x.lead {
				m = lead
			}
			c.must(m.Signal(x.end))
			began := time.Now()
			longest := make([]time.Duration, len(c.members))
			var wg sync.WaitGroup
			for i, o := range c.members {
				if o != m {
					wg.Go(func() { longest[i] = probe(t, o, keys) })
				}
			}
			wg.Wait()
			took = append(took, slices.Max(longest))
			for _, o := range c.members {
				if o != m {
					c.client.SetEndpoints([]string{o.HTTP})
				}
			}
			c.until("there is another leader", func(ctx context.Context) (bool, string) {
				s, err := api.GetLocalStatus.Call(ctx, c.client, nil)
				return err == nil && s.Leader != "" && (s.Leader != m.ID || !x.lead), s.Leader
			})
			led = append(led, time.Since(began))
			if x.end == syscall.SIGKILL {
				c.must(m.Kill())
				c.must(m.Start())
			} else {
				c.must(m.Signal(syscall.SIGCONT))
			}
			c.client.SetEndpoints(c.endpoints())
			c.awaitReady(c.members...)
		}
		slices.Sort(took)
		slices.Sort(led)
		t.Logf("%-15s keys answer after %s, at most %s; a leader is known after %s, at most %s", x.name,
			took[len(took)/2].Round(time.Millisecond), took[len(took)-1].Round(time.Millisecond),
			led[len(led)/2].Round(time.Millisecond), led[len(led)-1].Round(time.Millisecond))
		usual, slowest := took[len(took)/2], took[len(took)-1]
		switch {
		case x.end != syscall.SIGSTOP:
		case !x.lead:
			follower = slowest
		case usual > follower*3/2+200*time.Millisecond:
			t.Errorf("%s: keys mostly answer after %s or later, those of another stopped member after %s", x.name, usual, follower)
		}
		if maximum := x.maximum; *failoverExact && slowest > maximum {
			t.Errorf("%s: keys answer after %s, not %s", x.name, slowest, maximum)
		}
	}
}

// TestOverload runs three busy processes for each processor of the machine. The failure detector
// must not suspect any member because of that.
func TestOverload(t *testing.T) {
	testenv.SkipUnlessRealTime(t)
	d := *overload
	if d == 0 {
		if d = 20 * time.Second; testenv.Soak {
			d = 30 * time.Minute
		}
	}
	c := startCluster(t, 3, defaults(chainmail.StorePebble))
	for range 3 * runtime.NumCPU() {
		burn := exec.CommandContext(t.Context(), "sh", "-c", "while :; do :; done")
		c.must(burn.Start())
		t.Cleanup(func() { burn.Process.Kill(); burn.Wait() })
	}
	c.load = load.Start(c.t.Context(), load.Config{Endpoints: c.endpoints(), Counters: 200, Writers: 64, Readers: 64,
		Seed: 1, Deadline: waitTimeout})
	for end := time.Now().Add(d); time.Now().Before(end) && !t.Failed(); {
		select {
		case <-time.After(min(d, 10*time.Second)):
		case <-t.Context().Done():
			return
		}
		for _, m := range c.members {
			if n := c.metric(m, "chainmail_members_lost_total"); n != 0 {
				t.Errorf("%s has found a member gone %v times: %s", m.ID, n, goneLines(m))
			}
		}
	}
	c.verifyLoad(true)
}

func goneLines(m *process.Member) string {
	b, _ := os.ReadFile(m.Log())
	var out []string
	for l := range strings.Lines(string(b)) {
		if strings.Contains(l, "seen from here") {
			out = append(out, l)
		}
	}
	return strings.Join(out, "")
}
