package budget

import (
	"context"
	"testing"
)

const mib = 1 << 20

func newAccount(limit int) *Account {
	a := new(Account)
	a.SetLimit(limit)
	return a
}

// fill reserves MiBs until the holder is refused, and returns their number.
func fill(h *Holder) (n int) {
	for h.Reserve(mib) {
		n++
	}
	return n
}

func TestEachCallerGetsHalfOfWhatIsFree(t *testing.T) {
	a := newAccount(16 * mib)
	for _, want := range []int{8, 4, 2, 1, 1, 0} {
		if got := fill(&Holder{Account: a}); got != want {
			t.Errorf("got %d MiB, want %d", got, want)
		}
	}
	if a.Used() != a.Limit() || a.Refusals() != 6 {
		t.Errorf("got %d bytes and %d refusals, want %d and 6", a.Used(), a.Refusals(), a.Limit())
	}
	if h := (Holder{Account: a}); !h.Reserve(SmallBytes) || h.Reserve(1) {
		t.Error("a full account must give a holder SmallBytes, and no more")
	}
}

func TestOnlyOneReservationExceedsTheLimit(t *testing.T) {
	a := newAccount(mib)
	if !a.Reserve(1, 0) || !a.Reserve(8*mib, 0) || a.Reserve(1, 0) {
		t.Errorf("got %d bytes, want a small and one large reservation", a.Used())
	}
}

func TestPoolLeavesEachAccountItsShare(t *testing.T) {
	a, b := newAccount(mib), newAccount(2*mib)
	Lend(8*mib, map[*Account]int{a: 100 * mib, b: 4 * mib})
	if a.Limit() != 9*mib || b.Limit() != 4*mib {
		t.Errorf("got the limits %d and %d, want 9 and 4 MiB", a.Limit(), b.Limit())
	}
	for a.Reserve(mib, 0) {
	}
	for b.Reserve(mib, 0) {
	}
	if a.Used() != 9*mib || b.Used() != 2*mib {
		t.Errorf("got %d and %d bytes, want the whole pool and only a share", a.Used(), b.Used())
	}
}

func TestClosedHolderLeavesNothing(t *testing.T) {
	a := newAccount(4 * mib)
	h := Holder{Account: a}
	fill(&h)
	h.Close()
	h.Release(mib)
	h.Reserve(5)
	if a.Used() != 0 {
		t.Errorf("got %d bytes, want 0", a.Used())
	}
}

func TestAcquireWaitsForARelease(t *testing.T) {
	a := newAccount(mib)
	release, _ := a.Acquire(t.Context(), 2*mib) // one always fits
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, ok := a.Acquire(ended, 2*mib); ok {
		t.Fatal("got a second permit")
	}
	go release()
	if _, ok := a.Acquire(t.Context(), 2*mib); !ok || a.Used() != 2*mib {
		t.Errorf("got %t and %d bytes after the release, want the permit", ok, a.Used())
	}
}
