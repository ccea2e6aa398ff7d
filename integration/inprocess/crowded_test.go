package inprocess

import (
	"context"
	"reflect"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

// A caller can compute keys that share a token. Together their values exceed a frame, and yet they
// stop no refill, change, listing or snapshot.
func TestKeysWithOneToken(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	typ := actor.NewType("deleter", actor.Options[struct{}]{})
	sendDelete := actor.Handle(typ, "send", func(ctx context.Context, _ *struct{}, name string) (actor.None, error) {
		q := protocol.Request{Key: protocol.Key{Type: kinds.KV, Name: name}, Method: kinds.Delete}
		return actor.None{}, host.Send(ctx, calls.Call{Request: q}, host.SendOptions{})
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		ctx, values := t.Context(), kv.New(c)
		names := testenv.NamesWithOneToken()
		const large = transport.MaxPayload>>20 + 1
		for i, name := range names {
			value := []byte(name)
			if i < large {
				value = make([]byte, 1<<20)
			}
			must(values.Put(ctx, name, value))
		}
		c.Kill(2)
		c.Restart(2)
		c.Settle()
		c.Change(2, 1, 2)

		s := &snapshotSeries{Cluster: c, t: t, dir: t.TempDir(), types: []string{"kv"}}
		before := s.listed()
		if len(before) != len(names) {
			t.Fatalf("got a list of %d keys, want %d", len(before), len(names))
		}
		q := raw.SnapshotQuery{From: raw.SnapshotCursor{Token: uint64(snapshot.Token(before[0]))}}
		if page := must(member.Of(c.Any()).ReadSnapshot(ctx, q)); len(page.Keys) >= large {
			t.Errorf("got a page of %d keys, want fewer than %d", len(page.Keys), large)
		}
		s.check("full", len(names))

		id := must(member.Of(c.Any()).BeginSnapshot(ctx))
		c.Settle()
		for _, name := range names[large-6 : large+6] { // their pre-images exceed a page
			must(sendDelete.Ask(ctx, c, "d", name))
		}
		time.Sleep(10 * time.Second) // the keys run the deletes, and drop their cursors
		if got, _ := s.save("pre-images", id); !reflect.DeepEqual(got, before) {
			t.Errorf("got %d keys that differ from the %d before the snapshot", len(got), len(before))
		}
		must(0, member.Of(c.Any()).EndSnapshot(ctx, id))
		s.check("deletes", len(names))
	})
}
