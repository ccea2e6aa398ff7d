package store

import (
	"testing"
	"time"

	"chainmail/internal/testenv"
)

// Writes that could fill the WAL immediately last until a slow checkpoint ends. None waits for long.
func TestPace(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const steps, size = 100, 1000
		p := throttle{moved: make(chan struct{}, 1)}
		p.set(1, 1)
		go func() {
			for left := steps - 1; left >= 0; left-- {
				time.Sleep(checkpointTime)
				p.set(left, steps)
			}
		}()
		for used := range int64(size + 1) {
			began := time.Now()
			p.wait(used, size)
			if d := time.Since(began); d > checkpointTime || d > 0 && used <= size/2 {
				t.Errorf("with %d of %d sectors in use, a write waits for %v", used, size, d)
			}
		}
		if left := p.left.Load(); left > 0 {
			t.Errorf("the WAL is full, and %d of %d parts of the checkpoint are left", left, throttleParts)
		}
	})
}
