package actor_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/api"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// The earlier program keeps a balance as a number. The later one keeps it as text, which cannot read
// the number, and calls the owner by another name.
type (
	numberAccount struct {
		Balance float64
		Owner   string
		Notes   actor.Map[string, string]
	}
	textAccount struct {
		Balance string
		Name    string
		Notes   actor.Map[string, string]
	}
)

func earlier() actor.Registered {
	typ := actor.NewType("account", actor.Options[numberAccount]{})
	actor.Handle(typ, "add", func(_ context.Context, a *numberAccount, cents int) (int, error) {
		a.Balance, a.Owner = a.Balance+float64(cents)/100, "ada"
		a.Notes.Set("n", "kept")
		return int(math.Round(a.Balance * 100)), nil
	})
	return typ
}

// later returns the later program. Its Migrate calls before first, if that is not nil.
func later(before func(cents int) error) actor.Registered {
	typ := actor.NewType("account", actor.Options[textAccount]{SchemaVersion: 1,
		Migrate: func(old *actor.PreviousState, a *textAccount) error {
			var was numberAccount
			if err := old.Read(&was); err != nil {
				return err
			}
			cents := int(math.Round(was.Balance * 100))
			if before != nil {
				if err := before(cents); err != nil {
					return err
				}
			}
			times, _ := a.Notes.Get("converted")
			a.Notes.Set("converted", times+"x")
			a.Balance, a.Name = strconv.Itoa(cents), was.Owner
			return nil
		}})
	actor.Handle(typ, "add", func(_ context.Context, a *textAccount, cents int) (int, error) {
		n, _ := strconv.Atoi(a.Balance)
		a.Balance = strconv.Itoa(n + cents)
		return n + cents, nil
	})
	return typ
}

// accounts is a cluster whose members can have either program.
type accounts struct {
	*chainmailtest.Cluster
	t     *testing.T
	mu    sync.Mutex
	types map[int]actor.Registered
}

// startAccounts starts three members with the earlier program, and writes some keys.
func startAccounts(t *testing.T, keys int) *accounts {
	a := &accounts{t: t, types: map[int]actor.Registered{}}
	a.Cluster = chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: func(i int, c *chainmail.Config) {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.types[i] == nil {
			a.types[i] = earlier()
		}
		c.Types = []actor.Registered{a.types[i]}
	}})
	for k := range keys {
		a.add(fmt.Sprint("k", k), 100*k+50, 100*k+50)
	}
	return a
}

func (a *accounts) ask(ctx context.Context, i int, key string, cents int) (sum int, err error) {
	body, err := actor.CBOR.Marshal(cents)
	if err != nil {
		return 0, err
	}
	answer, err := a.Node(i).Invoke(ctx, rpc.Request{Type: "account", Key: key, Method: "add", Body: body})
	if err != nil {
		return 0, err
	}
	err = actor.CBOR.Unmarshal(answer.Body, &sum)
	return sum, err
}

func (a *accounts) add(key string, cents, want int) {
	a.t.Helper()
	ctx, done := context.WithTimeout(a.t.Context(), time.Minute)
	defer done()
	if sum, err := a.ask(ctx, 0, key, cents); err != nil || sum != want {
		a.t.Errorf("%s has %d, %v; %d is right", key, sum, err, want)
	}
}

// upgrade restarts members with another program, in an orderly way.
func (a *accounts) upgrade(typ actor.Registered, members ...int) {
	for _, i := range members {
		a.Stop(i)
		a.mu.Lock()
		a.types[i] = typ
		a.mu.Unlock()
		a.Restart(i)
		a.Settle()
	}
}

// old returns the number of keys whose states have the earlier schema version, as the metric shows it.
func (a *accounts) old() (n int) {
	for i := range a.Len() {
		for _, m := range a.Node(i).Admin().Metrics() {
			if m.Name == "chainmail_old_states" && m.Labels["type"] == "account" {
				n += int(m.Value)
			}
		}
	}
	return n
}

// state returns the pages of a key.
func (a *accounts) state(key string) map[string][]byte {
	a.t.Helper()
	p, err := member.Of(a.Node(0)).List(a.t.Context(), raw.ListQuery{Type: "account",
		Member: fmt.Sprint("m", a.Owner("account", key)), Prefix: key, Limit: 1})
	if err != nil || len(p.Items) != 1 {
		a.t.Fatal(key, p, err)
	}
	return p.Items[0].Pages
}

// converted checks that a state was converted once, and completely.
func (a *accounts) converted(typ actor.Registered, key string, cents int) {
	a.t.Helper()
	pages := a.state(key)
	show, err := host.TypeOf(typ).ShowState(pages, host.WithoutEntries)
	if want := fmt.Sprintf(`{"Balance":"%d","Name":"ada","Notes":{"pages":2}}`, cents); err != nil ||
		string(show) != want || pages["Owner"] != nil || host.TypeOf(typ).IsOld(pages) {
		a.t.Errorf("%s is %s with the pages %q, %v; %s is right", key, show, pages, err, want)
	}
	if b := pages["Notes/converted"]; !strings.HasSuffix(string(b), "x") || strings.HasSuffix(string(b), "xx") {
		a.t.Errorf("%s was converted %q times", key, b)
	}
}

