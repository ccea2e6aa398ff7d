package actor_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/syncx"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type user struct {
	Mail    string
	Cities  []string
	Age     int
	Deletes bool
	TTL     time.Duration
	Takes   time.Duration // in the handler
}

// userProgram is the type user, with or without its indexes.
type userProgram struct {
	typ    *actor.Type[user]
	set    *actor.Method[user, actor.None]
	byMail *actor.UniqueIndex[user, string]
	byCity *actor.SecondaryIndex[user, string]
	byAge  *actor.SecondaryIndex[user, int]
}

func newUserProgram(hasIndexes bool) (p userProgram) {
	p.typ = actor.NewType("user", actor.Options[user]{})
	p.set = actor.Handle(p.typ, "set", func(ctx context.Context, u *user, to user) (actor.None, error) {
		*u = to
		time.Sleep(to.Takes)
		if to.Deletes {
			actor.Current(ctx).Delete()
		} else if to.TTL > 0 {
			actor.ExpireAt(ctx, actor.Now(ctx).Add(to.TTL))
		}
		return actor.None{}, nil
	})
	if hasIndexes {
		p.byMail = actor.Unique(p.typ, "mail", func(u *user) []string { return []string{u.Mail} })
		p.byCity = actor.Index(p.typ, "city", func(u *user) []string { return u.Cities })
		p.byAge = actor.Index(p.typ, "age", func(u *user) []int { return []int{u.Age} })
	}
	return p
}

var users = newUserProgram(true)

func setUser(t *testing.T, a actor.Asker, key string, u user, want error) {
	t.Helper()
	if _, err := users.set.Ask(t.Context(), a, key, u); !errors.Is(err, want) {
		t.Fatalf("set %s to %s: got %v, want %v", key, u.Mail, err, want)
	}
}

func wantHits[V actor.MapKey](t *testing.T, hits iter.Seq2[actor.Hit[user, V], error], want string) {
	t.Helper()
	var got []string
	for h, err := range hits {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, fmt.Sprint(h.Key, "=", h.Value))
	}
	if strings.Join(got, " ") != want {
		t.Fatalf("got the hits %q, want %q", got, want)
	}
}

func TestIndexFollowsWrites(t *testing.T) {
	bubble(t, 3, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, x := t.Context(), c.Client()
		setUser(t, x, "ada", user{Cities: []string{"Oslo", "Rome", "Oslo"}, Age: 36}, nil)
		setUser(t, x, "bob", user{Cities: []string{"Oslo\x00", "Os"}, Age: -1}, nil)
		setUser(t, x, "cy\x00\x01", user{Cities: []string{"Oslo"}, TTL: time.Second}, nil)
		wantHits(t, users.byCity.Find(ctx, x, "Oslo"), "ada=Oslo cy\x00\x01=Oslo")
		wantHits(t, users.byCity.Range(ctx, c, "", "Oslo\x00"), "bob=Os ada=Oslo cy\x00\x01=Oslo bob=Oslo\x00")
		wantHits(t, users.byAge.Range(ctx, x, math.MinInt, 35), "bob=-1 cy\x00\x01=0")
		wantHits(t, users.byAge.Range(ctx, x, 36, 0), "")
		wantHits(t, users.byMail.Find(ctx, x, ""), "")
		back := actor.Backward()
		wantHits(t, users.byCity.Range(ctx, c, "", "Oslo\x00", back), "bob=Oslo\x00 cy\x00\x01=Oslo ada=Oslo bob=Os")
		wantHits(t, users.byCity.Find(ctx, x, "Oslo", back), "cy\x00\x01=Oslo ada=Oslo")
		wantHits(t, users.byAge.Range(ctx, x, math.MinInt, math.MaxInt, back), "ada=36 cy\x00\x01=0 bob=-1")
		wantHits(t, users.byAge.Range(ctx, x, 36, 0, back), "")
		beyond := actor.StartAfter(must(testenv.First(users.byAge.Find(ctx, x, 36))).Cursor)
		wantHits(t, users.byAge.Find(ctx, x, -1, back, beyond), "bob=-1")

		if _, err := users.byCity.Count(ctx, x, strings.Repeat("x", 2<<20)); !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("for a huge value, got %v", err)
		}
		setUser(t, x, "ada", user{Cities: []string{strings.Repeat("\x00", 401)}}, rpc.ErrRejected)
		if h := must(testenv.First(users.byCity.Find(ctx, x, "Rome"))); h.State.Age != 36 {
			t.Errorf("after a rejected write, got %+v", h.State)
		}
		setUser(t, x, "ada", user{Cities: []string{strings.Repeat("\x00", 400)}}, nil)
		setUser(t, x, "bob", user{Deletes: true}, nil)
		time.Sleep(time.Second) // cy expires, in virtual time
		wantHits(t, users.byCity.Range(ctx, x, "A", "Z"), "")
	})
}

