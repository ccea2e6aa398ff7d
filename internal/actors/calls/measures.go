package calls

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// Measures records call counts and latencies, by actor type and method. Only methods registered in
// this binary are measured, so callers cannot increase the cardinality. Measuring starts when the
// values are first read, because reading the clock would cost a member without metrics about 2% of
// a local call. A member with an HTTP API reads them at startup.
type Measures struct {
	on       atomic.Bool
	history  history
	failures failures
	methods  map[method]*measure
}

type method struct{ typ, name string }

// measure holds the counters and the latency histogram of one method.
type measure struct {
	outcomes map[rpc.Class]*atomic.Uint64 // number of calls by error class, or "ok"
	took     atomic.Int64                 // total duration of all calls, in nanoseconds
	within   [len(Bounds) + 1]atomic.Uint64
}

// Bounds are the upper bounds of the latency histogram's buckets. One more bucket, without a
// bound, follows them.
var Bounds = [...]time.Duration{
	10 * time.Microsecond, 100 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond,
	50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second,
}

const outcomeOK = "ok"

// NewMeasures returns a recorder of call metrics for the methods of the built-in actor types and
// the given ones.
func NewMeasures(types []membership.Type) *Measures {
	m := &Measures{methods: map[method]*measure{}}
	add := func(typ string, names ...string) {
		for _, name := range names {
			x := &measure{outcomes: map[rpc.Class]*atomic.Uint64{outcomeOK: {}}}
			for _, class := range rpc.Classes() {
				x.outcomes[class] = new(atomic.Uint64)
			}
			m.methods[method{typ, name}] = x
		}
	}
	add(kinds.KV, kinds.Get, kinds.Put, kinds.CAS, kinds.Delete)
	add(kinds.Counter, kinds.Get, kinds.Add)
	for _, t := range types {
		add(t.Name, t.Methods...)
	}
	return m
}

// Skip excludes a method from the call metrics. It is for long polls, and must be called before
// the first call is measured.
func (m *Measures) Skip(typ, name string) { delete(m.methods, method{typ, name}) }

// Begin returns the start time of a call, or the zero time if measuring is off.
func (m *Measures) Begin() (t time.Time) {
	if m != nil && m.on.Load() {
		t = time.Now()
	}
	return t
}

// End records the latency and the outcome of a finished call. began is the result of Begin.
func (m *Measures) End(typ, name string, began time.Time, err error) {
	if began.IsZero() {
		return
	}
	x := m.methods[method{typ, name}]
	call, _ := errors.AsType[*rpc.Error](err)
	isUnserved := call != nil && call.Class.Transient() && call.AppCode == 0
	if isUnserved && (x != nil || call.Class == rpc.ErrOverloaded) { // a long poll may time out
		m.failures.add(call, time.Now())
	}
	if x == nil {
		return
	}
	took := time.Since(began)
	// Advance before counting, or this call would be added to an interval that has ended.
	m.history.advance(began.Add(took), m.total)
	x.took.Add(int64(took))
	at, _ := slices.BinarySearch(Bounds[:], took)
	x.within[at].Add(1)
	x.outcomes[outcomeOf(err)].Add(1)
}

func outcomeOf(err error) rpc.Class {
	if err == nil {
		return outcomeOK
	}
	if call, ok := errors.AsType[*rpc.Error](err); ok {
		return call.Class
	}
	return rpc.ErrClosed
}

// Measured is a snapshot of the call counts and latencies of one actor method.
type Measured struct {
	Type, Method string
	Outcomes     map[string]uint64 // calls by error class, or "ok"; zero counts are omitted
	Took         time.Duration
	Within       [len(Bounds) + 1]uint64 // calls in each bucket of Bounds, not cumulative
}

// Read returns the measurements of all methods that were called, sorted by type and method. It
// turns measuring on.
func (m *Measures) Read() (out []Measured) {
	m.on.Store(true)
	for k, x := range m.methods {
		v := Measured{Type: k.typ, Method: k.name, Outcomes: map[string]uint64{}, Took: time.Duration(x.took.Load())}
		for i := range x.within {
			v.Within[i] = x.within[i].Load()
		}
		for code, n := range x.outcomes {
			if n := n.Load(); n > 0 {
				v.Outcomes[string(code)] = n
			}
		}
		if len(v.Outcomes) > 0 {
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(a, b Measured) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Method, b.Method))
	})
	return out
}
