package clustertest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/founding"
	"chainmail/internal/member"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type resident struct {
	Mail  string
	Gifts int
	Diary actor.Log[string]
}

// program has a type with a unique index, a log and a feed, a pinned type, and one with a single replica.
type program struct {
	residents *actor.Type[resident]
	byMail    *actor.UniqueIndex[resident, string]
	diary     *actor.LogReader[string]
	feed      *topic.Topic[topic.Change[*resident]]
	setMail   *actor.Method[string, actor.None]
	write     *actor.Method[string, actor.None]
	giveLater *actor.Method[string, actor.None]
}

func newProgram(indexed func(mail string) string) *program {
	p := &program{residents: actor.NewType("resident", actor.Options[resident]{})}
	p.byMail = actor.Unique(p.residents, "mail", func(r *resident) []string { return []string{indexed(r.Mail)} })
	p.diary = actor.LogOf(p.residents, func(r *resident) *actor.Log[string] { return &r.Diary })
	p.feed = topic.NewFeed("moves", p.residents, topic.Options{Partitions: 2})
	p.setMail = actor.Handle(p.residents, "set", func(_ context.Context, r *resident, mail string) (actor.None, error) {
		r.Mail = mail
		return none, nil
	})
	p.write = actor.Handle(p.residents, "write", func(ctx context.Context, r *resident, text string) (actor.None, error) {
		_, err := r.Diary.Append(ctx, "", text)
		return none, err
	})
	give := actor.Handle(p.residents, "give", func(_ context.Context, r *resident, _ actor.None) (actor.None, error) {
		r.Gifts++
		return none, nil
	})
	p.giveLater = actor.Handle(p.residents, "later", func(ctx context.Context, _ *resident, to string) (actor.None, error) {
		return none, actor.Send(ctx, give, to, none, actor.Delay(time.Hour))
	})
	return p
}

func (p *program) types() []actor.Registered {
	return []actor.Registered{p.residents, p.feed, badges, drafts}
}

type text struct{ Text string }

func setText(_ context.Context, s *text, to string) (actor.None, error) {
	s.Text = to
	return none, nil
}

var (
	none     actor.None
	town     = newProgram(func(mail string) string { return mail })
	badges   = actor.NewType("badge", actor.Options[text]{Pinned: true})
	setBadge = actor.Handle(badges, "set", setText)
	drafts   = actor.NewType("draft", actor.Options[text]{Replicas: 1})
	setDraft = actor.Handle(drafts, "set", setText)
)

