package demo

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/admin"
	"chainmail/internal/api"
	"chainmail/internal/plural"
)

// phase is one stage of the demo. seconds is its typical duration on a small machine, which is
// used to estimate the remaining time.
type phase struct {
	name    string
	seconds float64
}

// running is the phase of the demo that is in progress, for the progress display.
type running struct {
	phase
	index int
	since time.Time
	note  atomic.Value // string
}

func (d *demo) enter(i int) {
	r := &running{phase: d.plan[i], index: i, since: time.Now()}
	r.note.Store("")
	d.phase.Store(r)
	d.watchdog.reset()
}

// progressOf returns a function that records that n of total items are done.
func (d *demo) progressOf(total int, items string) func(n int) {
	return func(n int) {
		d.phase.Load().note.Store(fmt.Sprintf("%d of %d %s", n, total, items))
		d.watchdog.reset()
	}
}

// left estimates the time until the demo ends, for the progress display.
func (d *demo) left() time.Duration {
	r := d.phase.Load()
	var total, done float64 // typical seconds
	for i, p := range d.plan {
		total += p.seconds
		if i < r.index {
			done += p.seconds
		}
	}
	done += min(r.seconds, time.Since(r.since).Seconds())
	slowdown := max(1, time.Since(d.began).Seconds()/max(1, done))
	left := time.Duration((total - done) * slowdown * float64(time.Second))
	return max(left, time.Until(d.began.Add(d.opt.Duration))).Round(time.Second)
}

const (
	drawInterval      = 200 * time.Millisecond
	firstLineInterval = 10 * time.Second
)

// Control sequences of terminals.
const (
	clearLine = "\r\x1b[K"
	wrapOff   = "\x1b[?7l"
	wrapOn    = "\x1b[?7h"
)

// show displays progress until ctx is done. On a terminal it updates a single line. Otherwise it
// prints a line for each new phase and during long ones. The interval of those extra lines doubles
// each time, so that the output stays short on a slow machine.
func (d *demo) show(ctx context.Context) {
	tick := time.NewTicker(drawInterval)
	defer tick.Stop()
	var lastOps int64
	var rate float64
	lineInterval := firstLineInterval
	seen, printedAt, at := -1, time.Now(), time.Now()
	for {
		select {
		case <-ctx.Done():
			if d.opt.TTY {
				fmt.Fprint(d.opt.Talk, clearLine)
			}
			return
		case <-tick.C:
		}
		r := d.phase.Load()
		if r == nil {
			continue
		}
		callers := ""
		if l := d.load.Load(); l != nil {
			ops := l.Ops()
			rate = 0.7*rate + 0.3*float64(ops-lastOps)/time.Since(at).Seconds()
			lastOps = ops
			callers = fmt.Sprintf("%.0f requests/s, %s, %d workflows, ",
				rate, plural.Of(l.Errors(), "error", "errors"), d.transfers.started.Load())
		}
		at = time.Now()
		line := fmt.Sprintf("[%d/%d] %s: %s%sabout %s left",
			r.index+1, len(d.plan), r.name, comma(r.note.Load().(string)), callers, d.left())
		switch {
		case d.opt.TTY:
			fmt.Fprint(d.opt.Talk, clearLine, wrapOff, line, wrapOn) // a wrapped line could not be cleared
		case r.index != seen:
			fmt.Fprintln(d.opt.Talk, line)
			seen = r.index
			printedAt = time.Now()
		case time.Since(printedAt) > lineInterval:
			fmt.Fprintln(d.opt.Talk, line)
			lineInterval *= 2
			printedAt = time.Now()
		}
	}
}

func comma(s string) string {
	if s != "" {
		s += ", "
	}
	return s
}

// moved totals the keys and bytes that members have received through handoff. A member's own
// counters reset when it restarts, so moved accumulates them across restarts.
type moved struct {
	mu     sync.Mutex
	latest map[string][2]uint64 // member -> keys and bytes of its current process
	before [2]uint64            // total keys and bytes of processes that have exited
}

func (m *moved) note(id string, keys, bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.latest == nil {
		m.latest = map[string][2]uint64{}
	}
	old := m.latest[id]
	m.latest[id] = [2]uint64{max(old[0], keys), max(old[1], bytes)}
}

// lost keeps a member's handoff counts in the total after its process has exited, because the
// counters of its next process start at zero.
func (m *moved) lost(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, v := range m.latest[id] {
		m.before[i] += v
	}
	delete(m.latest, id)
}

func (m *moved) sum() [2]uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.before
	for _, v := range m.latest {
		s[0], s[1] = s[0]+v[0], s[1]+v[1]
	}
	return s
}

// watchHandoff samples the members until ctx ends. Keys that they fetch or hand over are progress.
func (d *demo) watchHandoff(ctx context.Context) {
	tick := time.NewTicker(5 * drawInterval)
	defer tick.Stop()
	last := map[string]admin.MemberStatus{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if d.load.Load() == nil {
			continue
		}
		for _, m := range d.sampleMoved(ctx) {
			if m.TakenKeys > last[m.ID].TakenKeys || m.Orphans < last[m.ID].Orphans {
				d.watchdog.reset()
			}
			last[m.ID] = m
		}
	}
}

// sampleMoved updates d.moved, and returns the status of each member that has answered.
func (d *demo) sampleMoved(ctx context.Context) (reachable []admin.MemberStatus) {
	members, err := api.ListMembers.Call(ctx, d.client, nil)
	if err != nil {
		return nil
	}
	for _, m := range members {
		if m.Reachable {
			d.moved.note(m.ID, m.TakenKeys, m.BytesIn)
			reachable = append(reachable, m)
		}
	}
	return reachable
}
