package actor_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/rpc"
)

// shelf has every kind of container.
type shelf struct {
	Name   string
	List   actor.List[string]
	Blob   actor.Blob
	ByInt  actor.Map[int8, bool]
	ByUint actor.Map[uint8, bool]
	ByText actor.Map[string, bool]
}

type shelves struct {
	*actor.Type[shelf]
	fill, read *actor.Method[actor.None, int]
}

func newShelves() shelves {
	typ := actor.NewType("shelf", actor.Options[shelf]{SchemaVersion: 2, TTL: time.Hour,
		Migrate: func(*actor.PreviousState, *shelf) error { return errors.New("Migrate has run") }})
	actor.Unique(typ, "name", func(s *shelf) []string { return []string{s.Name} })
	fill := actor.Handle(typ, "fill", func(ctx context.Context, s *shelf, _ actor.None) (int, error) {
		s.Name = actor.Current(ctx).Key()
		s.List.Append("a", "b")
		s.List.PopFront()
		s.Blob.Set([]byte("xyz"))
		s.ByInt.Set(-1, true)
		s.ByUint.Set(1, true)
		s.ByText.Set("t", true)
		actor.Current(ctx).NextToken()
		return 0, nil
	})
	read := actor.Query(typ, "read", func(_ context.Context, s *shelf, _ actor.None) (int, error) {
		entries := len(maps.Collect(s.List.All())) + len(maps.Collect(s.ByInt.All())) + len(maps.Collect(s.ByUint.All()))
		return entries + len(s.Blob.Bytes()), nil
	})
	return shelves{typ, fill, read}
}

// firstPages returns what a snapshot would have of the first key of a type.
func firstPages(t *testing.T, c *chainmailtest.Cluster, typ string) map[string][]byte {
	t.Helper()
	return must(member.Of(c.Any()).List(t.Context(), raw.ListQuery{Type: typ, Backup: true})).Items[0].Pages
}

// These are the pages that 0.1.0 writes. A * stands for bytes that are random or a time.
func TestPagesHaveTheBytesOfTheReleases(t *testing.T) {
	s := newShelves()
	bubble(t, 1, []actor.Registered{s}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(s.fill.Ask(t.Context(), c, "k", actor.None{}))
		must(c.Any().KV().Put(t.Context(), "k", []byte("value")))
		must(c.Any().Counter().Add(t.Context(), "k", -2))
		const seven = "\x00\x00\x00\x00\x00\x00\x00"
		for typ, want := range map[string]map[string]string{
			"kv":           {"v": "value"},
			"counter":      {"n": "\xff\xff\xff\xff\xff\xff\xff\xfe"},
			"shelf.unique": {"Holder": "\x61k", "Token": "*"},
			"shelf": {
				"Name": "\x61k", "List/": "\x01\x02", "List/" + seven + "\x01": "\x61b", "Blob/": "\x03", "Blob/" + seven + "\x00": "xyz",
				"ByInt/\x7f\xff\xff\xff\xff\xff\xff\xff": "\xf5", "ByUint/" + seven + "\x01": "\xf5", "ByText/t": "\xf5",
				"@schema": "2", "@token": "*", "@expiry": "*", "@index/name/k\x00\x01": "*", "@indexes/name/@/": "",
			},
		} {
			got := firstPages(t, c, typ)
			for name, data := range want {
				if stored, isStored := got[name]; !isStored || data != "*" && string(stored) != data {
					t.Errorf("%s: got the pages %q, want %q in %q", typ, got, data, name)
				}
			}
		}
	})
}

