package coordinator

import (
	"fmt"
	"reflect"

	"chainmail/coordinator/membership"
	"chainmail/coordinator/msgpack"
)

// authorizeRequest returns an error unless the sending member is authorized to make a request.
// Members that the placement lists may make any request, except that they may join only under
// their own ID, and only voters may send KindRecover to a voter. An unlisted process may also hold
// a valid member certificate. It may only bootstrap, or join and register under its own ID, and
// read what a joining member needs to know.
func (c *requestHandler) authorizeRequest(from string, kind uint8, payload []byte) error {
	// Check a relayed request here, because the leader sees only the relaying member as the
	// sender.
	if kind == KindPass && len(payload) > 0 {
		kind = payload[0]
		payload = payload[1:]
	}
	// A recovery replaces the whole Raft log, so a standby must not force one on a voter.
	servers := c.servers()
	if kind == KindRecover && hasVote(servers, c.cfg.Self.ID) && !hasVote(servers, from) {
		return fmt.Errorf("member %s sends a new log to member %s, which takes one only from members with a vote",
			from, c.cfg.Self.ID)
	}
	p := c.Placement()
	_, listed := p.Member(from)
	// A join under another ID could take that member's vote or address, so it is checked below.
	if listed && kind != KindJoin {
		return nil
	}
	subject := "" // the member that the request is about
	switch kind {
	case KindStatus, KindPlacement, KindDigest, KindProof: // reads that a joining member needs
		return nil
	case KindReserve: // a new cluster lists nobody, and a reservation does not affect an existing one
		return nil
	case KindSurvivor, KindRecover:
		// A member that restarted without a leader may not have a placement yet, so use Raft's
		// configuration.
		if _, known := c.server(from); known {
			return nil
		}
	case KindPropose: // its own registration is how a process becomes listed
		subject = registeredID(payload)
	case KindJoin, KindClaim, KindVerdict:
		id, err := requesterID(payload)
		if err != nil {
			return fmt.Errorf("request of member %s: %w", from, err)
		}
		subject = id
	}
	switch {
	case subject != "" && subject == from:
		return nil
	case listed:
		return fmt.Errorf("member %s asks to join as member %q; a member can only join under its own id",
			from, subject)
	}
	return fmt.Errorf("request of member %s, which version %d does not list: %w", from, p.Version, ErrUnlisted)
}

// requesterID returns the member ID in a joinRequest, a claimRequest or a VerdictRequest.
func requesterID(payload []byte) (string, error) {
	var q claimRequest
	err := msgpack.Unmarshal(payload, &q)
	return q.ID, err
}

// registeredID returns the ID of the member that an encoded command registers, or "" if the command
// does anything else.
func registeredID(b []byte) string {
	cmd, err := msgpack.DecodeCommand(b)
	plain := membership.Command{Format: cmd.Format, At: cmd.At, Register: cmd.Register}
	if err != nil || cmd.Register == nil || !reflect.DeepEqual(cmd, plain) {
		return ""
	}
	return cmd.Register.Member.ID
}
