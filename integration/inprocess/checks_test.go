package inprocess

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/machine"
)

func inThreeZones(i int, cfg *chainmail.Config) { cfg.Zone = fmt.Sprint("z", i%3) }

// wantWarning fails the test unless err refuses a change for the named warning.
func wantWarning(t *testing.T, err error, name string) {
	t.Helper()
	if !errors.Is(err, chainmail.ErrRefused) || !strings.Contains(err.Error(), fmt.Sprintf("accept the warning %q", name)) {
		t.Errorf("got %v, want a refusal for the warning %s", err, name)
	}
}

// Each of three members could leave a ring of four. When all try at once, only one may.
func TestConcurrentLeavesKeepAllReplicas(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 4}, func(t *testing.T, c *chainmailtest.Cluster) {
		errs := make([]error, 3)
		var wg sync.WaitGroup
		for i := range errs {
			wg.Go(func() { errs[i] = c.Node(i + 1).Leave(waitContext(t)) })
		}
		wg.Wait()
		errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
		if len(errs) != 2 {
			t.Errorf("got the errors %v, want that one member leaves", errs)
		}
		for _, err := range errs {
			wantWarning(t, err, admin.WarnReplicas)
		}
	})
}

// A zone that is down stays on the ring. So it serves as soon as it is back, and a second zone may fail.
func TestOnlyAnOperatorRemovesAZone(t *testing.T) {
	o := chainmailtest.Options{Members: 6, Durable: true, RemoveDownAfter: 5 * time.Second, Config: inThreeZones}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		checkKeys := putKeys(t, c)
		co := coordinator.Of(c.Node(0))
		c.Kill(2, 5)
		until(t, "the removal is held back", func() bool { return co.Placement().HeldBack.Check == admin.WarnZones })
		_, err := co.Submit(waitContext(t), admin.ChangeRequest{Remove: []string{"m2", "m5"}})
		wantWarning(t, err, admin.WarnZones)
		c.Restart(2, 5)
		c.Kill(1, 4)
		checkKeys()
	})
}

// shiftedClock has a wall clock that is wrong by the given time.
type shiftedClock time.Duration

func (shiftedClock) Now() time.Time    { return time.Now() }
func (c shiftedClock) Wall() time.Time { return time.Now().Add(time.Duration(c)) }

// A member whose clock is wrong would own no keys. It is refused, whoever submits the change.
func TestJoinerWithWrongClockIsRefused(t *testing.T) {
	o := chainmailtest.Options{Config: func(i int, cfg *chainmail.Config) {
		machine.Of(cfg).Clock = shiftedClock(0)
		if i == 3 {
			machine.Of(cfg).Clock = shiftedClock(8 * time.Hour)
		}
	}}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		c.Standby(1)
		_, err := c.Node(0).Coordinator().Submit(waitContext(t), admin.ChangeRequest{Add: []string{"m3"}})
		wantWarning(t, err, admin.WarnClock)
		wantWarning(t, c.Node(3).JoinRing(waitContext(t)), admin.WarnClock)
		if err := c.Node(3).JoinRing(waitContext(t), chainmail.Accept(admin.WarnClock)); err != nil {
			t.Fatal(err)
		}
		for _, m := range c.Node(3).Admin().Members(t.Context()) {
			if isOff := m.ClockOffset.Abs() > admin.MaxClockOffset; isOff != (m.ID == "m3") {
				t.Errorf("member %s: got the offset %s", m.ID, m.ClockOffset)
			}
		}
	})
}

// README's snippet: the new member starts after Submit, and the removed ones are switched off at once.
func TestSubmitAndWaitNeedNoOtherWait(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 5, Latency: 15 * time.Millisecond}, func(t *testing.T, c *chainmailtest.Cluster) {
		checkKeys := putKeys(t, c)
		co := c.Node(0).Coordinator()
		result := make(chan error)
		go func() {
			ch, err := co.Submit(waitContext(t), admin.ChangeRequest{Add: []string{"m5"}, Remove: []string{"m2", "m3", "m4"}})
			if err == nil {
				_, err = co.Wait(waitContext(t), ch.ID)
			}
			result <- err
		}()
		time.Sleep(10 * time.Second)
		c.Standby(1)
		if err := <-result; err != nil {
			t.Fatal(err)
		}
		c.Kill(2, 3, 4)
		checkKeys()
		c.Add(1) // needs a Raft quorum
	})
}

// The leader replaces a join when another member dies. The operator's goal is still reached.
func TestWaitFollowsAReplacedChange(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 4, RemoveDownAfter: 3 * time.Second}, func(t *testing.T, c *chainmailtest.Cluster) {
		putRandom(t, c.Node(0), 16, 8<<10)
		c.Standby(1)
		co := coordinator.Of(c.Node(0))
		if err := co.SetLimits(waitContext(t), membership.Limits{Rate: 4 << 10}); err != nil {
			t.Fatal(err)
		}
		first := must(co.Submit(waitContext(t), admin.ChangeRequest{Add: []string{"m4"}}))
		c.Kill(3)
		last, err := co.Wait(waitContext(t), first.ID)
		if err != nil || last.ID == first.ID || !membership.In(co.Placement().Base, "m4") {
			t.Errorf("got %+v and %v in %s, want that a later change has added m4", last, err, co.Placement())
		}
	})
}

func TestVoterLosesVoteAsNonVoter(t *testing.T) {
	isRestarted := false
	o := chainmailtest.Options{Members: 4, Durable: true, Config: func(i int, cfg *chainmail.Config) { cfg.NonVoter = isRestarted }}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		isRestarted = true
		c.Restart(1)
		until(t, "m1 has no vote", func() bool { return c.Node(0).Admin().Members(t.Context())[1].Role == "non-voter" })
	})
}

func TestNonVotersKeepVotesThatRaftNeeds(t *testing.T) {
	isRestarted := false
	o := chainmailtest.Options{Members: 3, Durable: true, Config: func(_ int, cfg *chainmail.Config) { cfg.NonVoter = isRestarted }}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		isRestarted = true
		for _, i := range []int{1, 2} {
			c.Kill(i)
			c.Restart(i)
			ready(t, c.Node(i))
		}
		time.Sleep(20 * time.Second)
		for _, m := range c.Node(0).Admin().Members(t.Context()) {
			if m.Role != "voter" {
				t.Errorf("got %s as %s, want three voters", m.ID, m.Role)
			}
		}
	})
}
