package simtest

import (
	"slices"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// The checks in this file look at effects at the moment when a core emits them. They find a wrong quorum
// even if no fault follows that would turn it into a wrong history.

// requestID identifies a request by its sender, its recipient and its number.
type requestID struct {
	from, to string
	seq      uint64
}

// replicates records the requests of owners, and checks the answers of replicas.
func (c *checks) replicates(h *host, e *core.Send) {
	m := e.Msg
	switch b := m.Body.(type) {
	case *protocol.Accept:
		c.requests[requestID{m.From, m.To, b.Op}] = b
	case *protocol.Probe:
		c.requests[requestID{m.From, m.To, b.Op}] = b
		if h.probes[b.Key].op != b.Op {
			h.probes[b.Key] = probeSent{b.Op, b.Stamp, c.laterWrites(h, b)}
		}
	case *protocol.Promise:
		if e.IsEarly {
			c.promisesEarly(h, b)
		}
	case *protocol.Accepted:
		accept, isKnown := c.requests[requestID{m.To, m.From, b.Op}].(*protocol.Accept)
		if isKnown && b.Code == protocol.CodeOK {
			of := stampOf{accept.Key, accept.Stamp}
			c.acks[of] = append(c.acks[of], h.id)
		}
		if b.Code == protocol.CodeStored {
			c.s.reach("stored-unfilled")
		}
	case *protocol.Confirmed:
		if b.Code == protocol.CodeHandedOver {
			c.s.reach("handed-over")
		}
		if b.Code == protocol.CodeBelowFloor {
			c.s.reach("below-floor")
		}
		if e.IsEarly && (b.Code == protocol.CodeOK || b.Code == protocol.CodeBelowFloor) {
			c.confirmsEarly(h, b.Key, c.requests[requestID{m.To, m.From, b.Op}])
		}
	}
}

// promisesEarly checks a Promise that does not wait for the disk. A crash must take back neither its
// stamp nor the promise.
func (c *checks) promisesEarly(h *host, b *protocol.Promise) {
	c.s.reach("held-promise")
	has, ceiling := h.disk.records[b.Key].Meta.Stamp, h.disk.mark("ceiling", b.Key)
	if c.s.o.Cluster.Durable && (has != b.Stamp || !b.Promised.Less(ceiling)) {
		c.s.fail("%s promises %s for %s with %s at once, and has %s and the ceiling %s on its disk",
			h.id, b.Promised, b.Key, b.Stamp, has, ceiling)
	}
}

// confirmsEarly checks a Confirmed that does not wait for the disk. It must answer a Probe, whose stamp
// is on the disk already. Otherwise a crash could take back what a caller has read.
func (c *checks) confirmsEarly(h *host, k protocol.Key, request protocol.Body) {
	if h.syncing {
		c.s.reach("early-answer")
	}
	probe, isProbe := request.(*protocol.Probe)
	has := h.disk.records[k].Meta
	switch {
	case !isProbe:
		c.s.fail("%s confirms an epoch of %s, and does not wait for its disk", h.id, k)
	case c.s.o.Cluster.Durable && has.Stamp != probe.Stamp:
		c.s.fail("%s agrees at once to a probe of %s with %s, and has %s on its disk", h.id, k, probe.Stamp, has.Stamp)
	}
}

// hasQuorum checks that a majority of each replica set has answered a commit with CodeOK. In particular,
// CodeStored must not count. The owner's answer to itself may not be visible, so it is assumed.
func (c *checks) hasQuorum(h *host, e *protocol.Committed) {
	acked := c.acks[stampOf{e.Key, e.Stamp}]
	for _, set := range votingSets(h.coreOf(e.Key).Explain(e.Key)) {
		n := 0
		for _, id := range set {
			if id == h.id || slices.Contains(acked, id) {
				n++
			}
		}
		if n < core.W(len(set)) {
			c.s.fail("%s commits %s of %s, which of %v only %v have acknowledged", h.id, e.Stamp, e.Key, set, acked)
		}
	}
}

// votingSets returns the replica sets of a key that take part in its quorums.
func votingSets(e core.Explanation) [][]string {
	if e.Stage == protocol.Switch {
		return [][]string{e.Base, e.Next}
	}
	return [][]string{e.Base}
}

// probeSent is a Probe, and the members that had to refuse it when it was first sent.
type probeSent struct {
	op       uint64
	stamp    protocol.Stamp
	refusers []incarnation
}

type incarnation struct {
	host *host
	inc  uint64
}

// laterWrites returns the members that h must ask in a Probe, and that have a later write.
func (c *checks) laterWrites(h *host, b *protocol.Probe) (holders []incarnation) {
	x := h.coreOf(b.Key)
	asked := slices.Concat(votingSets(x.Explain(b.Key))...)
	if writer, isListed := x.Placement().Member(b.Stamp.Epoch.Member); isListed {
		asked = append(asked, writer.ID)
	}
	for _, id := range asked {
		if other := c.s.host(id); other.hasLaterWrite(b.Key, b.Stamp) {
			c.s.reach("later-write")
			holders = append(holders, incarnation{other, other.inc})
		}
	}
	return holders
}

// hasLaterWrite reports whether the disk of h has a later write of a key than a stamp. The zero stamp
// may be that of a collected tombstone, so nothing is known to be later.
func (h *host) hasLaterWrite(k protocol.Key, than protocol.Stamp) bool {
	return !than.IsZero() && than.Less(h.disk.records[k].Meta.Stamp) && !h.s.log.lostCopies(h.id)
}

// missesNoWrite checks a read without an epoch. A caller may read to learn the outcome of a write. So
// it must not miss one that a member which the Probe had to ask had stored, and that could appear later.
func (c *checks) missesNoWrite(h *host, e *protocol.Execute) {
	probe := h.probes[e.Key]
	if !e.IsReadOnly || c.s.o.Faults.Loss {
		return
	}
	isOnlyReplica := slices.Equal(slices.Concat(votingSets(h.coreOf(e.Key).Explain(e.Key))...), []string{h.id})
	if probe.stamp != e.Stamp || isOnlyReplica {
		return // the Probe was for an earlier state or replica set; a key's only replica sends none
	}
	for _, refuser := range probe.refusers {
		if refuser.host.inc != refuser.inc {
			continue // it has lost the write, and a delayed Accept may have brought it to another member
		}
		// The member may have handed the write over since.
		for _, holder := range c.s.hosts {
			if holder.hasLaterWrite(e.Key, probe.stamp) {
				c.s.fail("%s reads %s of %s without an epoch, and %s has a later write", h.id, probe.stamp, e.Key, holder.id)
			}
		}
	}
}
