package host_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/messages"
)

// noopSender is a Sender that reaches no actor.
type noopSender struct{}

func (noopSender) Do(context.Context, calls.Call) (protocol.Result, error) {
	return protocol.Result{}, errors.New("nobody")
}

func (noopSender) Placement() *membership.Placement { return new(membership.Placement) }

// standaloneActivation runs an activation without an engine. Changes are committed immediately.
type standaloneActivation struct {
	h     *host.Host
	key   protocol.Key
	pages map[string]protocol.Page
	seq   uint64
}

func newAlone(t testing.TB, typ actor.Registered) *standaloneActivation {
	h := host.New(host.Config{Caller: &calls.Caller{Self: "m", Placements: noopSender{}}, Types: []*host.Type{host.TypeOf(typ)},
		Node: calls.Via(noopSender{})})
	t.Cleanup(func() {
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	})
	return &standaloneActivation{h: h, key: protocol.Key{Type: typ.Name(), Name: "k"}, pages: map[string]protocol.Page{}}
}

func (a *standaloneActivation) ask(method string, body []byte) (x *protocol.Executed) {
	a.seq++
	x = a.h.RunNow(&protocol.Execute{Activation: 1, Seq: a.seq, Request: protocol.Request{Key: a.key, Method: method, Body: body},
		State: pagesOf(a.pages), Stamp: protocol.Stamp{Seq: a.seq}, Next: protocol.Stamp{Epoch: protocol.Epoch{Number: 1}, Seq: a.seq + 1},
		Deadline: protocol.Time(time.Minute), First: a.seq == 1})
	for _, ch := range x.Changes {
		switch {
		case ch.Delete && ch.Name == "":
			clear(a.pages)
		case ch.Delete:
			delete(a.pages, ch.Name)
		default:
			a.pages[ch.Name] = protocol.Page{Name: ch.Name, Data: ch.Data}
		}
	}
	return x
}

// The core sets Execute.First only once, and may do so for a message that does not reach the actor.
func TestStateIsReloadedAfterAnyFirstMessage(t *testing.T) {
	typ := actor.NewType("reloaded", actor.Options[sample]{})
	actor.Handle(typ, "add", func(_ context.Context, s *sample, by int) (int, error) {
		s.N += by
		return s.N, nil
	})
	one, _ := actor.CBOR.Marshal(1)
	for _, method := range []string{protocol.RestoreMethod, protocol.DeleteMethod, protocol.WatchMethod, protocol.DueMethod, "unknown"} {
		a := newAlone(t, typ)
		a.ask("add", one)
		clear(a.pages) // another owner has deleted the key
		a.seq++
		a.h.RunNow(&protocol.Execute{Activation: 1, Seq: a.seq, First: true, Request: protocol.Request{Key: a.key, Method: method}})
		if got := a.ask("add", one).Body; string(got) != string(one) {
			t.Errorf("after %s: got the sum %x, want %x", method, got, one)
		}
	}
}

// FuzzOwnMessages sends arbitrary bodies to the package's internal methods, as a broken member
// could. Each message must be answered, and the state must not change.
func FuzzOwnMessages(f *testing.F) {
	typ := actor.NewType("fuzzed", actor.Options[sample]{})
	var n *actor.Method[int, int]
	n = actor.Handle(typ, "n", func(ctx context.Context, s *sample, by int) (int, error) {
		s.N += by
		return s.N, actor.Remind(ctx, "r", time.Now().Add(time.Hour), 0, n, 1)
	})
	methods := []string{host.DoMethod, host.DoneMethod, protocol.DueMethod, protocol.DeliverMethod,
		protocol.TouchMethod, protocol.IdleMethod, "n", ""}
	one, _ := actor.CBOR.Marshal(1)
	for i := range methods {
		f.Add(uint8(i), []byte{}, []byte{})
		f.Add(uint8(i), one, []byte("r"))
		f.Add(uint8(i), []byte("r"), []byte{0, 0, 0, 0, 0, 0, 0, 1})
	}
	f.Fuzz(func(t *testing.T, which uint8, first, second []byte) {
		a := newAlone(t, typ)
		a.ask("n", one)
		was := string(a.pages["N"].Data)
		method := methods[int(which)%len(methods)]
		for _, body := range [][]byte{first, second, second} {
			if x := a.ask(method, body); x == nil || x.Activation != 1 || x.Seq != a.seq || x.AppCode != 0 && x.Text == "" {
				t.Fatalf("%s is answered by %+v", method, x)
			}
		}
		if method != "n" && string(a.pages["N"].Data) != was {
			t.Errorf("%s has changed the state from %x to %x", method, was, a.pages["N"].Data)
		}
	})
}

// FuzzReminderPage stores arbitrary bytes as a reminder. The actor must still answer messages.
func FuzzReminderPage(f *testing.F) {
	typ := actor.NewType("fuzzed", actor.Options[sample]{})
	actor.Handle(typ, "n", func(ctx context.Context, s *sample, n int) (int, error) { s.N += n; return s.N, nil })
	one, _ := actor.CBOR.Marshal(1)
	f.Add((&messages.Reminder{Planned: 1, Every: time.Hour, Method: "n", Body: one}).Change("r").Data)
	f.Add((&messages.Reminder{Planned: 1, Cron: "@never", Method: "nope"}).Change("r").Data)
	f.Add([]byte{})
	f.Add([]byte{0xc1})
	f.Fuzz(func(t *testing.T, page []byte) {
		a := newAlone(t, typ)
		a.pages[due.ReminderPrefix+"r"] = protocol.Page{Data: page}
		if x := a.ask("n", one); x.AppCode != 0 {
			t.Errorf("a message beside it: %s", x.Text)
		}
		a.ask(protocol.DueMethod, nil)
		a.ask(protocol.DueMethod, nil)
		if x := a.ask("n", one); x.AppCode != 0 {
			t.Errorf("a message after it: %s", x.Text)
		}
	})
}

