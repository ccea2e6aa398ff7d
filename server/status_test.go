package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/api"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

func TestStatusBeginsWithProblems(t *testing.T) {
	var got strings.Builder
	statusTable(&got, api.Status{ClusterID: "c1", Problems: []api.StatusProblem{
		{Level: "bad", Text: "what", Next: "remedy"}, {Level: "notice", Text: "news"}}})
	if want := "problem\twhat\n  next\tremedy\nnotice\tnews\ncluster\tc1\n"; !strings.HasPrefix(got.String(), want) {
		t.Errorf("got %q, want it to begin with %q", &got, want)
	}
}

func TestStatusShowsPausedDeliveryAndBrokenLinks(t *testing.T) {
	inScene(t, 3, func(t *testing.T, s *scene) {
		s.expect("messages pause", exitOK)
		s.Settle()
		s.expect("status", exitUnhealthy, "delivery is paused", "cluster messages resume")
		s.expect("messages resume", exitOK)
		s.Settle()
		s.expect("status", exitOK)
		s.expect("events", exitOK, "messages is paused", "messages is resumed")

		s.Partition([]int{1}, []int{2})
		s.until("m0 knows of the broken link", func() bool { return len(s.Node(0).Admin().Members(t.Context())[0].BrokenLinks) > 0 })
		s.expect("status", exitUnhealthy, "cannot exchange data: m1 and m2")
		s.Heal()
		s.Settle()
		s.expect("status", exitOK)
	})
}

// All members are up and reach each other, so only the calls show that something is wrong.
func TestStatusIsUnhealthyOnlyWhileTheClusterFailsCalls(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		sleeper := actor.NewType("sleeper", actor.Options[struct{}]{})
		wake := make(chan struct{})
		sleep := actor.Handle(sleeper, "sleep", func(context.Context, *struct{}, actor.None) (actor.None, error) {
			<-wake
			return actor.None{}, nil
		})
		hasType := []bool{true, true, true, true}
		config := func(i int, c *chainmail.Config) {
			if hasType[i] {
				c.Types = []actor.Registered{sleeper}
			}
		}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 4, Durable: true, Config: config})}
		call := func(key string) error {
			ctx, done := context.WithTimeout(t.Context(), time.Second)
			defer done()
			_, err := sleep.Ask(ctx, s.Node(0), key, actor.None{})
			return err
		}
		s.expect("status", exitOK) // starts the measuring of calls, as an agent does when it starts
		if call("slow") == nil {
			t.Fatal("got an answer before the handler has ended")
		}
		s.expect("status", exitOK)
		close(wake)

		hasType = []bool{true, false, false, false}
		s.Restart(1, 2, 3)
		s.Settle()
		for i := 0; i < 100 && call(fmt.Sprint("k", i)) == nil; i++ { // until a key has no replica on m0
		}
		s.expect("status", exitUnhealthy, "calls fail, for example those to sleeper", "cannot run type sleeper")
		hasType[1] = true
		s.Restart(1)
		s.expect("status --wait-ready", exitOK)
	})
}

// fullServer is a member's HTTP server whose connections are all held by other callers.
type fullServer struct{ node *chainmail.Node }

func (f fullServer) RoundTrip(r *http.Request) (*http.Response, error) {
	server := api.NewServer(f.node, api.Options{Hold: func(*http.Request) bool { return false }})
	defer server.Close()
	out := httptest.NewRecorder()
	server.ServeHTTP(out, httptest.NewRequestWithContext(r.Context(), r.Method, "http://localhost"+r.URL.RequestURI(), r.Body))
	return out.Result(), nil
}

func TestStatusIsUnhealthyWhileCallsAreRefusedForOverload(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &scene{t: t}
		config := func(_ int, c *chainmail.Config) { machine.Of(c).Memory = faultyMachine{s, c.NodeID} }
		s.Cluster = chainmailtest.New(t, chainmailtest.Options{Members: 3, Config: config})
		s.expect("status", exitOK) // starts the measuring of calls, as an agent does when it starts
		cliOver(fullServer{s.Node(1)}, io.Discard, io.Discard).run(t.Context(), strings.Fields("kv put k v --http-addr inside://m1"))
		s.expect("status", exitUnhealthy, "calls at member m1 are refused", "limits.http_connections")
		time.Sleep(30 * time.Second)
		s.expect("status", exitOK, "failed in the last minute")

		client := s.Client()
		for i := range s.Len() {
			s.short.Store(s.Node(i).ID(), true)
		}
		time.Sleep(5 * time.Second)
		if _, err := client.KV().Put(t.Context(), "k", nil); !errors.Is(err, rpc.ErrOverloaded) {
			t.Fatalf("got %v, want a refusal for lack of memory", err)
		}
		s.expect("status", exitUnhealthy, "are refused", "limits.memory")
	})
}