func TestIndexPages(t *testing.T) {
	bubble(t, 3, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, x := t.Context(), c.Client()
		const keys = 230
		for i := range keys {
			setUser(t, x, fmt.Sprintf("%03d", i), user{Age: 7}, nil)
		}
		var got []string
		for cursor, n := "", -1; len(got) > n; {
			n = len(got)
			for h, err := range users.byAge.Find(ctx, x, 7, actor.StartAfter(cursor)) {
				if got, cursor = append(got, must(h, err).Key), h.Cursor; len(got)%120 == 0 {
					break
				}
			}
		}
		if count := must(users.byAge.Count(ctx, x, 7)); count != keys || len(slices.Compact(got)) != keys || !slices.IsSorted(got) {
			t.Errorf("counted %d keys, and got %v", count, got)
		}
		first, next, err := actor.Page(users.byAge.Find(ctx, x, 7, actor.Backward()), 120)
		rest, _, err2 := actor.Page(users.byAge.Find(ctx, x, 7, actor.StartAfter(next), actor.Backward()), keys)
		var reversed []string
		for _, h := range slices.Backward(append(must(first, err), must(rest, err2)...)) {
			reversed = append(reversed, h.Key)
		}
		if !slices.Equal(reversed, got) {
			t.Errorf("backward, got the reverse of %v, want that of %v", reversed, got)
		}
		if _, err := testenv.First(users.byAge.Find(ctx, x, 7, actor.StartAfter("other"))); !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("with a wrong cursor, got %v", err)
		}
	})
}

func TestUniqueGet(t *testing.T) {
	bubble(t, 1, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		setUser(t, c, "ada", user{Mail: "m", Age: 36}, nil)
		setUser(t, c, "bob", user{}, nil)
		if got := must(users.byMail.Get(t.Context(), c.Client(), "m")); got.Key != "ada" || got.State.Age != 36 {
			t.Errorf("got %s with %+v, want ada with the age 36", got.Key, got.State)
		}
		for _, value := range []string{"", "m\x00"} {
			if _, err := users.byMail.Get(t.Context(), c, value); !errors.Is(err, rpc.ErrNotFound) {
				t.Errorf("%q: got %v, want ErrNotFound", value, err)
			}
		}
	})
}

func TestHitHasTheJSONNamesOfTheHTTPAPI(t *testing.T) {
	hit := actor.Hit[int, string]{Entry: actor.Entry[int]{Key: "k", Stamp: "s", State: new(7)}, Value: "v", Cursor: "c"}
	const want = `{"key":"k","stamp":"s","value":7,"indexed":"v","cursor":"c"}`
	if got := string(must(json.Marshal(hit))); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A replica that has missed writes neither adds hits nor hides any, also after all keys have moved.
func TestIndexWithStaleReplica(t *testing.T) {
	bubble(t, 3, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		setUser(t, c, "a", user{Age: 1}, nil)
		setUser(t, c, "b", user{Age: 2}, nil)
		c.Partition([]int{0}, []int{1, 2})
		setUser(t, c.Node(1), "a", user{Age: 2}, nil)
		setUser(t, c.Node(1), "b", user{Age: 1}, nil)
		c.Heal()
		c.Partition([]int{1}, []int{0, 2})
		wantHits(t, users.byAge.Find(within(t, time.Minute), c.Node(0), 1), "b=1")
		c.Heal()
		c.Settle()
		c.Change(3, 0, 1, 2)
		wantHits(t, users.byAge.Range(t.Context(), c, 0, 9), "b=1 a=2")
	})
}

