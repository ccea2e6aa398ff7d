package inprocess

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/rings"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
	"chainmail/rpc"
)

// moveRecorder records where the keys of a type are activated, and which owners the placements give
// them.
type moveRecorder struct {
	t    *testing.T
	c    *chainmailtest.Cluster
	typ  *actor.Type[touchedState]
	move *actor.Method[actor.None, actor.None]
	keys []string

	mu        sync.Mutex
	activated map[string][]string              // key -> members, in order
	epochs    map[string]map[string]bool       // key -> epochs that committed something
	seen      map[uint64]*membership.Placement // by revision
}

func newMoveRecorder(t *testing.T, keys int) *moveRecorder {
	v := &moveRecorder{t: t, activated: map[string][]string{}, epochs: map[string]map[string]bool{},
		seen: map[uint64]*membership.Placement{}}
	v.typ = actor.NewType("traveller", actor.Options[touchedState]{Idle: -1, OnActivate: func(ctx context.Context, _ *touchedState) error {
		v.mu.Lock()
		defer v.mu.Unlock()
		turn := actor.Current(ctx)
		v.activated[turn.Key()] = append(v.activated[turn.Key()], turn.Member())
		return nil
	}})
	v.move = actor.Handle(v.typ, "move", func(_ context.Context, a *touchedState, _ actor.None) (actor.None, error) {
		a.Calls++
		return actor.None{}, nil
	})
	for i := range keys {
		v.keys = append(v.keys, fmt.Sprint("key-", i))
		v.epochs[v.keys[i]] = map[string]bool{}
	}
	return v
}

// ask makes a key commit something, and records the epoch. It only returns errors, because other
// tests check what callers see.
func (v *moveRecorder) ask(n *chainmail.Node, key string) error {
	ctx, done := context.WithTimeout(v.t.Context(), 5*time.Second)
	defer done()
	call, err := v.move.Request(key, actor.None{})
	if err != nil {
		v.t.Fatal(err)
	}
	a, err := n.Invoke(ctx, rpc.Request{Type: call.Type, Key: call.Key, Method: call.Method, Body: call.Body})
	if err != nil {
		return err
	}
	part := strings.FieldsFunc(a.Stamp, func(r rune) bool { return r == '.' || r == '@' }) // version, number, sequence, member
	v.mu.Lock()
	defer v.mu.Unlock()
	v.epochs[key][fmt.Sprint(part[0], ".", part[1], "@", part[3])] = true
	return nil
}

// askAll asks every key once.
func (v *moveRecorder) askAll() {
	v.t.Helper()
	for _, key := range v.keys {
		if err := v.ask(v.c.Any(), key); err != nil {
			v.t.Errorf("%s: %v", key, err)
		}
	}
}

// load asks keys until stop is closed.
func (v *moveRecorder) load(wg *sync.WaitGroup, stop chan struct{}) {
	for w := range 4 {
		wg.Go(func() {
			for k := w; ; k += 5 {
				select {
				case <-stop:
					return
				case <-time.After(20 * time.Millisecond):
				}
				v.ask(v.c.Any(), v.keys[k%len(v.keys)])
			}
		})
	}
}

// watch records the placements that a member sees.
func (v *moveRecorder) watch(wg *sync.WaitGroup, stop chan struct{}, i int) {
	w := coordinator.Of(v.c.Node(i)).Watch()
	wg.Go(func() {
		defer w.Close()
		for {
			select {
			case p := <-w.C():
				if p.ClusterID == "" { // a member that has read nothing yet
					continue
				}
				v.mu.Lock()
				v.seen[p.Revision] = p
				v.mu.Unlock()
			case <-stop:
				return
			}
		}
	})
}

// owners returns the owners that the placements give to a key, in order. Placements in a row with
// the same owner count once.
func (v *moveRecorder) owners(key string) (out []string) {
	for _, rev := range slices.Sorted(maps.Keys(v.seen)) {
		p := v.seen[rev]
		r, err := rings.Get(p.Ring, p.Base)
		if err != nil {
			v.t.Fatal(err)
		}
		set := r.Replicas(ring.KeyToken(p.Ring.Hash, "traveller", key), p.Replicas[""])
		if o := p.Owner("traveller", set); o != "" && (len(out) == 0 || out[len(out)-1] != o) {
			out = append(out, o)
		}
	}
	return out
}

