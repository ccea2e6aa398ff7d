package simtest

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/ring"
)

// checks verifies the invariants of a run, event by event.
type checks struct {
	s      *Sim
	keys   map[protocol.Key]*history
	order  []*history // in the order in which the keys were first used
	gens   []int      // by key number: how often the key was replaced by a fresh one
	stamps map[stampOf]stored
	shown  map[stampOf]shownAs
	last   map[epochOf]uint64 // the highest sequence number that was stored

	comparisons     map[requestID]compareSent
	requests        map[requestID]protocol.Body     // the Accepts and Probes that were sent to other members
	acks            map[stampOf][]string            // the members that have answered an Accept with CodeOK
	newestPublished map[protocol.Key]protocol.Stamp // see protocol.Committed
}

type stampOf struct {
	key   protocol.Key
	stamp protocol.Stamp
}

// shownAs records the state that replies with a given stamp have returned, and the write that was
// acknowledged with that stamp.
type shownAs struct {
	state string
	write uint32 // 0: only reads were answered with this stamp
}

type epochOf struct {
	key   protocol.Key
	epoch protocol.Epoch
}

// stored is the state that belongs to a stamp.
type stored struct {
	digest uint64
	gone   bool // a tombstone
	state  []byte
	own    uint64 // checksum of the actor's own pages, if there are watchers; see ownSum
}

func (c *checks) init(s *Sim) {
	*c = checks{
		s: s, keys: map[protocol.Key]*history{}, gens: make([]int, s.o.Load.Keys),
		stamps: map[stampOf]stored{}, shown: map[stampOf]shownAs{}, last: map[epochOf]uint64{},
		requests: map[requestID]protocol.Body{}, acks: map[stampOf][]string{},
		comparisons: map[requestID]compareSent{}, newestPublished: map[protocol.Key]protocol.Stamp{},
	}
}

// kindOf returns the actor type of the n-th key.
func (o Options) kindOf(n int) string {
	switch {
	case o.Load.TTL > 0 && n%2 == 0:
		return "reg"
	case o.Load.Local:
		return "loc"
	case o.Load.Conditions > 0 && n%4 < 3:
		return [...]string{"reg", "cnt", "box"}[n%4]
	case !o.Load.Others:
		return "list"
	}
	t := [...]string{"list", "act", "cnt", "reg", "list", "box", "list", "loc"}[n%8]
	if t == "box" && o.Load.Deletes == 0 || t == "loc" && !o.Load.Extra {
		return "list"
	}
	return t
}

// maxGens is the maximum number of times that a key is replaced because of Load.Fresh.
const maxGens = 30

// pick returns the history of the n-th key. A key whose history has grown too long to be checked is
// replaced by a fresh key. Now and then any other key is replaced too.
func (c *checks) pick(n int) *history {
	if c.gens[n] < maxGens && c.s.chance(c.s.o.Load.Fresh) {
		c.gens[n]++
	}
	for {
		k := c.s.o.crowded(protocol.Key{Type: c.s.o.kindOf(n), Name: fmt.Sprintf("k%d.%d", n, c.gens[n])}, n)
		h := c.keys[k]
		if h == nil {
			h = newHistory(k)
			c.keys[k] = h
			c.order = append(c.order, h)
		}
		if !h.full() {
			return h
		}
		c.gens[n]++
	}
}

// all returns the histories of all keys.
func (c *checks) all() []*history { return c.order }

// made records the start of a call, and the acknowledged state that its reply must include.
func (c *checks) made(o *op) {
	h := c.keys[o.key]
	o.minimum = len(h.longest)
	o.floor = h.newest
	if o.writes() {
		h.open = append(h.open, o)
		h.made[o.id] = true
	}
}