func TestUniqueValueIsFreedByEveryWayToLoseIt(t *testing.T) {
	bubble(t, 3, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		for _, to := range []user{{Mail: "other"}, {}, {Deletes: true}, {Mail: "m", TTL: time.Nanosecond}} {
			setUser(t, c, "ada", user{Mail: "m"}, nil)
			setUser(t, c, "ada", user{Mail: "m", Age: 1}, nil)
			setUser(t, c, "bob", user{Mail: "m", Age: 2}, rpc.ErrDuplicate)
			wantHits(t, users.byAge.Find(t.Context(), c, 2), "")
			setUser(t, c, "ada", to, nil)
			time.Sleep(to.TTL)
			setUser(t, c, "bob", user{Mail: "m"}, nil)
			setUser(t, c, "bob", user{Deletes: true}, nil)
			// A new member also looks each value up in the index. Let the later rounds rely on claims alone.
			time.Sleep(5 * time.Second)
		}
		tooLarge := slices.Repeat([]string{strings.Repeat("x", 400)}, 11_000)
		setUser(t, c, "big", user{Mail: "claimed in vain", Cities: tooLarge}, rpc.ErrRejected)
		c.Skip(2 * time.Minute)
		if page := must(member.Of(c.Any()).List(t.Context(),
			raw.ListQuery{Type: "user.unique", Limit: 9})); len(page.Items) > 0 {
			t.Errorf("claims are left: %v", page.Items)
		}
	})
}

func TestUniqueCheckWaitsForBusyHolder(t *testing.T) {
	bubble(t, 3, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		for mail, want := range map[string]error{"a": rpc.ErrDuplicate, "b": nil} {
			setUser(t, c, "ada", user{Mail: "a"}, nil)
			var wg sync.WaitGroup
			wg.Go(func() { must(users.set.Ask(t.Context(), c, "ada", user{Mail: mail, Takes: 3 * time.Second})) })
			synctest.Wait()
			setUser(t, c, "bob", user{Mail: "a"}, want)
			wg.Wait()
			setUser(t, c, "bob", user{}, nil)
		}
	})
}

// 64 callers race for 100 values, while members are killed and cut off. Each caller is the only writer of its key.
func TestUniqueRace(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{users.typ}, Latency: 2 * time.Millisecond})
		x, seed := c.Client(), testenv.Seed(t)
		var holders sync.Map // by value: a key that certainly has it
		var wg sync.WaitGroup
		var ended atomic.Bool
		var won, lost atomic.Int64
		for i := range 64 {
			wg.Go(func() {
				key, held := fmt.Sprint("k", i), ""
				for r := rand.New(rand.NewPCG(seed, uint64(i))); !ended.Load(); time.Sleep(time.Duration(r.IntN(800)) * time.Millisecond) {
					value, wasHeld := fmt.Sprint("v", r.IntN(100)), holders.CompareAndDelete(held, key)
					_, err := users.set.Ask(within(t, time.Minute), x, key, user{Mail: value})
					switch {
					case err == nil:
						held = value
						won.Add(1)
					case errors.Is(err, rpc.ErrDuplicate):
						lost.Add(1)
					case !rpc.ClassOf(err).NoEffect():
						continue
					}
					if err == nil || wasHeld {
						if other, exists := holders.LoadOrStore(held, key); exists {
							t.Errorf("%s and %s both have %s", other, key, held)
						}
					}
				}
			})
		}
		for i := range testenv.ByTier(1, 2, 6) {
			time.Sleep(time.Second)
			c.Restart(i % 3)
			c.Settle()
			c.Partition([]int{(i + 1) % 3}, []int{i % 3, (i + 2) % 3})
			time.Sleep(2 * time.Second)
			c.Heal()
			c.Settle()
		}
		ended.Store(true)
		wg.Wait()
		c.Skip(2 * time.Minute)
		var values, claims []string
		for e, err := range users.typ.List(t.Context(), x, "") {
			values = append(values, "mail/"+must(e, err).State.Mail)
		}
		for _, item := range must(member.Of(c.Any()).List(t.Context(),
			raw.ListQuery{Type: "user.unique", Limit: 200})).Items {
			claims = append(claims, item.Key)
		}
		if slices.Sort(values); !slices.Equal(values, claims) || won.Load() < 64 || lost.Load() < 64 {
			t.Errorf("after %d successes and %d duplicates, got the values\n%v and the claims\n%v", won.Load(), lost.Load(), values, claims)
		}
	})
}

