package core

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/test/testenv"
)

// No message that can be decoded may make a Core panic, or stop it. The test changes a few fields of
// the messages of calls, a refill, a join, a handover and the collection of tombstones.
func TestChangedMessagesStopNoCore(t *testing.T) {
	for round := range testenv.ByTier(2, 10, testenv.Size[uint64](100, 1000)) {
		r := rand.New(rand.NewPCG(testenv.Seed(t), round))
		disks := map[string]*contents{"a": manyCopies(20), "b": manyCopies(15)}
		s := newScene(4, func(id string) *contents { return disks[id] })
		for _, c := range s.cores {
			c.env.cfg.PurgeAfter = 1
			c.env.cfg.Sizes.PullEntries = 4
		}
		s.on = func(id string, x Effect) {
			switch x := x.(type) {
			case *protocol.Execute:
				done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Stop: r.IntN(3) == 0}
				done.Changes = oneOf(r, nil, []protocol.Change{{Delete: true}}, []protocol.Change{{Name: "v"}})
				s.step(id, s.now, done)
			case *Corrupt, *ReadFailed:
				t.Fatalf("round %d: %s stops with %+v", round, id, x)
			}
		}
		calls := uint64(0)
		s.each = func() {
			calls++
			q := protocol.Request{Key: protocol.Key{Type: "t", Name: fmt.Sprint("k", r.IntN(30))}, Method: "m"}
			s.step(s.ids[r.IntN(4)], s.now, &Call{ID: calls, Request: q, Deadline: s.now + 500*ms})
		}
		budget := 2000 // changed messages may cause more of them
		s.drop = func(m protocol.Message) bool {
			if changed, ok := changeFields(r, m); ok && budget > 0 && r.IntN(4) == 0 {
				budget--
				s.step(m.To, s.now, &Recv{changed})
			}
			return len(s.queue) > 1000
		}
		three := map[string]int{"": 3}
		refill := s.placement(1, 6, 0, protocol.Stable, "abc", "abc", "", three)
		refill.Members[2].Refilling = true
		s.run(3000*ms, map[protocol.Time]*protocol.Placement{
			0:         refill,
			600 * ms:  s.placement(2, 7, 7, protocol.Copy, "abc", "abcd", "", three),
			1000 * ms: s.placement(3, 8, 7, protocol.Switch, "abc", "abcd", "", three),
			1600 * ms: s.placement(4, 9, 0, protocol.Stable, "abcd", "abcd", "", three),
		})
	}
}

// changeFields returns a message in which a few values or the kind differ, as its recipient decodes it.
func changeFields(r *rand.Rand, m protocol.Message) (_ protocol.Message, ok bool) {
	recode := func() bool {
		ms, err := wire.Parse(nil, wire.Append(nil, []protocol.Message{m}, 0), 0)
		if err == nil {
			m = ms[0]
		}
		return err == nil
	}
	if !recode() { // the first round trip makes a deep copy
		return m, false
	}
	switch b := m.Body.(type) { // the answers of replicas share their numbers
	case *protocol.Promise:
		m.Body = oneOf[protocol.Body](r, b, b, &protocol.Accepted{Op: b.Op, Key: b.Key})
	case *protocol.Accepted:
		m.Body = oneOf[protocol.Body](r, b, b, &protocol.Promise{Op: b.Op, Key: b.Key})
	}
	for range 1 + r.IntN(3) {
		changeValue(r, reflect.ValueOf(m.Body).Elem())
	}
	return m, recode()
}

func changeValue(r *rand.Rand, v reflect.Value) {
	switch n := oneOf(r, 0, 1, 2, 3, 7, 1<<20, 1<<63, math.MaxUint64, r.Uint64()); {
	case v.Kind() == reflect.Struct:
		changeValue(r, v.Field(r.IntN(v.NumField())))
	case v.Kind() == reflect.Bool:
		v.SetBool(!v.Bool())
	case v.CanUint():
		v.SetUint(n)
	case v.CanInt():
		v.SetInt(int64(n))
	case v.Kind() == reflect.String:
		v.SetString(oneOf(r, "", "a", "t", "k1", protocol.MarkType, protocol.TouchMethod, protocol.DuePage))
	case v.Len() > 0 && r.IntN(2) == 0:
		changeValue(r, v.Index(r.IntN(v.Len())))
	case v.Kind() == reflect.Slice:
		longer := reflect.Append(v, reflect.Zero(v.Type().Elem()))
		v.Set(oneOf(r, reflect.Zero(v.Type()), reflect.AppendSlice(v, v), longer))
	}
}

func oneOf[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }
