package simtest

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/store"
	"chainmail/ring"
)

// The search runs a few members, one key and one change again and again, each time from the
// beginning. Each run differs from the default order of events in a limited number of places. This
// is delay bounding (Emmi, Qadeer, Rakamarić 2011), over the real core and the real log's state.
//
// By default messages arrive immediately, in the order in which they were sent. At each message a
// run may instead:
//   - lose the message;
//   - keep it back until a later placement;
//   - cut its receiver off until then;
//   - take its receiver's memory.
//
// At each placement that a member is to learn, a run may leave the member behind. Everything that
// is kept back arrives later: with a later placement, or at the end.
//
// A state is identified by the inputs that each member has been given, with their order and times.
// So orders of events that lead to the same inputs are searched only once.

const (
	searchTick = 20 * ms
	searchCall = 400 * ms // deadline of a call
	// searchStall is how long the change may stand still before everything that is kept back is
	// released.
	searchStall = 900 * ms
	// searchEnd is how long after the last release each member must be able to read the key.
	searchEnd = 12000 * ms
	ms        = core.Time(time.Millisecond)
)

// plot is the default course of a run.
type plot struct {
	name           string
	start          []string // members of the first ring
	replicas       int
	add, remove    []string
	owners         [2]string // of the key, before and after the change; they determine the key
	abort          bool      // the change is aborted in the switch stage and submitted again
	crashes        int
	emptyBulk      bool // the bulk copy brings nothing, so that it cannot hide a mistake of the comparison
	differences    int  // number of differences that every build searches
	about          string
	writers, other string // the members at which writes and reads are called
}

var plots = []plot{
	{name: "replace", start: []string{"a", "b", "c", "d"}, replicas: 3, remove: []string{"a"}, owners: [2]string{"a", "b"},
		differences: 1, writers: "a", other: "c", about: "abc -> bcd, the owner leaves"},
	{name: "join", start: []string{"a", "b", "c"}, replicas: 3, add: []string{"d"}, owners: [2]string{"a", "d"},
		differences: 1, writers: "b", other: "d", about: "abc -> dab, the new member owns the key"},
	{name: "lose", start: []string{"a", "b", "c"}, replicas: 3, remove: []string{"c"}, owners: [2]string{"c", "a"},
		differences: 1, writers: "c", other: "b", about: "cab -> ab, the owner leaves"},
	{name: "two", start: []string{"a", "b", "c"}, replicas: 2, remove: []string{"a"}, owners: [2]string{"a", "b"},
		differences: 1, writers: "a", other: "c", about: "ab -> bc, the owner leaves"},
	{name: "crash", start: []string{"a", "b", "c"}, replicas: 3, owners: [2]string{"a", "a"}, crashes: 1, emptyBulk: true,
		differences: 1, writers: "a", other: "b", about: "abc, one member loses its memory"},
	{name: "abort", start: []string{"a", "b", "c", "d"}, replicas: 3, remove: []string{"a"}, owners: [2]string{"a", "b"}, abort: true,
		differences: 1, writers: "a", other: "c", about: "abc -> bcd, aborted, and begun again"},
}

// batch is an input on its way to a member.
type parcel struct {
	from, to string
	in       core.Input
	id       uint64
	until    uint64 // the batch is kept back until this version
}

// player is a member of the search.
type player struct {
	id       string
	core     *core.Core
	inc      uint64
	given    uint64 // hash of all inputs that it was given
	behind   uint64 // it learns no placement until this version
	cut      uint64 // it hears nothing until this version
	restarts int
}

// turn is a place where a run may differ from the default.
type turn struct {
	state uint64
	ways  []string // possible ways to treat the batch, the default first
}

// world is one run.
type world struct {
	plot    *plot
	choices map[int]int // by number of the turn: index of the chosen way
	turns   []turn
	from    int // first turn at which states are looked up
	seen    map[uint64]int
	left    int // number of further differences that will be tried
	again   bool

	now       core.Time
	players   []*player
	key       core.Key
	p         membership.Placement
	log       uint64
	placement *core.Placement
	queue     []*parcel
	local     []*parcel
	kept      []*parcel
	moved     core.Time // when the log last made progress
	crashes   int
	aborted   bool
	record
}