// An index is added to existing data, by a rolling upgrade with a rollback. It never returns too few keys.
func TestIndexIsBuiltForExistingKeys(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		programs := slices.Repeat([]userProgram{newUserProgram(false)}, 3)
		c := chainmailtest.New(t, chainmailtest.Options{Config: func(i int, c *chainmail.Config) {
			c.Types = []actor.Registered{programs[i].typ}
		}})
		ctx := t.Context()
		start := func(p userProgram, members ...int) {
			for _, i := range members {
				programs[i] = p
				c.Restart(i)
				c.Settle()
			}
		}
		wantError := func(x *actor.SecondaryIndex[user, string], want error, text string) {
			t.Helper()
			if _, err := x.Count(ctx, c, "x"); !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
				t.Fatalf("got %v, want %v with %q", err, want, text)
			}
		}
		writeAll := func(city string) {
			for i := range 20 {
				setUser(t, c, fmt.Sprint(i), user{Mail: fmt.Sprint(i), Cities: []string{city}}, nil)
			}
		}
		writeAll("Oslo")
		wantError(users.byCity, rpc.ErrRejected, "no member has index")
		start(users, 0, 1)
		wantError(users.byCity, rpc.ErrUnavailable, "it is missing on m2")
		start(users, 2)
		if n := must(users.byCity.Count(ctx, c, "Oslo")); n != 20 {
			t.Errorf("got %d keys, want 20", n)
		}
		setUser(t, c, "new", user{Mail: "7"}, rpc.ErrDuplicate)

		start(newUserProgram(false), 0, 1, 2)
		writeAll("Rome")
		setUser(t, c, "twin", user{Mail: "7"}, nil)
		start(users, 0, 1, 2)
		if oslo, rome := must(users.byCity.Count(ctx, c, "Oslo")), must(users.byCity.Count(ctx, c, "Rome")); oslo != 0 || rome != 20 {
			t.Errorf("got %d keys in Oslo and %d in Rome, want 0 and 20", oslo, rome)
		}
		wantHits(t, users.byMail.Find(ctx, c, "7"), "7=7 twin=7")
		wantOneDuplicate(t, c, 20)
		setUser(t, c, "twin", user{Mail: "own"}, nil)
		wantHits(t, users.byMail.Range(within(t, time.Minute), c, "7", "z"), "7=7 8=8 9=9 twin=own")
	})
}

// wantOneDuplicate waits until the index mail has some keys and one more, which its status must name.
func wantOneDuplicate(t *testing.T, c *chainmailtest.Cluster, indexed int) {
	t.Helper()
	var got admin.IndexStatus
	for ctx := within(t, time.Minute); got.Indexed != 3*(indexed+1) || !strings.Contains(got.Problem, "another key has it"); {
		if !syncx.Sleep(ctx, time.Second) {
			t.Fatalf("with one duplicate, the status is %+v", got)
		}
		got = c.Node(0).Admin().Indexes(ctx)[2]
	}
	if got.Failed != 3 {
		t.Errorf("%d copies have failed, want 3", got.Failed)
	}
}

// An index becomes unique. One member only stores the keys, and does not have their type.
func TestIndexBecomesUnique(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		program := newUserProgram(false)
		actor.Index(program.typ, "mail", func(u *user) []string { return []string{u.Mail} })
		c := chainmailtest.New(t, chainmailtest.Options{Config: func(i int, c *chainmail.Config) {
			if i < 2 {
				c.Types = []actor.Registered{program.typ}
			}
		}})
		for i := range 21 {
			setUser(t, c.Node(0), fmt.Sprint(i), user{Mail: fmt.Sprint(i % 20)}, nil)
		}
		program = users
		for i := range 2 {
			c.Restart(i)
			c.Settle()
		}
		wantOneDuplicate(t, c, 20)
		setUser(t, c.Node(0), "new", user{Mail: "7"}, rpc.ErrDuplicate)
	})
}

// Every way to create a key indexes it at once, so that it does not make the index unavailable.
func TestNewKeyIsIndexedWithoutAField(t *testing.T) {
	p := newUserProgram(true)
	expire := actor.Handle(p.typ, "expire", func(ctx context.Context, _ *user, _ actor.None) (actor.None, error) {
		actor.ExpireAt(ctx, actor.Now(ctx).Add(time.Hour))
		return actor.None{}, nil
	})
	bubble(t, 3, []actor.Registered{p.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(expire.Ask(t.Context(), c, "ada", actor.None{}))
		wantHits(t, p.byAge.Find(within(t, time.Millisecond), c, 0), "ada=0")
	})
}