// answered checks the answer to a call.
func (c *checks) answered(o *op, r protocol.Result) {
	if c.s.o.Faults.Loss {
		return
	}
	h := c.keys[o.key]
	if err := h.answered(o, r, c.s.Events); err != nil {
		c.s.fail("%v", err)
		return
	}
	if wasInapplicable(o.method, r) {
		c.s.reach("inapplicable")
		if o.tries > 1 {
			c.s.reach("inapplicable-repeat")
		}
		return // it has written no state, so only porcupine checks it
	}
	if r.Code != protocol.CodeOK || o.local {
		if r.Code == protocol.CodeOK && h.grows {
			c.s.reach("local-read")
			if err := h.aged(o, string(r.Body)); err != nil {
				c.s.fail("%v", err)
			}
		}
		return
	}
	h.noteGrowth(c.s.now)
	c.notStale(h, o, r)
	c.committed(h, o, r)
}

// notStale checks that the stamp of a reply includes all that was acknowledged before its call.
func (c *checks) notStale(h *history, o *op, r protocol.Result) {
	purged := r.Stamp.IsZero() && !h.purged.Less(o.floor)
	if !purged && (r.Stamp.Less(o.floor) || o.writes() && !o.floor.Less(r.Stamp)) {
		c.s.fail("#%d of %s was answered with stamp %s, but %s had been answered when it began", o.id, o.key, r.Stamp, o.floor)
	}
}

// committed checks that the state in a reply is committed, and records it as acknowledged.
func (c *checks) committed(h *history, o *op, r protocol.Result) {
	if o.writes() && c.newestPublished[o.key].Less(r.Stamp) && o.method != del { // a key that does not exist is not deleted
		c.s.fail("#%d of %s was answered with stamp %s, which no owner has published", o.id, o.key, r.Stamp)
	}
	c.witnessed(h, o, r)
	if h.newest.Less(r.Stamp) {
		h.newest = r.Stamp
		c.held(h)
	}
}

// witnessed checks a reply against its stamp. All replies with one stamp must show the same state,
// and no two writes may be acknowledged with the same stamp. The stamp must have been stored, or a
// later one of the same epoch, because a commit may contain several writes. For a list, a higher
// stamp means a longer list. The values of other types are checked by porcupine.
func (c *checks) witnessed(h *history, o *op, r protocol.Result) {
	if r.Stamp.IsZero() {
		return
	}
	at := stampOf{o.key, r.Stamp}
	is := shownAs{state: string(r.Body)}
	if o.writes() {
		is.write = o.id
	}
	was, again := c.shown[at]
	has, kept := c.stamps[at]
	newest := c.shown[stampOf{o.key, h.newest}].state
	switch {
	case again && was.state != is.state:
		c.s.fail("#%d of %s was answered with %s and stamp %s, which another answer has with %s",
			o.id, o.key, ids(is.state), r.Stamp, ids(was.state))
	case was.write != 0 && is.write != 0:
		c.s.fail("writes #%d and #%d of %s were both answered with stamp %s", was.write, is.write, o.key, r.Stamp)
	case c.last[epochOf{o.key, r.Stamp.Epoch}] < r.Stamp.Seq:
		c.s.fail("#%d of %s was answered with stamp %s, and nobody has stored it or a later one of its epoch", o.id, o.key, r.Stamp)
	case kept && string(has.state) != is.state:
		c.s.fail("#%d of %s was answered with %s and stamp %s, which means %s", o.id, o.key, ids(is.state), r.Stamp, ids(string(has.state)))
	case h.grows && h.newest.Less(r.Stamp) && !strings.HasPrefix(is.state, newest),
		h.grows && r.Stamp.Less(h.newest) && !strings.HasPrefix(newest, is.state):
		c.s.fail("#%d of %s was answered with %s and stamp %s, but with %s comes %s",
			o.id, o.key, ids(is.state), r.Stamp, h.newest, ids(newest))
	}
	is.write = max(is.write, was.write)
	c.shown[at] = is
}

func higher(a, b protocol.Stamp) protocol.Stamp {
	if a.Less(b) {
		return b
	}
	return a
}

func (c *checks) deleted(k protocol.Key, s protocol.Stamp) bool { return c.stamps[stampOf{k, s}].gone }

