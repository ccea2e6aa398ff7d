package peer

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"chainmail/internal/msgpack"
)

// Role is a set of the ways in which the receiver of a request can know its sender.
type Role uint8

const (
	// Anyone is each process with the credentials of a member, also one that has not joined yet.
	Anyone Role = 1 << iota
	// Listed is a member that the receiver's placement lists.
	Listed
	// Server is a member in the receiver's Raft configuration, which it knows even without a leader.
	Server
	// Voter is a Server with a vote. A receiver without a vote counts each Listed or Server as a Voter.
	Voter
	// Subject is the member that the query is about. The query must have the method Subject() string.
	Subject
)

// String describes the senders that have one of the roles.
func (r Role) String() string {
	var names []string
	for i, name := range []string{"anyone", "listed members", "members of the Raft group", "members with a vote", "a member about itself"} {
		if r&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, " or ")
}

// ErrDenied is returned by Authorize for a sender that has none of the roles of a request.
var ErrDenied = errors.New("not permitted")

// None is the query or the answer of a request that has none.
type None = struct{}

// Request declares a request with queries of type Q and answers of type A.
type Request[Q, A any] struct {
	Kind          uint8
	Name          string // for errors
	From          Role   // the sender needs one of these
	IsRateLimited bool   // it causes work for Raft, so a sender may make only so many in a second
}

// Destination delivers an encoded query, and returns the encoded answer.
type Destination func(ctx context.Context, kind uint8, payload []byte) ([]byte, error)

// Call sends q, and waits for the answer. It returns the error of the destination as it is.
func (r Request[Q, A]) Call(ctx context.Context, to Destination, q Q) (answer A, _ error) {
	b, err := to(ctx, r.Kind, msgpack.Marshal(q))
	if err != nil {
		return answer, err
	}
	if err := msgpack.Unmarshal(b, &answer); err != nil {
		return answer, fmt.Errorf("decode the answer to the request %q: %w; do the members run the same version?", r.Name, err)
	}
	return answer, nil
}

// Handle makes m answer the request with f. It panics if the kind is taken, or if MessagePack cannot carry Q or A.
func (r Request[Q, A]) Handle(m *Mux, f func(context.Context, Q) (A, error)) {
	if err := errors.Join(msgpack.CheckType(reflect.TypeFor[Q]()), msgpack.CheckType(reflect.TypeFor[A]())); err != nil {
		panic(fmt.Sprintf("request %q: %v", r.Name, err))
	}
	if other := m.routes[r.Kind]; other != nil {
		panic(fmt.Sprintf("the requests %q and %q have the same kind", r.Name, other.name))
	}
	m.routes[r.Kind] = &route{
		name: r.Name, from: r.From, isRateLimited: r.IsRateLimited,
		queryType: reflect.TypeFor[Q](), answerType: reflect.TypeFor[A](),
		isAbout: func(payload []byte, member string) bool {
			var q Q
			return msgpack.Unmarshal(payload, &q) == nil && any(q).(interface{ Subject() string }).Subject() == member
		},
		answer: func(ctx context.Context, payload []byte) ([]byte, error) {
			var q Q
			if err := msgpack.Unmarshal(payload, &q); err != nil {
				return nil, fmt.Errorf("decode the request %q: %w; do the members run the same version?", r.Name, err)
			}
			answer, err := f(ctx, q)
			if err != nil {
				return nil, err
			}
			return msgpack.Marshal(answer), nil
		},
	}
}

// Mux dispatches requests by their kinds. The zero value has no handlers. After the last call of Handle, it
// is safe for concurrent use.
type Mux struct{ routes [256]*route }

type route struct {
	name          string
	from          Role
	isRateLimited bool
	queryType     reflect.Type
	answerType    reflect.Type
	isAbout       func(payload []byte, member string) bool
	answer        func(ctx context.Context, payload []byte) ([]byte, error)
}

// Handles reports whether m has a handler for a kind.
func (m *Mux) Handles(kind uint8) bool { return m.routes[kind] != nil }

// Types returns the types of all queries and answers, under names such as "0x40.query". Tests pin their fields.
func (m *Mux) Types() map[string]reflect.Type {
	types := map[string]reflect.Type{}
	for kind, r := range m.routes {
		if r != nil {
			types[fmt.Sprintf("%#x.query", kind)] = r.queryType
			types[fmt.Sprintf("%#x.answer", kind)] = r.answerType
		}
	}
	return types
}

// IsRateLimited returns the field of that name of a request.
func (m *Mux) IsRateLimited(kind uint8) bool { return m.Handles(kind) && m.routes[kind].isRateLimited }

// Authorize returns ErrDenied unless a sender may make a request. roles need not include Anyone and Subject.
// An unknown kind is denied too, except to a Listed sender, whom Answer then tells that it is unknown.
func (m *Mux) Authorize(sender string, roles Role, kind uint8, payload []byte) error {
	r := m.routes[kind]
	if r == nil {
		r = &route{name: fmt.Sprint(kind), from: Listed}
	}
	if r.from&(roles|Anyone) != 0 || r.from&Subject != 0 && sender != "" && r.isAbout(payload, sender) {
		return nil
	}
	return fmt.Errorf("request %q of member %s: %w; it is accepted only from %s", r.name, sender, ErrDenied, r.from)
}

// Answer runs the handler of a request. It is the Destination of a member's requests to itself.
func (m *Mux) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	if !m.Handles(kind) {
		return nil, fmt.Errorf("request of kind %d is not known; do the members run the same version?", kind)
	}
	return m.routes[kind].answer(ctx, payload)
}

// Network connects the parts of a member with the same parts of all members, including itself.
type Network interface {
	// Mux returns the handlers of this member. Add to them only before the member starts.
	Mux() *Mux
	// To returns the destination for the member with the given ID.
	To(member string) Destination
}
