package simtest

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// client calls random keys at random members, one call at a time.
type client struct{ s *Sim }

// callID identifies one attempt of a call. It includes the host's process number, because each
// process numbers its calls from the start.
type callID struct {
	host string
	run  int
	id   uint64
}

// op is one call of a client, with all its attempts.
type op struct {
	id      uint32 // unique in the run; a write stores it in the actor's state
	key     protocol.Key
	method  string
	local   bool
	client  *client
	watcher *watcher // set for a watcher's call; the history is not checked
	probe   *probe
	body    []byte                // only with then
	then    func(protocol.Result) // callback of a call for durable messages; the history is not checked
	final   bool
	tries   int
	begin   int            // event number of the first attempt
	limit   protocol.Time  // deadline of this attempt
	minimum int            // acknowledged length of the list in bytes when the call began
	floor   protocol.Stamp // newest acknowledged stamp when the call began
	request string         // request ID, "" for none

	expected uint32 // see call.expected

	over  uint64        // acknowledged sequence number, see protocol.Request.AckedSeq
	call  *core.Call    // of the last attempt
	first protocol.Time // time of the first attempt
}

func (o *op) reads() bool  { return o.method == get }
func (o *op) writes() bool { return o.method != get && o.method != refuse }

// loadAfterHeal is how long clients keep calling in the second phase.
const loadAfterHeal = 4 * time.Second

// maxTries is the maximum number of attempts of a call whose outcome is unknown.
const maxTries = 4

func (c *client) next() {
	s := c.s
	s.after(s.exp(s.o.Load.Gap), func() {
		if s.calm && s.now > s.healed.Add(loadAfterHeal) {
			return // the rest of the phase needs no load
		}
		c.call()
	})
}

// anyUp returns a random member that is running and not paused, or nil if there is none.
func (s *Sim) anyUp() *host {
	var up []*host
	for _, h := range s.hosts {
		if h.up() && s.now >= h.awake {
			up = append(up, h)
		}
	}
	if len(up) == 0 {
		return nil
	}
	return up[s.rand.IntN(len(up))]
}

func (c *client) call() {
	s := c.s
	h := s.anyUp()
	if h == nil {
		c.next()
		return
	}
	hist := s.checks.pick(s.rand.IntN(s.o.Load.Keys))
	o := &op{key: hist.key, method: s.method(hist.key.Type), client: c}
	if !hist.grows && o.writes() && s.chance(s.o.Load.Conditions) {
		s.makeConditional(o, hist)
	}
	if s.o.Load.Reads > 0 && s.chance(s.o.Load.Reads) {
		o.method = get
	}
	if s.o.Load.Looks > 0 {
		if b := s.hostWithStalePlacement(); b != nil && s.chance(s.o.Load.Looks) {
			h = b
		}
		if s.now < h.blind { // a write could block there and delay the client's later calls
			o.method = get
		}
	}
	o.local = o.reads() && hist.grows && (s.now < h.exile || s.chance(localFraction(hist.key.Type)))
	s.invoke(h, o, s.o.Load.Limit)
}

// makeConditional turns a write into one whose effect depends on the state.
func (s *Sim) makeConditional(o *op, h *history) {
	switch {
	case s.chance(0.4) && !s.o.Faults.Dead: // tombstones would wait for the dead member forever
		o.method = remove
	case o.key.Type == "cnt":
		o.method = withdraw
	case o.key.Type == "reg" && s.o.Load.TTL == 0: // the model could not tell whether a value has expired
		o.method = cas
		if s.chance(0.3) {
			o.expected = uint32(toNumber(h.lastSeen))
		}
	}
}

func localFraction(typ string) float64 {
	if typ == "loc" {
		return 0.5
	}
	return 0.1
}

// hostWithStalePlacement returns a running member that is currently cut off from placement updates, or nil.
func (s *Sim) hostWithStalePlacement() *host {
	for _, h := range s.hosts {
		if h.up() && s.now >= h.awake && s.now < h.blind {
			return h
		}
	}
	return nil
}

