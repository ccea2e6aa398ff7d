package demo

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/demo/load"
	"chainmail/internal/test/testenv"
)

// slowChange is an API that reports a change in which each step takes stepTime.
type slowChange struct {
	began    time.Time
	stepTime time.Duration
}

func (s slowChange) RoundTrip(*http.Request) (*http.Response, error) {
	const steps = 10
	time.Sleep(10 * time.Second) // answers are slow, too
	var p admin.ChangeProgress
	p.StepDone = int(time.Since(s.began) / s.stepTime)
	p.Outcome = membership.Running
	if p.StepDone >= steps {
		p.Outcome = membership.Done
		p.Goal.Outcome = membership.Done
	}
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(p)
	return w.Result(), err
}

func TestDemoGivesUpOnlyWithoutProgress(t *testing.T) {
	for stepTime, want := range map[time.Duration]error{stallTimeout / 2: nil, 2 * stallTimeout: errStalled} {
		testenv.VirtualTime(t, func(t *testing.T) {
			transport := &http.Transport{}
			transport.RegisterProtocol("test", slowChange{time.Now(), stepTime})
			ctx, watchdog := startWatchdog(t.Context())
			defer watchdog.stop()
			d := &demo{plan: make([]phase, 1), watchdog: watchdog, client: api.NewClient([]string{"test://m1"}, "", transport)}
			d.enter(0)
			err := d.follow(ctx, "c1")
			if cause := context.Cause(ctx); cause != want || (err == nil) != (want == nil) {
				t.Errorf("steps of %s: got %v with the cause %v, want the cause %v", stepTime, err, cause, want)
			}
		})
	}
}

// Without a terminal, even a demo that takes an hour and sees errors fits on two screens.
func TestOutputFitsOnTwoScreens(t *testing.T) {
	const phases, events, maxLines = 10, 8, 2 * 24
	testenv.VirtualTime(t, func(t *testing.T) {
		var out testenv.Buffer
		_, watchdog := startWatchdog(t.Context())
		defer watchdog.stop()
		d := &demo{opt: Options{Talk: &out}, began: time.Now(), plan: make([]phase, phases), watchdog: watchdog}
		go d.show(t.Context())
		for i := range phases {
			d.enter(i)
			time.Sleep(time.Hour / phases)
		}
		v := Verdict{Events: make([]Event, events), Report: load.Report{Examples: make([]string, 20)}}
		v.Table(&out)
		if got := strings.Count(out.String(), "\n"); got > maxLines || !strings.Contains(out.String(), "[10/10]") {
			t.Errorf("got %d lines, want all phases in at most %d:\n%s", got, maxLines, out.String())
		}
	})
}
