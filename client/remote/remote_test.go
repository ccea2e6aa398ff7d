package remote_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/client/remote"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
)

var (
	jobs = actor.NewType("job", actor.Options[struct{}]{})
	work = actor.Handle(jobs, "work", func(context.Context, *struct{}, actor.None) (actor.None, error) {
		time.Sleep(time.Second)
		return actor.None{}, nil
	})
)

// served is a cluster of three members and a standby, whose HTTP APIs are on a network of their own.
type served struct {
	*chainmailtest.Cluster
	t     *testing.T
	web   *chainmailtest.Network
	token atomic.Value // that may operate; "look" may read
	// afterRequest, if set, runs after a member has handled a request, and before it sends a short answer.
	afterRequest func(*http.Request)
}

func httpAddr(i int) string { return chainmailtest.Address(fmt.Sprint("m", i)) }

func inBubble(t *testing.T, f func(*testing.T, *served)) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &served{t: t, web: chainmailtest.NewNetwork(t)}
		s.token.Store("secret")
		s.Cluster = chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{jobs},
			Config: func(i int, c *chainmail.Config) { c.HTTPAddr = httpAddr(i) }})
		s.Standby(1)
		for i := range s.Len() {
			s.serve(i)
		}
		f(t, s)
	})
}

func (s *served) serve(i int) {
	host := fmt.Sprint("m", i)
	l, err := s.web.Host(host).Listen(s.t.Context(), httpAddr(i))
	must(s.t, err)
	node := s.Node(i)
	h := httpapi.New(node, httpapi.Options{Hosts: []string{host}, Allow: func(r *http.Request) httpapi.Right {
		rights := map[any]httpapi.Right{s.token.Load(): httpapi.Operate, "look": httpapi.Read}
		return rights[strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")]
	}})
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r)
		if s.afterRequest != nil {
			s.afterRequest(r)
		}
	})}
	go server.Serve(l)
	go func() {
		select {
		case <-node.Done():
		case <-s.t.Context().Done():
		}
		h.Close()
		server.Close()
	}()
}

// config names only the first member.
func (s *served) config() remote.Config {
	return remote.Config{Addrs: []string{httpAddr(0)}, Token: "secret", Dial: s.web.Host("operator").Dial}
}

func (s *served) dial(cfg remote.Config) *remote.Coordinator {
	co, err := remote.Dial(s.t.Context(), cfg)
	must(s.t, err)
	s.t.Cleanup(func() { co.Close() })
	return co
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, done := context.WithTimeout(t.Context(), d)
	t.Cleanup(done)
	return ctx
}

// eachCoordinator runs f with the Coordinator of member m1, and with a remote one that is given only m0.
func eachCoordinator(t *testing.T, f func(*testing.T, *served, chainmail.Coordinator)) {
	t.Run("member", func(t *testing.T) {
		inBubble(t, func(t *testing.T, s *served) { f(t, s, s.Node(1).Coordinator()) })
	})
	t.Run("remote", func(t *testing.T) {
		inBubble(t, func(t *testing.T, s *served) { f(t, s, s.dial(s.config())) })
	})
}

func TestFollowShowsEachStepOfAChange(t *testing.T) {
	eachCoordinator(t, func(t *testing.T, s *served, co chainmail.Coordinator) {
		for a := range s.Len() {
			for b := range s.Len() {
				s.Delay(a, b, 20*time.Millisecond) // so that no step ends before the follower has seen it
			}
		}
		var steps []admin.Step
		var change admin.Change
		for p, err := range co.Follow(t.Context()) {
			must(t, err)
			if change.ID == "" {
				change, err = co.Submit(t.Context(), admin.ChangeRequest{Add: []string{"m3"}, Remove: []string{"m0"},
					Weights: []admin.Weight{{Member: "m2", Weight: 2}}})
				must(t, err)
			}
			if p.Step != nil {
				p.Step.Stage = ""
				steps = append(steps, *p.Step)
			}
			if p.Change == nil && slices.Equal(p.Base.IDs(), []string{"m1", "m2", "m3"}) {
				break
			}
		}
		steps = slices.CompactFunc(steps, func(a, b admin.Step) bool { return reflect.DeepEqual(a, b) })
		want := []admin.Step{{Add: []string{"m3"}}, {Weight: &admin.Weight{Member: "m2", Weight: 2}}, {Remove: []string{"m0"}}}
		if !reflect.DeepEqual(steps, want) {
			t.Errorf("the steps are %+v, want %+v", steps, want)
		}
		if last, err := co.Wait(t.Context(), change.ID); err != nil || last.Outcome != admin.Done {
			t.Errorf("Wait returns %+v, %v", last, err)
		}
		<-s.Node(0).Done()
		if u, err := co.Usage(t.Context()); err != nil || len(u.Members) != 3 {
			t.Errorf("without the first member, Usage returns %+v, %v", u, err)
		}
	})
}