// held checks that the acknowledged writes of a key cannot be lost. Among the key's replicas with
// intact data, those that lack the newest acknowledged stamp must be fewer than a read quorum
// (core.R). Otherwise a receiver could fill from them alone. The newest placement applies.
func (c *checks) held(h *history) {
	l := &c.s.log
	if c.s.o.Faults.Loss || h.newest.IsZero() {
		return
	}
	set := l.set(h.key)
	var missing []string
	for _, id := range set {
		if l.lostCopies(id) {
			continue // it does not count toward quorums
		}
		d := &c.s.host(id).disk
		if d.records[h.key].Meta.Stamp.Less(h.newest) && !(c.deleted(h.key, h.newest) && h.newest.Epoch.Less(d.promise(h.key))) {
			missing = append(missing, id)
		}
	}
	if len(missing) >= core.R(len(set)) {
		c.s.fail("%s of %s was answered, and %v of %v count without it at %s", h.newest, h.key, missing, set, l.p.String())
	}
}

// opened records the epoch of an activation that executes a message. From then on, no lower epoch
// may win a quorum of promises or commit. If the next activation is already in its prepare phase,
// its epoch is not recorded yet.
func (c *checks) opened(h *host, k protocol.Key) {
	if hist := c.keys[k]; hist != nil {
		if e := h.coreOf(k).Explain(k); e.Activation == "active" && hist.epoch.Less(e.Epoch) {
			hist.epoch = e.Epoch
			c.promised(hist)
		}
	}
}

// promised checks that no quorum can accept an epoch lower than one that has executed a message.
// Among the key's replicas with intact data, those with a lower promise must be fewer than a read
// quorum (core.R). The newest placement applies.
func (c *checks) promised(h *history) {
	l := &c.s.log
	if c.s.o.Faults.Loss || h.epoch.IsZero() {
		return
	}
	set := l.set(h.key)
	var missing []string
	for _, id := range set {
		if !l.lostCopies(id) && !c.s.host(id).hasPromised(h.key, h.epoch) {
			missing = append(missing, id)
		}
	}
	if len(missing) >= core.R(len(set)) {
		c.s.fail("%s of %s was at work, and %v of %v count without having promised it at %s", h.epoch, h.key, missing, set, l.p.String())
	}
}

// hasPromised reports whether a member refuses the epochs below e for a key, now and after a crash.
func (h *host) hasPromised(k protocol.Key, e protocol.Epoch) bool {
	if !h.disk.promise(k).Less(e) {
		return true
	}
	isBelowCeiling := e.Less(h.disk.mark("ceiling", k))
	return isBelowCeiling && (!h.up() || !h.coreOf(k).Explain(k).Copy.Promised.Less(e))
}

// mustHold is the minimum stamp that a member must store for a key before it may count in the
// key's quorums. It applies to messages sent under this placement version or a later one. Messages
// under an older version do not count anyway.
type mustHold struct {
	stamp   protocol.Stamp
	version uint64
}

// answeredStamps returns the newest acknowledged stamp of each key. A member that has lost its
// data refills from a read quorum, so it must have at least that stamp before it counts in quorums
// again.
func (c *checks) answeredStamps() map[protocol.Key]mustHold {
	out := map[protocol.Key]mustHold{}
	for _, h := range c.order {
		if !h.newest.IsZero() {
			out[h.key] = mustHold{stamp: h.newest}
		}
	}
	return out
}

// gaining records the stamps that the receivers of a step must store before they count in quorums.
// It is called when the switch stage begins.
func (c *checks) gaining() {
	l := &c.s.log
	for _, h := range c.order {
		set := l.set(h.key)
		for _, id := range l.setNext(h.key) {
			if !slices.Contains(set, id) && !h.newest.IsZero() {
				c.s.host(id).must[h.key] = mustHold{h.newest, l.p.Version}
			}
		}
	}
}

// sent checks the size of an outgoing message, and that only members that have filled a key send a
// successful Promise or Confirmed for it. A message may have waited for the disk, so the placement
// version at its creation applies.
func (c *checks) sent(h *host, m protocol.Message) {
	c.bounded(h, m)
	switch b := m.Body.(type) {
	case *protocol.Promise:
		if b.Code == protocol.CodeOK {
			c.counts(h, m, b.Key, "promises", b.Stamp)
		}
	case *protocol.Confirmed:
		if b.Code == protocol.CodeOK {
			c.counts(h, m, b.Key, "confirms", h.disk.records[b.Key].Meta.Stamp)
		}
	}
}

