// Package remote has the requests that clients send to members. Package client sends them, and
// internal/member answers them.
//
// A client is a program that is no member. It opens connections of the class client, see package
// transport. Each request begins with the client's token: its length (1 byte) and its bytes. A
// client that is known by its certificate needs none. There are two kinds of requests:
//
//   - [Call] has one message to a key, as a core.Ask in the encoding of engine/wire. The response is
//     a core.Answer. With the ID 0, the response only tells that the message was accepted. Deadline
//     is the time left, and the head has the time on the client's clock.
//   - [Placement] has a revision and a sum (8 bytes each, big-endian). The response is the placement,
//     in JSON, as soon as its revision is higher and its sum differs. If there is none within
//     [Wait], the response is empty.
//
// A client computes from the placement which member owns a key, and sends the message there. If
// that member does not own the key, it passes the message on, as it does for callers of its own.
// Each answer names the version of the member's placement. So a client that has an older one gets
// its answer and asks for the newer placement.
//
// A client takes no part in the protocol of a key, and cannot lose or double a write:
//
//   - The member that gets its message acts as the caller, and finds the owner by its own placement. A
//     client with an old or a wrong placement costs a detour.
//   - The client sends a message again only if it was certainly not run, or has a request id.
//   - Members measure how long each message was on its way. So a key does not take an old request for
//     a new one after it has forgotten the first attempt.
//   - A member that is still starting answers no requests, and the client asks another one.
//   - The client leaves a member that has not answered a ping for 1.5 seconds, and repeats its calls at
//     another one.
package remote

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"time"

	"chainmail/coordinator/membership"
)

// Kinds of requests.
const (
	Call uint8 = 1 + iota
	Placement
	Watch // like Call, for core.WatchMethod; these requests wait for long, so they have a limit of their own
)

// MaxToken is the largest length of a token, in bytes.
const MaxToken = 255

// AppendToken begins a request.
func AppendToken(dst []byte, token string) []byte {
	return append(append(dst, uint8(len(token))), token...)
}

// CutToken returns the token of a request, and the rest.
func CutToken(b []byte) (token string, rest []byte, err error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return "", nil, fmt.Errorf("request of %d bytes: its token is not complete", len(b))
	}
	n := 1 + int(b[0])
	return string(b[1:n]), b[n:], nil
}

// Wait is how long a member waits for a newer placement before it answers that there is none.
const Wait = 2 * time.Second

// Seen identifies the placement that a client has.
type Seen struct {
	Revision uint64
	Sum      uint64 // of what clients are shown, without the revision
}

// Append appends the encoding.
func (s Seen) Append(dst []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, s.Revision), s.Sum)
}

// ParseSeen parses the output of Append.
func ParseSeen(b []byte) (Seen, error) {
	if len(b) != 16 {
		return Seen{}, fmt.Errorf("request for the placement of %d bytes; it has 16", len(b))
	}
	return Seen{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}, nil
}

// View is what clients are shown of a placement.
type View struct {
	Seen
	Of   *membership.Placement // the placement, as the member has it
	Body []byte                // the encoding
}

// Show returns what clients are shown of a placement: where keys are now, and which types the
// members have. They are not shown what members report, who has changed the cluster, and why.
func Show(p *membership.Placement) (*View, error) {
	q := &membership.Placement{ClusterID: p.ClusterID, Version: p.Version, Base: p.Base, Ring: p.Ring, Replicas: p.Replicas, Kept: p.Kept, TypeSets: p.TypeSets,
		Schemas: p.Schemas}
	for _, m := range p.Members {
		q.Members = append(q.Members, membership.Member{ID: m.ID, Address: m.Address, Phase: m.Phase, Down: m.Down, Refilling: m.Refilling, Types: m.Types})
	}
	v := &View{Of: p, Seen: Seen{p.Revision, membership.Digest(q)}}
	q.Revision = p.Revision
	var err error
	v.Body, err = json.Marshal(q)
	return v, err
}

// Parse returns the placement in a response. Fields of later versions are ignored.
func Parse(b []byte) (*membership.Placement, Seen, error) {
	p := new(membership.Placement)
	if err := json.Unmarshal(b, p); err != nil {
		return nil, Seen{}, fmt.Errorf("parse a placement of %d bytes: %w", len(b), err)
	}
	v, err := Show(p)
	if err != nil {
		return nil, Seen{}, err
	}
	return p, v.Seen, nil
}
