package calls

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// MaxMethodBytes is the maximum length of a method's name. Type names are shorter.
const MaxMethodBytes = 128

// Admit returns an error if a call must not be sent: this process is closing or overloaded, ctx has
// ended, or the message is invalid. Every message from a Node, a client or the HTTP API passes through
// it, so nothing is ever stored for an invalid key. The calls of local actors are exempt from overload,
// because letting them finish frees memory.
func (x *Caller) Admit(ctx context.Context, c *Call, fromActor bool) error {
	finishing := len(c.Path) > 0 || fromActor && c.OneWay || c.ForCommit // needed by a handler that is already running
	if x.Draining() && !finishing {
		return rpc.ErrClosed
	}
	if err := ctx.Err(); err != nil { // checked here, because a local actor would answer regardless
		return x.notSent(rpc.ErrUnavailable, c, "not sent: %v", err)
	}
	if err := x.Validate(c); err != nil {
		return err
	}
	if why := x.Overloaded(c.Key, c.Method); why != "" && !fromActor && !c.ForCommit {
		return x.notSent(rpc.ErrOverloaded, c, "%s", why)
	}
	return nil
}

// The actor type of package actor/lock, and its methods that change a lease. They are known by name,
// because the member that accepts a call may not have the type.
const (
	LockType          = "lock"
	LockAcquireMethod = "acquire"
	LockReleaseMethod = "release"
)

// Overloaded returns the reason to refuse a call because memory is short, or "" to accept it. Calls
// that free memory are always accepted: deletes of kv values, and an operator's deletes of keys and messages.
// So are those that keep or end a lease, which would otherwise run out. Only the lock can tell a
// renewal from a new lease, so it refuses those itself.
func (x *Caller) Overloaded(to protocol.Key, method string) string {
	freesMemory := to.Type == kinds.KV && method == kinds.Delete || protocol.MethodOf(method).FreesMemory
	changesLease := to.Type == LockType && (method == LockAcquireMethod || method == LockReleaseMethod)
	if x.Memory == nil || freesMemory || changesLease {
		return ""
	}
	return x.Memory.Shortage()
}

// Validate checks the type, the names and the sizes of a message, and that its sender may call the
// method.
func (x *Caller) Validate(c *Call) error {
	if err := x.validateType(c); err != nil {
		return err
	}
	bad := func(format string, args ...any) error { return x.notSent(rpc.ErrRejected, c, format, args...) }
	maximum := protocol.MaxStateBytes
	switch {
	case protocol.MethodOf(c.Method).CarriesWholeKey:
		// A restore, for example, carries a key's messages and outcomes besides its state.
		maximum = protocol.MaxKeyBytes
	case IsScan(c.Method):
		maximum = maxScanBytes
	case !protocol.IsInternal(c.Method):
		maximum = x.MaxState()
	}
	size := len(c.Body) + len(c.Method) + len(c.Key.Type)
	own, to := x.ownType(c.Key.Type), protocol.PinnedTo(c.Key)
	switch name := len(c.Key.Actor().Name); {
	case IsScan(c.Method) && name > protocol.DefaultName:
		return bad("the prefix is %d bytes; at most %d are allowed", name, protocol.DefaultName)
	case name == 0 && !IsScan(c.Method) || name > protocol.DefaultName:
		// The name of a scan is a prefix, which may be empty.
		return bad("key of type %q is %d bytes; 1 to %d are allowed", c.Key.Type, name, protocol.DefaultName)
	case c.Method == "" || len(c.Method) > MaxMethodBytes:
		return bad("a method name must be 1 to %d bytes, not %d", MaxMethodBytes, len(c.Method))
	case x.IsForbidden(&c.Request):
		return bad(PrivateRefusal)
	case size > maximum:
		return bad("a message of %d bytes; at most %d are allowed", size, maximum)
	case len(c.Metadata) > protocol.MaxMetadataBytes:
		return bad("metadata of %d bytes; at most %d are allowed", len(c.Metadata), protocol.MaxMetadataBytes)
	case !isWholeMetadata(c.Metadata):
		return bad("metadata of %d bytes cannot be decoded; set it with actor.WithMetadata", len(c.Metadata))
	case len(c.RequestID+c.IdempotencyKey) > dedup.MaxIdempotencyKeyBytes:
		return bad("an idempotency key of %d bytes; at most %d are allowed",
			len(c.RequestID+c.IdempotencyKey), dedup.MaxIdempotencyKeyBytes)
	case c.TTL < 0:
		return bad("the TTL is %s; it must not be negative", c.TTL)
	case c.TTL > 0 && (c.Key.Type != kinds.KV || c.Method != kinds.Put && c.Method != kinds.CAS):
		return bad(`only "put" and "cas" of type kv take a TTL; other types set Options.TTL or call actor.ExpireAt`)
	case own != nil && own.Replicas == membership.Pinned && (to == "" || to == c.Key.Name) && !IsScan(c.Method):
		return bad("keys of a pinned type are written key@member")
	}
	return nil
}

