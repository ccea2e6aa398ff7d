package simtest

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/view"
)

// history records the calls of one key and their results, for the linearizability check.
type history struct {
	key   protocol.Key
	grows bool // the key is an append-only list

	newest   protocol.Stamp // newest acknowledged stamp, which must never be lost
	purged   protocol.Stamp // newest garbage-collected delete; older writes may be gone too
	purgedAt uint64         // the placement version at which that was
	epoch    protocol.Epoch // highest epoch that has run a message; no lower one may run any more
	count    int            // of answers
	unknown  int            // writes with an unknown outcome
	open     []*op          // writes without an answer yet

	lastSeen string // the state in the latest answer

	longest string          // longest state of an append-only list seen in a reply
	grew    []growth        // recent lengths of longest, for checking local reads
	made    map[uint32]bool // all appends
	acked   map[uint32]bool // appends that were answered with success
	refused map[uint32]bool // appends that failed with a code that means "not executed"
	ops     []porcupine.Operation
}

// growth records the acknowledged length of a list, in bytes, at a point in time.
type growth struct {
	at protocol.Time
	n  int
}

// localSlack is the staleness that a local read may have beyond core.LocalFor. It is needed
// because time advances for the reader only when the core is stepped.
const localSlack = 100 * time.Millisecond

// aged checks the staleness bound of a local read. The result must include everything that had
// been acknowledged at least core.LocalFor before the call began.
func (h *history) aged(o *op, list string) error {
	must, limit := 0, o.first.Add(-core.LocalFor-localSlack)
	for _, g := range h.grew {
		if g.at < limit {
			must = g.n
		}
	}
	if len(list) < must {
		return fmt.Errorf("TOO OLD: local read #%d of %s saw %s, but %d entries had been answered %v before it was made",
			o.id, o.key, ids(list), must/4, core.LocalFor)
	}
	return nil
}

// noteGrowth records the current acknowledged length of the list, and drops old records.
func (h *history) noteGrowth(now protocol.Time) {
	if n := len(h.grew); n == 0 && h.longest != "" || n > 0 && h.grew[n-1].n < len(h.longest) {
		h.grew = append(h.grew, growth{now, len(h.longest)})
	}
	for len(h.grew) > 1 && h.grew[1].at < now.Add(-core.LocalFor-time.Minute) {
		h.grew = h.grew[1:]
	}
}

// Histories for porcupine must stay small. Its search is exponential in the number of writes with
// an unknown outcome, because each of them may have taken effect at any later time.
const (
	maxOps     = 400
	maxUnknown = 6
	searchTime = time.Minute // a longer search fails the run, because the history is unverified
)

const undecided = "not decided within the time for a search"

func newHistory(k protocol.Key) *history {
	return &history{key: k, grows: grows(k.Type), made: map[uint32]bool{}, acked: map[uint32]bool{}, refused: map[uint32]bool{}}
}

// grows reports whether actors of a type are append-only lists.
func grows(typ string) bool { return view.PlacedAs(typ) == "list" || typ == "act" || typ == "loc" }

// full reports whether the history has reached the size limit for porcupine, so that clients must
// switch to another key.
func (h *history) full() bool {
	return !h.grows && (len(h.ops) >= maxOps || h.unknown+len(h.open) >= maxUnknown)
}

// short reports whether the history is small enough for porcupine.
func (h *history) short() bool { return h.count < maxOps && h.unknown < maxUnknown }

// certainlyNot reports whether the code guarantees that the call did not take effect.
func certainlyNot(c protocol.Code) bool {
	switch c {
	case protocol.CodeUnavailable, protocol.CodeOverloaded, protocol.CodeRejected, protocol.CodeRedirect,
		protocol.CodeClosing, protocol.CodeApp:
		return true
	}
	return false
}

// answered adds an answer to the history. It returns an error if the answer contradicts the
// history.
func (h *history) answered(o *op, r protocol.Result, event int) error {
	h.count++
	if o.writes() {
		h.open = slices.DeleteFunc(h.open, func(x *op) bool { return x == o })
		if r.Code == protocol.CodeUnknownOutcome {
			h.unknown++
		}
	}
	h.record(o, r, event)
	if h.grows {
		return h.grown(o, r)
	}
	return nil
}

// seen is the output of an operation for porcupine.
type seen struct {
	known          bool
	state          string
	isInapplicable bool // the state did not meet the call's condition; state is not set
}

// record adds an operation to the history for porcupine. Once the history of an append-only list
// is too long for a search, it drops all operations instead.
func (h *history) record(o *op, r protocol.Result, event int) {
	if h.grows && !h.short() {
		h.ops = nil
		return
	}
	x := porcupine.Operation{Input: call{o.method, o.id, o.expected}, Call: int64(o.begin), Return: int64(event)}
	switch {
	case wasInapplicable(o.method, r):
		x.Output = seen{known: true, isInapplicable: true}
	case r.Code == protocol.CodeOK && !o.local:
		x.Output = seen{known: true, state: string(r.Body)}
		h.lastSeen = string(r.Body)
	case o.writes() && !certainlyNot(r.Code):
		x.Output = seen{}
		x.Return = math.MaxInt64
	default:
		return // a read that failed, or a call that was not run
	}
	h.ops = append(h.ops, x)
}

