package simtest

import (
	"encoding/binary"
	"fmt"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
)

// The simulated actors are pure functions of a state, which is a string. Their types are:
//
//	list, act, box   a list of call IDs, 4 bytes each: append and get; box also has delete,
//	                 and act does background work (see workOf)
//	loc              also a list; half of its reads are local
//	cnt              a counter, 8 bytes: add, withdraw, get, delete
//	reg              a register with the call ID of the last set, 4 bytes: set, cas, get, delete;
//	                 lend is like set, but adds a fifth byte, and the value expires
//
// "" is the state of a key that was never written or was deleted. The types with delete also have
// remove. The effects of cas, withdraw and remove depend on the state; see call.isApplicable.

const (
	get    = "get"
	del    = "delete"
	app    = "append"
	add    = "add"
	set    = "set"
	lend   = "lend"
	refuse = "refuse" // the handler answers with an error

	cas      = "cas"      // like set, but fails unless the register has the expected value
	withdraw = "withdraw" // subtracts 1, and fails if the counter is 0
	remove   = "remove"   // like delete, but succeeds without a write if there is no state
)

// statePage is the page that holds the actor's state. The actor's other pages are filler.
const statePage = "v"

func valueOf(state protocol.Pages) string {
	p, _ := state.Get(statePage)
	return string(p.Data)
}

// valueAfter returns an actor's state once the changes of a handler are applied.
func valueAfter(e *protocol.Execute, done *protocol.Executed) string {
	for _, ch := range slices.Backward(done.Changes) {
		if ch.Name == statePage || ch.Name == "" {
			return string(ch.Data)
		}
	}
	return valueOf(e.State)
}

// workOf returns the background work of an actor. For the type act it depends on the length of the
// list, so that the @active marker comes and goes.
func workOf(k protocol.Key, state string) kinds.Work {
	if k.Type != "act" {
		return kinds.NoWork
	}
	cycle := [...]kinds.Work{kinds.StoppableWork, kinds.PendingWork, kinds.NoWork, kinds.PendingWork}
	return cycle[len(state)/4%len(cycle)]
}

// call is a message to an actor, and the input of an operation for porcupine.
type call struct {
	method   string
	id       uint32
	expected uint32 // for cas: the ID in the register, or 0 for none
}

// callOf decodes the message of e, which must be a write.
func callOf(e *protocol.Execute) call {
	c := call{method: e.Method, id: binary.BigEndian.Uint32(e.Body)}
	if e.Method == cas {
		c.expected = binary.BigEndian.Uint32(e.Body[4:])
	}
	return c // the rest of the body is padding
}

// toNumber returns the value of a counter or a register, or 0 if it has none.
func toNumber(state string) (n uint64) {
	for _, b := range []byte(state) {
		n = n<<8 | uint64(b)
	}
	return n
}

// isApplicable reports whether an actor's state meets the condition of a call.
func (c call) isApplicable(state string) bool {
	switch c.method {
	case cas:
		return toNumber(state) == uint64(c.expected)
	case withdraw:
		return toNumber(state) > 0
	case remove:
		return state != ""
	}
	return true
}

// apply returns an actor's state after a call.
func (c call) apply(state string) string {
	if !c.isApplicable(state) {
		return state
	}
	id := string(binary.BigEndian.AppendUint32(nil, c.id))
	switch c.method {
	case app:
		return state + id
	case set, cas:
		return id
	case lend:
		return id + "!"
	case add:
		return string(binary.BigEndian.AppendUint64(nil, toNumber(state)+1))
	case withdraw:
		return string(binary.BigEndian.AppendUint64(nil, toNumber(state)-1))
	case del, remove:
		return ""
	}
	return state
}

// The application error codes of the simulated actors.
const (
	refusedCode      = protocol.AppListed     // of the method refuse
	inapplicableCode = protocol.AppListed + 1 // of cas and withdraw
)

// nothingRemoved is the answer to a remove that has found no state.
const nothingRemoved = "none"

// wasInapplicable reports whether an answer says that the state did not meet the call's condition.
func wasInapplicable(method string, r protocol.Result) bool {
	return r.AppCode == inapplicableCode || method == remove && string(r.Body) == nothingRemoved
}

