package simtest

import (
	"encoding/binary"
	"fmt"
	"slices"

	"chainmail/engine/dedup"
	"chainmail/engine/due"
	"chainmail/engine/kinds"
	"chainmail/engine/protocol"
)

// The simulated actors are pure functions of a state, which is a string. Their types are:
//
//	list, act, box   a list of call IDs, 4 bytes each: append and get; box also has delete,
//	                 and act does background work (see workOf)
//	loc              also a list; half of its reads are local
//	cnt              a counter of adds, 8 bytes: add, get, delete
//	reg              a register with the call ID of the last set, 4 bytes: set, get, delete;
//	                 lend is like set, but adds a fifth byte, and the value expires
//
// "" is the state of a key that was never written or was deleted.

const (
	get    = "get"
	del    = "delete"
	app    = "append"
	add    = "add"
	set    = "set"
	lend   = "lend"
	refuse = "refuse" // the handler answers with an error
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

// apply returns an actor's state after a call.
func apply(method string, id uint32, state string) string {
	switch method {
	case app:
		return state + string(binary.BigEndian.AppendUint32(nil, id))
	case set:
		return string(binary.BigEndian.AppendUint32(nil, id))
	case lend:
		return apply(set, id, state) + "!"
	case add:
		var n uint64
		if state != "" {
			n = binary.BigEndian.Uint64([]byte(state))
		}
		return string(binary.BigEndian.AppendUint64(nil, n+1))
	case del:
		return ""
	}
	return state
}

// refusedCode is the application error code that the method refuse returns.
const refusedCode = 7

// expiredCode is the application error code for a retry that the dedup table can no longer decide.
// The call may have been executed before.
const expiredCode = 8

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
	case len(done.Changes) == 0:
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
		return &protocol.Executed{Activation: e.Activation, Seq: e.Seq, AppCode: expiredCode,
			Text: fmt.Sprint("made again too late: ", found)}
	}
	done := handle(e)
	if len(done.Changes) > 0 {
		w.Note(e, done)
	}
	return done
}

// ran records whether a handler had a side effect, and which activations serve local reads.
func (h *host) ran(e *protocol.Execute, done *protocol.Executed) {
	if e.Method == refuse && done.HasSideEffects {
		h.s.left[binary.BigEndian.Uint32(e.Body)] = true
	}
	if e.IsReadOnly {
		h.s.reach("cold-read")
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
	case del:
		done.Changes = []protocol.Change{{Delete: true}}
		return done
	}
	id := binary.BigEndian.Uint32(e.Body) // the rest of the body is padding
	next := []byte(apply(e.Method, id, state))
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