func TestDamagedPageFailsOnlyItsKey(t *testing.T) {
	s := newShelves()
	bubble(t, 1, []actor.Registered{s}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := t.Context()
		must(s.fill.Ask(ctx, c, "good", actor.None{}))
		good := firstPages(t, c, "shelf")
		delete(good, "Name") // it is unique
		for i, x := range []struct{ page, data, want string }{
			{"@schema", "", "a schema version"},
			{"@schema", "-1", "a schema version"},
			{"@token", "\x80", "a fencing token"},
			{"@expiry", "\x7f", "a time"},
			{"List/", "\x01", "the bounds of a list"},
			{"List/", "\x02\x01", "the bounds of a list"},
			{"List/", "\x00\x02", "is missing element 0"},
			{"Blob/", "", "the size of a blob"},
			{"Blob/", "\x01\x02", "the size of a blob"}, // the header of a list
			{"ByInt/text", "\xf5", "of type int8"},
			{"ByInt/\x80\x00\x00\x00\x00\x00\x01\x00", "\xf5", "of type int8"},
			{"ByUint/\x00\x00\x00\x00\x00\x00\x01\x00", "\xf5", "of type uint8"},
		} {
			bad, damaged := fmt.Sprint("bad", i), maps.Clone(good)
			damaged[x.page] = []byte(x.data)
			must(restoretest.Key(ctx, c.Any(), "shelf", bad, damaged, true))
			if n, err := s.read.Ask(ctx, c, bad, actor.None{}); !errors.Is(err, rpc.ErrFailed) || !strings.Contains(err.Error(), x.want) {
				t.Errorf("%q in %q: got %d and %v, want a failure with %q", x.data, x.page, n, err, x.want)
			}
			must(restoretest.Key(ctx, c.Any(), "shelf", bad, good, true))
			for _, key := range []string{"good", bad} {
				if n, err := s.read.Ask(ctx, c, key, actor.None{}); n != 6 || err != nil {
					t.Errorf("%q in %q: got %d and %v from %s after the repair, want 6", x.data, x.page, n, err, key)
				}
			}
		}

		must(restoretest.Key(ctx, c.Any(), kinds.KV, "k", map[string][]byte{"v": []byte("old"), "@expiry": {1}}, true))
		if value, _, err := c.Any().KV().Get(ctx, "k"); !errors.Is(err, rpc.ErrFailed) {
			t.Errorf("got %q and %v with a damaged TTL, want a failure", value, err)
		}
		must(c.Any().KV().Put(ctx, "k", []byte("new")))
		if value, _, err := c.Any().KV().Get(ctx, "k"); string(value) != "new" || err != nil {
			t.Errorf("got %q and %v after a put, want the new value", value, err)
		}
	})
}

func TestDamagedPageIsNotShownAsZero(t *testing.T) {
	d := host.TypeOf(newShelves())
	for version, want := range map[string]string{"two": "a schema version", "1": "Migrate has run"} {
		if shown, err := d.ShowState(map[string][]byte{"@schema": []byte(version)}, host.WithEntries); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("schema version %s: got %s and %v, want an error with %q", version, shown, err, want)
		}
	}
	for _, x := range []struct{ page, data string }{{"Blob/", "\x80"}, {"List/", "\x01"}, {"List/", "\x00\x01"}} {
		if _, err := d.ReadAll(map[string][]byte{"@schema": []byte("2"), x.page: []byte(x.data)}); err == nil {
			t.Errorf("%q in %s: got no error", x.data, x.page)
		}
	}
}

func TestDamagedKeyHidesNoOtherFromWatchers(t *testing.T) {
	s := newShelves()
	bubble(t, 1, []actor.Registered{s}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(s.fill.Ask(t.Context(), c, "good", actor.None{}))
		pages := firstPages(t, c, "shelf")
		pages["Name"] = []byte{0xff}
		must(restoretest.Key(t.Context(), c.Any(), "shelf", "bad", pages, false))
		hasFailed := map[string]bool{}
		for e, err := range s.WatchAll(t.Context(), c, "", rpc.WithProgress()) {
			if e.Progress {
				break
			}
			hasFailed[e.Key] = err != nil
		}
		if want := map[string]bool{"bad": true, "good": false}; !maps.Equal(hasFailed, want) {
			t.Errorf("got the failures %v, want %v", hasFailed, want)
		}
	})
}

// A program may have changed the type of an index's values, and kept its name.
func TestIndexedValueOfAnotherTypeIsAnError(t *testing.T) {
	type box struct{ Label string }
	texts := actor.NewType("box", actor.Options[box]{})
	actor.Index(texts, "label", func(b *box) []string { return []string{b.Label} })
	set := actor.Handle(texts, "set", func(_ context.Context, b *box, label string) (actor.None, error) {
		b.Label = label
		return actor.None{}, nil
	})
	numbers := actor.Index(actor.NewType("box", actor.Options[box]{}), "label", func(*box) []uint64 { return nil })
	bubble(t, 1, []actor.Registered{texts}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(set.Ask(t.Context(), c, "bad", "abc"))
		must(set.Ask(t.Context(), c, "good", "eight by"))
		errs := map[string]error{}
		for hit, err := range numbers.Range(t.Context(), c, 0, math.MaxUint64) {
			errs[hit.Key] = err
		}
		if len(errs) != 2 || errs["good"] != nil || !errors.Is(errs["bad"], rpc.ErrFailed) {
			t.Errorf("got %v, want a failure for the key bad, and none for good", errs)
		}
	})
}

func TestDamagedMetadataIsRejected(t *testing.T) {
	bubble(t, 1, nil, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := context.WithValue(t.Context(), calls.SentMetadata, "\x04user\x05ada")
		if _, err := c.Any().KV().Put(ctx, "k", nil); !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("got %v, want %v", err, rpc.ErrRejected)
		}
	})
}