const (
	residents = 40
	entries   = 30
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func name(i int) string { return fmt.Sprintf("r%02d", i) }
func mail(i int) string { return fmt.Sprintf("R%02d@example.com", i) }

func entry(i int) string { return fmt.Sprint(i, strings.Repeat(".", 20_000)) }

// saveTown returns a snapshot of three members, and the stamp of a value in it.
func saveTown(t *testing.T, o admin.SaveOptions) (path, stamp string) {
	ctx, c := t.Context(), chainmailtest.New(t, chainmailtest.Options{Types: town.types()})
	for i := range residents {
		must(town.setMail.Ask(ctx, c, name(i), mail(i)))
		must(setDraft.Ask(ctx, c, name(i), "draft"))
	}
	for i := range entries {
		must(town.write.Ask(ctx, c, name(0), entry(i)))
	}
	for i := range 600 { // enough for records
		must(c.Any().Counter().Add(ctx, "visits", 1, rpc.WithIdempotencyKey(fmt.Sprint(i))))
	}
	must(town.giveLater.Ask(ctx, c, name(1), name(2)))
	must(setBadge.Ask(ctx, c, "door@m1", "open"))
	must(c.Any().KV().Put(ctx, "brief", []byte("1"), kv.WithTTL(30*time.Minute)))
	stamp = must(c.Any().KV().Put(ctx, "greeting", []byte("hello")))
	c.Skip(time.Second)
	return must(c.Any().Admin().Save(ctx, filepath.Join(t.TempDir(), "town.snap"), o)).Path, stamp
}

func count[S any](t *testing.T, c actor.Asker, typ *actor.Type[S]) (n int) {
	t.Helper()
	for _, err := range typ.List(t.Context(), c, "") {
		must(0, err)
		n++
	}
	return n
}

func copiesOf(n *chainmail.Node) map[protocol.Key]protocol.StoredCopy {
	store, all := member.Of(n).Store, map[protocol.Key]protocol.StoredCopy{}
	for shard := range protocol.Shards {
		must(0, store.Scan(shard, protocol.ByToken, protocol.Position{}, 1<<64-1, func(e *protocol.Entry) bool {
			all[e.Key] = protocol.StoredCopy{}
			return true
		}))
	}
	for k := range all {
		all[k] = must(store.Get(k))
	}
	return all
}

func TestFoundedClusterHasEverything(t *testing.T) {
	for _, o := range []chainmailtest.Options{{Members: 5, Durable: true}, {Members: 2}} {
		testenv.VirtualTime(t, func(t *testing.T) {
			var stamp string
			o.Backup, stamp = saveTown(t, admin.SaveOptions{})
			o.Types = town.types()
			ctx, c := t.Context(), chainmailtest.New(t, o)
			checkCopies(t, c)

			if _, err := c.Any().KV().CompareAndSwap(ctx, "greeting", stamp, nil); !errors.Is(err, rpc.ErrStampMismatch) {
				t.Errorf("with a stamp of the old cluster: got %v, want a conflict", err)
			}
			if got := must(c.Any().Counter().Add(ctx, "visits", 1, rpc.WithIdempotencyKey("4"))); got != 5 {
				t.Errorf("repeat: got %d, want the first answer, 5", got)
			}
			var diary []string
			for e, err := range town.diary.Read(ctx, c, name(0), "") {
				diary = append(diary, must(e, err).Value)
			}
			if len(diary) != entries || diary[0] != entry(0) || diary[entries-1] != entry(entries-1) {
				t.Errorf("got %d entries of the log, want %d", len(diary), entries)
			}
			events := 0
			for _, err := range town.feed.ReadBackward(ctx, c, nil) {
				must(0, err)
				events++
			}
			if events != residents+entries {
				t.Errorf("got %d events in the feed, want the %d saved ones", events, residents+entries)
			}
			checkUniqueIndex(t, c)

			c.Skip(2 * time.Hour)
			if got := must(town.byMail.Get(ctx, c, mail(2))).State.Gifts; got != 1 {
				t.Errorf("got %d gifts, want the saved message to run once", got)
			}
			if _, _, err := c.Any().KV().Get(ctx, "brief"); !errors.Is(err, rpc.ErrNotFound) {
				t.Errorf("after the TTL: got %v, want no key", err)
			}
			if p := member.Of(c.Any()).Placement(); p.Delivery.IsNew() || p.PinnedKeys("m1", "badge") != 1 {
				t.Errorf("got %+v and the pins %v, want a cluster that is not new, with a pin", p.Delivery, p.Pins)
			}
			c.Add(2)
			if got := [...]int{count(t, c, drafts), count(t, c, badges)}; got != [...]int{residents, 1} {
				t.Errorf("after a change: got %v drafts and badges, want %d and 1", got, residents)
			}
		})
	}
}

// checkCopies checks that each key that nobody has written is on exactly its replicas, with equal pages.
func checkCopies(t *testing.T, c *chainmailtest.Cluster) {
	first, holders := map[protocol.Key]protocol.StoredCopy{}, map[protocol.Key][]string{}
	for i := range c.Len() {
		for k, stored := range copiesOf(c.Node(i)) {
			if other, isSeen := first[k]; !isSeen {
				first[k] = stored
			} else if other.Meta.Stamp == stored.Meta.Stamp && !reflect.DeepEqual(other.Pages, stored.Pages) {
				t.Errorf("%s: got other pages with the same stamp on m%d", k, i)
			}
			holders[k] = append(holders[k], c.Node(i).ID())
		}
	}
	loaded := map[string]int{}
	for k, stored := range first {
		at := must(member.Of(c.Any()).Reporter.Locate(k.Actor().Type, k.Actor().Name))
		if want := slices.Sorted(slices.Values(at.Replicas)); !slices.Equal(holders[k], want) {
			t.Errorf("%s: got copies on %v, want %v", k, holders[k], want)
		}
		if stored.Meta.Stamp.Epoch.Version == 0 {
			loaded[k.Type]++
		}
	}
	// A key that was indexed again would have a new stamp.
	if loaded["resident"] < residents-2 || loaded["resident.unique"] != residents || loaded["resident"+protocol.SegmentSuffix] == 0 {
		t.Errorf("got the unwritten keys %v, want the residents, their claims, and segments", loaded)
	}
}

func checkUniqueIndex(t *testing.T, c *chainmailtest.Cluster) {
	ctx := t.Context()
	if got := must(town.byMail.Get(ctx, c, mail(7))).Key; got != name(7) {
		t.Errorf("got the key %s for a mail, want %s", got, name(7))
	}
	if _, err := town.setMail.Ask(ctx, c, "other", mail(7)); !errors.Is(err, rpc.ErrDuplicate) {
		t.Errorf("with a taken value: got %v, want a duplicate", err)
	}
	must(town.setMail.Ask(ctx, c, name(7), "moved"))
	must(town.setMail.Ask(ctx, c, "other", mail(7)))
}

// The pages of logs and feeds have times and stamps, and those of indexes have random tokens.
func TestFoundingStoresWhatRestoreDoes(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		path, _ := saveTown(t, admin.SaveOptions{})
		founded := chainmailtest.New(t, chainmailtest.Options{Types: town.types(), Backup: path})
		restored := chainmailtest.New(t, chainmailtest.Options{Types: town.types()})
		must(restored.Any().Admin().Restore(t.Context(), path, admin.RestoreOptions{Overwrite: true}))
		pagesOf := func(c *chainmailtest.Cluster) map[string]string {
			c.Skip(10 * time.Second)
			in := must(snapshot.Open(must(c.Any().Admin().Save(t.Context(), filepath.Join(t.TempDir(), "s"), admin.SaveOptions{})).Path))
			defer in.Close()
			all := map[string]string{}
			for k, err := range in.Keys() {
				for page, data := range must(k, err).Pages {
					if k.Type == "moves" || k.Key == name(0) || strings.HasPrefix(page, protocol.TermPrefix) {
						data = nil
					}
					all[fmt.Sprintf("%s/%s %q", k.Type, k.Key, page)] = string(data)
				}
			}
			return all
		}
		got, want := pagesOf(founded), pagesOf(restored)
		for _, page := range slices.Concat(slices.Collect(maps.Keys(got)), slices.Collect(maps.Keys(want))) {
			g, isFounded := got[page]
			if w, isRestored := want[page]; g != w || isFounded != isRestored {
				t.Errorf("%s: got %.40q (%t), want %.40q (%t)", page, g, isFounded, w, isRestored)
			}
		}
	})
}

