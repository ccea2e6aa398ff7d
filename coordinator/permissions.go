package coordinator

import (
	"encoding/json"
	"fmt"
	"reflect"

	"chainmail/coordinator/membership"
)

// allow returns an error for a request that its sender may not make. Members in the log may make
// all requests. Another process may also have a member's certificate. It may only ask to join under
// its own id, and read what a joining member needs to know.
func (c *answerer) allow(from string, kind uint8, payload []byte) error {
	if kind == KindPass && len(payload) > 0 { // the leader sees only the member that passes a request on, so that member checks the sender
		kind, payload = payload[0], payload[1:]
	}
	if servers := c.servers(); kind == KindRecover && hasVote(servers, c.cfg.Self.ID) && !hasVote(servers, from) {
		return fmt.Errorf("member %s sends a new log to member %s, which takes one only from members with a vote", from, c.cfg.Self.ID)
	}
	p := c.Placement()
	_, listed := p.Member(from)
	if listed && kind != KindJoin {
		return nil
	}
	about := ""
	switch kind {
	case KindStatus, KindPlacement, KindDigest, KindListed, KindProof:
		return nil
	case KindRemains, KindRecover: // without a leader, a member that has started does not know the placement yet
		if _, known := c.server(from); known {
			return nil
		}
	case KindPropose:
		about = registers(payload)
	case KindJoin, KindClaim, KindDepart:
		var q claimRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return fmt.Errorf("request of member %s: %w", from, err)
		}
		about = q.ID
	}
	switch {
	case about != "" && about == from:
		return nil
	case listed:
		return fmt.Errorf("member %s asks to join as member %q; a member can only join under its own id", from, about)
	}
	return fmt.Errorf("request of member %s, which version %d does not list: %w", from, p.Version, ErrUnlisted)
}

// registers returns the member that a command registers, or "" if the command does anything else.
func registers(b []byte) string {
	cmd, err := membership.Decode(b)
	if err != nil || cmd.Register == nil || !reflect.DeepEqual(cmd, membership.Command{Format: cmd.Format, At: cmd.At, Register: cmd.Register}) {
		return ""
	}
	return cmd.Register.Member.ID
}