// FuzzCodecs decodes arbitrary bytes. If that succeeds, the value must be the same after it was
// encoded and decoded again. That must also hold after the unknown fields of the old bytes were
// added.
func FuzzCodecs(f *testing.F) {
	v := oldAddress{Street: "s", ByName: map[string]struct{ N int }{"a": {1}}}
	for _, c := range []actor.Codec{actor.CBOR, actor.JSON, actor.Binary, actor.Protobuf} {
		for _, v := range []any{&v, &[]oldAddress{v}, &map[string]any{"x": 1}, new(*inner)} {
			b, err := c.Marshal(v)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(b)
		}
		b, _ := c.Marshal(&newAddress{Street: "s", Zip: "z", Opt: &struct{ A, B int }{1, 2},
			ByYear: map[int]struct{ N, M int }{-1: {1, 2}, 300: {3, 4}}, Stops: []struct{ A, B int }{{1, 2}, {1, 2}, {3, 4}}})
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		for name, c := range map[string]actor.Codec{"cbor": actor.CBOR, "json": actor.JSON,
			"binary": codec.Owned(actor.Binary), "protobuf": actor.Protobuf} {
			before := bytes.Clone(data)
			var v oldAddress
			if err := c.Unmarshal(data, &v); err == nil {
				b, err := c.Marshal(&v)
				if err != nil {
					t.Fatalf("%s: %+v was read and cannot be written: %v", name, v, err)
				}
				var again oldAddress
				if err := c.Unmarshal(b, &again); err != nil {
					t.Fatalf("%s: %x was written and cannot be read: %v", name, b, err)
				}
				if b2, _ := c.Marshal(&again); !bytes.Equal(b, b2) {
					t.Errorf("%s: %x is written again as %x", name, b, b2)
				}
				typ := reflect.TypeFor[oldAddress]()
				kept := codec.PageOf(c, typ).KeepUnknown(codec.MergerOf(c, typ), data, b)
				if err := c.Unmarshal(kept, &again); err != nil {
					t.Errorf("%s: with what is unknown it is %q, which cannot be read: %v", name, kept, err)
				}
				if b2, _ := c.Marshal(&again); !bytes.Equal(b, b2) {
					t.Errorf("%s: %q kept with %q is read as %q", name, b, data, b2)
				}
			}
			var any1 map[string]any
			c.Unmarshal(data, &any1)
			var raws []raw
			c.Unmarshal(data, &raws)
			if !bytes.Equal(before, data) {
				t.Fatalf("%s has changed what it read", name)
			}
		}
	})
}

// FuzzShow stores arbitrary bytes as a page. Showing it must not panic, and reading the state may
// fail only with an *protocol.AppError.
func FuzzShow(f *testing.F) {
	typ := actor.NewType("fuzzed", actor.Options[sample]{})
	f.Add("N", []byte{1})
	f.Add("In", []byte{0x81})
	f.Add("L/", []byte{})
	f.Fuzz(func(t *testing.T, name string, data []byte) {
		host.TypeOf(typ).ShowState(map[string][]byte{name: data}, host.WithEntries)
		host.TypeOf(typ).Export(map[string][]byte{name: data})
		if st, err := host.TypeOf(typ).Load(protocol.NewPages([]protocol.Page{{Name: name, Data: data}})); err == nil {
			func() {
				defer func() {
					if p := recover(); p != nil {
						if _, ok := p.(*protocol.AppError); !ok {
							panic(p)
						}
					}
				}()
				s := st.Value().(*sample)
				s.L.Len()
				s.Blob.Size()
				for range s.Num.All() {
				}
				for range s.M.All() {
				}
			}()
			st.Undo()
		}
	})
}

func FuzzNextTick(f *testing.F) {
	for _, expression := range []string{"0 7 * * MON", "*/20 * 2 1-31/2 JAN,oct ?", "@daily", "@every 1s", "TZ=UTC", "0 0 30 2 *"} {
		f.Add(expression, "Europe/Oslo", uint32(1824942600))
	}
	f.Fuzz(func(t *testing.T, expression, zone string, seconds uint32) {
		after := time.Unix(int64(seconds), 0)
		if next, err := host.NextTick(expression, zone, after); err == nil && (!next.After(after) || next.After(after.AddDate(11, 0, 0))) {
			t.Errorf("%q in %q: got %s after %s", expression, zone, next, after)
		}
	})
}

// FuzzIndexQuery parses a text as a value of an index, as a cursor, and as a claim.
func FuzzIndexQuery(f *testing.F) {
	typ := actor.NewType("fuzzed", actor.Options[sample]{})
	actor.Unique(typ, "n", func(*sample) []int8 { return nil })
	d := host.TypeOf(typ)
	f.Add("-128")
	f.Add("bi8AAWs")
	f.Add("\x01k\x01t")
	f.Fuzz(func(t *testing.T, text string) {
		index := d.Index("n")
		if value, err := index.Parse(text); err == nil {
			shown, showErr := index.Show(value)
			if again, err := index.Parse(fmt.Sprint(shown)); again != value || err != nil || showErr != nil {
				t.Errorf("%q is shown as %v: %v, %v", text, shown, showErr, err)
			}
		}
		if _, err := d.Count(t.Context(), calls.Via(noopSender{}), host.FindQuery{Index: index, Cursor: text}); err == nil {
			t.Errorf("the cursor %q ends a query without asking a member", text)
		}
		host.ParseClaim([]byte(text))
	})
}
