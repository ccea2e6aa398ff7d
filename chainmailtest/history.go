package chainmailtest

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/anishathalye/porcupine"

	"chainmail/rpc"
)

// Model is the sequential specification of an actor, against which a History checks recorded
// calls. They are linearizable if some sequential order of the messages, consistent with real
// time, produces all observed replies. S is the type of the state, I that of a message and O that
// of a reply.
type Model[S, I, O any] struct {
	// Step returns the state after a message, and the reply. It must not modify the given state.
	// The initial state is the zero value.
	Step func(state S, in I) (S, O)
	// Reads reports whether a message is read-only. Failed reads are left out of the history.
	// Optional.
	Reads func(in I) bool
	// Key returns the actor that a message is for. Each actor has its own state. Optional.
	Key func(in I) string
}

// History records messages and their replies for a linearizability check. It is safe for
// concurrent use.
type History[I, O any] struct {
	t     TB
	model porcupine.Model
	reads func(I) bool
	clock atomic.Int64 // logical clock; wall and synctest clocks can return equal times
	steps atomic.Int64 // steps taken by the linearizability search

	mu  sync.Mutex
	ops []porcupine.Operation
}

// maxSteps limits the search for a linearization. The search is exponential in the number of
// messages that overlap or have an unknown outcome.
const maxSteps = 2e6

// output is the result of a call. If known is false, the call failed with err and its outcome is
// unknown.
type output[O any] struct {
	known bool
	value O
	err   error
}

// NewHistory returns an empty History, which records calls to check that they are linearizable
// with respect to the model m.
func NewHistory[S, I, O any](t TB, m Model[S, I, O]) *History[I, O] {
	h := &History[I, O]{t: t, reads: m.Reads}
	h.model = porcupine.Model{
		Init:  func() any { var s S; return s },
		Equal: func(a, b any) bool { return reflect.DeepEqual(a, b) },
		Step: func(state, in, out any) (bool, any) {
			if h.steps.Add(1) > maxSteps {
				return false, state // ends the search quickly; Check reports that it gave up
			}
			next, value := m.Step(state.(S), in.(I))
			o := out.(output[O])
			return !o.known || reflect.DeepEqual(value, o.value), next
		},
		DescribeOperation: func(in, out any) string { return describe(in, out.(output[O])) },
		DescribeState:     func(s any) string { return fmt.Sprintf("%+v", s) },
	}
	if m.Key != nil {
		h.model.Partition = func(ops []porcupine.Operation) [][]porcupine.Operation { return partition(ops, m.Key) }
	}
	return h
}

func describe[O any](in any, o output[O]) string {
	if !o.known {
		return fmt.Sprintf("%+v: %v", in, o.err)
	}
	return fmt.Sprintf("%+v: %+v", in, o.value)
}

// partition groups recorded calls by their actor's key, so that each key is checked for
// linearizability separately. The groups are in the order of first use.
func partition[I any](ops []porcupine.Operation, key func(I) string) (out [][]porcupine.Operation) {
	at := map[string]int{}
	for _, o := range ops {
		k := key(o.Input.(I))
		i, ok := at[k]
		if !ok {
			i = len(out)
			at[k] = i
			out = append(out, nil)
		}
		out[i] = append(out[i], o)
	}
	return out
}

// Do makes one call and records it for the linearizability check. f must send the message given as
// in, and return its reply, which Do returns too. client is the index of the calling client,
// starting at 0. It is shown in the visualization that Check writes.
//
// A message that fails with rpc.ErrUnavailable, ErrOverloaded, ErrRejected or ErrClosed is
// treated as not executed. After any other error, the message may have taken effect, or may still
// do so. If an error is a regular reply of the actor, f must return it as part of the output O.
func (h *History[I, O]) Do(client int, in I, f func() (O, error)) (O, error) {
	x := porcupine.Operation{ClientId: client, Input: in, Call: h.clock.Add(1)}
	value, err := f()
	x.Return = h.clock.Add(1)
	x.Output = output[O]{err == nil, value, err}
	if err != nil {
		if rpc.ClassOf(err).NoEffect() || h.reads != nil && h.reads(in) {
			return value, err
		}
		x.Return = math.MaxInt64
	}
	h.mu.Lock()
	h.ops = append(h.ops, x)
	h.mu.Unlock()
	return value, err
}