// During a rolling upgrade, all keys can be used, and each is converted once. Idle keys are converted
// after that, without many activations.
func TestMigrateWhileUpgrading(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys = 300
		a, typ := startAccounts(t, keys), later(nil)
		sums := map[string]int{}
		for i := range a.Len() {
			a.upgrade(typ, i)
			for k := i; k < keys/2; k += 2 {
				key := fmt.Sprint("k", k)
				sums[key]++
				a.add(key, 1, 100*k+50+sums[key])
			}
		}
		time.Sleep(time.Minute)
		if n := a.old(); n > 0 {
			t.Errorf("after a minute, %d keys still have the earlier schema version", n)
		}
		active := 0
		for _, m := range a.Node(0).Admin().Members(t.Context()) {
			active += m.Activations
		}
		if active > keys/2 {
			t.Errorf("%d keys are active, but only %d were used", active, keys/2)
		}
		for k := range keys {
			key := fmt.Sprint("k", k)
			a.converted(typ, key, 100*k+50+sums[key])
		}
	})
}

// The owner dies while it converts a key. The next owner converts the state, which is still whole.
func TestMigrateWhileOwnerDies(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var first atomic.Bool
		begun, end := make(chan bool), make(chan bool)
		typ := later(func(cents int) error {
			if cents == 777 && !first.Swap(true) {
				begun <- true
				<-end
			}
			return nil
		})
		a := startAccounts(t, 0)
		key := keyOwnedBy(a.Cluster, "account", 2)
		a.add(key, 777, 777)
		a.upgrade(typ, 0, 1, 2)
		done := make(chan error)
		go func() { _, err := a.ask(t.Context(), 0, key, 1); done <- err }()
		<-begun
		go func() { time.Sleep(time.Second); close(end) }()
		a.Kill(2)
		if err := <-done; err != nil && !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Error(err)
		}
		a.Restart(2)
		a.Settle()
		sum, err := a.ask(t.Context(), 0, key, 0)
		if err != nil || sum != 777 && sum != 778 {
			t.Error(sum, err)
		}
		a.converted(typ, key, sum)
	})
}

// A Migrate that fails changes nothing. The error names the key, the key can be found, and a better
// program converts it.
func TestMigrateFails(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		a := startAccounts(t, 20)
		a.upgrade(later(func(cents int) error {
			if cents == 350 {
				return errors.New("no account has 3.50")
			}
			return nil
		}), 0, 1, 2)
		before := a.state("k3")
		_, err := a.ask(t.Context(), 0, "k3", 1)
		if !errors.Is(err, rpc.ErrFailed) ||
			!strings.Contains(err.Error(), "convert account/k3 from schema version 0 to 1: no account has 3.50") {
			t.Errorf("the error is %v", err)
		}
		time.Sleep(2 * time.Minute)
		if n := a.old(); n != 1 {
			t.Errorf("%d keys have the earlier schema version", n)
		}
		if after := a.state("k3"); !maps.EqualFunc(before, after, func(x, y []byte) bool { return string(x) == string(y) }) {
			t.Errorf("the state was %q, and is %q", before, after)
		}
		list := httptest.NewRecorder()
		api.NewServer(a.Node(a.Owner("account", "k3")), api.Options{}).ServeHTTP(list,
			httptest.NewRequest("GET", "http://localhost/v1/actors?type=account&prefix=k3", nil))
		if got := list.Body.String(); !strings.Contains(got, `"key":"k3"`) || !strings.Contains(got, `"value":null,"old":true`) {
			t.Errorf("the list is %s", got)
		}
		typ := later(nil)
		a.upgrade(typ, 0, 1, 2)
		a.add("k3", 1, 351)
		a.converted(typ, "k3", 351)
	})
}