// method picks a random method for a call to an actor of type typ.
func (s *Sim) method(typ string) string {
	switch x := s.rand.Float64(); {
	case x < 0.4:
		return get
	case x < 0.42:
		return refuse
	case x < 0.42+s.o.Load.Deletes && !grows(typ):
		return del
	}
	switch typ {
	case "cnt":
		return add
	case "reg":
		if s.o.Load.TTL > 0 && s.chance(0.6) {
			return lend
		}
		return set
	}
	return app
}

// invoke sends one attempt of o through member h, with the timeout limit.
func (s *Sim) invoke(h *host, o *op, limit time.Duration) {
	o.tries++
	if o.tries == 1 {
		s.made++
		o.id = s.made
		o.begin = s.Events
	}
	if o.tries == 1 && o.watcher == nil && o.then == nil {
		o.first = s.now
		if o.writes() && s.chance(s.o.Load.Repeats) {
			o.request, o.over = s.series.Begin()
		}
		s.checks.made(o)
	}
	o.limit = s.now.Add(limit)
	h.calls++
	id := callID{h.id, h.run, h.calls}
	s.calls[id] = o
	var body []byte
	if o.then != nil {
		body = o.body
	} else if o.watcher != nil {
		body = o.watcher.state.ETag
	} else if o.method != get {
		body = binary.BigEndian.AppendUint32(make([]byte, 0, 4+s.o.Load.Body), o.id)
		if n := s.o.Load.Body; n > 0 {
			body = body[:4+int(o.id*2654435761)%n]
		}
		if o.method == cas {
			body = binary.BigEndian.AppendUint32(body[:4], o.expected)
		}
	}
	first := o.first
	if o.tries == 1 {
		first = 0
	}
	s.trace.add(s.now, "call#%d at %s: %s %s, the process's %d", o.id, h.id, o.method, o.key, id.id)
	o.call = &core.Call{ID: id.id, First: first, Deadline: o.limit, Request: protocol.Request{
		Key: o.key, Method: o.method, Body: body, ReadLocal: o.local,
		RequestID: o.request, AckedSeq: o.over, IsRepeat: o.request != "" && o.tries > 1,
	}}
	h.step(o.call)
	if o.client != nil && s.o.Load.Cancels > 0 && s.chance(s.o.Load.Cancels) {
		s.after(s.exp(10*time.Millisecond), func() {
			if h.up() && h.run == id.run {
				h.step(&core.Abandon{ID: id.id, Shard: protocol.ShardOf(o.key, len(h.cores))})
			}
		})
	}
	s.after(limit+2*tickEvery+time.Millisecond, func() { s.overdue(h, id, 0) })
}

// overdueLooks is the maximum number of times that an overdue call is checked again while the disk
// is syncing. Syncs are short, and a reply waits only for the current sync and the next one.
const overdueLooks = 8

// overdue fails the run if a call is still unanswered two ticks after its deadline. The check is
// postponed if the process had no chance to answer: it is paused, has not had two ticks since its
// pause, or is waiting for its disk.
func (s *Sim) overdue(h *host, id callID, looks int) {
	o, open := s.calls[id]
	if !open || h.run != id.run {
		return
	}
	switch {
	case s.now <= h.delayed().Add(2*tickEvery) || len(h.queue) > 0 || timeLeft(s.now, h.synced) > s.o.Disk.Fsync:
		looks = 0
	case !h.syncing || looks >= overdueLooks:
		s.fail("call #%d of %s at %s was not answered by its deadline", o.id, o.key, h.id)
		return
	}
	s.after(max(s.o.Disk.Fsync, 2*tickEvery), func() { s.overdue(h, id, looks+1) })
}