// execute runs a handler, at most once for each request ID.
func (h *host) execute(e *protocol.Execute) *protocol.Executed {
	switch {
	case e.Key.Type == msgType || e.Key.Type == protocol.PreImageType:
		return h.executeMessaging(e)
	case e.Method == protocol.WatchMethod:
		return kinds.RunWatch(e)
	}
	done := executeOnce(e, h.s.o.Load.Window)
	if e.Key.Type == "reg" && h.s.o.Load.TTL > 0 {
		done = h.applyTTL(e, done)
	}
	done.Lingers = h.s.o.Load.Reads > 0 && e.Seq%4 == 0 // with many reads, the next write is often late
	kinds.UpdateActiveMarker(e, done, workOf(e.Key, valueAfter(e, done)))
	return done
}

// expires reports whether a state is that of lend.
func expires(state string) bool { return len(state) == 5 }

// applyTTL adds expiry to the outcome of a register. Calls do not look at the time, as if their
// owner's clock were slow. So they would see a state that comes back after its delete.
func (h *host) applyTTL(e *protocol.Execute, done *protocol.Executed) *protocol.Executed {
	now := func() due.Wall { return due.Wall(h.s.now) }
	switch {
	case e.Method == protocol.DueMethod && due.IsExpired(e.State, now):
		done = due.Expire(e)
	case !kinds.ChangesState(done.Changes):
	case e.Method == lend:
		done.Changes = due.RenewExpiry(done.Changes, e.State, h.s.o.Load.TTL, now)
	default:
		done.Changes = due.RenewExpiry(done.Changes, e.State, 0, now)
	}
	due.Update(e, done)
	done.Stop = done.Stop || len(done.Changes) > 0 // so that most keys expire without an activation
	return done
}

// executeOnce is the part of execute for ordinary calls. window is the capacity of the key's dedup table;
// with 0 nothing is retained.
func executeOnce(e *protocol.Execute, window int) *protocol.Executed {
	if e.RequestID == "" {
		return handle(e)
	}
	w := dedup.Load(e, window)
	switch x, found := w.Find(e); {
	case found == dedup.Ran:
		return x
	case found != dedup.New && window > 0:
		return &protocol.Executed{Activation: e.Activation, Seq: e.Seq, AppCode: protocol.AppTooOld,
			Text: fmt.Sprint("made again too late: ", found)}
	}
	done := handle(e)
	w.Note(e, done)
	return done
}

// ran records whether a handler had a side effect, which activations serve local reads, and which reads write.
func (h *host) ran(e *protocol.Execute, done *protocol.Executed) {
	if e.Method == refuse && done.HasSideEffects {
		h.s.left[binary.BigEndian.Uint32(e.Body)] = true
	}
	if e.IsReadOnly {
		h.s.reach("cold-read")
	}
	hasAcquired := !e.IsReadOnly && h.acquired[e.Key] != e.Activation
	if hasAcquired {
		h.acquired[e.Key] = e.Activation
	}
	if e.Method == get {
		h.s.work.reads++
		if hasAcquired {
			h.s.work.writingReads++
		}
	}
	if e.Key.Type == "loc" {
		h.localKeys[e.Key] = true
	}
}

// handle runs an actor's method. The state is in statePage. Writes also create and delete filler
// pages, to exercise the replication of deltas.
func handle(e *protocol.Execute) *protocol.Executed {
	done := &protocol.Executed{Activation: e.Activation, Seq: e.Seq}
	state := valueOf(e.State)
	switch e.Method {
	case protocol.TouchMethod, protocol.IdleMethod, protocol.DueMethod:
		return done
	case get:
		done.Body = []byte(state)
		return done
	case refuse:
		done.AppCode = refusedCode
		done.Text = "as asked"
		done.HasSideEffects = true // as if it had already changed another actor
		return done
	}
	c := callOf(e)
	switch isApplicable := c.isApplicable(state); {
	case !isApplicable && c.method == remove:
		done.Body = []byte(nothingRemoved)
		return done
	case !isApplicable:
		done.AppCode = inapplicableCode
		done.Text = "the condition is not met"
		return done
	case c.method == del || c.method == remove:
		done.Changes = []protocol.Change{{Delete: true}}
		return done
	}
	id, next := c.id, []byte(c.apply(state))
	done.Body = next
	done.Changes = []protocol.Change{
		{Name: statePage, Data: next},
		{Name: "a" + string(rune('0'+id%3)), Data: e.Body},
		{Name: "z" + string(rune('0'+id%2)), Delete: true},
	}
	if id%5 == 0 {
		done.Changes = append(done.Changes, protocol.Change{Name: "z1", Data: e.Body})
	}
	return done
}
