package host_test

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
)

// migrated writes a state with an earlier program, and returns its pages after the conversion.
func migrated[Was, Is any](t *testing.T, write func(*Was), migrate func(*Was, *Is)) map[string]protocol.Page {
	t.Helper()
	pages := program(t, actor.CBOR, map[string]protocol.Page{}, write)
	typ := actor.NewType("typ", actor.Options[Is]{SchemaVersion: 1, Migrate: func(old *actor.PreviousState, s *Is) error {
		var was Was
		if err := old.Read(&was); err != nil {
			return err
		}
		migrate(&was, s)
		return nil
	}})
	_, changes, err := host.TypeOf(typ).LoadAndMigrate(pagesOf(pages))
	if err != nil {
		t.Fatal(err)
	}
	return applied(pages, changes)
}

// If a field becomes a container with the same name, its old page is removed.
func TestFieldBecomesContainer(t *testing.T) {
	type was struct{ Items map[string]int }
	type is struct{ Items actor.Map[string, int] }
	pages := migrated(t, func(s *was) { s.Items = map[string]int{"a": 1} }, func(old *was, s *is) { s.Items.Set("a", old.Items["a"]) })
	if got := slices.Sorted(maps.Keys(pages)); !slices.Equal(got, []string{host.SchemaPage, "Items/a"}) {
		t.Errorf("the pages are %q", got)
	}
}

// An entry that Migrate writes does not keep the fields that it has converted.
func TestConvertedEntryDropsOldFields(t *testing.T) {
	type open struct{ Password string }
	type hashed struct{ Hash int }
	type was struct{ Users actor.Map[string, open] }
	type is struct{ Users actor.Map[string, hashed] }
	pages := migrated(t, func(s *was) { s.Users.Set("ada", open{"secret"}) }, func(old *was, s *is) {
		for name, u := range old.Users.All() {
			s.Users.Set(name, hashed{len(u.Password)})
		}
	})
	if b := pages["Users/ada"].Data; bytes.Contains(b, []byte("secret")) {
		t.Errorf("the entry is %q", b)
	}
}

// A container that takes the name of another kind of container does not inherit its pages.
func TestContainerChangesItsKind(t *testing.T) {
	type was struct {
		Log  actor.List[string]
		ByID actor.Map[int, string]
	}
	type is struct {
		Log  actor.Map[uint64, string]
		ByID actor.Map[string, string]
	}
	pages := migrated(t, func(s *was) { s.Log.Append("a"); s.ByID.Set(7, "b") }, func(old *was, s *is) {
		for i, v := range old.Log.All() {
			s.Log.Set(i, v)
		}
		v, _ := old.ByID.Get(7)
		s.ByID.Set("7", v)
	})
	want := []string{host.SchemaPage, "ByID/7", "Log/" + "\x00\x00\x00\x00\x00\x00\x00\x00"}
	if got := slices.Sorted(maps.Keys(pages)); !slices.Equal(got, want) {
		t.Errorf("the pages are %q, want %q", got, want)
	}
}

// A nested struct that gains a container has other pages. Its old page must not be ignored.
func TestNestedStructGainsContainer(t *testing.T) {
	type was struct{ Cart struct{ Total int } }
	type is struct {
		Cart struct {
			Total int
			Items actor.List[string]
		}
	}
	write := func(s *was) { s.Cart.Total = 7 }
	typ := host.TypeOf(actor.NewType("typ", actor.Options[is]{}))
	if _, err := typ.Load(pagesOf(program(t, actor.CBOR, map[string]protocol.Page{}, write))); err == nil {
		t.Error("the old state is loaded without its total")
	}
	pages := migrated(t, write, func(old *was, s *is) { s.Cart.Total = old.Cart.Total })
	if got := slices.Sorted(maps.Keys(pages)); !slices.Equal(got, []string{host.SchemaPage, "Cart.Total"}) {
		t.Errorf("the pages are %q", got)
	}
}