func TestFoundingWithOtherIndexFunctionRebuildsIndex(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		path, _ := saveTown(t, admin.SaveOptions{})
		lower := newProgram(strings.ToLower)
		for range 2 { // the second snapshot has the marks of a later build
			c := chainmailtest.New(t, chainmailtest.Options{Types: lower.types(), Backup: path})
			e, err := lower.byMail.Get(t.Context(), c, strings.ToLower(mail(7)))
			for range 100 {
				if errors.Is(err, rpc.ErrUnavailable) {
					c.Skip(time.Second)
					e, err = lower.byMail.Get(t.Context(), c, strings.ToLower(mail(7)))
				}
			}
			if e.Key != name(7) {
				t.Fatalf("got %+v, %v, want %s, and never a wrong answer", e, err, name(7))
			}
			wasRebuilt := member.Of(c.Any()).Placement().BuildOf("resident", "mail").Build.Number > 0
			if isFirst := filepath.Base(path) == "town.snap"; wasRebuilt != isFirst || !isFirst && !strings.Contains(e.Stamp, "snapshot") {
				t.Errorf("from %s: got the stamp %s, and a rebuild: %t", filepath.Base(path), e.Stamp, wasRebuilt)
			}
			path = must(c.Any().Admin().Save(t.Context(), filepath.Join(t.TempDir(), "lower.snap"), admin.SaveOptions{})).Path
		}
	})
}

func TestFoundingKeepsTypesThatNoMemberHas(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		o := chainmailtest.Options{Durable: true}
		o.Backup, _ = saveTown(t, admin.SaveOptions{})
		var types []actor.Registered
		o.Config = func(_ int, c *chainmail.Config) { c.Types = types }
		c := chainmailtest.New(t, o)
		types = town.types()
		for i := range c.Len() {
			c.Stop(i)
			c.Restart(i)
			c.Settle()
		}
		c.Skip(time.Minute)
		if got := [...]int{count(t, c, town.residents), count(t, c, drafts), count(t, c, badges)}; got != [...]int{residents, residents, 1} {
			t.Errorf("got %v residents, drafts and badges, want all", got)
		}
		checkUniqueIndex(t, c)
	})
}

func TestDeletedKeyDoesNotReturnWithNewStore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		path, _ := saveTown(t, admin.SaveOptions{})
		c := chainmailtest.New(t, chainmailtest.Options{Types: town.types()[:2], Members: 3,
			Backup: must(without(t, path, "badge", "draft"))})
		must(c.Any().KV().Delete(t.Context(), "greeting"))
		c.Skip(24 * time.Hour)
		time.Sleep(time.Minute) // tombstones expire by the uptime
		key := protocol.Key{Type: "kv", Name: "greeting"}
		for i := range c.Len() {
			c.Kill(i)
			c.Restart(i)
			c.Settle()
			if stored := copiesOf(c.Node(i))[key]; protocol.NewPages(stored.Pages).HasState() {
				t.Errorf("m%d: got the deleted key", i)
			}
		}
	})
}

