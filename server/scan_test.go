package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type meter struct{ Units int }

var (
	meters = actor.NewType("meter", actor.Options[meter]{})
	// setMeter deletes the key for 0, and lets it expire for a negative number.
	setMeter = actor.Handle(meters, "set", func(ctx context.Context, m *meter, units int) (actor.None, error) {
		m.Units = units
		if units == 0 {
			actor.Current(ctx).Delete()
		} else if units < 0 {
			actor.ExpireAt(ctx, actor.Now(ctx).Add(time.Second))
		}
		return actor.None{}, nil
	})
)

// addMeters writes n keys, beside deleted and expired ones. It returns the former in the order of their tokens.
func (s *scene) addMeters(n int) (keys []string) {
	for i := range n + 20 {
		key, units := fmt.Sprint("m", i), []int{1}
		if i < n {
			keys = append(keys, key)
		} else {
			units = append(units, -(i % 2))
		}
		for _, u := range units {
			if _, err := setMeter.Ask(s.t.Context(), s, key, u, rpc.WithIdempotencyKey(fmt.Sprint(n, "-", u))); err != nil {
				s.t.Fatal(err)
			}
		}
	}
	time.Sleep(time.Second)
	token := func(key string) uint64 { return uint64(protocol.Key{Type: "meter", Name: key}.Token()) }
	slices.SortFunc(keys, func(a, b string) int { return cmp.Compare(token(a), token(b)) })
	return keys
}

func wantKeys(t *testing.T, what string, entries iter.Seq2[actor.Entry[meter], error], want []string) {
	t.Helper()
	var got []string
	for e, err := range entries {
		if err != nil || e.State.Units != 1 {
			t.Fatalf("%s: got %+v, %v, want a key with 1 unit", what, e, err)
		}
		got = append(got, e.Key)
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s: got %d keys, want %d:\n%.500s\n%.500s", what, len(got), len(want), fmt.Sprint(got), fmt.Sprint(want))
	}
}

func TestScanYieldsEachKeyOnceAndResumes(t *testing.T) {
	withTypes(t, func(t *testing.T, s *scene) {
		keys := s.addMeters(300)
		ctx := t.Context()
		for name, a := range map[string]actor.Asker{"member": s.Any(), "client": s.Client()} {
			wantKeys(t, name, meters.Scan(ctx, a, ""), keys)
			for _, i := range []int{0, 150, len(keys) - 1} {
				wantKeys(t, name+", resumed", meters.Scan(ctx, a, keys[i]), keys[i+1:])
			}
			wantKeys(t, name+", by name", meters.ListAfter(ctx, a, "m29", "m297"), []string{"m298", "m299"})
		}
		if _, err := setMeter.Ask(ctx, s, keys[7], 0); err != nil {
			t.Fatal(err)
		}
		wantKeys(t, "after a deleted key", meters.Scan(ctx, s, keys[7]), keys[8:])
	}, meters)
}

// A snapshot of a type also has these keys, which are not its own.
func TestScanOmitsOutcomeRecordsAndSegments(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newPurseScene(t, 1)
		for round := range 8 { // the records begin at some time, and are later enough for a run
			for i := range 100 {
				if _, err := s.Any().KV().Put(t.Context(), "busy", nil, rpc.WithIdempotencyKey(fmt.Sprint(round, "-", i))); err != nil {
					t.Fatal(err)
				}
			}
			s.Skip(time.Second)
			if got, want := s.export("kv --order token"), s.export("kv"); got != want {
				t.Fatalf("round %d: got %.200q, want %q", round, got, want)
			}
		}
		byKey, byToken := s.export("left"), s.export("left --order token")
		if got, want := slices.Sorted(strings.Lines(byToken)), slices.Sorted(strings.Lines(byKey)); !slices.Equal(got, want) {
			t.Errorf("got %.200q, want %.200q", got, want)
		}
	})
}

// Most pages then have no key of the type.
func TestScanPassesLargeKeysOfOtherTypes(t *testing.T) {
	withTypes(t, func(t *testing.T, s *scene) {
		keys := s.addMeters(3)
		var rows []string
		for i := range 20_000 {
			rows = append(rows, fmt.Sprintf(`{"key":"k%d","value":"v"}`, i))
		}
		s.expect("kv import "+s.file("kv.jsonl", rows...), exitOK)
		wantKeys(t, "member", meters.Scan(t.Context(), s.Any(), ""), keys)
		wantKeys(t, "client", meters.Scan(t.Context(), s.Client(), ""), keys)
		s.expect("actors export meter --order token", exitOK, "3 keys")
	}, meters)
}