func (c *checks) counts(h *host, m protocol.Message, k protocol.Key, does string, with protocol.Stamp) {
	must, ok := h.must[k]
	if !ok || m.Version < must.version || c.s.o.Faults.Loss {
		return
	}
	delete(h.must, k)
	if with.Less(must.stamp) && c.keys[k].purged.Less(must.stamp) {
		c.s.fail("%s %s for %s with %s, though it lost or never had %s", h.id, does, k, with, must.stamp)
	}
}

// refilled checks that a shard which has finished its refill holds every write that was acknowledged
// before the member lost its data. Waiting for its first promise would give a repair time to hide a gap.
func (c *checks) refilled(h *host, shard int) {
	if c.s.o.Faults.Loss {
		return
	}
	for _, hist := range c.order {
		k := hist.key
		must, ok := h.must[k]
		if !ok || must.version != 0 || protocol.ShardOf(k, len(h.cores)) != shard {
			continue
		}
		x := h.cores[shard].Explain(k)
		if x.Filled && x.Copy.Stamp.Less(must.stamp) && hist.purged.Less(must.stamp) {
			c.s.fail("%s has refilled %s with %s, though it lost %s", h.id, k, x.Copy.Stamp, must.stamp)
		}
	}
}

// arrival records that a call forwarded by a member has reached the key's owner, as the n-th such
// call there.
type arrival struct {
	from string
	n    int
	// version is the sender's placement version. If it is newer than the receiver's, the message
	// waits for that placement, and messages with older versions may overtake it.
	version uint64
	twice   bool // the call was retried, so it is not known which attempt is executed
}

// fromTo identifies the stream of messages from one member to one activation, which must be FIFO.
type fromTo struct {
	activation uint64
	from       string
}

// came records the arrival of a call for the FIFO check. Calls made at this member itself are
// exempt, because their position in the order is not known.
func (c *checks) came(h *host, in core.Input) {
	switch in := in.(type) {
	case *core.Call:
		if id, ok := numbered(&in.Request); ok {
			h.arrived[id] = arrival{twice: true}
		}
	case *core.Recv:
		c.cameFrom(h, in.Msg)
	case *core.Group:
		for _, m := range in.Msgs {
			c.cameFrom(h, m)
		}
	}
}

func (c *checks) cameFrom(h *host, m protocol.Message) {
	b, ok := m.Body.(*protocol.Ask)
	if !ok {
		return
	}
	id, ok := numbered(&b.Request)
	if !ok {
		return
	}
	h.came++
	was, ok := h.arrived[id]
	h.arrived[id] = arrival{m.From, h.came, m.Version, ok && (was.twice || was.from != m.From || b.RequestID != "")}
}

// runs checks that messages from one member to a key are executed in arrival order.
func (c *checks) runs(h *host, e *protocol.Execute) {
	id, _ := numbered(&e.Request)
	a, ok := h.arrived[id] // no call has the number 0
	if !ok || a.twice {
		return
	}
	t := fromTo{e.Activation, a.from}
	if last := h.turns[t]; a.n < last.n && a.version <= last.version {
		c.s.fail("%s runs #%d of %s after a message that came later from %s", h.id, id, e.Key, a.from)
	}
	h.turns[t] = a
}

// runsExpensiveChecks reports whether the expensive checks run for this event. Sampling is enough, because
// they look for damage that persists.
func (c *checks) runsExpensiveChecks() bool { return c.s.Events%64 == 0 }