// A restore brings the index back, but takes no unique value from a key that has it now.
func TestIndexAfterRestore(t *testing.T) {
	bubble(t, 3, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, n := t.Context(), c.Any()
		setUser(t, c, "ada", user{Mail: "m", Age: 1}, nil)
		saved := map[string]raw.Item{}
		for _, typ := range []string{"user", "user.unique"} {
			saved[typ] = must(member.Of(n).List(ctx, raw.ListQuery{Type: typ, Backup: true})).Items[0]
		}
		setUser(t, c, "ada", user{Mail: "n", Age: 2}, nil)
		setUser(t, c, "bob", user{Mail: "m", Age: 3}, nil)
		for typ, x := range saved {
			if got := must(restoretest.Key(ctx, n, typ, x.Key, x.Pages,
				true)); (got == kinds.Skipped) != (typ == "user.unique") {
				t.Errorf("restore of %s: got result %d, want only the claim to be skipped", typ, got)
			}
		}
		wantHits(t, users.byAge.Range(ctx, c, 0, 9), "ada=1 bob=3")
		setUser(t, c, "ada", user{Mail: "m", Age: 4}, nil)
		if e, err := users.byMail.Get(ctx, c, "m"); !errors.Is(err, rpc.ErrUnavailable) {
			t.Errorf("Get of a duplicate: got %q and %v, want ErrUnavailable", e.Key, err)
		}
		setUser(t, c, "bob", user{Mail: "n"}, nil)
		wantHits(t, users.byMail.Range(within(t, time.Minute), c, "a", "z"), "ada=m bob=n")
	})
}

// A value moves to a key that a snapshot has not read yet. The snapshot must not have it twice.
func TestSnapshotHasNoDuplicates(t *testing.T) {
	bubble(t, 3, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, n := t.Context(), c.Any()
		names := []string{"ada", "bob", "cy"}
		token := func(name string) uint64 { return uint64(protocol.Key{Type: "user", Name: name}.Token()) }
		slices.SortFunc(names, func(a, b string) int { return cmp.Compare(token(a), token(b)) })
		setUser(t, c, names[0], user{Mail: "m"}, nil)
		setUser(t, c, names[1], user{Mail: "n"}, nil)
		q := raw.SnapshotQuery{Types: []string{"user"}, Limit: 1, Snapshot: must(member.Of(n).BeginSnapshot(ctx))}
		q.From = must(member.Of(n).ReadSnapshot(ctx, q)).Next
		q.Limit = 0
		unavailable := func() (sum float64) { // the first call also starts the measuring
			for i := range c.Len() {
				for _, m := range c.Node(i).Admin().Metrics() {
					if m.Name == "chainmail_requests_total" && m.Labels["outcome"] == "unavailable" {
						sum += m.Value
					}
				}
			}
			return sum
		}
		unavailable()
		for _, keys := range [][]string{names[:2], names[1:]} {
			setUser(t, c, keys[0], user{Mail: keys[0]}, nil)
			setUser(t, c.Client(), keys[1], user{Mail: "m"}, nil)
		}
		if got := unavailable(); got != 0 {
			t.Errorf("got %v failed calls in the metrics, want none for the client's automatic retries", got)
		}
		rest := must(member.Of(n).ReadSnapshot(ctx, q)).Keys
		if len(rest) != 1 || rest[0].Pages[protocol.TermPrefix+protocol.Term("mail", "n")] == nil {
			t.Errorf("got %v, want only %s, with its first value", rest, names[1])
		}
	})
}

func TestIndexDefinitionErrors(t *testing.T) {
	values := func(*user) []string { return nil }
	for want, define := range map[string]func(*actor.Type[user]){
		"without spaces":  func(typ *actor.Type[user]) { actor.Index(typ, "a/b", values) },
		"defined twice":   func(typ *actor.Type[user]) { actor.Index(typ, "a", values); actor.Index(typ, "a", values) },
		"has no function": func(typ *actor.Type[user]) { actor.Index[user, int](typ, "a", nil) },
	} {
		typ := actor.NewType("user", actor.Options[user]{})
		if define(typ); !strings.Contains(fmt.Sprint(actor.Check(typ)), want) {
			t.Errorf("got %v, want an error with %q", actor.Check(typ), want)
		}
	}
}