func TestPlacementShowsSteering(t *testing.T) {
	eachCoordinator(t, func(t *testing.T, s *served, co chainmail.Coordinator) {
		ctx := t.Context()
		must(t, co.DisableBalancer(ctx))
		must(t, co.EnableBalancer(ctx))
		must(t, co.Cordon(ctx, "m1"))
		must(t, co.Cordon(ctx, "m2"))
		must(t, co.Uncordon(ctx, "m2"))
		must(t, co.SetOwner(ctx, "job", "a&b=c", "m2"))
		p, err := co.Placement(ctx)
		must(t, err)
		owners := []admin.PreferredOwner{{Type: "job", Key: "a&b=c", Member: "m2", Owner: "m2"}}
		if !slices.Equal(p.Cordoned, []string{"m1"}) || !slices.Equal(p.Owners, owners) || p.Replicas["job"] != 3 {
			t.Errorf("the placement is %+v", p)
		}
		at := s.Client().Locate("job", "a&b=c")
		if want, _ := s.Node(0).Admin().Locate("job", "a&b=c"); at.Owner != "m2" || !slices.Equal(at.Replicas, want.Replicas) {
			t.Errorf("a client locates the key at %+v, and a member at %+v", at, want)
		}
	})
}

func TestErrorsMatchTheSameSentinels(t *testing.T) {
	testenv.SkipIfShort(t)
	eachCoordinator(t, func(t *testing.T, s *served, co chainmail.Coordinator) {
		matches := func(what string, err, want error) {
			t.Helper()
			if !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", what, err, want)
			}
		}
		submit := func(ctx context.Context, q admin.ChangeRequest) error { _, err := co.Submit(ctx, q); return err }
		matches("unknown member", co.Cordon(t.Context(), "m9"), chainmail.ErrRefused)
		matches("empty key", co.SetOwner(t.Context(), "job", "", "m1"), chainmail.ErrRefused)
		matches("empty type", co.SetOwner(t.Context(), "", "k", "m1"), chainmail.ErrRefused)
		matches("too few replicas", submit(t.Context(), admin.ChangeRequest{Remove: []string{"m0"}}), chainmail.ErrRefused)
		_, err := co.Wait(t.Context(), "c-999")
		matches("unknown change", err, chainmail.ErrRefused)
		_, err = co.Plan(t.Context(), admin.ChangeRequest{Remove: []string{"m9"}})
		matches("plan", err, chainmail.ErrRefused)

		began := time.Now()
		matches("absent member", submit(within(t, time.Minute), admin.ChangeRequest{Add: []string{"m9"}}), chainmail.ErrRefused)
		if waited := time.Since(began); waited < time.Minute-time.Second {
			t.Errorf("Submit has waited only %v for a new member", waited)
		}

		s.Delay(3, 0, 200*time.Millisecond) // so that the change lasts until the abort
		s.Delay(3, 1, 200*time.Millisecond)
		s.Delay(3, 2, 200*time.Millisecond)
		must(t, submit(t.Context(), admin.ChangeRequest{Add: []string{"m3"}}))
		aborted, err := co.Abort(t.Context(), "")
		must(t, err)
		_, err = co.Wait(t.Context(), aborted.ID)
		matches("aborted change", err, chainmail.ErrAborted)

		s.Kill(0, 2, 3)
		time.Sleep(10 * time.Second) // a leader steps down
		_, err = co.Placement(within(t, time.Minute))
		matches("minority", err, chainmail.ErrNoLeader)
		matches("minority", err, context.DeadlineExceeded)
	})
}

