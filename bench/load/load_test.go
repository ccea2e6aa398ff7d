package load

import (
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

func TestBuckets(t *testing.T) {
	for d := time.Duration(0); d < 1<<62; d += d/50 + 1 {
		b := bucketOf(d)
		if low, next := lowest(b), lowest(b+1); d < low || d >= next || float64(next-low) > max(1, float64(d)/64) {
			t.Fatalf("%d is in bucket %d, from %d to %d", d, b, low, next)
		}
	}
	var h Histogram
	h.Add(1<<63 - 1)
}

func TestClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got, err := Closed(4, time.Second, 10*time.Second, func(worker int, _ *rand.Rand) error {
			time.Sleep(time.Duration(worker+1) * 16 * time.Millisecond)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if want := 1/0.016 + 1/0.032 + 1/0.048 + 1/0.064; got.Rate < want*0.98 || got.Rate > want*1.02 {
			t.Errorf("%v calls per second, not %v", got.Rate, want)
		}
		if got.Max != 64*time.Millisecond || got.P50 > 32*time.Millisecond ||
			got.P50 < 31*time.Millisecond || got.P99 < 63*time.Millisecond {
			t.Errorf("%+v", got)
		}
	})
	broken := errors.New("broken")
	if _, err := Closed(2, 0, time.Second, func(int, *rand.Rand) error { return broken }); err != broken {
		t.Error(err)
	}
}

func TestSteady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := StartSteady(time.Millisecond, func(number int) error {
			if number == 500 {
				time.Sleep(time.Second)
			}
			return nil
		})
		time.Sleep(400*time.Millisecond + time.Microsecond)
		before, err := s.Take()
		if before.count != 401 || before.Longest() != 0 || err != nil {
			t.Errorf("%d calls, at most %s, error %v", before.count, before.Longest(), err)
		}
		time.Sleep(2 * time.Second)
		s.Stop()
		after, err := s.Take()
		if after.count != 2000 || after.Longest() != time.Second || after.Quantile(0.99) != 0 || err != nil {
			t.Errorf("%d calls, at most %s, error %v", after.count, after.Longest(), err)
		}
		if got := after.Above(10 * time.Millisecond); got != 1 {
			t.Errorf("got %d calls above 10 ms, want 1", got)
		}
	})
}