// validateType returns an error unless some member has registered the message's actor type.
func (x *Caller) validateType(c *Call) error {
	typ := c.Key.Type
	switch {
	case x.Known(typ), protocol.IsRecordType(typ) && protocol.MethodOf(c.Method).IsForRecords:
		return nil
	case protocol.MethodOf(c.Method).IsForAbandoned && x.Placements.Placement().IsAbandoned(typ):
		// The keys of a type that no member has any more stay until an operator deletes them.
		return nil
	case len(x.Placements.Placement().TypeSets) == 0 && len(typ) <= MaxMethodBytes:
		// The placement lists no types yet. The call may be valid, so its error must be transient.
		return x.notSent(rpc.ErrUnavailable, c,
			"member %s does not have actor type %q, and does not know yet which members do", x.Self, typ)
	}
	return x.notSent(rpc.ErrRejected, c, "actor type %.64q is not known on any member; start the members with it", typ)
}

// Known reports whether any member can run an actor type.
func (x *Caller) Known(typ string) bool {
	return typ == kinds.KV || typ == kinds.Counter || x.ownType(typ) != nil || len(x.Placements.Placement().Knowing(typ, "")) > 0
}

// ownType returns an actor type of this binary, or nil.
func (x *Caller) ownType(name string) *membership.Type {
	for i := range x.Types {
		if x.Types[i].Name == name {
			return &x.Types[i]
		}
	}
	return nil
}

// MembersWith returns the members that have a method which other members lack, as during a rolling
// upgrade. It is called when a key's owner lacks the method. The result is empty if all members
// have it, or if none has, which means that the call is wrong.
func (x *Caller) MembersWith(typ, method string) []string {
	p := x.Placements.Placement()
	ids := p.Knowing(typ, method)
	if own := x.ownType(typ); len(ids) == 0 && own != nil && slices.Contains(own.Methods, method) {
		return []string{x.Self} // this member has just started, and the placement lacks its types
	}
	if !slices.ContainsFunc(p.Members, func(m membership.Member) bool { return !slices.Contains(ids, m.ID) }) {
		return nil
	}
	return ids
}

// notSent returns the error of a call that has not left this process.
func (x *Caller) notSent(class rpc.Class, c *Call, format string, args ...any) error {
	key := shownKey(&c.Request)
	short := func(s string, n int) string { return s[:min(len(s), n)] } // the names may be invalid
	return &rpc.Error{Class: class, Type: short(key.Type, MaxMethodBytes), Key: short(key.Name, protocol.DefaultName),
		Method: short(cmp.Or(c.Shown, c.Method), MaxMethodBytes), Version: x.Placements.Placement().Version,
		Text: fmt.Sprintf(format, args...)}
}

// shownKey returns the key to name in the errors of a call. For a scan, that is its prefix and "*".
func shownKey(q *protocol.Request) protocol.Key {
	if IsScan(q.Method) {
		return protocol.Key{Type: q.Key.Type, Name: q.Key.Name + "*"}
	}
	return q.Key
}
