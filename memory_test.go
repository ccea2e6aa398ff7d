package chainmail_test

import (
	"maps"
	"reflect"
	"strings"
	"testing"

	"chainmail"
	"chainmail/internal/budget"
	"chainmail/internal/member"
	"chainmail/internal/watchdog"
)

func TestMemoryLimitSizesTheMember(t *testing.T) {
	const limit = 512 << 20
	before := watchdog.RuntimeLimit()
	n, err := chainmail.Start(t.Context(), chainmail.Config{BindAddr: "127.0.0.1:0", DataDir: t.TempDir(),
		Limits: chainmail.Limits{Memory: limit}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if got := watchdog.RuntimeLimit(); got == 0 || got > limit {
		t.Errorf("got the runtime limit %d, want at most %d", got, limit)
	}
	if got := n.Admin().Limits(); got.QueuedBytes > limit/16 || got.ClientBytes > limit/16 || got.ClientConnections != 512 {
		t.Errorf("got %+v, want queues of at most a sixteenth of the memory, and one client for each MiB", got)
	}
	if err := n.Admin().SetLimits(chainmail.Limits{Memory: limit / 4}); err == nil || !strings.Contains(err.Error(), "restart") {
		t.Errorf("got %v for a limit that the block cache would fill, want the advice to restart", err)
	}
	want := chainmail.DefaultLimits()
	want.Memory = 8 * limit
	if err := n.Admin().SetLimits(want); err != nil || n.Admin().Limits() != want {
		t.Errorf("got %+v and %v, want %+v", n.Admin().Limits(), err, want)
	}
	n.Close()
	if got := watchdog.RuntimeLimit(); got != before {
		t.Errorf("got the runtime limit %d after Close, want %d", got, before)
	}
}

// limitsOf returns what each account of b can use now.
func limitsOf(b *budget.Budget) map[string]int {
	limits := map[string]int{}
	for field, account := range reflect.ValueOf(b).Elem().Fields() {
		limits[field.Name] = account.Addr().Interface().(interface{ Limit() int }).Limit()
	}
	return limits
}

func TestMembersOfOneProcessKeepTheirOwnLimits(t *testing.T) {
	const large, small = 8 << 30, 128 << 20
	start := func(limit int64) *chainmail.Node {
		n, err := chainmail.Start(t.Context(), chainmail.Config{BindAddr: "127.0.0.1:0", Store: chainmail.StoreMemory,
			Limits: chainmail.Limits{Memory: limit}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.Close() })
		return n
	}
	first := start(large)
	want, wantProcess := limitsOf(member.Of(first).Budget), limitsOf(&budget.Process)
	check := func(when string) {
		t.Helper()
		if got := limitsOf(member.Of(first).Budget); !maps.Equal(got, want) {
			t.Errorf("%s: got the limits %v, want %v", when, got, want)
		}
		if got := limitsOf(&budget.Process); !maps.Equal(got, wantProcess) {
			t.Errorf("%s: got the limits %v for the process, want %v", when, got, wantProcess)
		}
		if got := watchdog.RuntimeLimit(); got < large/2 || got > large {
			t.Errorf("%s: got the runtime limit %d, want about %d", when, got, int64(large))
		}
	}

	second := start(small)
	check("after the start of a smaller member")
	own := limitsOf(member.Of(second).Budget)
	for name, limit := range own {
		if limit >= want[name] {
			t.Errorf("%s: got %d bytes for the smaller member, want less than %d", name, limit, want[name])
		}
	}
	member.Of(second).Budget.HTTPAnswers.Charge(large)
	check("when the other member has used up its pool")
	if err := second.Admin().SetLimits(chainmail.Limits{Memory: 2 * small}); err != nil {
		t.Fatal(err)
	}
	check("after the other member has changed its limits")
	if err := second.Close(); err != nil {
		t.Fatal(err)
	}
	check("after the other member has closed")

	third := start(small)
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	if got := limitsOf(member.Of(third).Budget); !maps.Equal(got, own) {
		t.Errorf("after the larger member has closed: got the limits %v, want %v", got, own)
	}
	if got := limitsOf(&budget.Process); !maps.Equal(got, own) || watchdog.RuntimeLimit() > small {
		t.Errorf("got %v and %d for the process, want the remaining member's limits", got, watchdog.RuntimeLimit())
	}
}