var model = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, in, out any) (bool, any) {
		c, o := in.(call), out.(seen)
		before := state.(string)
		sawNothing := c.method == get && o.state == "" || o.isInapplicable
		if sawNothing && expires(before) {
			before = ""
		}
		next := c.apply(before)
		if !c.isApplicable(before) {
			return !o.known || o.isInapplicable, next
		}
		return !o.known || !o.isInapplicable && o.state == next, next
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%v -> %x", in, out) },
}

// grown checks a reply from an append-only list. Such a history is linearizable if and only if:
//   - all observed lists are prefixes of one another;
//   - each observed list is at least as long as every list returned before its call began;
//   - the list that an append returns ends with the append's own ID;
//   - no ID is in a list twice, or before its append was called.
func (h *history) grown(o *op, r protocol.Result) error {
	if r.Code != protocol.CodeOK {
		if o.writes() && certainlyNot(r.Code) && o.tries == 1 {
			h.refused[o.id] = true
		}
		return nil
	}
	list := string(r.Body)
	short, long := list, h.longest
	if len(short) > len(long) {
		short, long = long, short
	}
	if !strings.HasPrefix(long, short) {
		return fmt.Errorf("FORK of %s: #%d saw %s, before %s was answered", o.key, o.id, ids(list), ids(h.longest))
	}
	if o.local {
		return nil // a local read may be stale
	}
	if len(list) < o.minimum || o.writes() && len(list) <= o.minimum {
		return fmt.Errorf("STALE: #%d of %s saw %s, but %d entries had been answered when it began", o.id, o.key, ids(list), o.minimum/4)
	}
	if o.writes() {
		h.acked[o.id] = true
		if binary.BigEndian.Uint32([]byte(list[len(list)-4:])) != o.id {
			return fmt.Errorf("append #%d of %s was answered with %s", o.id, o.key, ids(list))
		}
	}
	if len(list) > len(h.longest) {
		for b := []byte(list[len(h.longest):]); len(b) >= 4; b = b[4:] {
			if id := binary.BigEndian.Uint32(b); !h.made[id] {
				return fmt.Errorf("#%d of %s saw append #%d, which nobody has made", o.id, o.key, id)
			}
		}
		h.longest = list
	}
	return nil
}

// ids formats a list. Of a long list it shows only the end.
func ids(list string) string {
	var out []uint32
	n := len(list) / 4
	if n > 24 {
		list = list[(n-24)*4:]
	}
	for b := []byte(list); len(b) >= 4; b = b[4:] {
		out = append(out, binary.BigEndian.Uint32(b))
	}
	return fmt.Sprintf("%d entries ending in %v", n, out)
}

// final checks the whole history at the end of the run.
func (h *history) final() error {
	// A client may still be pausing before a retry, although its first attempt has taken effect.
	for _, o := range h.open {
		h.unknown++
		h.record(o, protocol.Result{Code: protocol.CodeUnknownOutcome}, 0)
	}
	h.open = nil
	if h.grows {
		if err := h.whole(); err != nil {
			return err
		}
	}
	return h.search()
}

// search lets porcupine check the history, except for a list that has grown too long.
func (h *history) search() error {
	if h.grows && !h.short() {
		return nil
	}
	const text = "history of %s, %d calls, %d of unknown outcome, is %s"
	switch porcupine.CheckOperationsTimeout(model, h.ops, searchTime) {
	case porcupine.Illegal:
		return fmt.Errorf(text, h.key, len(h.ops), h.unknown, "not linearizable")
	case porcupine.Unknown:
		return fmt.Errorf(text, h.key, len(h.ops), h.unknown, undecided)
	}
	return nil
}

// whole checks the final state of an append-only list. It must contain each acknowledged append
// exactly once, and no rejected append.
func (h *history) whole() error {
	seen := map[uint32]bool{}
	for b := []byte(h.longest); len(b) >= 4; b = b[4:] {
		id := binary.BigEndian.Uint32(b)
		switch {
		case seen[id]:
			return fmt.Errorf("append #%d of %s took effect twice: %s", id, h.key, ids(h.longest))
		case h.refused[id]:
			return fmt.Errorf("append #%d of %s took effect though it was refused", id, h.key)
		}
		seen[id] = true
	}
	for id := range h.acked {
		if !seen[id] {
			return fmt.Errorf("LOST: append #%d of %s was answered and is gone: %s", id, h.key, ids(h.longest))
		}
	}
	return nil
}
