package server

import (
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

func TestProgressLineOffersAdviceOnlyAfterAWhile(t *testing.T) {
	for age, want := range map[time.Duration]bool{0: false, adviceDelay: true} {
		line, rest := watchLine(admin.ChangeProgress{Waiting: []admin.Wait{{Member: "a", Why: "it is busy", For: age}}})
		if got := strings.Contains(line+rest, "for advice"); got != want {
			t.Errorf("after %s, got %q, want advice: %t", age, line+rest, want)
		}
	}
}

func TestChangeHasNoTimeLeftWhileAMemberTakesNoCopies(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &scene{t: t}
		s.Cluster = chainmailtest.New(t, chainmailtest.Options{Members: 4, Config: s.config})
		s.fill(100 << 10)
		s.do("cluster limits --rate 64KiB")
		s.remove(3)
		status := func() string { return s.do("cluster change status") }
		s.until("the change has an estimate", func() bool { return strings.Contains(status(), "time left") })
		s.short.Store("m2", true)
		s.until("m2 takes no copies", func() bool { return strings.Contains(status(), "takes no more copies") })
		if got := status(); strings.Contains(got, "time left") {
			t.Errorf("got an estimate for a change that stands still:\n%s", got)
		}
		s.short.Delete("m2")
		s.do("cluster limits --rate 0")
		s.ended()
	})
}
