package simtest

import (
	"encoding/binary"
	"fmt"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// The simulated actors are pure functions of a state, which is a string. Their types are:
//
//	list, act, box   a list of call IDs, 4 bytes each: append and get; box also has delete,
//	                 and act does background work (core.TypeConfig.Active)
//	all, loc         also lists; writes to "all" need every replica, "loc" allows local reads
//	cnt              a counter of adds, 8 bytes: add, get, delete
//	reg              a register with the call ID of the last set, 4 bytes: set, get, delete
//
// "" is the state of a key that was never written or was deleted.

const (
	get    = "get"
	del    = "delete"
	app    = "append"
	add    = "add"
	set    = "set"
	refuse = "refuse" // the handler answers with an error
)

// statePage is the page that holds the actor's state. The actor's other pages are filler.
const statePage = "v"

func valueOf(state core.Pages) string {
	p, _ := state.Get(statePage)
	return string(p.Data)
}

// apply returns an actor's state after a call.
func apply(method string, id uint32, state string) string {
	switch method {
	case app:
		return state + string(binary.BigEndian.AppendUint32(nil, id))
	case set:
		return string(binary.BigEndian.AppendUint32(nil, id))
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

// execute runs a handler, at most once for each idempotency key.
func (h *host) execute(e *core.Execute) *core.Executed {
	switch {
	case e.Key.Type == msgType || e.Key.Type == core.PreImageType:
		return h.executeMessaging(e)
	case e.Method == core.WatchMethod:
		return kinds.RunWatch(e)
	}
	return executeOnce(e, h.s.o.Load.Window)
}

// executeOnce is the part of execute for ordinary calls. window is the capacity of the key's dedup table;
// with 0 nothing is retained.
func executeOnce(e *core.Execute, window int) *core.Executed {
	if e.IdempotencyKey == "" {
		return handle(e)
	}
	w := kinds.LoadDedupTable(e, window)
	switch x, found := w.Find(e); {
	case found == kinds.Ran:
		return x
	case found != kinds.New && window > 0:
		return &core.Executed{Activation: e.Activation, Seq: e.Seq, AppCode: expiredCode, Text: fmt.Sprint("made again too late: ", found)}
	}
	done := handle(e)
	if len(done.Changes) > 0 {
		w.Note(e, done)
	}
	return done
}

// shown is the cached state of an activation, from which local reads are served.
type shown struct {
	activation uint64
	state      string
	// settled is GrantLease.Since of the read lease, or 0 if there is no lease. With a lease, the
	// state is committed, and its epoch was confirmed after this time.
	settled core.Time
}

// ran records the result of a handler: whether it had a side effect, and the new state for local
// reads. Nothing is cached if there is a state size limit, because the core may reject the state.
func (h *host) ran(e *core.Execute, done *core.Executed) {
	if e.Method == refuse && done.HasSideEffects {
		h.s.left[binary.BigEndian.Uint32(e.Body)] = true
	}
	if e.Key.Type != "loc" || h.s.o.Cluster.Limits.State > 0 {
		return
	}
	x := &shown{activation: e.Activation, state: valueOf(e.State)}
	for _, ch := range done.Changes {
		if ch.Name == statePage {
			x.state = string(ch.Data)
		}
	}
	h.shown[e.Key] = x
}

func (h *host) settled(e *core.GrantLease) {
	for _, x := range h.shown { // there is one for each activation
		if x.activation == e.Activation {
			x.settled = e.Since
		}
	}
}

// handle runs an actor's method. The state is in statePage. Writes also create and delete filler
// pages, to exercise the replication of deltas.
func handle(e *core.Execute) *core.Executed {
	done := &core.Executed{Activation: e.Activation, Seq: e.Seq}
	state := valueOf(e.State)
	switch e.Method {
	case core.TouchMethod:
		return done
	case core.IdleMethod:
		if done.Stop = e.Seq%3 == 0; done.Stop {
			done.Changes = []core.Change{{Name: core.ActivePage, Delete: true}}
		}
		return done
	case get:
		done.Body = []byte(state)
		return done
	case refuse:
		done.AppCode, done.Text = refusedCode, "as asked"
		done.HasSideEffects = true // as if it had already changed another actor
		return done
	case del:
		done.Changes = []core.Change{{Delete: true}}
		return done
	}
	id := binary.BigEndian.Uint32(e.Body) // the rest of the body is padding
	next := []byte(apply(e.Method, id, state))
	done.Body = next
	done.Changes = []core.Change{
		{Name: statePage, Data: next},
		{Name: "a" + string(rune('0'+id%3)), Data: e.Body},
		{Name: "z" + string(rune('0'+id%2)), Delete: true},
	}
	if id%5 == 0 {
		done.Changes = append(done.Changes, core.Change{Name: "z1", Data: e.Body})
	}
	return done
}
