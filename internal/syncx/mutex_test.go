package syncx

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/internal/test/testenv"
)

func TestHoldersMaySleep(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var l Mutex
		var wg sync.WaitGroup
		began := time.Now()
		for range 5 {
			wg.Go(func() {
				l.Lock()
				defer l.Unlock()
				time.Sleep(time.Second)
			})
		}
		if wg.Wait(); time.Since(began) != 5*time.Second {
			t.Errorf("five turns of a second took %s", time.Since(began))
		}
	})
}

func TestTryLockLetsWaitersGoFirst(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var l Mutex
		l.Lock()
		go l.Lock()
		synctest.Wait()
		if l.Unlock(); l.TryLock() {
			t.Error("the lock was taken from a goroutine that waited for it")
			l.Unlock()
		}
	})
}
