package kvhistory

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"chainmail/rpc"
)

// lateStore has one key, whose stamp is its value. If a delete finds no value, it returns err. With
// repeats, that delete also runs after the next write.
type lateStore struct {
	err     error
	repeats bool

	value     string
	isPending bool
}

func (s *lateStore) Route() (string, Client) { return "the test", s }

func (s *lateStore) Get(context.Context, string) ([]byte, string, error) {
	if s.value == "" {
		return nil, "", rpc.ErrNotFound
	}
	return []byte(s.value), s.value, nil
}

func (s *lateStore) Put(_ context.Context, _ string, value []byte) (string, error) {
	s.value = string(value)
	if s.isPending {
		s.value = ""
		s.isPending = false
	}
	return string(value), nil
}

func (s *lateStore) CompareAndSwap(ctx context.Context, key, expect string, value []byte) (string, error) {
	if expect != s.value {
		return "", rpc.ErrStampMismatch
	}
	return s.Put(ctx, key, value)
}

func (s *lateStore) Delete(context.Context, string) (bool, error) {
	if s.value == "" {
		s.isPending = s.repeats
		return false, s.err
	}
	s.value = ""
	return true, nil
}

// recorder keeps the report of a failure.
type recorder struct {
	testing.TB
	report string
}

func (r *recorder) Errorf(format string, args ...any) { r.report = fmt.Sprintf(format, args...) }

func TestOnlyAnUnknownOutcomeMayTakeEffectLater(t *testing.T) {
	for _, x := range []struct {
		store     lateStore
		wantFails bool
	}{
		{lateStore{}, false},
		{lateStore{err: rpc.ErrUnavailable}, false},
		{lateStore{err: rpc.ErrUnknownOutcome}, false},
		{lateStore{repeats: true}, true},
		{lateStore{repeats: true, err: rpc.ErrUnavailable}, true},
		{lateStore{repeats: true, err: rpc.ErrUnknownOutcome}, false},
	} {
		store, r, rnd := x.store, &recorder{TB: t}, rand.New(rand.NewPCG(1, 1))
		c := &Caller{History: New(r), Router: &store, Timeout: time.Minute}
		for range 8 {
			c.Visit("k", rnd)
		}
		c.History.Check()
		if (r.report != "") != x.wantFails || x.wantFails && !strings.Contains(r.report, "get k: not found") {
			t.Errorf("%+v: got the report %q, want one with the get: %t", x.store, r.report, x.wantFails)
		}
	}
}
