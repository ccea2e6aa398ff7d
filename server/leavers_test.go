package server

import (
	"context"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// Each command that shows a change warns until the old member has left, and then says so.
func TestCommandsSayWhenToSwitchOff(t *testing.T) {
	const warning, release = "do not switch off or erase m3", "m3 may be switched off"
	now := time.Now()
	testenv.VirtualTime(t, func(t *testing.T) {
		time.Sleep(time.Until(now))
		// An activation keeps m3 from leaving after the change has ended.
		proceeds, proceed := context.WithCancel(t.Context())
		defer proceed()
		slow := actor.NewType("slow", actor.Options[struct{}]{})
		hold := actor.Handle(slow, "hold", func(context.Context, *struct{}, actor.None) (actor.None, error) {
			<-proceeds.Done()
			return actor.None{}, nil
		})
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 4, Types: []actor.Registered{slow}})}
		says := func(line, want, unwanted string) {
			t.Helper()
			if out := s.do("cluster " + line); !strings.Contains(out, want) || strings.Contains(out, unwanted) {
				t.Errorf("%s: got\n%swant %q without %q", line, out, want, unwanted)
			}
		}
		s.fill(100 << 10)
		s.do("cluster limits --rate 1KiB")
		s.expect("change apply --remove m3 --yes --detach", exitOK, warning, "cluster change watch c-")
		says("status", warning, release)
		says("change status", warning, release)
		says("change abort --yes", warning, release)
		says("status", warning, release)
		s.expect("change watch", exitFailed, "no change is running", "aborted", warning)

		key := "k"
		for s.Owner("slow", key) != 3 {
			key += "k"
		}
		go hold.Ask(proceeds, s.Node(0), key, actor.None{})
		apply := s.begin("change apply --remove m3 --yes")
		time.Sleep(time.Second)
		s.do("cluster limits --rate 0")
		s.until("the change ends", func() bool { return s.placement().Running == nil })
		says("status", warning, release)
		says("change status", "hands over its last copies", release)
		watch := s.begin("change watch")
		time.Sleep(time.Second)
		proceed()
		apply(exitOK, warning, release)
		watch(exitOK, warning, release)

		s.untilState("m3", "left (requested)")
		s.Kill(3)
		s.Settle()
		says("status", release, warning)
		says("change status "+s.placement().Changes()[0].ID, release, warning)
		s.expect("change status", exitFailed, "no change is running", release, "cluster status, or: cluster change status c-")
		s.expect("change apply --members m0,m1,m2", exitOK, release)
		says("events", "member m3 has left", "is down")
	})
}

func TestStatusDoesNotCountTheFirstRingAsAChange(t *testing.T) {
	inScene(t, 3, func(t *testing.T, s *scene) {
		if out := s.do("cluster status"); strings.Contains(out, "last change") {
			t.Errorf("got\n%swant no last change", out)
		}
	})
}
