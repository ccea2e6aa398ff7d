package core

import (
	"maps"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// cluster is this member's view of the cluster: the placements it has adopted, and which members
// can reach each other. From these it computes the location of each key (see location).
type cluster struct {
	env *env

	placement *placement
	gen       uint64                  // generation; incremented whenever keys may have moved
	hist      []*placement            // adopted placements, oldest first; the last is the current one
	arcs      arcs                    // locations by token range, cached for generation gen
	known     map[keyPlace]*location  // locations that depend on more than the token range, for gen
	recent    [recentPlaces]*location // interned locations, by a hash of their replica sets
	rings     []*ring.Ring            // the distinct rings in hist, and those of later steps
	links     links
	full      []string    // see Reach.Full
	past      []pastLinks // earlier states of links, oldest first

	wantAt protocol.Time // when a newer placement was last requested
	wantV  uint64        // the version requested then
	peers  map[string]*peer
	own    []protocol.Message // messages to this member itself, processed within this step
}

func newCluster(e *env) *cluster {
	return &cluster{env: e, peers: map[string]*peer{}, known: map[keyPlace]*location{}}
}

// enter makes v the current placement, unless it is outdated or invalid. It reports whether
// anything has changed that this member must act on.
func (c *cluster) enter(v *protocol.Placement) bool {
	old := c.placement
	if old != nil && v.Revision <= old.Revision {
		return false // placements come from Raft and are fetched, so also late or twice
	}
	if old != nil && v.Version < old.Version {
		// Raft never produces this. It would lower the fences, which keep out outdated requests.
		c.env.note("placement version went back", protocol.Key{}, "", v.String()+" after "+old.String())
		return false
	}
	if old != nil && needsNoAction(old.Placement, v) {
		old.Placement = v // the rings and everything derived from them stay valid
		return false
	}
	p, err := newPlacement(v, old, c.env.cfg.Self)
	if err != nil {
		c.env.note("placement has no ring", protocol.Key{}, "", err.Error())
		return false
	}
	c.placement = p
	c.placeAgain()
	p.gen = c.gen
	p.adoptedAt = c.env.now
	// An owner that does not know the new settings for durable messages, such as a pause for a
	// restore, must not commit any more. Nor must one that may have lost its type.
	p.fencesAll = old != nil && (!old.Delivery.Equal(&v.Delivery) || !sameTypes(old.Placement, v))
	c.hist = append(c.hist, p)
	// A trim may raise the fences of all keys, so requests in flight must then be resent.
	p.trimmed = len(c.hist) > maxHist
	if p.trimmed {
		c.hist = slices.Delete(c.hist, 0, len(c.hist)-maxHist/2)
	}
	c.listRings()
	c.arcs.divideBy(slices.MaxFunc(c.rings, func(a, b *ring.Ring) int { return a.Len() - b.Len() }))
	maps.DeleteFunc(c.peers, func(id string, _ *peer) bool {
		_, listed := v.Member(id)
		return !listed
	})
	c.env.putPlacement(v)
	return true
}

// placeAgain invalidates the cached replica sets and owners of all keys, by starting a new
// generation. It is called whenever keys may have moved.
func (c *cluster) placeAgain() {
	c.gen++
	c.arcs.clear()
	clear(c.known)
}

// location says where the keys of one token range are located: their replica sets and their owner.
// It is immutable, shared by many keys, and valid until keys may have moved.
type location struct {
	// base is the replica set on Base. sn is the set on Next in the switch stage, and otherwise the
	// same slice as s. A quorum is needed in both.
	base, joint []string
	next        []string // replica set on Next, in any stage
	up          []string // members of s that are neither down nor refilling
	owner       string   // the best member of up that can run the key's type, or ""; see currentOwner
	inBase      bool     // this member is in s
	counts      bool     // this member is in s or sn, so it counts towards quorums
	staysHere   bool     // this member is in a replica set on Base, on Next, or on a later ring of the change
	// fence is the last placement version at which s, sn or an incarnation in them changed, or may
	// have. Replicas reject requests sent under an older version.
	fence uint64
	gen   uint64 // value of cluster.gen for which this location is valid
}

// sameSets reports whether two token ranges have the same replica sets and everything else that
// locates their keys, so that they can share one value. The fields that it does not compare are
// derived from those that it does.
func (p *location) sameSets(o *location) bool {
	return p.gen == o.gen && p.fence == o.fence && p.staysHere == o.staysHere &&
		equalSets(p.base, o.base) && equalSets(p.next, o.next)
}

// recentPlaces is the size of the cache that lets token ranges with equal replica sets share one
// location value. Each shard of a member has about a thousand ranges, but a small cluster has only a
// few distinct values.
const recentPlaces = 256

// intern interns p, so that token ranges with equal replica sets share one value. The result also
// has the owner and the other derived fields set.
func (c *cluster) intern(p location) *location {
	h := p.fence
	for _, set := range [...][]string{p.base, p.next} {
		for _, id := range set {
			h = hashText(h, id)
		}
	}
	recent := &c.recent[mix(h)%recentPlaces]
	if *recent == nil || !p.sameSets(*recent) {
		q := p // a copy, so that only a miss allocates
		c.derive(&q, ownerTerms{})
		*recent = &q
	}
	return *recent
}

// derive computes from the replica sets of p which replicas are up, which one is the owner, and
// whether this member is among them.
func (c *cluster) derive(p *location, terms ownerTerms) {
	p.inBase = slices.Contains(p.base, c.env.cfg.Self)
	p.counts = p.inBase || slices.Contains(p.joint, c.env.cfg.Self)
	p.up = c.placement.up(p.base)
	p.owner = c.currentOwner(p, terms)
}

// listRings collects the distinct rings of the current and recent placements in c.rings. The list
// is short, because consecutive placements mostly share their rings.
func (c *cluster) listRings() {
	all := c.placement.rings()
	for _, h := range c.hist {
		all = append(all, h.base, h.next)
		for _, k := range h.now.Kept { // NextKept adds no others
			all = append(all, k.Ring)
		}
	}
	c.rings = distinctRings(all)
}

// maxHist is the maximum number of recent placements that are kept, to find a key's former owner
// and the version at which its replica sets last changed (its fence). Every key is assumed to have
// changed at the oldest one. The history is trimmed by half at a time, because each trim may raise
// the fences of all keys, and all operations in flight are then resent.
const maxHist = 24

// peer is what this shard remembers about another member.
type peer struct {
	lossChecks   lossChecks
	flight       flightWindow
	answeredOp   uint64        // the highest operation of a round that it has answered without asking for pages
	tookCopyAt   protocol.Time // when it last acknowledged an offered copy, asked for its pages, or could not be sent any
	handedOverAt uint64        // the last version at which it has answered CodeHandedOver

	pushed              credit        // for the copies that this member sends it without a pull
	pushDebt, fetchDebt peerDebt      // of what it receives, and of what it sends
	pagesDueAt          protocol.Time // see askedPages
}

func (c *cluster) peer(id string) *peer {
	p := c.peers[id]
	if p == nil {
		p = &peer{flight: newFlightWindow(), pushed: credit{env: c.env, limiter: &c.env.total.sent}}
		c.peers[id] = p
	}
	return p
}

// registered reports whether the placement lists this very process of the member: its incarnation
// and its start ID (Config.Start). Until it does, the member answers no replication messages,
// because its store may have been restored from an older state that lacks later promises and
// writes. The Raft state machine refuses to register such a start. If a crash only kept some
// writes from reaching the store, the other members offer them once they see that this member has
// restarted.
func (c *cluster) registered() bool {
	if c.placement == nil {
		return false
	}
	m := &c.placement.self
	return m.Incarnation == c.env.cfg.Incarnation && m.Start == c.env.cfg.Start
}

func (c *cluster) result(code protocol.Code, text string) protocol.Result {
	r := protocol.Result{Code: code, Text: text}
	if c.placement != nil {
		r.Version = c.placement.Version
	}
	return r
}

// refuse sends an error as the answer to a call from another member. id is that member's ID for
// the call.
func (c *cluster) refuse(to string, id uint64, code protocol.Code, text string) {
	c.send(to, &protocol.Answer{ID: id, Result: c.result(code, text)})
}

// askPlacementEvery is the minimum interval between two requests for the same placement. Without it,
// every message that reveals an outdated placement would trigger another one.
const askPlacementEvery = 10 * ms

// wantNewer requests a newer placement, because a member has the given version. Requests are rate
// limited, but a version higher than the last requested one is requested immediately. The message that
// revealed it may be the only one to arrive before its sender gives up, so there may be no later trigger.
func (c *cluster) wantNewer(version uint64) {
	askedRecently := c.wantAt != 0 && c.env.now-c.wantAt < askPlacementEvery
	if askedRecently && version <= c.wantV {
		return
	}
	c.wantAt = c.env.now
	c.wantV = version
	c.env.emit(&WantPlacement{})
}

// send sends a message to a member. A message to this member itself is handled within the current
// Step, unless it has to wait until earlier writes are durable.
func (c *cluster) send(to string, b protocol.Body) { c.sendAt(0, to, b) }

// sendAt is like send, and sets Message.Wall.
func (c *cluster) sendAt(wall uint64, to string, b protocol.Body) {
	c.emit(Send{Msg: c.message(wall, to, b), IsEarly: early(b)})
}

func (c *cluster) message(wall uint64, to string, b protocol.Body) protocol.Message {
	m := protocol.Message{From: c.env.cfg.Self, To: to, FromInc: c.env.cfg.Incarnation, Shard: uint8(c.env.shard), Wall: wall, Body: b}
	if c.placement != nil {
		m.Version = c.placement.Version
		m.Cluster = uint8(c.placement.Cluster)
	}
	return m
}

func (c *cluster) emit(x Send) {
	// This member's own promises and acknowledgements count in quorums, so they too wait for the
	// disk.
	if x.Msg.To == c.env.cfg.Self && (!c.env.cfg.Durable || x.IsEarly) {
		c.own = append(c.own, x.Msg)
	} else {
		c.env.emit(new(x))
	}
}

// place returns the current replica sets and owner of a slot's key. The result is cached in the
// slot.
func (c *cluster) place(s *slot) *location {
	if s.location == nil || s.location.gen != c.gen {
		s.location = c.placeKey(s.token, s.id)
	}
	return s.location
}

// placeKey returns the current replica sets and owner of the key k, whose token is t.
func (c *cluster) placeKey(t ring.Token, k protocol.Key) *location {
	w := c.placement.countsOf(k.Type)
	if w.base == Pinned {
		return c.placePinned(k)
	}
	return c.placeWith(c.placeToken(t, w), c.placement.termsOf(t, k.Type))
}

// keyPlace is the key of cluster.known. It identifies the keys with the same ownerTerms, either in one
// token range or pinned to one member.
type keyPlace struct {
	arc    *location
	member string
	terms  ownerTerms
}

// placeWith returns p with the owner for the given terms. The result is cached, so that the keys of
// a token range share it.
func (c *cluster) placeWith(p *location, terms ownerTerms) *location {
	if terms == (ownerTerms{}) {
		return p
	}
	at := keyPlace{arc: p, terms: terms}
	if c.known[at] == nil {
		q := *p
		q.owner = c.currentOwner(p, terms)
		c.known[at] = &q
	}
	return c.known[at]
}

// Pinned is the special replica count that marks an actor type as having pinned keys. A pinned key
// is named "key@member" and has a single copy, on that member. Its token does not affect its
// location.
const Pinned = -1

// placePinned returns the replica set and owner of a pinned key. All keys of a type that are
// pinned to the same member share one cached result.
func (c *cluster) placePinned(k protocol.Key) *location {
	at := keyPlace{member: protocol.PinnedTo(k), terms: ownerTerms{typ: k.Type}}
	if p := c.known[at]; p != nil {
		return p
	}
	p := c.pinnedTo(at.member, k.Type)
	if _, ok := c.placement.Member(at.member); ok { // otherwise callers could fill the map with made-up names
		c.known[at] = p
	}
	return p
}

// pinnedTo computes the replica set and owner of the keys that are pinned to the given member. The
// member holds them as long as it is on the base, next or target ring.
func (c *cluster) pinnedTo(id, typ string) *location {
	v := c.placement
	p := &location{fence: c.hist[0].Version, gen: c.gen}
	if v.base.Has(id) || v.next.Has(id) || v.target.Has(id) {
		p.base = []string{id}
	}
	p.joint = p.base
	p.next = p.base
	p.staysHere = len(p.base) > 0 && id == c.env.cfg.Self
	c.derive(p, ownerTerms{typ: typ})
	// The key never moves, so its fence is the last version at which its member may have lost its
	// data.
	for i := len(c.hist) - 1; i > 0; i-- {
		after, _ := c.hist[i].Member(id)
		before, _ := c.hist[i-1].Member(id)
		if after.Incarnation != before.Incarnation || c.hist[i].skippedVersions {
			p.fence = c.hist[i].Version
			break
		}
	}
	return p
}

// placeToken returns the replica sets of token t for the replica counts w. It caches them for the
// whole arc around t, which it leaves in c.arcs.last.
func (c *cluster) placeToken(t ring.Token, w replicaCounts) *location {
	if a := &c.arcs.last; a.has(t, w) {
		return a.location
	}
	a := c.arcs.entry(t)
	if !a.has(t, w) {
		p := location{next: c.placement.then.Replicas(t, w.next), fence: c.fence(t, w), gen: c.gen}
		p.base, p.joint = c.placement.sets(t, w)
		self := c.env.cfg.Self
		p.staysHere = slices.Contains(p.base, self) || slices.Contains(p.next, self) || c.placement.holdsLater(t, w)
		*a = arc{first: 0, last: lastToken, replicas: w, location: c.intern(p)}
		// The fence depends on earlier rings too, so the arc must lie within one range of each.
		for _, r := range c.rings {
			a.narrow(r, t)
		}
	}
	c.arcs.last = *a
	return a.location
}

// hasCounted reports whether a member was part of quorums in the current or a recent placement.
func (c *cluster) hasCounted(id string) bool {
	return slices.ContainsFunc(c.hist, func(h *placement) bool {
		return h.base.Has(id) || h.Stage == protocol.Switch && h.next.Has(id)
	})
}

// fence returns the last placement version at which the replica sets of token t changed, or may
// have. Replicas reject requests that were sent under an older version.
func (c *cluster) fence(t ring.Token, w replicaCounts) uint64 {
	for i := len(c.hist) - 1; i > 0; i-- {
		after := c.hist[i]
		before := c.hist[i-1]
		if after.Version == before.Version {
			continue // replica sets change only with the version
		}
		// A fence that is too high only makes owners resend. One that is too low lets an outdated
		// quorum commit. So assume a change wherever this member cannot rule it out.
		affectsAllKeys := after.skippedVersions || after.layoutChanged || after.fencesAll
		if affectsAllKeys || !sameSets(after, before, t, w) {
			return after.Version
		}
	}
	return c.hist[0].Version // nothing is known about earlier versions
}

// formerOwner returns the most recent owner of a key other than this member, or "" if there was none
// within formerFor. It searches the history of placements and reachability changes, newest first.
func (c *cluster) formerOwner(s *slot) string {
	if c.placement.pinned(s.id.Type) {
		return "" // a pinned key never moves
	}
	i := len(c.hist) - 1
	past := c.past
	reachability := &c.links
	for {
		// Undo the more recent of the two changes. Either matters only for a while, after which the
		// former owner's activation has ended.
		last := len(past) - 1
		linksChangedLast := last >= 0 && past[last].gen > c.hist[i].gen
		switch {
		case linksChangedLast && c.env.now-past[last].until < formerFor:
			reachability = &past[last].links
			past = past[:last]
		case i > 0 && c.env.now-c.hist[i].adoptedAt < formerFor:
			i--
		default:
			return ""
		}
		if o := c.ownerThen(c.hist[i], reachability, s); o != c.env.cfg.Self {
			return o
		}
	}
}

// ownerThen returns the owner of a key under an earlier placement h and earlier reachability l.
func (c *cluster) ownerThen(h *placement, l *links, s *slot) string {
	w := replicaCountsOf(h.Placement, s.id.Type)
	terms := h.termsOf(s.token, s.id.Type)
	if l.isHealthy() {
		return h.owner(h.now.Replicas(s.token, w.base), terms)
	}
	p := &location{} // has only what bestFit needs
	p.base, p.joint = h.sets(s.token, w)
	p.up = h.Steering.Order(h.up(p.base), terms.preferred)
	o, how := c.bestFit(l, p, p.up, s.id.Type)
	if o == c.env.cfg.Self && how >= fitNoMajority { // this member was cut off, so another one owned the key
		for _, id := range p.up {
			if id != c.env.cfg.Self {
				return id
			}
		}
	}
	return o
}