// Keys with one replica would be lost if the first ring counted on the load of a founder that is gone.
func TestFounderThatLosesItsDiskAfterItsLoadLoadsAgain(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		path, _ := saveTown(t, admin.SaveOptions{})
		path = must(rewrite(t, path, func(*snapshot.Head) {}, func(k snapshot.Key) bool { return k.Type != badges.Name() }))
		ctx, net := t.Context(), chainmailtest.NewNetwork(t)
		start := func(id string) *chainmail.Node {
			return must(net.Start(id, func(c *chainmail.Config) {
				c.Types = town.types()
				c.RetryJoin = []string{chainmailtest.Address("a"), chainmailtest.Address("b"), chainmailtest.Address("c")}
				c.BootstrapExpect = 3
				c.BootstrapFrom = path
			}))
		}
		start("a")
		start("c")
		b := start("b")
		await := func(is func(*membership.Placement) bool) { must(0, coordinator.Of(b).Await(ctx, is)) }
		net.Delay("a", "b", 50*time.Millisecond) // so that it is killed before its report
		net.Delay("a", "c", 50*time.Millisecond)
		await(func(p *membership.Placement) bool { return p.Founding.IsPlanned() })
		must(0, net.Kill("a"))
		await(func(p *membership.Placement) bool { return p.LoadOf("c").IsDone })
		must(0, net.Kill("c"))
		must(0, os.RemoveAll(net.Dir("c")))
		start("a")
		await(func(p *membership.Placement) bool { return p.IsLoaded() || !p.IsFounding() })
		brief, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		if err := b.WaitReady(brief); err == nil || !strings.Contains(err.Error(), "until all of them answer") {
			t.Fatalf("without the founder c: got %v, want no ring", err)
		}
		must(0, start("c").WaitReady(ctx))
		if got := count(t, b, drafts); got != residents {
			t.Errorf("got %d keys with one replica, want %d", got, residents)
		}
	})
}

// without writes a snapshot that lacks the keys of some types.
func without(t *testing.T, path string, types ...string) (string, error) {
	return rewrite(t, path, func(*snapshot.Head) {}, func(k snapshot.Key) bool { return !slices.Contains(types, k.Type) })
}

func TestCheckHeadNamesRestore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		path, _ := saveTown(t, admin.SaveOptions{})
		flawed := must(rewrite(t, path, func(h *snapshot.Head) { h.Uncoordinated = true }, func(snapshot.Key) bool { return true }))
		in := must(snapshot.Open(flawed))
		defer in.Close()
		if err := founding.CheckHead(in); err == nil || !strings.Contains(err.Error(), "cluster snapshot restore") {
			t.Errorf("got %v, want the restore that works", err)
		}
	})
}

func TestRefusalLoadsNothing(t *testing.T) {
	later := actor.NewType("draft", actor.Options[text]{Replicas: 1, SchemaVersion: 1,
		Migrate: func(*actor.PreviousState, *text) error { return nil }})
	setLater := actor.Handle(later, "set", setText)
	for want, save := range map[string]func(t *testing.T) string{
		"only some types": func(t *testing.T) string {
			path, _ := saveTown(t, admin.SaveOptions{Types: []string{"resident"}})
			return path
		},
		"pinned to m1, which are not voters": func(t *testing.T) string {
			path, _ := saveTown(t, admin.SaveOptions{})
			return path
		},
		"schema version 1": func(t *testing.T) string {
			c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{later}, Members: 1})
			must(setLater.Ask(t.Context(), c, "a", "b"))
			return must(c.Any().Admin().Save(t.Context(), filepath.Join(t.TempDir(), "s"), admin.SaveOptions{})).Path
		},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			path := save(t)
			n := must(chainmailtest.NewNetwork(t).Start("new", func(c *chainmail.Config) {
				c.Types = town.types()
				c.Store = chainmail.StoreMemory
				c.BootstrapExpect = 1
				c.BootstrapFrom = path
			}))
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			if err := n.WaitReady(ctx); err == nil || !strings.Contains(err.Error(), want) || len(copiesOf(n)) > 0 {
				t.Errorf("got %v and %d copies, want %q and none", err, len(copiesOf(n)), want)
			}
		})
	}
}