func TestScanIsCompleteWithStaleReplicaAndAfterChange(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		o := chainmailtest.Options{Types: []actor.Registered{meters}, Durable: true}
		s := &scene{t: t, Cluster: chainmailtest.New(t, o)}
		s.addMeters(150)
		s.Kill(2)
		keys := s.addMeters(200)
		for _, key := range keys[:50] {
			if _, err := setMeter.Ask(t.Context(), s, key, 0); err != nil {
				t.Fatal(err)
			}
		}
		keys = keys[50:]
		wantKeys(t, "with a member down", meters.Scan(t.Context(), s, ""), keys)
		s.Restart(2)
		wantKeys(t, "at the member that returns", meters.Scan(t.Context(), s.Node(2), ""), keys)
		s.Change(2, 0)
		wantKeys(t, "resumed after a change", meters.Scan(t.Context(), s, keys[9]), keys[10:])
	})
}

func TestScanOfPinnedTypeNeedsEachMember(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		pinned := actor.NewType("pinned", actor.Options[meter]{Pinned: true})
		set := actor.Handle(pinned, "set", func(_ context.Context, m *meter, _ actor.None) (actor.None, error) {
			m.Units = 1
			return actor.None{}, nil
		})
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{pinned}})
		if _, err := set.Ask(t.Context(), c, "a@m2", actor.None{}); err != nil {
			t.Fatal(err)
		}
		wantKeys(t, "with all members", pinned.Scan(t.Context(), c.Node(0), ""), []string{"a@m2"})
		c.Kill(2)
		var last error
		for _, err := range pinned.Scan(t.Context(), c.Node(0), "") {
			last = err
		}
		if !errors.Is(last, rpc.ErrUnavailable) {
			t.Errorf("without the member of the key: got %v, want ErrUnavailable", last)
		}
	})
}

func TestExportByTokenHasTheSameRows(t *testing.T) {
	withTypes(t, func(t *testing.T, s *scene) {
		keys := s.addMeters(40)
		lines := func(flags string) []string { return slices.Collect(strings.Lines(s.export("meter" + flags))) }
		byKey, byToken := lines(""), lines(" --order token")
		for i, line := range byToken {
			if want := `{"key":"` + keys[i] + `"`; !strings.HasPrefix(line, want) {
				t.Fatalf("row %d: got %s, want %s", i, line, want)
			}
		}
		for flags, want := range map[string][]string{
			" --order token --after " + keys[9]: byToken[10:],
			" --after m7":                       byKey[len(byKey)-2:],
			" --order token --prefix m39":       slices.DeleteFunc(slices.Clone(byKey), func(l string) bool { return !strings.Contains(l, "m39") }),
		} {
			if got := lines(flags); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", flags, got, want)
			}
		}
		var file strings.Builder
		_, err := s.Any().Admin().Export(t.Context(), "meter", &file, admin.ExportOptions{ByToken: true, After: keys[0]})
		if want := strings.Join(byToken[1:], ""); err != nil || file.String() != want {
			t.Errorf("Admin.Export: got %s, %v, want %s", &file, err, want)
		}
		if !slices.Equal(slices.Sorted(slices.Values(byToken)), slices.Sorted(slices.Values(byKey))) {
			t.Errorf("got %q, want the rows %q", byToken, byKey)
		}
		s.expect("actors export meter --order name", exitUsage, "key or token")
	}, meters)
}

func TestScanPassesInterceptorsOfOtherMembers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		refuseReaders := func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
			if m.Method == "watch" {
				return rpc.ErrRejected
			}
			return next(ctx)
		}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{meters},
			Config: func(i int, c *chainmail.Config) {
				if i == 0 {
					c.Incoming = []rpc.Interceptor{refuseReaders}
				}
			}})}
		s.addMeters(3)
		for _, a := range []actor.Asker{s.Node(0), s.Node(1), s.Client()} {
			next, stop := iter.Pull2(meters.Scan(t.Context(), a, ""))
			if e, err, _ := next(); !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("%T: got %+v, %v, want ErrRejected", a, e, err)
			}
			stop()
		}
	})
}