// Until the last member has the later program, nothing is converted. So each step of a rollout can be
// undone, and no call fails.
func TestRolloutCanBeUndone(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys = 6
		a, typ := startAccounts(t, 0), later(nil)
		client, stop, sums := a.Client(), make(chan struct{}), [keys]int{}
		var wg sync.WaitGroup
		for k := range keys {
			wg.Go(func() {
				call := rpc.Request{Type: "account", Key: fmt.Sprint("k", k), Method: "add", Body: must(actor.CBOR.Marshal(100))}
				for {
					if _, err := client.Invoke(t.Context(), call); err != nil {
						t.Errorf("a call has failed: %v", err)
						return
					}
					sums[k] += 100
					select {
					case <-stop:
						return
					case <-time.After(100 * time.Millisecond):
					}
				}
			})
		}
		a.upgrade(typ, 0)
		a.Stop(0)
		time.Sleep(2 * time.Second)
		a.upgrade(typ, 0, 1)
		if r := must(coordinator.Of(a.Node(0)).Upgrade(t.Context())).Rollouts; len(r) != 1 || fmt.Sprint(r[0].Ahead) != "[m0 m1]" {
			t.Errorf("got rollouts %v, want m0 and m1 ahead", r)
		}
		a.upgrade(earlier(), 0, 1)
		a.upgrade(typ, 0, 1, 2)
		time.Sleep(time.Second)
		close(stop)
		wg.Wait()
		for k, sum := range sums {
			a.converted(typ, fmt.Sprint("k", k), sum)
		}
	})
}

// An upgraded member is removed during a rollout, and a member with the earlier program has to take
// over a converted key. It does not touch the state, and says what to do.
func TestEarlierProgramKeepsConvertedState(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		a, typ := startAccounts(t, 0), later(nil)
		a.add("k", 100, 100)
		standby := a.Standby(1)[0]
		a.upgrade(typ, 0, 1)
		must(coordinator.Of(a.Node(0)).FinalizeSchema(t.Context(), "account"))
		a.Settle()
		a.add("k", 1, 101)
		list := httptest.NewRecorder()
		api.NewServer(a.Node(2), api.Options{}).ServeHTTP(list, httptest.NewRequest("GET", "http://localhost/v1/actors?type=account", nil))
		if got := list.Body.String(); !strings.Contains(got, `"value":null,"newer":true`) {
			t.Errorf("got the list %s from the earlier program, want a key that is marked as newer", got)
		}
		change := admin.ChangeRequest{Add: []string{a.Node(standby).ID()}, Remove: []string{"m1"}}
		must(a.Node(0).Coordinator().Wait(t.Context(), must(a.Node(0).Coordinator().Submit(t.Context(), change)).ID))
		a.Kill(1)
		a.ask(t.Context(), 0, "k", 1) // the first call on a new connection may be sent twice, which makes its outcome unknown
		const want = "is stored in schema version 1, and this member's program knows only schema version 0: " +
			"start the member with the later program"
		if sum, err := a.ask(t.Context(), 0, "k", 1); !errors.Is(err, rpc.ErrUnavailable) || !strings.Contains(err.Error(), want) {
			t.Errorf("the earlier program answers %d, %v", sum, err)
		}
		a.upgrade(typ, 2)
		a.add("k", 1, 102)
		a.converted(typ, "k", 102)
	})
}

type sum struct{ N int }

// summing returns a program in which each schema version has a unit that is 100 times smaller than before.
// Its method fails if it is asked to add 0.
func summing(schemaVersion int, o actor.Options[sum]) actor.Registered {
	o.SchemaVersion = schemaVersion
	o.Migrate = func(old *actor.PreviousState, s *sum) error {
		s.N *= 100
		return old.Read(new(numberAccount)) // it is discarded
	}
	typ := actor.NewType("account", o)
	actor.Handle(typ, "add", func(_ context.Context, s *sum, n int) (int, error) {
		if n == 0 {
			return 0, errors.New("nothing to add")
		}
		s.N += n
		return s.N, nil
	})
	return typ
}

// A state that its conversion has left empty still has a schema version. So what the next program writes is not
// converted once more.
func TestEmptyStateGetsTheNewForm(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		a := startAccounts(t, 0)
		a.upgrade(summing(1, actor.Options[sum]{}), 0, 1, 2)
		a.add("k", 1, 1)
		dropping := actor.NewType("account", actor.Options[sum]{SchemaVersion: 2,
			Migrate: func(_ *actor.PreviousState, s *sum) error { s.N = 0; return nil }})
		a.upgrade(dropping, 0, 1, 2)
		if err := host.TypeOf(dropping).Convert(t.Context(), calls.Of(a.Node(0)), "k"); err != nil {
			t.Fatal(err)
		}
		typ := summing(3, actor.Options[sum]{})
		a.upgrade(typ, 0, 1, 2)
		a.add("k", 5, 5)
		a.upgrade(typ, 0, 1, 2)
		a.add("k", 1, 6)
	})
}

// The changes of OnActivate are committed also if the first message fails. They have the present
// schema version.
func TestSchemaVersionIsNotedAfterFailure(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		a := startAccounts(t, 0)
		a.upgrade(summing(1, actor.Options[sum]{OnActivate: func(_ context.Context, s *sum) error {
			s.N = max(s.N, 5)
			return nil
		}}), 0, 1, 2)
		if _, err := a.ask(t.Context(), 0, "k", 0); !errors.Is(err, rpc.ErrFailed) {
			t.Fatal(err)
		}
		a.add("k", 1, 6)
	})
}
