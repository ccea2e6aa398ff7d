package chainmail

import (
	"cmp"
	"fmt"

	"chainmail/engine/protocol"
	"chainmail/internal/descriptors"
	"chainmail/transport"
)

// Limits bounds the resources that callers, clients and other members can use on one member.
// Fields with the zero value take the values of DefaultLimits. Admin.SetLimits replaces the limits
// of a running member.
type Limits struct {
	// Memory limits the resident anonymous memory of the whole process, in bytes. It is at least
	// 64 MiB. The member sizes its caches by it, and lowers Queued, QueuedBytes, ClientBytes and
	// ClientConnections to fit. It controls the soft limit of the Go runtime until it stops. The
	// default is 90% of the limit of the cgroup. If GOMEMLIMIT or the program has set a soft limit,
	// the default is to use that one unchanged.
	Memory int64

	Queued int // queued messages, over all keys

	// QueuedBytes is the total size of queued messages. The same limit applies to HTTP request
	// bodies, which are counted separately. A request that delivers durable messages is queued even
	// if it is too large. The member then refuses all other messages until that request has run.
	QueuedBytes int

	Mailbox int // queued calls per key
	// State is the maximum size in bytes of a key's state, and of a message. Each page of a state
	// (a field, entry or block) counts as its name and data plus 24 bytes of overhead. State must
	// not exceed MaxMessage.
	State int

	// PendingPerAddress limits the connections to BindAddr from one remote address that have not
	// identified themselves yet. Raise it if many members share an address. Local ones are exempt.
	PendingPerAddress int

	// Limits of clients, which are not members. See package client.
	ClientConnections int // connections of all clients; at most about an eighth of the limit on open files
	ClientCalls       int // in-flight calls per connection
	ClientBytes       int // size of these calls; all connections together may have twice as much
}

// defaultClientBytes fits several messages of the maximum size.
const defaultClientBytes = 64 << 20

// DefaultLimits returns the resource limits that a member has unless others are configured.
func DefaultLimits() Limits { return Limits{}.complete() }

// namedLimit describes one resource limit, so that code can loop over all fields of Limits: its
// name in config.hcl, a pointer to the field, and its default.
type namedLimit struct {
	name      string
	value     *int
	byDefault int
}

func (l *Limits) all() []namedLimit {
	c, t := protocol.DefaultLimits, transport.DefaultLimits
	return []namedLimit{
		{"max_message", &l.State, c.State}, {"queued_messages", &l.Queued, c.Queued},
		{"queued_bytes", &l.QueuedBytes, c.QueuedBytes}, {"mailbox", &l.Mailbox, c.Mailbox},
		{"pending_per_address", &l.PendingPerAddress, t.SilentFrom},
		{"client_connections", &l.ClientConnections, t.Clients}, {"client_calls", &l.ClientCalls, t.ClientCalls},
		{"client_bytes", &l.ClientBytes, defaultClientBytes},
	}
}

func (l Limits) complete() Limits {
	for _, x := range l.all() {
		*x.value = cmp.Or(*x.value, x.byDefault)
	}
	return l
}

func (l Limits) check() error {
	for _, x := range l.all() {
		if *x.value < 0 {
			return fmt.Errorf("config: limits.%s is %d; it must not be negative", x.name, *x.value)
		}
	}
	if l.Memory != 0 && l.Memory < minMemory {
		return fmt.Errorf("config: limits.memory is %.3gMiB; at least %dMiB are needed, or 0 for the default",
			float64(l.Memory)/(1<<20), minMemory>>20)
	}
	if l.State > MaxMessage {
		return fmt.Errorf("config: the size limit of a state is %d bytes; at most %d are allowed, "+
			"because a state must fit in one message between members", l.State, MaxMessage)
	}
	return nil
}

func (l Limits) core() protocol.Limits {
	return protocol.Limits{Queued: l.Queued, QueuedBytes: l.QueuedBytes, Mailbox: l.Mailbox, State: l.State}
}

func (l Limits) transport() transport.Limits {
	files := descriptors.Current()
	return transport.Limits{Members: min(transport.DefaultLimits.Members, files.FromMembers),
		Silent: files.Unidentified, SilentFrom: l.PendingPerAddress,
		Clients: l.ClientConnections, ClientCalls: l.ClientCalls}
}

// byName returns the limits under their names in config.hcl.
func (l Limits) byName() map[string]int {
	out := map[string]int{"memory": int(l.Memory)}
	for _, x := range l.all() {
		out[x.name] = *x.value
	}
	return out
}