// record is what a run has shown.
type record struct {
	hist  *history
	reads int // number of answered reads
	calls map[uint64]*op
	where map[uint64]string // by call: the member at which it was made
	made  uint32
	trace []string
	show  bool
	bad   error
}

func fold(xs ...uint64) uint64 {
	h := uint64(0xcbf29ce484222325)
	for _, x := range xs {
		h = (h ^ x) * 0x9e3779b97f4a7c15
		h ^= h >> 29
	}
	return h
}

func foldString(s string) uint64 {
	h := uint64(len(s))
	for _, b := range []byte(s) {
		h = (h ^ uint64(b)) * 0x100000001b3
	}
	return h
}

func (w *world) note(format string, args ...any) {
	if w.show {
		w.trace = append(w.trace, at(w.now)+" "+fmt.Sprintf(format, args...))
	}
}

func (w *world) fail(format string, args ...any) {
	if w.bad == nil {
		w.bad = fmt.Errorf(format, args...)
		w.note("VIOLATION %v", w.bad)
	}
}

func (w *world) player(id string) *player {
	i := slices.IndexFunc(w.players, func(p *player) bool { return p.id == id })
	return w.players[i]
}

// newWorld forms the cluster of a plot.
func newWorld(p *plot, key core.Key) *world {
	w := &world{plot: p, key: key, record: record{calls: map[uint64]*op{}, where: map[uint64]string{}, hist: newHistory(key)}}
	w.apply(membership.Command{Init: &membership.Init{ClusterID: "search", Ring: searchRing, Replicas: p.replicas}})
	for i, id := range slices.Concat(p.start, p.add) {
		w.players = append(w.players, &player{id: id, inc: uint64(i + 1), given: uint64(i + 1)})
		m := membership.Member{ID: id, Address: id, Weight: 1, Incarnation: uint64(i + 1)}
		w.apply(membership.Command{Register: &membership.Register{Member: m}})
	}
	w.apply(membership.Command{Change: &membership.ChangeCommand{Add: p.start}})
	w.queue = nil
	for _, x := range w.players {
		x.core = x.newCore(0)
		w.give(x, &core.PlacementChanged{Placement: w.placement}, 1)
	}
	return w
}

// newCore returns a core with an empty store. The search ignores its Persists, so its copy stays pinned
// in the cache.
func (x *player) newCore(now core.Time) *core.Core {
	empty, _, _ := store.Open(context.Background(), store.NewMemory(), store.Owner{}, 1)
	return core.NewShards(core.Config{Self: x.id, Incarnation: x.inc, Boot: 1}, 1, now, empty, core.Saved{})[0]
}

var searchRing = ring.Params{Hash: ring.HashV1, VNodes: 4}

// keyOf finds a key for a plot: its owners before and after the change are those of the plot.
func keyOf(p *plot) (core.Key, error) {
	ring1, ring2 := p.start, slices.Concat(p.start, p.add)
	ring2 = slices.DeleteFunc(slices.Clone(ring2), func(id string) bool { return slices.Contains(p.remove, id) })
	members := func(ids []string) (out []ring.Member) {
		for _, id := range ids {
			out = append(out, ring.Member{ID: id, Weight: 1})
		}
		return out
	}
	r1, err := ring.New(searchRing, members(ring1))
	if err != nil {
		return core.Key{}, err
	}
	r2, err := ring.New(searchRing, members(ring2))
	if err != nil {
		return core.Key{}, err
	}
	for i := range 10000 {
		k := core.Key{Type: "list", Name: fmt.Sprint("k", i)}
		t := ring.KeyToken(ring.HashV1, k.Type, k.Name)
		if r1.Replicas(t, p.replicas)[0] == p.owners[0] && r2.Replicas(t, p.replicas)[0] == p.owners[1] {
			return k, nil
		}
	}
	return core.Key{}, fmt.Errorf("plot %s: no key is owned by %v", p.name, p.owners)
}

// apply adds a command to the log and sends the new placement to all members.
func (w *world) apply(c membership.Command) {
	p, r := membership.Apply(w.p, c)
	if r.Code != membership.CodeOK {
		return
	}
	old := w.p
	w.p, w.log = p, fold(w.log, uint64(p.Revision), p.Version)
	if p.Version != old.Version || p.Stage != old.Stage {
		w.moved = w.now
	}
	w.placement = w.p.View()
	w.note("log r%d %s", p.Revision, p.String())
	for _, x := range w.players {
		w.queue = append(w.queue, &parcel{to: x.id, in: &core.PlacementChanged{Placement: w.placement}, id: fold(w.log, foldString(x.id))})
	}
	w.held()
}

