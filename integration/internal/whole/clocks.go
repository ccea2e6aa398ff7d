package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/actor/kv"
	"chainmail/rpc"
)

const (
	day = 24 * time.Hour
	// compareDelay is how long a member holds messages after a jump, if another member is silent.
	compareDelay = 2 * time.Second
	// witnessesPerWrite is the number of keys with a TTL that are written at once. With three
	// members, each very likely owns one.
	witnessesPerWrite = 8
)

// ClockJump is a time in which the wall clock of one founder is wrong by days.
type ClockJump struct {
	At    time.Duration // since the work began
	Who   int
	By    time.Duration
	Lasts time.Duration
}

// String describes the jump in one line.
func (j ClockJump) String() string {
	return fmt.Sprintf("%8s  the clock of m%d jumps by %s for %s", j.At, j.Who, j.By, j.Lasts)
}

// drawClockJumps adds jumps that follow each other, so that a majority of the clocks is always right.
// It has its own source of randomness, so that it changes nothing else in a script.
func (s *Script) drawClockJumps() {
	r := rand.New(rand.NewPCG(s.Seed, 7))
	if s.Founders < 3 || s.Workers == 0 || s.mayLeaveOneClock() || r.IntN(4) == 0 {
		return
	}
	at := s.Late + 5*time.Second
	for range 1 + r.IntN(3) {
		at += time.Duration(r.IntN(15_000)) * time.Millisecond
		j := ClockJump{At: at, Who: r.IntN(s.Founders), By: pick[time.Duration](r, -4000, -40, -2, 2, 40, 4000) * day,
			Lasts: time.Duration(1+r.IntN(30_000)) * time.Millisecond}
		s.ClockJumps = append(s.ClockJumps, j)
		at += j.Lasts
	}
}

// mayLeaveOneClock reports whether the ring may shrink to one member, or all its members may start
// anew. Nobody could then tell that a clock is wrong.
func (s *Script) mayLeaveOneClock() bool {
	leaves := 0
	for _, e := range s.Events {
		if e.What == Terminate && !s.Durable {
			leaves++
		}
	}
	return leaves >= s.Founders-1 || s.hasStep(SwapAddress, DeclareLost, Rivals)
}

// clockJump returns by how much the clock of member i is wrong at a time since the work began.
func (s *Script) clockJump(i int, at time.Duration) time.Duration {
	for _, j := range s.ClockJumps {
		if j.Who == i && at >= j.At && at < j.At+j.Lasts {
			return j.By
		}
	}
	return 0
}

// witnessClockJump writes and reads keys with a TTL of a day before a jump, at the same instant,
// during it and afterwards. None may expire. The other workloads notice leases and outcomes that do.
func (w *world) witnessClockJump(j ClockJump) {
	w.wg.Go(func() {
		w.allowForComparison(j.At)
		w.allowForComparison(j.At + j.Lasts)
	})
	times := []time.Duration{j.At - time.Second, j.At, j.At + j.Lasts/2, j.At + j.Lasts + compareDelay}
	for i := range witnessesPerWrite {
		for first := range times[1:] {
			w.wg.Go(func() { w.witness(fmt.Sprint("witness/", j.At, "/", first, "/", i), times[first:]) })
		}
	}
}

// witness writes a key with a TTL at the first of the times, and reads it at the others.
func (w *world) witness(key string, times []time.Duration) {
	ctx, began := context.Background(), w.phase()
	for i, at := range times {
		time.Sleep(time.Until(w.began.Add(at)))
		n := w.newest()
		if n == nil {
			return
		}
		if i == 0 {
			if _, err := n.KV().Put(ctx, key, nil, kv.WithTTL(day)); err != nil {
				return
			}
		} else if _, _, err := n.KV().Get(ctx, key); errors.Is(err, rpc.ErrNotFound) && !w.lostSince(began) {
			w.found.add("clock", "kv/%s has expired after less than a day", key)
			return
		}
	}
}

// allowForComparison waits until a clock jumps, and tells the model that keys move.
func (w *world) allowForComparison(at time.Duration) {
	time.Sleep(time.Until(w.began.Add(at - time.Nanosecond)))
	w.mu.Lock()
	defer w.mu.Unlock()
	delay := failbackDelay
	if _, isBroken := w.links.anyBroken(); isBroken {
		delay += compareDelay
	}
	w.allowDelay(delay)
}

// allowForNewMajority tells the model that returning members may move the cluster time. Replicas refuse an owner
// whose time is far from theirs, until both have followed.
func (w *world) allowForNewMajority() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.script.clocksAgree() {
		w.allowDelay(compareDelay)
	}
}
