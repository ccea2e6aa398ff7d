package testenv

import (
	"sync"
	"testing"
	"time"
)

// With synctest.Test and several processors, this crashes the race detector.
func TestManyTimersAtOnce(t *testing.T) {
	VirtualTime(t, func(*testing.T) {
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() {
				for range 10_000 {
					<-time.After(0)
				}
			})
		}
		wg.Wait()
	})
}
