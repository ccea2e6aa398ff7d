package budget

import (
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

func TestArrivalEvictsOnlyMuchSlowerOnes(t *testing.T) {
	const step = 300 * time.Millisecond
	for name, c := range map[string]struct {
		otherStep               time.Duration
		isFinished, isImmovable bool
		want                    bool
	}{
		"slower":            {otherStep: 3 * step, want: true},
		"as fast":           {otherStep: step},
		"finished":          {otherStep: 3 * step, isFinished: true},
		"cannot be stopped": {otherStep: 3 * step, isImmovable: true},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			var account Arrivals
			account.SetLimit(SmallBytes)
			other := Arrival{Account: &account, Began: time.Now(), Interrupt: func() bool { return !c.isImmovable }}
			time.Sleep(c.otherStep)
			if !other.Grow(10 * SmallBytes) {
				t.Fatal("an arrival that is alone is refused")
			}
			if c.isFinished {
				other.Finish()
			}
			a := Arrival{Account: &account, Began: time.Now()}
			time.Sleep(step)
			if got := a.Grow(SmallBytes); got != c.want || other.Finish() == c.want || account.Refusals() != 1 {
				t.Errorf("%s: got %t and %d refusals, want %t and 1", name, got, account.Refusals(), c.want)
			}
			a.Close()
			other.Close()
			if account.Used() != 0 {
				t.Errorf("%s: got %d bytes at the end, want 0", name, account.Used())
			}
		})
	}
}

// An upload that has become slow must not use the speed of its beginning to evict a healthy one.
func TestTricklingArrivalEvictsNobody(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var account Arrivals
		account.SetLimit(4 * SmallBytes)
		begin := func(bytes int) *Arrival {
			a := &Arrival{Account: &account, Began: time.Now(), Interrupt: func() bool { return true }}
			a.Grow(bytes)
			return a
		}
		trickling := begin(SmallBytes)
		time.Sleep(time.Second)
		healthy := begin(4 * SmallBytes)
		time.Sleep(time.Millisecond)
		if trickling.Grow(SmallBytes+1) || !healthy.Finish() {
			t.Error("the trickling arrival has got the memory of the healthy one")
		}
	})
}

func TestArrivalWaitsForMemory(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var account Arrivals
		account.SetLimit(SmallBytes)
		account.Charge(SmallBytes)
		time.AfterFunc(time.Second/2, func() { account.Release(SmallBytes) })
		if a := (Arrival{Account: &account, Began: time.Now(), Patience: time.Second}); !a.Grow(SmallBytes) {
			t.Error("got a refusal, want memory")
		}
	})
}
