package coordinator

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
)

func TestCommandLimiter(t *testing.T) {
	t.Parallel()
	const commandEvery = time.Second / commandsPerSecond
	var p commandLimiter
	now := time.Now()
	send := func(member string, times int) (allowed int) {
		for range times {
			if p.allow(member, now) {
				allowed++
			}
		}
		return allowed
	}
	if n := send("a", 2*commandBurst); n != commandBurst {
		t.Errorf("%d commands are allowed, want %d", n, commandBurst)
	}
	if n := send("b", 1); n != 1 {
		t.Error("one member uses up what another one may send")
	}
	now = now.Add(7 * commandEvery)
	if n := send("a", commandBurst); n != 7 {
		t.Errorf("%d commands are allowed after 7 times %s", n, commandEvery)
	}
	for i := range 10 * maxLimiters {
		now = now.Add(commandEvery)
		send(fmt.Sprint("m", i), 1)
	}
	if n := len(p.byMember); n > maxLimiters+1 {
		t.Errorf("%d members are remembered", n)
	}
}

// TestCommandsOfOneMemberAreBounded lets a member flood the leader with commands. The leader must
// refuse them and still serve others.
func TestCommandsOfOneMemberAreBounded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		lead := c.leader()
		var others []string
		for id := range c.members {
			if id != lead.id {
				others = append(others, id)
			}
		}
		b, err := command.Encode(membership.Command{Limits: &membership.LimitsCommand{}})
		if err != nil {
			t.Fatal(err)
		}
		c.eventually("the flood is refused", func() bool {
			for range commandBurst {
				_, err := lead.HandleRequest(c.ctx, others[0], RequestRelay.Kind, msgpack.Marshal(RelayedRequest{}))
				if errors.Is(err, ErrBusy) {
					return true
				}
			}
			return false
		})
		if _, err := lead.HandleRequest(c.ctx, others[1], RequestPropose.Kind, msgpack.Marshal(b)); err != nil {
			t.Errorf("another member is refused: %v", err)
		}
	})
}