// give steps a member and carries out the effects, including its messages to itself.
func (w *world) give(x *player, in core.Input, id uint64) {
	w.step(x, in, id)
	for len(w.local) > 0 && w.bad == nil {
		p := w.local[0]
		w.local = w.local[1:]
		w.step(w.player(p.to), p.in, p.id)
	}
}

func (w *world) step(x *player, in core.Input, id uint64) {
	x.given = fold(x.given, id, uint64(w.now))
	changed := false
	for i, e := range x.core.Step(w.now, in, nil) {
		id := fold(x.given, uint64(i))
		switch e := e.(type) {
		case *core.Send:
			if b, ok := e.Msg.Body.(*core.Pulled); ok && w.plot.emptyBulk && !b.One {
				b.Entries = slices.DeleteFunc(b.Entries, func(c core.SentCopy) bool { return c.Has })
			}
			p := &parcel{from: x.id, to: e.Msg.To, in: &core.Recv{Msg: e.Msg}, id: id}
			if p.to == x.id {
				w.local = append(w.local, p)
			} else {
				w.queue = append(w.queue, p)
			}
		case *core.Execute:
			done := executeOnce(e, 0)
			w.local = append(w.local, &parcel{to: x.id, in: done, id: id})
		case *core.Reply:
			w.replied(x, e)
		case *core.Report:
			w.note("%s reports %s for %d", x.id, e.What, e.StageBegan)
			w.apply(membership.Command{Report: []membership.Report{{Member: x.id, Incarnation: x.inc,
				StageBegan: e.StageBegan, What: e.What}}})
		case *core.Persist:
			changed = changed || len(e.Puts) > 0
		}
	}
	if changed {
		w.held()
	}
}

// held checks that answered writes cannot be lost, as the simulator does. Of the members that count
// in the key's set at the newest placement, fewer may lack the newest answered stamp than a
// receiver has to ask.
func (w *world) held() {
	if w.hist.newest.IsZero() || w.bad != nil {
		return
	}
	r, err := ring.New(w.p.Ring, w.p.Base)
	if err != nil {
		w.fail("%v", err)
		return
	}
	set := r.Replicas(ring.KeyToken(ring.HashV1, w.key.Type, w.key.Name), w.plot.replicas)
	var missing []string
	for _, id := range set {
		x := w.player(id)
		if m, ok := w.p.Member(id); !ok || m.Refilling || m.Incarnation != x.inc {
			continue
		}
		if x.core.Explain(w.key).Copy.Stamp.Less(w.hist.newest) {
			missing = append(missing, id)
		}
	}
	if len(missing) >= core.R(len(set)) {
		w.fail("%s was answered, and %v of %v count without it at %s", w.hist.newest, missing, set, w.p.String())
	}
}

// call makes a call at a member.
func (w *world) call(id, method string) {
	x := w.player(id)
	w.made++
	o := &op{id: w.made, key: w.key, method: method, tries: 1, minimum: len(w.hist.longest), floor: w.hist.newest}
	var body []byte
	if o.writes() {
		body = binary.BigEndian.AppendUint32(nil, o.id)
		w.hist.made[o.id] = true
	}
	w.calls[uint64(o.id)], w.where[uint64(o.id)] = o, id
	w.note("call #%d at %s: %s", o.id, id, method)
	request := core.Request{Key: w.key, Method: method, Body: body}
	w.give(x, &core.Call{ID: uint64(o.id), Request: request, Deadline: w.now + searchCall}, uint64(o.id))
}

func (w *world) replied(x *player, r *core.Reply) {
	o := w.calls[r.ID]
	if o == nil {
		w.fail("call %d at %s was answered twice", r.ID, x.id)
		return
	}
	delete(w.calls, r.ID)
	w.note("answer to #%d: %s %s %s %s", o.id, r.Result.Code, r.Result.Text, r.Result.Stamp, ids(string(r.Result.Body)))
	if err := w.hist.answered(o, r.Result, 0); err != nil {
		w.fail("%v", err)
	}
	if r.Result.Code == core.CodeOK && o.reads() {
		w.reads++
	}
	if r.Result.Code == core.CodeOK && w.hist.newest.Less(r.Result.Stamp) {
		w.hist.newest = r.Result.Stamp
		w.held()
	}
}

