package calls

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// This file defines the protocol between clients and members. Package client sends the
// requests, and internal/member answers them.
//
// A client is a process that is not a member. It opens connections of the class "client", see
// package transport. Each request begins with the client's authentication token: its length (1
// byte) and its bytes. The token may be empty if the client has a certificate. There are two main
// kinds of requests:
//
//   - KindCall carries one message to a key, as a protocol.Ask encoded by engine/wire. The response is a
//     protocol.Answer. If the ID is 0, the response only confirms that the message was accepted.
//     Deadline is the time left, and the message header has the time on the client's clock. From
//     upgrade.AnnotatedMessages on it also has that version, and the answer may then have an annotation.
//   - KindPlacement is a long poll. It carries the revision and the digest of the client's placement
//     (8 bytes each, big-endian). The response is the member's placement in JSON, as soon as its
//     revision is higher and its digest differs. Otherwise the response is empty, after PlacementWait.
//
// A client computes the owner of a key from the placement, and sends the message there. If that
// member does not own the key, it forwards the message, as it does for local callers. Each answer
// carries the version of the member's placement. So a client with a stale placement still gets its
// answer, and then fetches the newer placement.
//
// A client takes no part in the replication protocol, and cannot lose or duplicate a write:
//
//   - The member that receives its message acts as the caller, and finds the owner from its own
//     placement. A stale or wrong placement in the client only costs an extra hop.
//   - The client retries a message only if it was certainly not run, or has a request ID.
//   - Members measure how long each message was in transit. So a delayed retry is not mistaken for
//     a new request after the first attempt was evicted from the dedup table.
//   - A member that is still starting, or knows that it is lost, answers no requests. The client
//     asks another one.
//   - The client gives up on a member that has not answered a ping for 1.5 seconds, and retries
//     its calls on another one.

// The kinds of requests that a client sends to a member.
const (
	KindCall uint8 = 1 + iota
	KindPlacement
	KindWatch // like KindCall, for watchers (see IsWatch); these long polls have a separate limit
)

// IsWatch reports whether a method is a watcher's long poll, which a client sends as KindWatch.
func IsWatch(method string) bool { return protocol.MethodOf(method).IsWatch }

// MaxToken is the maximum length of an authentication token, in bytes.
const MaxToken = 255

// AppendToken appends the length-prefixed authentication token with which every request of a
// client begins.
func AppendToken(dst []byte, token string) []byte {
	return append(append(dst, uint8(len(token))), token...)
}

// CutToken splits a client's request into its authentication token and the rest.
func CutToken(b []byte) (token string, rest []byte, err error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return "", nil, fmt.Errorf("request of %d bytes: its token is not complete", len(b))
	}
	n := 1 + int(b[0])
	return string(b[1:n]), b[n:], nil
}

// PlacementWait is how long a member holds a client's long poll for a newer placement before it
// answers that there is none.
const PlacementWait = 2 * time.Second

// Seen identifies the placement that a client has, so that a member sends it only a newer one.
type Seen struct {
	Revision uint64
	Sum      uint64 // digest of the client-visible fields, excluding the revision
}

// Append appends the encoding of s, which is a client's request for a newer placement.
func (s Seen) Append(dst []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, s.Revision), s.Sum)
}

// ParseSeen decodes a client's request for a newer placement, which names the one that it has.
func ParseSeen(b []byte) (Seen, error) {
	if len(b) != 16 {
		return Seen{}, fmt.Errorf("placement request is %d bytes, want 16", len(b))
	}
	return Seen{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}, nil
}

// View is the part of a placement that clients may see.
type View struct {
	Seen
	Of   *membership.Placement // the member's full placement
	Body []byte                // the client-visible fields, as JSON
}

// NewView returns the part of a placement that clients may see: where keys are now, and which
// actor types the members have. It omits the members' reports, and who changed the cluster and
// why.
func NewView(p *membership.Placement) (*View, error) {
	q := &membership.Placement{ClusterID: p.ClusterID, Version: p.Version, Base: p.Base, Ring: p.Ring,
		Replicas: p.Replicas, Kept: p.Kept, TypeSets: p.TypeSets, Schemas: p.Schemas, Constraints: p.Constraints,
		Builds: p.Builds, Conversions: p.Conversions, Steering: p.Steering.Routing()}
	for _, m := range p.Members {
		q.Members = append(q.Members, membership.Member{ID: m.ID, Address: m.Address, Phase: m.Phase,
			Down: m.Down, Refilling: m.Refilling, Types: m.Types})
	}
	if p.Cluster() >= upgrade.AnnotatedMessages { // clients must learn of this at once, so the digest covers it
		q.ClusterVersion = p.ClusterVersion
	}
	v := &View{Of: p, Seen: Seen{p.Revision, membership.Digest(q)}}
	q.Revision = p.Revision
	// A client of version 0.1.0 would compute another digest. So they learn of an earlier version with the next change.
	q.ClusterVersion = p.ClusterVersion
	var err error
	v.Body, err = json.Marshal(q)
	return v, err
}

// ParseView decodes the placement that a member has sent to a client. Unknown fields are ignored.
func ParseView(b []byte) (*membership.Placement, Seen, error) {
	p := new(membership.Placement)
	if err := json.Unmarshal(b, p); err != nil {
		return nil, Seen{}, fmt.Errorf("parse a placement of %d bytes: %w", len(b), err)
	}
	v, err := NewView(p)
	if err != nil {
		return nil, Seen{}, err
	}
	return p, v.Seen, nil
}