// check verifies that the restart of all members moves each key only to another member and back. So
// there are at most three activations. The placements show the moves only if a member leaves or is
// down for long.
func (v *moveRecorder) check(placements bool, maxActivations int) {
	v.t.Helper()
	const need = 3
	for _, key := range v.keys {
		if owners := v.owners(key); placements && len(owners) != need || len(owners) > need {
			v.t.Errorf("%s: the placements give it to %v", key, owners)
		}
		if got := v.activated[key]; len(got) > maxActivations || len(slices.Compact(slices.Clone(got))) > need {
			v.t.Errorf("%s was activated on %v; %d times and %d moves are enough", key, got, maxActivations, need-1)
		}
		if got := v.epochs[key]; len(got) > maxActivations {
			v.t.Errorf("%s was written under the epochs %v; %d are enough", key, slices.Sorted(maps.Keys(got)), maxActivations)
		}
	}
}

// Five members are restarted one after the other while all keys are in use. A key is activated
// again only when its owner goes and when the owner is back. A crash raises the floor of a replica, so
// each of the three may also end one activation, without a move.
func TestRollingMovesNoKeyTwice(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type way struct {
		name    string
		durable bool
		marked  bool // the placements show that a member was down
		starts  int  // of each key, at most
		restart func(v *moveRecorder, i int)
	}
	for _, x := range casesOfTier(
		// A key moves away when its owner leaves, and back when the owner returns. It does not move
		// when another member leaves.
		way{"leave and join", false, true, 3, func(v *moveRecorder, i int) { v.c.Remove(i); v.askAll(); comeBack(v.t, v.c, i) }},
		// The member hands its keys over, and takes them back when it has started.
		way{"in place", true, true, 3, func(v *moveRecorder, i int) { v.c.Stop(i); v.askAll(); v.c.Restart(i) }},
		// The member dies, and the next member of each replica set stands in.
		way{"killed", true, false, 6, func(v *moveRecorder, i int) { v.c.Kill(i); v.c.Restart(i) }},
		way{"killed, away", true, true, 6, func(v *moveRecorder, i int) { v.c.Kill(i); v.c.Settle(); v.askAll(); v.c.Restart(i) }},
	) {
		t.Run(x.name, func(t *testing.T) {
			v := newMoveRecorder(t, 60)
			o := chainmailtest.Options{Members: 5, Types: []actor.Registered{v.typ}, Durable: x.durable}
			inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
				v.t, v.c = t, c
				var wg sync.WaitGroup
				stop := make(chan struct{})
				for i := range 5 {
					v.watch(&wg, stop, i)
				}
				v.askAll()
				v.load(&wg, stop)
				for i := range 5 {
					x.restart(v, i)
					v.watch(&wg, stop, i)
					c.Settle()
					v.askAll()
				}
				close(stop)
				wg.Wait()
				v.check(x.marked, x.starts)
			})
		})
	}
}

// A restarted member yields its keys when it hears that a peer has not reached it yet. If it took them
// back before it has heard from all peers, they would move twice.
func TestRestartedMemberHearsAllPeersBeforeItServes(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 5, Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
		const restarted, delay = 4, 300 * time.Millisecond
		c.Stop(restarted)
		c.Settle()
		slow := 0
		if coordinator.Of(c.Node(slow)).IsLeader() { // a slow leader would delay the member in any case
			slow++
		}
		c.Delay(slow, restarted, delay)
		began := time.Now()
		c.Restart(restarted)
		isServing := func(p *membership.Placement) bool {
			m, _ := p.Member(c.Node(restarted).ID())
			return m.Phase == membership.Serving
		}
		if err := coordinator.Of(c.Node(slow)).Await(t.Context(), isServing); err != nil {
			t.Fatal(err)
		}
		if got := time.Since(began); got < delay {
			t.Errorf("the member serves after %s of virtual time, but m%d is heard only after %s", got, slow, delay)
		}
	})
}

// A member needs a leader to register. It becomes ready even if that leader dies while it waits for its peers.
func TestRegisteredMemberNeedsNoLeader(t *testing.T) {
	const voter, silent, restarted = 0, 3, 4
	oneVoter := func(i int, c *chainmail.Config) { c.NonVoter = i != voter }
	inBubble(t, chainmailtest.Options{Members: 1, Durable: true, Config: oneVoter}, func(t *testing.T, c *chainmailtest.Cluster) {
		c.Add(4)
		c.Stop(restarted)
		c.Settle()
		c.Pause(silent)
		c.Restart(restarted)
		n := c.Node(restarted)
		isStarting := func(p *membership.Placement) bool {
			m, _ := p.Member(n.ID())
			return m.Phase == membership.Starting
		}
		if err := coordinator.Of(n).Await(t.Context(), isStarting); err != nil {
			t.Fatal(err)
		}
		c.Kill(voter)
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := n.WaitReady(ctx); err != nil {
			t.Error(err)
		}
	})
}

// touchedState is a state that each call changes.
type touchedState struct{ Calls int }
