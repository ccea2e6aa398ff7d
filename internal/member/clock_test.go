package member

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

func hour(n int) time.Time { return time.Unix(1e9, 0).Add(time.Duration(n) * time.Hour) }

func exactly(hours []int) (out []interval) {
	for _, n := range hours {
		out = append(out, interval{hour(n), hour(n)})
	}
	return out
}

// The first of the clocks is that of the member that decides. The cluster time has been hour 0.
func TestClockVoteNext(t *testing.T) {
	for _, tt := range []struct {
		name     string
		majority int
		clocks   []int
		want     int
	}{
		{"alone in the ring", 1, []int{5}, 5},
		{"cut off", 2, []int{5}, 0},
		{"own clock ahead", 2, []int{5, 0, 0}, 0},
		{"own clock behind", 2, []int{-5, 0, 0}, 0},
		{"own clock has stayed", 2, []int{0, 5, 5}, 5},
		{"two disagree", 2, []int{5, 0}, 0},
		{"two jump", 2, []int{-5, -5}, -5},
		{"two jump, one too far", 2, []int{9, 5}, 5},
		{"all differ", 2, []int{1, 3, 2}, 2},
		{"two of five", 3, []int{5, 5, 0}, 0},
		{"two of four", 3, []int{5, 5, 0, 0}, 0},
	} {
		v := clockVote{majority: tt.majority, own: hour(tt.clocks[0]), clocks: exactly(tt.clocks)}
		if got := v.next(hour(0)); !got.Equal(hour(tt.want)) {
			t.Errorf("%s: got %s, want %s", tt.name, got, hour(tt.want))
		}
	}
}

// The members have saved hour -10.
func TestClockVoteFirst(t *testing.T) {
	for _, tt := range []struct {
		name          string
		majority      int
		clocks, times []int
		want          int
	}{
		{"nobody answers", 2, []int{5}, nil, 5},
		{"the majority decides", 2, []int{-5, 0, 0}, []int{-5}, 0},
		{"the other has kept the time", 2, []int{-5, 0}, []int{0}, 0},
		{"the other has kept the time despite its clock", 2, []int{0, -5}, []int{0}, 0},
		{"both have started", 2, []int{5, 0}, nil, 0},
		{"a clock was reset", 2, []int{-50, 0}, nil, 0},
		{"both were set back", 2, []int{-50, -50}, nil, -50},
		{"three of five have started", 3, []int{-5, 0, 0}, nil, 0},
	} {
		v := clockVote{majority: tt.majority, own: hour(tt.clocks[0]), clocks: exactly(tt.clocks), times: exactly(tt.times)}
		if got := v.first(hour(-10)); !got.Equal(hour(tt.want)) {
			t.Errorf("%s: got %s, want %s", tt.name, got, hour(tt.want))
		}
	}
}

func TestClockFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "time")
	if err := (ClockFile{path: path}).save(hour(0)); err != nil {
		t.Fatal(err)
	}
	const want = "2001-09-09T01:46:40Z\n"
	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
	if f, err := OpenClockFile(path); !f.saved.Equal(hour(0)) {
		t.Errorf("got %s, %v, want %s", f.saved, err, hour(0))
	}
	for size := range int64(len(want) - 1) {
		if err := os.WriteFile(path, []byte(want[:size]), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenClockFile(path); err == nil {
			t.Errorf("%q is accepted", want[:size])
		}
	}
}

func TestGuessEndsWhenMemberIsReached(t *testing.T) {
	c := newClock(nil)
	own, _ := c.read()
	c.state.Store(&clockState{cluster: own, own: own, isGuess: true})
	if c.DueWall() == 0 {
		t.Error("nothing is due at a member that is alone")
	}
	c.onReached()
	if got := c.DueWall(); got != 0 || c.isCompared() {
		t.Errorf("work is due up to %d before the comparison", got)
	}
}

// runnerLog records the calls of an engine.Runner.
type runnerLog []string

func (l *runnerLog) Ended(*protocol.Ended) { *l = append(*l, "ended") }

func (l *runnerLog) Run(e *protocol.Execute, _ func(*protocol.Executed)) *protocol.Executed {
	*l = append(*l, "run")
	return e.Outcome()
}

func TestGateEndsActivationAfterHeldMessage(t *testing.T) {
	var log runnerLog
	c := newClock(nil)
	g := c.Gate(&log)
	g.Run(&protocol.Execute{Activation: 1}, func(*protocol.Executed) { log = append(log, "done") })
	g.Ended(&protocol.Ended{Activation: 1})
	log = append(log, "compared")
	for _, f := range c.takeWaiting() {
		f()
	}
	if want := (runnerLog{"compared", "run", "ended", "done"}); !slices.Equal(log, want) {
		t.Errorf("got %v, want %v", log, want)
	}
}