// state checksums the state that is passed to a handler. The returned function fails the run if
// that state has been modified since.
func (c *checks) state(e *protocol.Execute) (check func()) {
	sum := func() (n uint64) {
		for p := range e.State.Each() {
			x := protocol.PageSum(p.Name, p.Data)
			if x != p.Sum {
				c.s.fail("a handler of %s was given page %q, which does not match its checksum", e.Key, p.Name)
			}
			n += uint64(x)<<8 + p.Stamp.Seq
		}
		return n
	}
	was := sum()
	return func() {
		if sum() != was {
			c.s.fail("the state of %s was changed while a handler ran on it", e.Key)
		}
	}
}

// placement checks that a member uses only placements that Raft has committed, and never goes back
// to an older one.
func (c *checks) placement(h *host, v *protocol.Placement) {
	all := c.s.log.placements
	if v.Revision == 0 || v.Revision > uint64(len(all)) || all[v.Revision-1] != v && !reflect.DeepEqual(all[v.Revision-1], v) {
		c.s.fail("%s goes by %s, which the log never had", h.id, v)
	}
	// The revision may be equal, because a restart reuses the saved placement.
	if old := h.disk.placement; old != nil && v.Revision < old.Revision {
		c.s.fail("%s goes by %s after %s", h.id, v, old)
	}
}

// kept checks that the copies on a member's disk match those that its cores read. It does nothing while
// the member is down or paused, or has pending effects.
func (c *checks) kept(h *host) {
	if !h.up() || h.syncing || len(h.out) > 0 || c.s.now < h.awake {
		return
	}
	n := 0
	for k := range h.disk.records {
		if k.Type != protocol.MarkType {
			n++
		}
	}
	copies := h.snapshot()
	for _, r := range copies {
		if d := h.disk.records[r.Key]; d.Meta != r.Meta || digest(d.Pages) != digest(r.Pages) {
			c.s.fail("%s has %s of %s in memory and %s on its disk", h.id, r.Meta, r.Key, d.Meta)
		}
	}
	if n != len(copies) {
		c.s.fail("%s has %d copies in memory and %d on its disk", h.id, len(copies), n)
	}
}

// stepped checks the limits on queued messages after a step.
func (c *checks) stepped(h *host) {
	st := h.stats()
	if st.Expired > 0 {
		c.s.reach("expired")
	}
	if st.Queued < 0 || st.QueuedBytes < 0 {
		c.s.fail("%s counts %d messages of %d bytes that wait", h.id, st.Queued, st.QueuedBytes)
	}
	if c.runsExpensiveChecks() && slices.ContainsFunc(h.cores, func(x program) bool { return !x.SharedPartsAreEmpty() }) {
		c.s.fail("an activation of %s that has nothing to do was given work", h.id)
	}
	if c.s.Events%sumCheckInterval == 0 {
		c.summed(h)
	}
	maximum := c.s.o.Cluster.Limits
	wakeUps := 0
	if c.s.o.Load.TTL > 0 {
		wakeUps = st.Activations // the limit does not apply to the wake-up of an expired key
	}
	if n := cmp.Or(maximum.Queued, 65536) + wakeUps; st.Queued > n {
		c.s.fail("%s holds %d messages; at most %d are allowed", h.id, st.Queued, n)
	}
	if n := cmp.Or(maximum.QueuedBytes, 64<<20); st.QueuedBytes > n {
		c.s.fail("%s holds messages of %d bytes; at most %d are allowed", h.id, st.QueuedBytes, n)
	}
}

// entryWeight is the size in bytes that is counted for an entry, in addition to its pages.
const entryWeight = 64