func TestRetriedCordonDoesNotUndoALaterUncordon(t *testing.T) {
	inBubble(t, func(t *testing.T, s *served) {
		var attempts atomic.Int32
		s.afterRequest = func(r *http.Request) {
			if r.Method != http.MethodPost || attempts.Add(1) > 1 {
				return
			}
			if err := s.Node(1).Coordinator().Uncordon(t.Context(), "m2"); err != nil {
				t.Error(err)
			}
			<-r.Context().Done() // the answer is lost
		}
		co := s.dial(s.config())
		if err := co.Cordon(t.Context(), "m2"); !errors.Is(err, chainmail.ErrRefused) || attempts.Load() != 2 {
			t.Errorf("after %d attempts, Cordon returns %v; want a refusal of the second", attempts.Load(), err)
		}
		if p, err := co.Placement(t.Context()); err != nil || len(p.Cordoned) > 0 {
			t.Errorf("the cordoned members are %v, want none; error %v", p.Cordoned, err)
		}
	})
}

func TestFollowLeavesAMemberThatIsCutOff(t *testing.T) {
	inBubble(t, func(t *testing.T, s *served) {
		for p, err := range s.dial(s.config()).Follow(within(t, time.Minute)) {
			must(t, err)
			if p.Members[0].Down {
				return
			}
			s.Partition([]int{0}, []int{1, 2, 3})
		}
	})
}

func TestCloseEndsFollow(t *testing.T) {
	inBubble(t, func(t *testing.T, s *served) {
		co := s.dial(s.config())
		time.AfterFunc(time.Minute, func() { co.Close() })
		var last error
		for _, last = range co.Follow(t.Context()) {
		}
		if !errors.Is(last, rpc.ErrClosed) {
			t.Errorf("Follow ends with %v", last)
		}
	})
}

func TestTokenFileIsReadAgain(t *testing.T) {
	inBubble(t, func(t *testing.T, s *served) {
		cfg := s.config()
		cfg.TokenFile = filepath.Join(t.TempDir(), "token")
		if _, err := remote.Dial(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "TokenFile: ") {
			t.Errorf("without the file: %v", err)
		}
		must(t, os.WriteFile(cfg.TokenFile, []byte("look\n"), 0o600))
		co := s.dial(cfg)
		if err := co.Cordon(t.Context(), "m1"); err == nil {
			t.Error("a reader has cordoned a member")
		}
		s.token.Store("next")
		must(t, os.WriteFile(cfg.TokenFile, []byte("next\n"), 0o600))
		must(t, co.Cordon(t.Context(), "m1"))
	})
}

func TestAutoscalerFollowsTheLoad(t *testing.T) {
	testenv.SkipIfShort(t)
	inBubble(t, func(t *testing.T, s *served) {
		co := s.dial(s.config())
		scale := func(wantMembers int) {
			t.Helper()
			time.Sleep(30 * time.Second) // the load is that of the last seconds
			must(t, policy{low: 0.2, high: 0.8, least: 3}.scale(t.Context(), co))
			if p, err := co.Placement(t.Context()); err != nil || len(p.Base) != wantMembers {
				t.Fatalf("the ring is %v, want %d members; error %v", p.Base, wantMembers, err)
			}
		}
		scale(3)
		busy, stop := context.WithCancel(t.Context())
		var callers sync.WaitGroup
		for i := range 3 { // a load of 1 for each of three members, and 0.75 for each of four
			callers.Go(func() {
				for busy.Err() == nil {
					work.Ask(busy, s.Node(0), fmt.Sprint(i), actor.None{})
				}
			})
		}
		scale(4)
		scale(4)
		stop()
		callers.Wait()
		scale(3)
	})
}
