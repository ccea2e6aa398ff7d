package founding

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/actors/host"
)

func TestFirstClaimOfValueWins(t *testing.T) {
	const values = 100
	keyOf := func(i int) protocol.Key { return host.ClaimKey("resident", protocol.Term("mail", fmt.Sprint(i))) }
	to, _, err := store.Open(t.Context(), store.NewMemory(), store.Owner{}, protocol.Shards)
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	newLoader := func() *loader {
		stamp := protocol.Stamp{Epoch: protocol.Epoch{Number: 1, Member: "snapshot"}, Seq: 1}
		return &loader{p: &membership.Placement{Founding: &membership.Founding{Plan: &membership.FoundingPlan{Entries: values}}},
			out: &writer{ctx: t.Context(), store: to, stamp: stamp, mayExist: to.Totals().Copies > 0}}
	}
	writeBatch := func(l *loader, holders ...string) error {
		for _, holder := range holders {
			for i := range values {
				at := protocol.Position{At: uint64(keyOf(i).Token()), Key: keyOf(i)}
				l.claims.all = append(l.claims.all, claim{at: at, number: len(l.claims.all), holder: holder, token: "t"})
			}
		}
		return l.writeClaims()
	}
	l := newLoader()
	err = errors.Join(writeBatch(l, "first", "same batch"), writeBatch(l, "next batch"), writeBatch(newLoader(), "next attempt"))
	if err != nil {
		t.Fatal(err)
	}
	namesFirst := func(p protocol.Page) bool { return bytes.Contains(p.Data, []byte("first")) }
	for i := range values {
		if got, err := to.Get(keyOf(i)); err != nil || !slices.ContainsFunc(got.Pages, namesFirst) {
			t.Fatalf("claim %d: got %+v, %v, want the holder first", i, got.Pages, err)
		}
	}
	if got := to.Totals().Copies; got != values {
		t.Errorf("got %d copies, want %d", got, values)
	}
}
