package coordinator

import (
	"fmt"
	"reflect"

	"chainmail/coordinator/membership"
	"chainmail/coordinator/msgpack"
)

// allow returns an error unless the sending member is authorized to make a request. Members that
// the placement lists may make any request, except that they may join only under their own ID, and
// only voters may send KindRecover to a voter. An unlisted process may also hold a valid member
// certificate. It may only bootstrap, or join and register under its own ID, and read what
// a joining member needs to know.
func (c *requestHandler) allow(from string, kind uint8, payload []byte) error {
	// Check a relayed request here, because the leader sees only the relaying member as the
	// sender.
	if kind == KindPass && len(payload) > 0 {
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
	case KindStatus, KindPlacement, KindDigest, KindProof:
		return nil
	case KindReserve: // a new cluster lists nobody, and a reservation does not affect an existing one
		return nil
	case KindRemains, KindRecover:
		// A member that restarted without a leader may not have a placement yet, so use Raft's
		// configuration.
		if _, known := c.server(from); known {
			return nil
		}
	case KindPropose:
		about = registers(payload)
	case KindJoin, KindClaim, KindVerdict:
		id, err := requesterID(payload)
		if err != nil {
			return fmt.Errorf("request of member %s: %w", from, err)
		}
		about = id
	}
	switch {
	case about != "" && about == from:
		return nil
	case listed:
		return fmt.Errorf("member %s asks to join as member %q; a member can only join under its own id", from, about)
	}
	return fmt.Errorf("request of member %s, which version %d does not list: %w", from, p.Version, ErrUnlisted)
}

// requesterID returns the member ID in a joinRequest, a claimRequest or a VerdictRequest.
func requesterID(payload []byte) (string, error) {
	var q claimRequest
	err := msgpack.Unmarshal(payload, &q)
	return q.ID, err
}

// registers returns the ID of the member that an encoded command registers, or "" if the command
// does anything else.
func registers(b []byte) string {
	cmd, err := msgpack.DecodeCommand(b)
	plain := membership.Command{Format: cmd.Format, At: cmd.At, Register: cmd.Register}
	if err != nil || cmd.Register == nil || !reflect.DeepEqual(cmd, plain) {
		return ""
	}
	return cmd.Register.Member.ID
}