// wipe takes a member's memory. The member is back immediately as another incarnation.
func (w *world) wipe(x *player) {
	w.crashes++
	x.restarts++
	seen := x.inc
	x.inc += 100
	x.core = x.newCore(w.now)
	x.given = fold(x.given, x.inc)
	for _, id := range slices.Sorted(maps.Keys(w.calls)) {
		if w.where[id] == x.id {
			delete(w.calls, id) // its caller is lost too
		}
	}
	w.note("%s loses its memory", x.id)
	m := membership.Member{ID: x.id, Address: x.id, Weight: 1, Incarnation: x.inc}
	w.apply(membership.Command{Register: &membership.Register{Member: m, Seen: seen}})
}

// state returns a hash of the state of the world. It leaves out what callers have seen, which
// follows from the inputs of the members.
func (w *world) state() uint64 {
	h := fold(uint64(w.now), w.log, uint64(w.crashes), uint64(w.made))
	for _, x := range w.players {
		h = fold(h, x.given, x.behind, x.cut)
	}
	for _, p := range w.queue {
		h = fold(h, p.id)
	}
	for _, p := range w.kept {
		h = fold(h, p.id, p.until, 1)
	}
	return h
}

// ways lists the ways in which a batch may be treated, the default first. It returns nil if there
// is only the default.
func (w *world) ways(p *parcel) []string {
	v := w.p.Version
	one, two := fmt.Sprint(v+1), fmt.Sprint(v+2)
	switch in := p.in.(type) {
	case *core.PlacementChanged:
		if in.Placement != w.placement || w.player(p.to).behind > 0 {
			return nil
		}
		return []string{"", "behind " + one, "behind " + two}
	case *core.Recv:
		var out []string
		switch in.Msg.Body.(type) {
		case *core.Prepare, *core.Promise, *core.Accept, *core.Accepted, *core.Confirm, *core.Confirmed:
			out = []string{"", "lost", "late " + one, "late " + two, "cut " + one}
		case *core.Pull, *core.Pulled, *core.Fetched, *core.Offer, *core.Offered, *core.Purge, *core.Empty, *core.Emptied,
			*core.Compare, *core.Compared:
			out = []string{"", "lost", "late " + one}
		default:
			return nil
		}
		if w.crashes < w.plot.crashes {
			out = append(out, "wipe")
		}
		return out
	}
	return nil
}

// deliver takes the next batch from the queue and treats it in the chosen way.
func (w *world) deliver() {
	p := w.queue[0]
	w.queue = w.queue[1:]
	x := w.player(p.to)
	if w.blocked(x, p) {
		return
	}
	if ways := w.ways(p); ways != nil {
		way := w.choose(p, ways)
		if w.again || way != "" && !w.differs(x, p, way) {
			return
		}
	}
	if x.behind > 0 { // no other member tells it a placement either
		if r, ok := p.in.(*core.Recv); ok {
			if _, ok := r.Msg.Body.(*core.NewPlacement); ok {
				return
			}
		}
	}
	if w.show {
		w.note("%s", describe(p))
	}
	w.give(x, p.in, p.id)
}

// blocked keeps a batch back if its receiver is cut off, or is behind and must not learn a
// placement yet. It reports whether it did.
func (w *world) blocked(x *player, p *parcel) bool {
	until := x.cut
	if _, ok := p.in.(*core.PlacementChanged); ok {
		until = max(until, x.behind)
	}
	if until > 0 {
		p.until = until
		w.kept = append(w.kept, p)
	}
	return until > 0
}

// differs treats a batch in another way than the default. It reports whether the batch is
// delivered anyway.
func (w *world) differs(x *player, p *parcel, way string) bool {
	w.note("%s: %s", describe(p), way)
	what, until, _ := strings.Cut(way, " ")
	var v uint64
	fmt.Sscan(until, &v)
	switch what {
	case "late":
		p.until = v
		w.kept = append(w.kept, p)
	case "behind":
		x.behind = v
		w.blocked(x, p)
	case "cut":
		x.cut = v
		w.blocked(x, p)
	case "wipe":
		w.wipe(x)
	}
	return false
}

