package examples

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"

	"chainmail/actor"
	"chainmail/internal/test/testenv"
)

func TestConsoleSearchesAgain(t *testing.T) {
	n := startShop(t)
	b := openPage(t, serveConsole(t, n)+"#/actors/counter")
	b.login("look")
	const key = "two  blanks"
	b.click("[name=search]")
	b.write(key)
	b.press("Enter")
	b.shows("keys", "Open the key")
	b.shows("keys", "No key was found")
	for _, key := range []string{key, key + "\u200b"} {
		if _, err := n.Counter().Add(t.Context(), key, 7); err != nil {
			t.Fatal(err)
		}
	}
	b.choose("#keys .filters button")
	b.await(b.element("#keys tbody a") + `.innerText == '"two  blanks"'`)
	b.shows("keys", `blanks\u{200b}"`)
	b.choose("#keys tbody a")
	b.shows("state", "7")
	b.await(`document.querySelector("h1").innerText == '"two  blanks"'`)
}

// A table with many columns is never cut off, and Back returns to the same place in it.
func TestConsoleKeepsWideTablesReadable(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type totals struct{ January, February, March, April, May, June, July, August, September, October, November, December int64 }
	years := actor.NewType("year", actor.Options[totals]{})
	fill := actor.Handle(years, "fill", func(_ context.Context, s *totals, n int64) (actor.None, error) {
		*s = totals{n, n, n, n, n, n, n, n, n, n, n, math.MaxInt64}
		return actor.None{}, nil
	})
	n := startDev(t, years)
	for i := range 40 {
		if _, err := fill.Ask(t.Context(), n, fmt.Sprint(2000+i), 1234567890); err != nil {
			t.Fatal(err)
		}
	}
	b := openPage(t, serveConsole(t, n)+"#/actors/year")
	b.login("look")
	b.shows("keys", "9223372036854775807")
	b.readable("wide")
	b.resize(largeWindow)
	b.await(b.element("#keys thead") + ".checkVisibility()")
	b.screenshot("wide-large")

	b.resize(wideWindow)
	b.element("#keys .wraps")
	const link = "#keys tr:nth-child(30) a"
	b.center(link)
	var top float64
	b.run("scrollY", &top)
	b.click(link)
	b.shows("title", "2029")
	b.await("scrollY == 0")
	b.await("[history.back()]")
	b.await(fmt.Sprint("scrollY > 0 && scrollY == ", top))
}

// The member that serves the page leaves.
func TestConsoleWarnsBeforeItsMemberLeaves(t *testing.T) {
	members := `"members": [{"id": "a", "state": "active", "reachable": true, "copies": 0, "http": "a.test:1"},
		{"id": "b", "state": "active", "reachable": true, "copies": 0, "http": "b.test:1/ops"}, {`
	ofA := strings.NewReplacer(`"members": [{`, members, `"cluster_id"`, `"member": "a", "cluster_id"`)
	var answer atomic.Value
	answer.Store(ofA.Replace(overview("null")))
	b := openConsole(t, map[string]func() string{
		"/v1/overview":     func() string { return answer.Load().(string) },
		"/v1/changes:plan": func() string { return `{"steps": [{"step": "-a"}], "checks": []}` },
		"/v1/changes":      func() string { return `{"id": "c-1", "remove": ["a"]}` },
	})
	const warning = "Member a serves this page, and stops when it has left. The same page is at member b."
	b.goTo("#/cluster")
	b.choose("#edit")
	b.click("#plan input[value=a]")
	b.shows("plan", warning)
	b.doubleClick("#plan button:enabled")
	b.receipt(warning)
	answer.Store(ofA.Replace(overview(`{"id": "c-1", "remove": ["a"], "chain": ["-a"]}`)))
	b.shows("departure", warning)
	b.offers("Pause, Abort, Change")
	b.readable("departure")

	answer.Store("<html>the page of a proxy</html>")
	b.shows("health", "Member a was leaving, and has stopped")
	b.await(b.element("#problem a") + `.href == "http://b.test:1/ops/ui/#/cluster"`)
	b.await(`!document.querySelector("[data-level=bad], #pause, #abort, #edit")`)
	b.screenshot("departed")
}
