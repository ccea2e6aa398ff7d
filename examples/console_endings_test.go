package examples

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/examples/internal/local"
	internalmember "chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/server/httpapi"
)

// replacement is a cluster of a, b, c and d with the standby e. Its changes take hours until finish is called.
type replacement struct {
	t     *testing.T
	nodes []*chainmail.Node
	// consoleOfD stops as that of an agent does: a moment after d has left.
	consoleOfD *httptest.Server
}

func startReplacement(t *testing.T) *replacement {
	testenv.SkipUnlessNightly(t)
	ctx, done := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer done()
	r := &replacement{t: t}
	var stopConsole atomic.Pointer[func()]
	cfg := chainmail.Config{Store: chainmail.StoreMemory, HTTPAddr: "127.0.0.1:1"}
	cfg.Raft.Heartbeat = 2 * time.Second // the browser needs much processor time
	cfg.Membership.DownAfter = 3 * time.Second
	cfg.OnRemoved = func(context.Context) { (*stopConsole.Load())() }
	nodes, err := local.Start(ctx, cfg, "a", "b", "c", "d")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { local.Close(nodes) })
	cfg.NodeID = "e"
	cfg.BindAddr = "127.0.0.1:0"
	cfg.RetryJoin = []string{nodes[0].Addr()}
	e, err := chainmail.Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.Close() })
	r.nodes = nodes
	h := httpapi.New(nodes[3], httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Operate }})
	r.consoleOfD = httptest.NewServer(h)
	stopConsole.Store(new(func() {
		h.Close()
		r.consoleOfD.Close()
	}))
	t.Cleanup(*stopConsole.Load())
	for i := range 60 {
		if _, err := nodes[0].KV().Put(ctx, fmt.Sprint("large", i), make([]byte, 100_000)); err != nil {
			t.Fatal(err)
		}
	}
	r.setRate(1)
	return r
}

func (r *replacement) setRate(rate int64) {
	if err := coordinator.Of(r.nodes[0]).SetLimits(r.t.Context(), admin.TransferLimits{Rate: rate}); err != nil {
		r.t.Fatal(err)
	}
}

func (r *replacement) finish() { r.setRate(0) }

// begin replaces d with e in the console.
func (r *replacement) begin(b *browser) {
	b.t.Helper()
	b.shows("members", "standby")
	b.choose("#edit")
	b.click("#plan input[value=e]")
	b.click("#plan input[value=d]")
	b.shows("plan", "1 step: +e −d e inherits the tokens of d")
	b.screenshot("swap-plan")
	b.doubleClick("#plan button:enabled")
	b.receipt("has started")
	b.shows("change", "+e −d, copying Do not switch off or erase d.")
	b.shows("change", "e inherits the tokens of d")
}

func TestConsoleSaysWhenAMemberMayBeSwitchedOff(t *testing.T) {
	r := startReplacement(t)
	console := serveConsole(t, r.nodes[0])
	b := openPage(t, console)
	b.login("change")
	b.shows("endings", "to add b, c, d, is done")
	b.choose("#dismiss")

	r.begin(b)
	b.readable("swap")
	b.choose("#abort")
	b.doubleClick("#sure button")
	b.receipt("is aborted")
	b.shows("endings", "Do not switch off or erase d.")
	b.shows("endings", "to add e and remove d, was aborted")
	b.readable("aborted")

	r.begin(b)
	b.shows("endings", "") // the running change speaks for d now
	r.finish()
	b.shows("endings", "d may be switched off.")
	b.shows("change", "")
	b.shows("events", "member d has left")
	b.readable("ended")
	if events := b.text("events"); strings.Contains(events, "is down") {
		t.Errorf("got the events %q, want no failure among them", events)
	}

	late := openPage(t, console)
	late.login("look")
	late.shows("endings", "d may be switched off.")
	late.choose("#dismiss")
	late.shows("endings", "")
	late.await(`(document.body.replaceChildren(), location.reload(), true)`)
	late.shows("members", "leader")
	late.shows("endings", "")
}

func TestConsoleTellsItsMembersEndFromACrash(t *testing.T) {
	t.Run("it leaves", func(t *testing.T) {
		r := startReplacement(t)
		b := openPage(t, r.consoleOfD.URL+"/ui/")
		r.begin(b)
		r.finish()
		b.shows("health", "Member d has left, and may be switched off")
		b.shows("change", "")
		b.shows("endings", "")
		b.screenshot("own-end")
	})
	t.Run("it crashes", func(t *testing.T) {
		r := startReplacement(t)
		b := openPage(t, r.consoleOfD.URL+"/ui/")
		r.begin(b)
		r.consoleOfD.Listener.Close()
		r.consoleOfD.CloseClientConnections()
		internalmember.Of(r.nodes[3]).Crash()
		b.shows("health", "stopped answering before it finished leaving")
		b.shows("health", "do not switch off or erase d")
		b.shows("change", "")
		b.screenshot("own-crash")
	})
}

// The warning lasts while a member hands over, and cannot be dismissed. A later release is shown again.
func TestConsoleWarnsUntilTheGoalIsReached(t *testing.T) {
	var endings atomic.Value
	endings.Store(`{"id": "c-2", "remove": ["n4"], "ended_at": 1, "leavers": {"needed": ["n4"]},
		"goal": {"outcome": "running", "why": "member n4 hands over its last copies and its vote"}}`)
	b := openConsole(t, map[string]func() string{
		"/v1/overview": func() string { return overview(`null, "endings": [` + endings.Load().(string) + `]`) },
	})
	b.shows("endings", "Do not switch off or erase n4. Change c-2, to remove n4, is not finished.")
	b.offers("Change")
	const aborted = `{"id": "c-3", "remove": ["n5"], "ended_at": 1, "goal": {"outcome": "aborted"}, "leavers": {%q: ["n5"]}}`
	endings.Store(fmt.Sprintf(aborted, "needed"))
	b.choose("#dismiss")
	b.shows("endings", "")
	endings.Store(fmt.Sprintf(aborted, "released"))
	b.shows("endings", "n5 may be switched off.")
}

func TestConsoleShowsNoAgeForALastingError(t *testing.T) {
	const change = `{"id": "c-1", "add": ["n5", "n6"], "remove": ["n1"], "steps_done": 1, "chain": ["+n6"],
		"errors": [{"member": "n6", "what": "not reachable: down", "age_ns": 0}]}`
	b := openConsole(t, map[string]func() string{"/v1/overview": func() string { return overview(change) }})
	b.shows("change", "1 done +n6 Error of n6: not reachable: down")
}