func (w *world) choose(p *parcel, ways []string) string {
	n := len(w.turns)
	state := fold(w.state(), p.id)
	w.turns = append(w.turns, turn{state, ways})
	if n >= w.from && w.seen != nil {
		if left, ok := w.seen[state]; ok && left >= w.left {
			w.again = true
			return ""
		}
		w.seen[state] = w.left
	}
	return ways[w.choices[n]]
}

// release puts batches back into the queue: those that were kept back until the present version, or
// all.
func (w *world) release(all bool) {
	v := w.p.Version
	for _, x := range w.players {
		if all || x.behind <= v {
			x.behind = 0
		}
		if all || x.cut <= v {
			x.cut = 0
		}
	}
	keep := w.kept[:0]
	for _, p := range w.kept {
		if all || p.until <= v {
			w.queue = append(w.queue, p)
		} else {
			keep = append(keep, p)
		}
	}
	w.kept = keep
}

// settle delivers all queued batches and then lets one tick pass.
func (w *world) settle() {
	for len(w.queue) > 0 && w.bad == nil && !w.again {
		w.deliver()
	}
	if w.bad != nil || w.again {
		return
	}
	w.now += searchTick
	for _, x := range w.players {
		w.give(x, &core.Tick{}, 7)
	}
	if w.p.Running != nil && membership.Ready(&w.p) {
		if w.plot.abort && !w.aborted && w.p.Stage == membership.StageSwitch {
			w.aborted = true
			w.apply(membership.Command{Abort: &membership.ChangeRef{ID: w.p.Running.ID}})
		} else {
			w.apply(membership.Command{Advance: &membership.Advance{Version: w.p.Version, Stage: w.p.Stage}})
		}
	}
	w.release(w.now-w.moved > searchStall)
}

// until settles until a condition holds, or until the given time has passed.
func (w *world) until(maximum core.Time, so func() bool) bool {
	for end := w.now + maximum; w.now < end && w.bad == nil && !w.again; w.settle() {
		if so() {
			return true
		}
	}
	return so()
}

func (w *world) quiet() bool { return len(w.calls) == 0 }

// run plays the plot once.
func (w *world) run() {
	p := w.plot
	pair := func() { // a write, and a read at another member
		w.call(p.writers, app)
		w.until(searchCall+100*ms, w.quiet)
		w.call(p.other, get)
		w.until(searchCall+100*ms, w.quiet)
	}
	w.until(200*ms, func() bool { return false })
	w.moved = w.now
	pair()
	for n := range 2 {
		if n == 1 && !p.abort {
			break
		}
		if len(p.add)+len(p.remove) == 0 {
			break
		}
		w.apply(membership.Command{Change: &membership.ChangeCommand{Add: p.add, Remove: p.remove}})
		w.until(3000*ms, func() bool { return w.p.Stage == membership.StageSwitch })
		w.call(p.writers, app)
		w.until(3000*ms, func() bool { return w.p.Stage == membership.StageStable })
		w.until(searchCall+100*ms, w.quiet)
	}
	pair()
	w.release(true)
	w.served()
}

// served checks that every member can read the key at the end. It also checks the history.
func (w *world) served() {
	w.until(1000*ms, func() bool { return w.quiet() && w.p.Running == nil })
	for _, x := range w.players {
		reads := w.reads
		for end := w.now + searchEnd; w.reads == reads && w.now < end && w.going(); {
			w.call(x.id, get)
			w.until(searchCall+100*ms, w.quiet)
		}
		if w.reads == reads && w.going() {
			w.fail("%s cannot read the key at the end: %s", x.id, x.core.Explain(w.key).Why)
		}
	}
	// Porcupine cannot check this history, because the calls have no times.
	if err := w.hist.whole(); err != nil && w.going() {
		w.fail("%v", err)
	}
}

func (w *world) going() bool { return w.bad == nil && !w.again }

// describe formats a batch for the trace.
func describe(p *parcel) string {
	switch in := p.in.(type) {
	case *core.Recv:
		b := in.Msg.Body
		return fmt.Sprintf("%s to %s at v%d: %s %+v", p.from, p.to, in.Msg.Version, strings.TrimPrefix(fmt.Sprintf("%T", b), "*core."), b)
	case *core.PlacementChanged:
		return fmt.Sprintf("%s learns %s", p.to, in.Placement)
	}
	return fmt.Sprintf("%s: %T", p.to, p.in)
}
