package transport

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// heartbeats records what heartbeats show.
type heartbeats struct {
	self string
	mu   sync.Mutex
	saw  []string // without what came twice in a row

	stalls atomic.Int64 // answered heartbeats at which a lane was stalled
}

func (p *heartbeats) note(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := fmt.Sprintf(format, args...); len(p.saw) == 0 || p.saw[len(p.saw)-1] != s {
		p.saw = append(p.saw, s)
	}
}

func (p *heartbeats) Payload() []byte                   { return []byte("from " + p.self) }
func (p *heartbeats) OnSend(string)                     {}
func (p *heartbeats) OnAnswer(m string, told []byte)    { p.note("%s answered: %s", m, told) }
func (p *heartbeats) OnHeartbeat(m string, told []byte) { p.note("%s told: %s", m, told) }
func (p *heartbeats) OnDisconnect(m string, dead bool)  { p.note("%s ended, dead %t", m, dead) }

func (p *heartbeats) OnLanesChecked(_ string, isStalled bool) {
	if isStalled {
		p.stalls.Add(1)
	}
}

func (p *heartbeats) has(what string) func() bool {
	return func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return slices.Contains(p.saw, what)
	}
}

func beats(p *heartbeats) func(*member, *Config) {
	return func(_ *member, c *Config) { c.HeartbeatHandler, c.Beat = p, 10*time.Millisecond }
}

// TestHeartbeat checks that heartbeats are answered, and that the end of a process is noticed
// before the next heartbeat is due.
func TestHeartbeat(t *testing.T) {
	n := loopback(t)
	pa, pb := &heartbeats{self: "a"}, &heartbeats{self: "b"}
	a := n.start("a", &recorder{}, beats(pa))
	b := n.start("b", &recorder{}, beats(pb))
	a.Watch([]string{"b"})
	eventually(t, "b answers", pa.has("b answered: from b"))
	eventually(t, "a tells b", pb.has("a told: from a"))
	b.Close()
	eventually(t, "b is found dead", pa.has("b ended, dead true"))
	a.Watch(nil)
	eventually(t, "nothing is left of b", func() bool { return a.Stats().Open == 0 })
}

// A process with an empty disk may take over a member's port before the next dial.
func TestHeartbeatFindsReplacedProcessDead(t *testing.T) {
	n := loopback(t)
	p := &heartbeats{self: "a"}
	a := n.start("a", &recorder{}, beats(p))
	b := n.start("b", &recorder{}, beats(&heartbeats{self: "b"}))
	a.Watch([]string{"b"})
	eventually(t, "b answers", p.has("b answered: from b"))
	n.start("b", &recorder{}, beats(&heartbeats{self: "b"}), func(m *member, _ *Config) { m.self.ClusterID = "" })
	b.Close()
	eventually(t, "b is found dead", p.has("b ended, dead true"))
}

// TestHeartbeatRefused checks that a member counts as dead if another one answers at its address,
// or if its process takes no part.
func TestHeartbeatRefused(t *testing.T) {
	n := loopback(t)
	p := &heartbeats{self: "a"}
	a := n.start("a", &recorder{}, beats(p))
	n.start("c", &recorder{}, beats(&heartbeats{self: "c"}))
	addr, _ := n.resolve("c")
	n.place("b", addr)
	a.Watch([]string{"b"})
	eventually(t, "b is not there", p.has("b ended, dead true"))
}