// The key saves its pre-image before the handler runs. Afterwards, the handler's side effect would make the
// failure final.
func TestUniqueValueWithIdempotencyKeyDuringSnapshot(t *testing.T) {
	p := newUserProgram(true)
	var node actor.Asker
	set := actor.Handle(p.typ, "audited", func(ctx context.Context, u *user, mail string) (string, error) {
		u.Mail = mail
		return kv.New(node).Put(ctx, "audit", nil)
	})
	bubble(t, 1, []actor.Registered{p.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		node = c.Any()
		ctx, n := t.Context(), c.Any()
		q := raw.SnapshotQuery{Types: []string{"user"}, Snapshot: must(member.Of(n).BeginSnapshot(ctx))}
		c.Settle() // so that the write below is not part of the snapshot
		if _, err := set.Ask(ctx, c, "ada", "m", rpc.WithIdempotencyKey("id")); err != nil {
			t.Fatalf("got %v, want no error", err)
		}
		if got := must(member.Of(n).ReadSnapshot(ctx, q)).Keys; len(got) > 0 {
			t.Errorf("got %v in the snapshot, want no key", got)
		}
	})
}

// The placement gets a new version while a handler runs, as it does in each change of members. The
// write cannot claim its value then, and the library repeats it.
func TestUniqueValueIsClaimedAfterNewVersion(t *testing.T) {
	p := newUserProgram(true)
	var meanwhile func()
	set := actor.Handle(p.typ, "slow", func(_ context.Context, u *user, mail string) (actor.None, error) {
		meanwhile()
		u.Mail = mail
		return actor.None{}, nil
	})
	bubble(t, 1, []actor.Registered{p.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		for key, opts := range map[string][]rpc.Option{"plain": nil, "with an idempotency key": {rpc.WithIdempotencyKey("id")}} {
			meanwhile = sync.OnceFunc(func() { must(member.Of(c.Any()).BeginSnapshot(t.Context())) })
			if _, err := set.Ask(t.Context(), c, key, key, opts...); err != nil {
				t.Errorf("%s: got %v, want no error", key, err)
			}
		}
	})
}

// A member that stops lets its running handlers finish. That includes the calls with which the library
// claims a unique value, and with which it asks the value's previous holder.
func TestUniqueWritesSurviveRestarts(t *testing.T) {
	const handlerTime = 20 * time.Millisecond
	p := newUserProgram(true)
	set := actor.Handle(p.typ, "slow", func(_ context.Context, u *user, mail string) (actor.None, error) {
		time.Sleep(handlerTime) // virtual time
		u.Mail = mail
		return actor.None{}, nil
	})
	bubble(t, 3, []actor.Registered{p.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(set.Ask(t.Context(), c, "holder", "taken"))
		for i := range c.Len() {
			caller := c.Node((i + 1) % c.Len())
			var writers sync.WaitGroup
			write := func(key, mail string, want error, opts ...rpc.Option) {
				writers.Go(func() {
					if _, err := set.Ask(t.Context(), caller, key, mail, opts...); !errors.Is(err, want) {
						t.Errorf("m%d stops, write of %s: got %v, want %v", i, key, err, want)
					}
				})
			}
			for k := range 16 { // enough keys that each member owns some
				key := fmt.Sprint(i, "-", k)
				write("plain"+key, "plain"+key, nil)
				write("once"+key, "once"+key, nil, rpc.WithIdempotencyKey("id"))
				write("duplicate"+key, "taken", rpc.ErrDuplicate)
			}
			time.Sleep(handlerTime / 2)
			c.Stop(i)
			writers.Wait()
			c.Restart(i)
			c.Settle()
		}
	})
}

func TestIndexQueryRefusesTwoCursors(t *testing.T) {
	bubble(t, 1, []actor.Registered{users.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		setUser(t, c, "ada", user{}, nil)
		hits, _, _ := actor.Page(users.byAge.Find(t.Context(), c, 0), 1)
		twice := users.byAge.Find(t.Context(), c, 0, actor.StartAfter("ignored"), actor.StartAfter(hits[0].Cursor))
		if _, _, err := actor.Page(twice, 1); !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("got %v, want ErrRejected", err)
		}
	})
}
