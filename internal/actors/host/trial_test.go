package host

import (
	"errors"
	"fmt"
	"reflect"
	"testing"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
)

// The other members go on writing old states during a trial, and each write is tried.
func TestWritesDoNotHideBrokenMigrate(t *testing.T) {
	type user struct{ Mail string }
	d := &Type{Name: "user", State: reflect.TypeFor[user](), Codec: codec.CBOR, SchemaVersion: 1,
		Migrate: func(_ *Migration, state any) error {
			if state.(*user).Mail == "bad" {
				return errors.New("no address")
			}
			return nil
		}}
	d.Init()
	h := New(Config{Types: []*Type{d}, Caller: new(calls.Caller)})
	defer h.Close()
	f := h.NewFindings()
	for range 20 {
		for i, mail := range []string{"good", "bad", "bad"} {
			f.Try(d, fmt.Sprint(i), d.samplePages(0, d.plan, mail))
		}
	}
	if r := f.MigrateResults()[0]; r.Tried != 3 || r.Failed != 2 || !r.IsBroken() {
		t.Errorf("got %d failures of %d, want 2 of 3 and a refusal", r.Failed, r.Tried)
	}
}
