package core

import (
	"fmt"
	"math"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// hotAfter returns the busy keys after a time in which each key got its messages per second. The
// messages of the keys come in turn.
func hotAfter(seconds int, rates map[string]int) map[string]float64 {
	c := newSingle(Config{}, 0, nil)
	for ; c.env.now < protocol.Time(seconds)*1000*ms; c.env.now += 100 * ms {
		c.owner.meter.rotate(c.env.now)
		for name, n := range rates {
			for range n / 10 {
				c.owner.meter.add(&protocol.Key{Type: "kv", Name: name}, 0, c.env.now)
			}
		}
	}
	out := map[string]float64{}
	for _, k := range c.Usage().Hot {
		out[k.Key.Name] = k.Rate.Calls
	}
	return out
}

// The rates of busy keys are about right, with little load and with much, and among many other keys.
func TestHot(t *testing.T) {
	many := map[string]int{"busy": 50000, "half": 25000}
	for i := range 1000 {
		many[fmt.Sprint("k", i)] = 10
	}
	for _, x := range []struct {
		rates map[string]int
		want  map[string]float64
	}{
		{map[string]int{"a": 20, "b": 10}, map[string]float64{"a": 20, "b": 10}},
		{map[string]int{"a": 100000, "b": 10}, map[string]float64{"a": 100000}},
		{many, map[string]float64{"busy": 50000, "half": 25000}},
	} {
		got := hotAfter(15, x.rates)
		for name, rate := range x.want {
			if math.Abs(got[name]/rate-1) > .2 {
				t.Errorf("%s has the rate %.1f, not %.1f", name, got[name], rate)
			}
		}
	}
}

// No key is busy if all get the same, if their messages are long ago, or if there were only a few.
func TestNothingIsHot(t *testing.T) {
	equal := map[string]int{}
	for i := range 20000 {
		equal[fmt.Sprint("k", i)] = 10
	}
	if got := hotAfter(3, equal); len(got) > 0 {
		t.Errorf("of 20000 keys with the same load: %v", got)
	}
	c := newSingle(Config{}, 0, nil)
	for range hotSeen - 1 {
		c.owner.meter.add(&protocol.Key{Type: "kv", Name: "few"}, 0, 0)
	}
	if got := c.Usage().Hot; len(got) > 0 {
		t.Errorf("after %d messages: %v", hotSeen-1, got)
	}
	for range 1000 {
		c.owner.meter.add(&protocol.Key{Type: "kv", Name: "old"}, 0, 0)
	}
	c.env.now = hotWindow
	if len(c.Usage().Hot) != 1 {
		t.Errorf("after %d s: %v", hotWindow/1000/ms, c.Usage().Hot)
	}
	c.env.now = 2 * hotWindow
	if len(c.Usage().Hot) != 0 {
		t.Errorf("after %d s: %v", c.env.now/1000/ms, c.Usage().Hot)
	}
}

// A key with few slow calls is the busiest, and the totals count each message once, however old it is.
func TestMeterCountsHandlerTime(t *testing.T) {
	c := newSingle(Config{}, 0, nil)
	for i := range 350_000 { // 35 s
		c.env.now = protocol.Time(i) * ms / 10
		c.owner.meter.add(&protocol.Key{Type: "kv", Name: fmt.Sprint(i % 50)}, 0, c.env.now)
		if i%2000 == 0 {
			c.owner.meter.add(&protocol.Key{Type: "report", Name: "slow"}, 100*time.Millisecond, c.env.now)
		}
	}
	u := c.Usage()
	if got := u.Hot[0]; got.Key.Name != "slow" || math.Abs(got.Rate.Seconds-0.5) > 0.05 || math.Abs(got.Rate.Calls-5) > 0.5 {
		t.Errorf("got the busiest key %+v, want report/slow with 5 calls and 0.5 s a second", got)
	}
	if got := u.Rates["kv"].Calls; math.Abs(got-10_000) > 1 {
		t.Errorf("got %.0f calls a second, want 10000", got)
	}
	c.env.now += 100 * hotWindow
	if u := c.Usage(); u.Totals["kv"].Calls != 350_000 || u.Totals["report"].Calls != 175 || len(u.Rates) > 0 {
		t.Errorf("after a pause: got %+v, want 350000 and 175 calls, and no rates", u)
	}
}

func BenchmarkHot(b *testing.B) {
	keys := make([]protocol.Key, 1<<16)
	for i := range keys {
		keys[i] = protocol.Key{Type: "kv", Name: fmt.Sprint("a-key-of-usual-length-", i)}
	}
	var m meter
	for i := 0; b.Loop(); i++ {
		m.add(&keys[i%len(keys)], 0, protocol.Time(i)*1000) // a million messages a second
	}
}