// replied handles the answer to a call.
func (s *Sim) replied(h *host, r *core.Reply) {
	id := callID{h.id, h.run, r.ID}
	o, ok := s.calls[id]
	if !ok {
		s.fail("call %d at %s was answered twice, or never made", r.ID, h.id)
		return
	}
	delete(s.calls, id)
	if r.Result.Code == protocol.CodeOK {
		answer := *r
		r, *o.call = &answer, core.Call{} // a caller may reuse the Call, so clear it
	}
	s.trace.add(s.now, "answer to #%d: %s %s %s len %d", o.id, r.Result.Code, r.Result.Text, r.Result.Stamp, len(r.Result.Body))
	if o.watcher != nil || o.then != nil {
		s.over(o, r.Result)
		return
	}
	if o.method == get && strings.Contains(r.Result.Text, "while the write was being committed") {
		s.fail("read #%d of %s was told of a write: %s", o.id, o.key, r.Result.Text)
	}
	if c := r.Result.Code; s.left[o.id] && c != protocol.CodeOK && c != protocol.CodeApp {
		s.reach("left")
		if c != protocol.CodeUnknownOutcome {
			s.fail("call #%d of %s has changed something elsewhere, and its caller is told that it was not run: %s: %s",
				o.id, o.key, c, r.Result.Text)
		}
	}
	isUnknown := r.Result.AppCode == protocol.AppTooOld || r.Result.AppCode == protocol.AppUnknown
	isRefusedRepeat := o.tries > 1 && r.Result.Code != protocol.CodeApp && certainlyNot(r.Result.Code)
	if isUnknown || isRefusedRepeat {
		r.Result.Code = protocol.CodeUnknownOutcome // an earlier try may have taken effect
		s.over(o, r.Result)
		return
	}
	if r.Result.Code == protocol.CodeUnknownOutcome && o.request != "" && o.tries < maxTries {
		if again := s.anyUp(); again != nil {
			pause := s.between(0, 50*time.Millisecond)
			// Sometimes pause so long that the key may have been deleted, or the request may have
			// expired from its dedup table.
			if o.id%8 < 2 && !s.calm {
				pause *= 100
			}
			s.after(pause, func() {
				if again.up() {
					s.invoke(again, o, s.o.Load.Limit)
					return
				}
				s.over(o, r.Result)
			})
			return
		}
	}
	s.over(o, r.Result)
}

// over completes a call with its final result. It checks the result and notifies the caller.
func (s *Sim) over(o *op, r protocol.Result) {
	if o.then != nil {
		o.then(r)
		return
	}
	if o.watcher != nil {
		o.watcher.answered(o, r)
		return
	}
	if o.over > 0 {
		s.series.End(o.request)
	}
	switch r.Code {
	case protocol.CodeOverloaded:
		s.reach("overload")
	case protocol.CodeRejected:
		s.reach("too-large")
	}
	s.work.answers[r.Code]++
	s.checks.answered(o, r)
	switch {
	case !o.final || r.Code == protocol.CodeOK:
	case r.Code == protocol.CodeOverloaded && len(s.calls) > 0:
		s.readLast(o.key, lastGap) // on a slow network, the read before it may fill a queue of one
	case !s.checks.isOnlyReplicaDead(o.key):
		s.fail("last read of %s: %s %s", o.key, r.Code, r.Text)
	}
	if o.client != nil {
		o.client.next()
	}
	if o.probe != nil {
		o.probe.answered(r)
	}
}

// dropCalls completes all calls through a crashed process with an unknown outcome. Their callers
// either died with it or cannot know the result.
func (s *Sim) dropCalls(h *host) {
	for _, id := range sortedCalls(s.calls) {
		if id.host == h.id {
			o := s.calls[id]
			delete(s.calls, id)
			s.over(o, protocol.Result{Code: protocol.CodeUnknownOutcome, Text: "the process died"})
		}
	}
}

func sortedCalls(m map[callID]*op) []callID {
	out := make([]callID, 0, len(m))
	for k := range m {
		out = append(out, k)
	}
	slices.SortFunc(out, func(a, b callID) int {
		return cmp.Or(cmp.Compare(a.host, b.host), cmp.Compare(a.run, b.run), cmp.Compare(a.id, b.id))
	})
	return out
}

// lastReads reads each key once more at the end of the run, one after the other.
func (s *Sim) lastReads() {
	for i, h := range s.checks.all() {
		s.readLast(h.key, time.Duration(i)*lastGap)
	}
}

func (s *Sim) readLast(key protocol.Key, delay time.Duration) {
	s.toRead++
	s.after(delay, func() {
		s.invoke(s.anyUp(), &op{key: key, method: get, final: true}, lastLimit)
		s.toRead--
	})
}