// bounded checks that a bulk message respects its limits on entries and bytes. Only its last entry
// may exceed the byte limit.
func (c *checks) bounded(h *host, m protocol.Message) {
	z := &c.s.o.Cluster.Sizes
	maxEntries := cmp.Or(z.PullEntries, 64)
	maxBytes := cmp.Or(z.PullBytes, 256<<10)
	switch b := m.Body.(type) {
	case *protocol.RangesCopied: // it has up to three times the bytes, and then the other copies of its last token
		maxEntries = len(b.Entries)
		maxBytes *= 4
	case *protocol.RangesDiffed:
		if !b.Done && b.Code == protocol.CodeOK {
			c.s.reach("pull-cut")
		}
		maxEntries += 2 // the floors
	case *protocol.Fetched:
		if len(b.Rest) > 0 {
			c.s.reach("fetch-cut")
		}
		maxEntries = cmp.Or(z.FetchKeys, 64)
	case *protocol.Offer:
		maxEntries = cmp.Or(z.OfferEntries, 64)
		maxBytes = cmp.Or(z.OfferBytes, 256<<10)
	default:
		return
	}
	weight := 0
	es := entriesOf(m.Body)
	for _, e := range es[:max(0, len(es)-1)] {
		if e.Key != (protocol.Key{}) && e.Key.Type != protocol.MarkType { // the others stand for keys without a copy
			weight += entryWeight + pageBytes(e.Pages)
		}
	}
	if len(es) > maxEntries || weight >= maxBytes && weight > 0 {
		c.s.fail("%s sends %d entries, of %d bytes without the last one: %T of at most %d and %d",
			h.id, len(es), weight, m.Body, maxEntries, maxBytes)
	}
}

func pageBytes(ps []protocol.Page) (n int) {
	for _, p := range ps {
		n += len(p.Name) + len(p.Data)
	}
	return n
}

// placed checks that placement p is a valid successor of old, and that acknowledged writes and
// promises are still safe under it.
func (c *checks) placed(old, p *membership.Placement) {
	if p.StepBegan != old.StepBegan || !slices.Equal(p.Base, old.Base) || !slices.Equal(p.Next, old.Next) {
		c.stepBegun(p)
	}
	changesRing := !slices.Equal(p.Base, p.Next)
	badStep := (!changesRing && p.Shift == nil) != (p.Stage == membership.StageStable) || changesRing && p.Shift != nil
	if badStep || p.Version < old.Version || p.Revision != old.Revision+1 || int(p.Revision) != len(c.s.log.placements) {
		c.s.fail("placement %s after %s", p, old)
	}
	if p.Stage == membership.StageSwitch && p.StageBegan != old.StageBegan {
		c.gaining()
	}
	if p.Version != old.Version || !slices.Equal(p.Base, old.Base) {
		for _, h := range c.order {
			c.held(h)
			c.promised(h)
		}
	}
}

// stepBegun checks a step that has just begun: with any replica count, each replica set gains at most
// one member and loses at most one. Only members that are down may leave together.
func (c *checks) stepBegun(p *membership.Placement) {
	joiners, leavers := membersNotIn(p.Next, p.Base), membersNotIn(p.Base, p.Next)
	isUp := func(id string) bool { m, _ := p.Member(id); return !m.Down }
	if len(leavers) > 1 && len(joiners) == 0 && !slices.ContainsFunc(leavers, isUp) {
		return
	}
	if len(joiners) > 1 || len(leavers) > 1 {
		c.s.fail("%v join and %v leave in one step: %s", joiners, leavers, p)
	}
	base, next := c.s.log.base.Ring, c.s.log.next.Ring
	for _, arc := range slices.AppendSeq(slices.Collect(base.Arcs()), next.Arcs()) {
		for n := 1; n <= ring.MaxReplicas; n++ {
			from, to := base.Replicas(arc.Hi, n), next.Replicas(arc.Hi, n)
			stay := len(slices.DeleteFunc(slices.Clone(from), func(id string) bool { return !slices.Contains(to, id) }))
			if max(len(from), len(to)) > stay+1 {
				c.s.fail("one step turns the replicas %v into %v: %s", from, to, p)
			}
		}
	}
}

// membersNotIn returns the IDs of the members of a that b lacks.
func membersNotIn(a, b []ring.Member) (ids []string) {
	for _, m := range a {
		if !membership.In(b, m.ID) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// final checks all histories at the end of the run.
func (c *checks) final() {
	for _, h := range c.s.hosts {
		c.kept(h)
		if h.up() {
			c.indexed(h)
			c.summed(h)
		}
	}
	if c.s.o.Faults.Loss {
		return
	}
	for _, h := range c.order {
		if c.s.bad != nil {
			return
		}
		if err := h.final(); err != nil {
			c.s.fail("%v", err)
		}
	}
}