// Len returns the number of recorded messages.
func (h *History[I, O]) Len() int { h.mu.Lock(); defer h.mu.Unlock(); return len(h.ops) }

// Check reports whether the history is linearizable. If it is not, Check fails the test, writes an
// HTML visualization and logs its path; go test -artifacts keeps the file. A history without any
// reply fails too, because it proves nothing.
func (h *History[I, O]) Check() bool {
	h.t.Helper()
	h.mu.Lock()
	ops := slices.Clone(h.ops)
	h.mu.Unlock()
	if len(ops) == 0 {
		h.t.Errorf("chainmailtest: the history is empty")
		return false
	}
	if countUnknown(ops) == len(ops) {
		h.t.Errorf("chainmailtest: none of the %d messages was answered, so there is nothing to check", len(ops))
		return false
	}
	h.steps.Store(0)
	if porcupine.CheckOperations(h.model, ops) {
		return true
	}
	if h.steps.Load() > maxSteps {
		// Beyond maxSteps the model rejects every step, so this failure proves nothing.
		h.t.Errorf("chainmailtest: no order of %d messages was found in %d steps; "+
			"use fewer messages, more keys, or fewer unknown outcomes (%d)", len(ops), int64(maxSteps), countUnknown(ops))
		return false
	}
	h.steps.Store(0)
	_, info := porcupine.CheckOperationsVerbose(h.model, separateUnknown(ops), 0)
	path := filepath.Join(h.t.ArtifactDir(), "history.html")
	if err := writeVisualization(h.model, info, path); err != nil {
		path = err.Error()
	}
	h.t.Errorf("chainmailtest: no order of %d messages, %d of unknown outcome, "+
		"explains the answers that callers got.%s\npicture: %s",
		len(ops), countUnknown(ops), describeFailure(h.model, info, ops), path)
	return false
}

func writeVisualization(m porcupine.Model, info porcupine.LinearizationInfo, path string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(porcupine.Visualize(m, info, f), f.Close())
}

func countUnknown(ops []porcupine.Operation) (n int) {
	for _, o := range ops {
		if o.Return == math.MaxInt64 {
			n++
		}
	}
	return n
}

// separateUnknown gives each call with an unknown outcome its own client ID, and thus its own row in the
// visualization. Such a call never returns, so it would overlap its client's later calls.
func separateUnknown(ops []porcupine.Operation) []porcupine.Operation {
	lastID := 0
	for _, o := range ops {
		lastID = max(lastID, o.ClientId)
	}
	out := slices.Clone(ops)
	for i := range out {
		if out[i].Return == math.MaxInt64 {
			lastID++
			out[i].ClientId = lastID
		}
	}
	return out
}

// maxShown is the maximum number of calls in each list of the report of a failed linearizability
// check.
const maxShown = 8

// describeFailure describes the first key whose history is not linearizable. It lists the end of the longest
// partial linearization, and the messages that are not part of it.
func describeFailure(m porcupine.Model, info porcupine.LinearizationInfo, ops []porcupine.Operation) string {
	parts := [][]porcupine.Operation{ops}
	if m.Partition != nil {
		parts = m.Partition(ops)
	}
	for i, found := range info.PartialLinearizationsOperations() {
		var longest []porcupine.Operation
		for _, p := range found {
			if len(p) > len(longest) {
				longest = p
			}
		}
		if len(longest) == len(parts[i]) { // this key is linearizable
			continue
		}
		used := map[int64]bool{}
		for _, o := range longest {
			used[o.Call] = true
		}
		var b strings.Builder
		fmt.Fprintf(&b, "\nthe longest order found ends with:")
		for _, o := range longest[max(0, len(longest)-maxShown):] {
			fmt.Fprintf(&b, "\n\t%s", m.DescribeOperation(o.Input, o.Output))
		}
		fmt.Fprintf(&b, "\nand does not explain:")
		shown := 0
		for _, o := range parts[i] {
			if !used[o.Call] && shown < maxShown {
				shown++
				fmt.Fprintf(&b, "\n\t%s", m.DescribeOperation(o.Input, o.Output))
			}
		}
		return b.String()
	}
	return ""
}
