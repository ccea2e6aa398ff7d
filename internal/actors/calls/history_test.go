package calls

import (
	"errors"
	"testing"
	"time"

	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// Calls are found in the interval in which they ended, for an hour. Errors of the application do not
// count as failed.
func TestHistory(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		m := NewMeasures(nil)
		call := func(n int, took time.Duration, err error) {
			for range n {
				began := m.Begin()
				time.Sleep(took)
				m.End(kinds.KV, kinds.Get, began, err)
			}
		}
		call(5, 0, nil)
		if got := m.History(); len(got) != 0 {
			t.Errorf("calls were measured before anybody asked: %+v", got)
		}
		call(98, 3*time.Millisecond, nil)
		call(1, 0, &rpc.Error{Class: rpc.ErrNotFound})
		call(1, 700*time.Millisecond, &rpc.Error{Class: rpc.ErrUnavailable})
		time.Sleep(loadStep)
		got := m.History()
		if len(got) != 1 || got[0].Calls() != 100 || got[0].Failed != 1 || got[0].Seconds != loadStep.Seconds() {
			t.Fatalf("after one step: %+v", got)
		}
		if p50, p99, p100 := got[0].Quantile(.5), got[0].Quantile(.99), got[0].Quantile(1); p50 < 2500*time.Microsecond ||
			p50 > 5*time.Millisecond || p99 > 5*time.Millisecond || p100 != time.Second {
			t.Errorf("half of the calls took up to %s, 99%% up to %s, all up to %s", p50, p99, p100)
		}
		time.Sleep(2 * time.Minute)
		call(7, 0, errors.New("closed"))
		time.Sleep(loadStep)
		if got = m.History(); len(got) != 26 || got[0].Calls() != 7 || got[0].Failed != 7 || got[0].Seconds != 5 ||
			got[1].Calls() != 0 || got[25].Calls() != 100 {
			t.Errorf("two minutes later: %+v", got)
		}
		time.Sleep(58 * time.Minute)
		if got = m.History(); len(got) != 60+55 || got[113].Calls() != 7 || got[113].Seconds != 60 {
			t.Errorf("an hour later: %+v", got)
		}
		time.Sleep(2 * time.Minute)
		if got = m.History(); len(got) != 60+55 || len(m.history.past) != 0 {
			t.Errorf("more than an hour later: %+v", got)
		}
		if empty := (&Load{}).Quantile(.5); empty != 0 {
			t.Errorf("without calls: %s", empty)
		}
	})
}
