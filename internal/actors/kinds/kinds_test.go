package kinds

import (
	"bytes"
	"errors"
	"maps"
	"math"
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// run runs a handler and applies its changes.
func run(t *testing.T, typ string, state map[string]protocol.Page, method string, body []byte) ([]byte, uint16) {
	t.Helper()
	out, changes, err := Builtin()[typ](pagesOf(state), method, body)
	var app *protocol.AppError
	if err != nil && !errors.As(err, &app) {
		t.Fatalf("%s %s gives an error without a code: %v", typ, method, err)
	}
	for _, ch := range changes {
		switch {
		case ch.Name == "" && ch.Delete:
			clear(state)
		case ch.Delete:
			delete(state, ch.Name)
		default:
			state[ch.Name] = protocol.Page{Name: ch.Name, Data: ch.Data,
				Stamp: protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: 2, Member: "m"}, Seq: 3}}
		}
	}
	if app != nil {
		return out, app.Code
	}
	return out, 0
}

func TestKV(t *testing.T) {
	state := map[string]protocol.Page{}
	step := func(method string, body []byte, code uint16) []byte {
		t.Helper()
		out, c := run(t, KV, state, method, body)
		if c != code {
			t.Fatalf("%s %.20q gives code %d, not %d", method, body, c, code)
		}
		return out
	}
	step(Get, nil, protocol.AppNotFound)
	if out := step(Delete, nil, 0); !bytes.Equal(out, []byte{0}) {
		t.Errorf("delete of nothing: %v", out)
	}
	step(CAS, AppendCAS(nil, "1.2.3@m", []byte("x")), protocol.AppStampMismatch)
	step(CAS, AppendCAS(nil, "", []byte("first")), 0)
	step(CAS, AppendCAS(nil, "", []byte("second")), protocol.AppStampMismatch)
	step(CAS, AppendCAS(nil, "1.2.3@m", []byte{}), 0)
	stamp, value, err := ParseValue(step(Get, nil, 0))
	if err != nil || stamp != "1.2.3@m" || len(value) != 0 {
		t.Errorf("%q %q %v", stamp, value, err)
	}
	step(Put, make([]byte, MaxValue), 0)
	step(Put, make([]byte, MaxValue+1), protocol.AppInvalid)
	step(CAS, AppendCAS(nil, "1.2.3@m", make([]byte, MaxValue+1)), protocol.AppInvalid)
	step(CAS, []byte{200}, protocol.AppInvalid)
	step("explode", nil, protocol.AppInvalid)
	if out := step(Delete, nil, 0); !bytes.Equal(out, []byte{1}) || len(state) != 0 {
		t.Errorf("delete: %v, left %v", out, state)
	}
}

func TestCounter(t *testing.T) {
	state := map[string]protocol.Page{}
	for _, x := range []struct {
		add  int64
		code uint16
		sum  int64
	}{{5, 0, 5}, {-7, 0, -2}, {math.MinInt64, protocol.AppInvalid, -2}, {math.MaxInt64, 0, math.MaxInt64 - 2},
		{3, protocol.AppInvalid, math.MaxInt64 - 2}, {2, 0, math.MaxInt64}, {0, 0, math.MaxInt64}} {
		if _, code := run(t, Counter, state, Add, AppendInt(nil, x.add)); code != x.code {
			t.Fatalf("add %d gives code %d", x.add, code)
		}
		out, _ := run(t, Counter, state, Get, nil)
		if sum, err := ParseInt(out); err != nil || sum != x.sum {
			t.Fatalf("after %d the sum is %d, %v", x.add, sum, err)
		}
	}
	for _, body := range [][]byte{nil, {1}, make([]byte, 9)} {
		if _, code := run(t, Counter, state, Add, body); code != protocol.AppInvalid {
			t.Errorf("add of %d bytes gives code %d", len(body), code)
		}
	}
	if _, code := run(t, Counter, state, "explode", nil); code != protocol.AppInvalid {
		t.Error(code)
	}
	state[countPage] = protocol.Page{Name: countPage, Data: []byte{1, 2}}
	if _, code := run(t, Counter, state, Get, nil); code != protocol.AppInvalid {
		t.Errorf("a page of two bytes gives code %d", code)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("\x071.2.3@mvalue"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if expect, value, err := ParseCAS(b); err == nil {
			e2, v2, err := ParseCAS(AppendCAS(nil, expect, value))
			if err != nil || e2 != expect || !bytes.Equal(v2, value) {
				t.Errorf("%q %q are read again as %q %q, %v", expect, value, e2, v2, err)
			}
		}
		ParseInt(b)
	})
}

// FuzzWatch parses a stamp, the request of a watcher, and the answer to it.
func FuzzWatch(f *testing.F) {
	f.Add([]byte("1.2.3@m"))
	f.Add(make([]byte, etagBytes))
	f.Add(DeltaRequest{Waits: true}.Append(nil))
	f.Add(RunWatch(&protocol.Execute{State: protocol.NewPages([]protocol.Page{{Name: "N", Data: []byte{1}}})}).Body)
	f.Fuzz(func(t *testing.T, b []byte) {
		ParseStamp(string(b))
		RunWatch(&protocol.Execute{Request: protocol.Request{Body: b}})
		ApplyDelta(make([]byte, etagBytes), b)
		state, _ := ParseWatchedState(b)
		if len(state.Pages) > len(b) {
			t.Errorf("%d bytes have %d pages", len(b), len(state.Pages))
		}
		if x := RunWatch(&protocol.Execute{Request: protocol.Request{Body: state.ETag}}); x.AppCode != 0 {
			t.Errorf("the request with the ETag %q is refused: %s", state.ETag, x.Text)
		}
	})
}

// pagesOf returns the pages of a map, whose keys are their names.
func pagesOf(m map[string]protocol.Page) protocol.Pages {
	names := slices.AppendSeq(make([]string, 0, len(m)), maps.Keys(m))
	slices.Sort(names)
	ps := make([]protocol.Page, 0, len(m))
	for _, name := range names {
		p := m[name]
		p.Name = name
		ps = append(ps, p)
	}
	return protocol.NewPages(ps)
}
