package api

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
)

// An overview has the busy keys, the calls, and the keys that wait with their reasons.
func TestOverview(t *testing.T) {
	goOn := make(chan struct{})
	slow := actor.NewType("slow", actor.Options[struct{}]{})
	hold := actor.Handle(slow, "hold", func(context.Context, *struct{}, actor.None) (actor.None, error) {
		<-goOn
		return actor.None{}, nil
	})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev", Version: "7",
		Types: []actor.Registered{slow}, HTTPAddr: "127.0.0.1:1"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	const odd = "<img src=x>\n"
	for range 20 {
		if _, err := n.Counter().Add(t.Context(), odd, 1); err != nil {
			t.Fatal(err)
		}
	}
	var callers sync.WaitGroup
	patient, done := context.WithTimeout(t.Context(), 2*time.Minute) // longer than the test looks
	defer done()
	for range 3 {
		callers.Go(func() { hold.Ask(patient, n, odd, actor.None{}) })
	}
	defer callers.Wait()
	defer close(goOn)
	c := NewClient([]string{serve(t, NewServer(n, Options{})).URL}, "", nil)
	defer c.Close()
	first, err := GetOverview.Call(patient, c, nil) // keys are hot only for some seconds
	if err != nil {
		t.Fatal(err)
	}
	var o Overview
	complete := func() bool {
		calls := uint64(0)
		for _, x := range o.Load {
			calls += x.Calls
		}
		return len(o.Late) > 0 && o.Late[0].Calls >= 3 && calls == 20
	}
	for end := time.Now().Add(time.Minute); !complete(); time.Sleep(50 * time.Millisecond) {
		if o, err = GetOverview.Call(patient, c, nil); err != nil || time.Now().After(end) {
			t.Fatalf("%v: %+v", err, o)
		}
	}
	if k := o.Late[0]; k.Type != "slow" || k.Key != odd || !strings.Contains(k.Why, "is running hold") || k.Age < 500*time.Millisecond {
		t.Errorf("the key that waits: %+v", k)
	}
	if k := first.Hot; len(k) != 1 || k[0].Type != "counter" || k[0].Key != odd || k[0].Member != "dev" || k[0].Rate <= 0 {
		t.Errorf("busy keys: %+v", k)
	}
	for _, x := range o.Load {
		if x.Failed != 0 || x.Calls > 0 && (x.Rate <= 0 || x.P50 <= 0 || x.P99 < x.P50) {
			t.Errorf("got the interval %+v, want a rate, latencies and no failures", x)
		}
	}
	if len(o.Members) != 1 || o.Members[0].ID != "dev" || o.Members[0].Incarnation == 0 ||
		!slices.Equal(o.Ownership.Members, []string{"dev"}) ||
		!slices.Equal(slices.Compact(o.Ownership.Owners), []int{0}) || len(o.Events) == 0 {
		t.Errorf("members %+v, events %v", o.Members, o.Events)
	}
	if o.Right != "operate" || o.Status.Program != "7" ||
		o.Health != (StatusProblem{Level: "notice", Text: "1 key keeps its callers waiting", Next: "cluster actors show TYPE KEY"}) {
		t.Errorf("right %s, status %+v, health %+v", o.Right, o.Status, o.Health)
	}
}

// However many people look, the members are asked once a second.
func TestOverviewIsShared(t *testing.T) {
	var made atomic.Int32
	begun, goOn := make(chan struct{}), make(chan struct{})
	create := func(context.Context) (Overview, error) {
		if made.Add(1) == 1 {
			close(begun)
		}
		<-goOn
		return Overview{Right: "read"}, nil
	}
	var o overviews
	first := o.get(create)
	<-begun
	for range 20 {
		if o.get(create) != first {
			t.Fatal("somebody else gets another overview")
		}
	}
	close(goOn)
	<-first.ready
	if o.get(create) != first || made.Load() != 1 || first.Right != "read" {
		t.Errorf("%d overviews were made", made.Load())
	}
	first.at = first.at.Add(-overviewTTL)
	if next := o.get(create); next == first {
		t.Error("an old overview is given away")
	} else {
		<-next.ready
	}
}

// The page finds no way to run anything else, or to send data elsewhere. Everybody may have it, also
// under a prefix.
func TestConsole(t *testing.T) {
	s := http.StripPrefix("/ops", NewServer(devNode(t), Options{Grants: Grants{{Token: HashToken(readToken), Right: Read}}}))
	for path, want := range map[string]int{"/ops/ui/": http.StatusOK, "/ops/ui/console.js": http.StatusOK,
		"/ops/ui": http.StatusTemporaryRedirect, "/ops/ui/other": http.StatusTemporaryRedirect,
		"/ops/ui/lib/other/": http.StatusTemporaryRedirect} {
		w := httptest.NewRecorder()
		r := httptest.NewRequest("GET", "http://localhost"+path, nil)
		s.ServeHTTP(w, r)
		h, page := w.Header(), w.Body.String()
		next, err := r.URL.Parse(h.Get("Location"))
		if err != nil || w.Code != want || want != http.StatusOK && next.Path != "/ops/ui/" {
			t.Errorf("%s: %d, %v", path, w.Code, h)
		}
		policy := h.Get("Content-Security-Policy")
		if want == http.StatusOK && (!strings.HasPrefix(policy, "default-src 'none'; ") || strings.Contains(policy, "unsafe")) {
			t.Errorf("the policy is %q, and the page\n%s", policy, page)
		}
	}
}
