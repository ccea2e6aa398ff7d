package server

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
)

// onlyMember is a network on which one member answers all requests.
type onlyMember struct{ node *chainmail.Node }

func (m onlyMember) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return serveAPI(m.node, r), nil
}

// begin starts a command at m0. The result waits for its end, and checks its exit code and output.
func (s *scene) begin(line string) (expect func(wantCode int, wants ...string)) {
	return s.beginOver(s.t.Context(), onlyMember{s.Node(0)}, line)
}

func (s *scene) beginOver(ctx context.Context, members http.RoundTripper, line string) func(wantCode int, wants ...string) {
	var out strings.Builder
	code := make(chan int, 1)
	c := cliOver(members, &out, &out)
	go func() { code <- c.run(ctx, strings.Fields(line+" --http-addr inside://localhost")) }()
	return func(wantCode int, wants ...string) {
		s.t.Helper()
		select {
		case got := <-code:
			s.t.Logf("%s\n%s", line, &out)
			if got != wantCode {
				s.t.Fatalf("got exit code %d, want %d", got, wantCode)
			}
		case <-time.After(2 * time.Minute):
			s.t.Fatalf("%s has not ended\n%s", line, s.do("cluster members"))
		}
		for _, want := range wants {
			if !strings.Contains(out.String(), want) {
				s.t.Errorf("got no %q", want)
			}
		}
	}
}

func (s *scene) expect(line string, wantCode int, wants ...string) {
	s.t.Helper()
	s.begin(line)(wantCode, wants...)
}

func (s *scene) placement() *membership.Placement { return coordinator.Of(s.Node(0)).Placement() }

func (s *scene) untilState(id, state string) {
	s.t.Helper()
	s.until(id+" is "+state, func() bool {
		m, _ := s.placement().Record(id)
		return m.StateText() == state
	})
}

func TestApplyMembersWaitsAndCanBeRepeated(t *testing.T) {
	inScene(t, 3, func(t *testing.T, s *scene) {
		for _, wrong := range []string{"--members=", "--members m0,,m1", "--members m0,m0", "--members m0 --add m1", "--members m0 m1"} {
			s.expect("change apply --yes "+wrong, exitUsage, "--members")
		}
		empty := httptest.NewRequestWithContext(t.Context(), "POST", "/v1/changes", strings.NewReader(`{"members": []}`))
		if got := serveAPI(s.Node(0), empty).StatusCode; got != http.StatusUnprocessableEntity {
			t.Errorf("got status %d for an empty set, want 422", got)
		}
		s.expect("change plan --members m0,m1 --detailed-exitcode --accept replicas", exitChanges, "-m2")
		s.expect("change apply --members m0,m1 --accept replicas", exitUsage, "Removes m2 from")

		const apply = "change apply --members m3,m0,m1"
		s.expect(apply+" --yes --timeout 1s", exitGaveUp, "m3 (unknown)")
		first, second := s.begin(apply+" --yes"), s.begin(apply+" --yes")
		time.Sleep(11 * time.Second) // longer than the default --timeout
		s.Standby(1)
		first(exitOK, "waiting for members to start")
		second(exitOK)
		s.expect(apply, exitOK, "the ring is m0 m1 m3")
		s.expect("change plan --members m0,m1,m3 --detailed-exitcode", exitOK)
		if got := s.placement().Changes(); len(got) != 2 {
			t.Errorf("got the changes %v, want the first ring and one more", got)
		}
	})
}

func TestAddressesForClientsAreNoTarget(t *testing.T) {
	t.Setenv("CLUSTER_MEMBERS", "127.0.0.1:8621")
	if code, out := ask(t, "change", "apply"); code != exitUsage || !strings.Contains(out, "specify a change") {
		t.Errorf("got exit code %d and %s, want a request to say what changes", code, out)
	}
}

func TestIfShrinkingSkipsGrowthAndAwaitsHandover(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.fill(1 << 10)
		const apply = "change apply --if-shrinking --yes "
		s.expect(apply+"--remove m3", exitUsage, "needs --members")
		s.expect(apply+"--members m0,m1,m2,m3,m4", exitOK, "may be stopped")
		s.expect(apply+"--members m0,m1,m2", exitOK, "may be stopped")
		if m, isKnown := s.placement().Record("m3"); isKnown && m.State != membership.Left {
			t.Errorf("got m3 %s, want left", m.StateText())
		}
	})
}

