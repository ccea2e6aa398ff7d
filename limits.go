package chainmail

import (
	"cmp"
	"fmt"

	"chainmail/coordinator"
	"chainmail/engine/core"
	"chainmail/transport"
)

// Limits bounds the resources that callers, clients and other members can use on one member.
// Fields with the zero value take the values of DefaultLimits. Admin.SetLimits replaces the limits
// of a running member.
type Limits struct {
	Queued      int // queued messages, over all keys
	QueuedBytes int // total size of queued messages; also limits HTTP request bodies, which are counted separately
	Mailbox     int // queued messages per key
	// State is the maximum size in bytes of a key's state, and of a message. Each page of a state
	// (a field, entry or block) counts as its name and data plus 24 bytes of overhead. State must
	// not exceed MaxMessage.
	State int

	// Limits on inbound connections to BindAddr.
	Connections       int // connections from all members
	MemberConnections int // connections from one member
	PendingHandshakes int // connections that have not identified themselves yet
	PendingPerAddress int // the same, per remote address; local connections are exempt

	// Limits of clients, which are not members. See package client.
	ClientConnections int // connections of all clients
	ClientCalls       int // in-flight calls per connection
	ClientBytes       int // total size of these calls

	// Limits on the load that each other member can cause on this one.
	ActivationRate int // activations started by its messages, per second
	PrepareRate    int // its attempts to take ownership of the same key, per second
	Pulls          int // its queued requests for copies
	ProposalRate   int // its Raft commands per second, with bursts of up to 500
}

// DefaultLimits returns the defaults of Limits.
func DefaultLimits() Limits { return Limits{}.complete() }

// namedLimit is a field of Limits with its name in config.hcl and its default.
type namedLimit struct {
	name      string
	value     *int
	byDefault int
}

func (l *Limits) all() []namedLimit {
	c, t := core.DefaultLimits, transport.DefaultLimits
	return []namedLimit{
		{"max_message", &l.State, c.State}, {"queued_messages", &l.Queued, c.Queued},
		{"queued_bytes", &l.QueuedBytes, c.QueuedBytes}, {"mailbox", &l.Mailbox, c.Mailbox},
		{"connections", &l.Connections, t.Members}, {"member_connections", &l.MemberConnections, t.OneMember},
		{"pending_handshakes", &l.PendingHandshakes, t.Silent}, {"pending_per_address", &l.PendingPerAddress, t.SilentFrom},
		{"client_connections", &l.ClientConnections, t.Clients}, {"client_calls", &l.ClientCalls, t.ClientCalls},
		{"client_bytes", &l.ClientBytes, t.ClientBytes},
		{"activation_rate", &l.ActivationRate, c.Starts}, {"prepare_rate", &l.PrepareRate, c.Prepares},
		{"pulls", &l.Pulls, c.Pulls}, {"proposal_rate", &l.ProposalRate, coordinator.DefaultCommands},
	}
}

func (l Limits) complete() Limits {
	for _, x := range l.all() {
		*x.value = cmp.Or(*x.value, x.byDefault)
	}
	return l
}

// Unset returns the config.hcl name of the first limit that is zero, or "" if there is none.
func (l Limits) Unset() string {
	for _, x := range l.all() {
		if *x.value == 0 {
			return x.name
		}
	}
	return ""
}

func (l Limits) check() error {
	for _, x := range l.all() {
		if *x.value < 0 {
			return fmt.Errorf("config: the limit %s is %d; none is below 0", x.name, *x.value)
		}
	}
	if l.State > MaxMessage {
		return fmt.Errorf("config: the limit of a state is %d bytes; at most %d are allowed: "+
			"all of it has to fit one message between members", l.State, MaxMessage)
	}
	return nil
}

func (l Limits) core() core.Limits {
	return core.Limits{Queued: l.Queued, QueuedBytes: l.QueuedBytes, Mailbox: l.Mailbox, State: l.State,
		Starts: l.ActivationRate, Prepares: l.PrepareRate, Pulls: l.Pulls}
}

func (l Limits) transport() transport.Limits {
	return transport.Limits{Members: l.Connections, OneMember: l.MemberConnections,
		Silent: l.PendingHandshakes, SilentFrom: l.PendingPerAddress,
		Clients: l.ClientConnections, ClientCalls: l.ClientCalls, ClientBytes: l.ClientBytes}
}

// byName returns the limits under their names in config.hcl.
func (l Limits) byName() map[string]int {
	out := map[string]int{}
	for _, x := range l.all() {
		out[x.name] = *x.value
	}
	return out
}
