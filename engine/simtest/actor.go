package simtest

import (
	"encoding/binary"
	"fmt"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// The actors of the simulator are pure functions of a string:
//
//	list, act, box   a list of call numbers, 4 bytes each: append and get; box also has delete,
//	                 and act has work of its own (core.TypeConfig.Active)
//	all, loc         lists too: a write to all needs every replica, loc may be read locally
//	cnt              the number of adds, 8 bytes: add, get, delete
//	reg              the number of the last set, 4 bytes: set, get, delete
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

// statePage is the page that holds the state. All other pages are ballast.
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

// refusedCode is the application code with which the handler of refuse answers.
const refusedCode = 7

// expiredCode answers a repeated call that may have run before.
const expiredCode = 8

// execute runs a handler, at most once for each request id. window is how many requests a key
// remembers; with 0 it forgets them immediately. due reports whether feeds must be told of the key.
func execute(e *core.Execute, window int) (done *core.Executed, due bool) {
	switch {
	case e.Key.Type == core.FeedType:
		return kinds.RunFeed(e), false
	case e.Method == core.OutboxMethod:
		return kinds.RunOutbox(e)
	case e.Method == core.WatchMethod:
		return kinds.RunWatch(e), false
	}
	done = executeOnce(e, window)
	return done, kinds.Record(e, done)
}

func executeOnce(e *core.Execute, window int) *core.Executed {
	if e.RequestID == "" {
		return handle(e)
	}
	w := kinds.NewWindow(e, kinds.Memory{Answers: window, DedupTTL: 2 * time.Duration(window) * time.Second})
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

// shown is the state of an activation of a type with local reads, as its runner knows it.
type shown struct {
	activation uint64
	state      string
	// If not 0, the whole state is committed, which was confirmed after this instant.
	settled core.Time
}

// ran notes the state that a handler has left. States that may be refused are not shown.
func (h *host) ran(e *core.Execute, done *core.Executed) {
	if e.Method == refuse && done.Left {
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

// handle runs a handler. The state is the page "v". Further pages come and go so that deltas have
// something to carry.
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
		done.Left = true // as if it had already changed another actor
		return done
	case del:
		done.Changes = []core.Change{{Delete: true}}
		return done
	}
	id := binary.BigEndian.Uint32(e.Body) // the rest of the body is ballast
	next := []byte(apply(e.Method, id, state))
	done.Body = next
	done.Changes = []core.Change{{Name: statePage, Data: next}, {Name: "a" + string(rune('0'+id%3)), Data: e.Body}, {Name: "z" + string(rune('0'+id%2)), Delete: true}}
	if id%5 == 0 {
		done.Changes = append(done.Changes, core.Change{Name: "z1", Data: e.Body})
	}
	return done
}