func TestApplyMembersOutlastsLeaderButNotAbort(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	inScene(t, 3, func(t *testing.T, s *scene) {
		s.fill(100 << 10)
		s.do("cluster limits --rate 1KiB")
		s.Standby(1)
		const apply = "change apply --members m0,m1,m3 --yes"
		expect := s.begin(apply)
		s.untilState("m3", "joining")
		s.expect("members", exitOK, "joining", "leaving (requested)")
		s.expect("change apply --members m0,m1,m2,m3", exitPreflight, "no-other-change")
		s.expect("change abort --yes", exitOK)
		expect(exitFailed, "aborted")

		expect = s.begin(apply)
		s.untilState("m3", "joining")
		s.Kill(3)
		s.untilState("m3", "standby (down)")
		s.do("cluster limits --rate 0")
		time.Sleep(time.Second)
		s.Restart(3)
		expect(exitOK, "m3 is off the ring until it runs again")
		if got := s.placement().Base; len(got) != 3 || membership.In(got, "m2") {
			t.Errorf("got the ring %v, want m0, m1 and m3", got)
		}
	})
}

func TestStatusShowsAwayAndHeldBackMembers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		config := func(_ int, c *chainmail.Config) { c.Membership.RemoveDownAfter = 5 * time.Second }
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 4, Config: config})}
		s.Kill(3)
		s.until("m3 is not listed", func() bool { return len(s.placement().Members) == 3 })
		s.expect("members", exitOK, "when started again: m3")
		s.expect("status", exitOK, "away until restart")
		s.Kill(2)
		s.until("a change is held back", func() bool { return s.placement().HeldBack.Check != "" })
		s.expect("status", exitUnhealthy, "removal of m2 is held back: 2 members cannot hold", "Next:  start m2 again")
		overview := httptest.NewRecorder()
		api.NewServer(s.Node(0), api.Options{}).ServeHTTP(overview,
			httptest.NewRequest("GET", "http://localhost/v1/overview", nil))
		if want := "The removal of m2 is held back"; !strings.Contains(overview.Body.String(), want) {
			t.Errorf("got the overview %s, want %q in it", overview.Body, want)
		}
		s.expect("events", exitOK, "m3 is leaving (down)", "is held back")
		for _, m := range s.Node(0).Admin().Metrics() {
			if m.Name == "chainmail_change_held_back" && (m.Value != 1 || m.Labels["check"] != "replicas") {
				t.Errorf("got %+v, want 1 for the check replicas", m)
			}
		}
		expect := s.begin("change apply --members m0,m1,m2,m3")
		time.Sleep(time.Second)
		s.Restart(2, 3)
		expect(exitOK, "m3 (left)")
	})
}

func TestStatusShowsMissingStore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		isMounted := true
		config := func(_ int, c *chainmail.Config) {
			if !isMounted {
				c.Store = chainmail.StoreMemory
			}
		}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 3, Durable: true, Config: config})}
		isMounted = false
		s.Restart(1, 2)
		s.until("both stores are missing", func() bool {
			return s.placement().Members[1].StoreMissing && s.placement().Members[2].StoreMissing
		})
		s.expect("status", exitUnhealthy, "the store is missing on m1, m2", "mount the store", "declare-lost m1 m2")
		s.expect("members", exitOK, "store missing")
		s.expect("operator declare-lost m1 m2 --why fire --yes", exitOK)
		s.Settle()
		s.expect("status", exitOK)
	})
}

// The chart's Job gives up at exitPreflight, so a pod that restarts must not cause that.
func TestApplyWaitsForMemberThatIsDown(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.kill(2)
		s.down(2)
		s.expect("change plan --remove m3", exitPreflight, "preflight down")
		for _, flags := range []string{"--remove m3", "--members m0,m1,m2"} {
			s.expect("change apply --yes --timeout 3s "+flags, exitGaveUp, "member m2 is down", "--accept down")
		}
		apply := s.begin("change apply --yes --timeout 1m --remove m3")
		time.Sleep(3 * time.Second)
		s.Restart(2)
		apply(exitOK, "waiting for")
	})
}
