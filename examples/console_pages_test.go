package examples

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// A gate holds requests back while it is closed.
type gate struct{ mu sync.RWMutex }

func (g *gate) pass() {
	g.mu.RLock()
	defer g.mu.RUnlock()
}

// close returns the function that opens the gate again. The end of the test opens it too.
func (g *gate) close(t *testing.T) (open func()) {
	g.mu.Lock()
	open = sync.OnceFunc(g.mu.Unlock)
	t.Cleanup(open)
	return open
}

// In every paged table, the button keeps its place and the focus, and the rows stay until the next ones arrive.
func TestConsolePagesInPlace(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type shelf struct {
		Items actor.Map[int, int]
		Log   actor.Log[string]
	}
	shelves := actor.NewType("shelf", actor.Options[shelf]{})
	refuse := actor.Handle(shelves, "refuse", func(context.Context, *shelf, int) (actor.None, error) {
		return actor.None{}, rpc.ErrRejected
	})
	add := actor.Handle(shelves, "add", func(ctx context.Context, s *shelf, count int) (none actor.None, _ error) {
		for i := range count {
			s.Items.Set(i, i)
			if _, err := s.Log.Append(ctx, "", fmt.Sprint("entry ", i)); err != nil {
				return none, err
			}
			if err := actor.Send(ctx, refuse, "s000", i); err != nil {
				return none, err
			}
		}
		return none, nil
	})
	n := startDev(t, shelves, order)
	ctx, done := context.WithTimeout(t.Context(), waitTimeout)
	defer done()
	const count = 110 // more than two pages
	for i := range count {
		entries := 1
		if i == 0 {
			entries = count
		}
		if _, err := add.Ask(t.Context(), n, fmt.Sprintf("s%03d", i), entries); err != nil {
			t.Fatal(err)
		}
		if err := order.Start(t.Context(), n, fmt.Sprintf("o%03d", i), actor.None{}); err != nil {
			t.Fatal(err)
		}
	}
	for page := (admin.MessagePage{}); len(page.Messages) < 2*count-1; time.Sleep(50 * time.Millisecond) {
		var err error
		if page, err = n.Admin().Messages().List(ctx, admin.MessageQuery{Dead: true, Limit: count}); err != nil {
			t.Fatal(err)
		}
	}
	console, err := url.Parse(serveConsole(t, n))
	if err != nil {
		t.Fatal(err)
	}
	var laterPages gate
	to := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: console.Host})
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("after")+r.URL.Query().Get("before") != "" {
			laterPages.pass()
		}
		to.ServeHTTP(w, r)
	}))
	t.Cleanup(s.Close)
	b := openPage(t, s.URL+console.Path)
	b.resize(wideWindow)
	b.login("look")
	for _, table := range []struct{ hash, id, first, second, third string }{
		{"#/actors/shelf", "keys", "s000", "s050", "s100"},
		{"#/workflows?by_id=true", "runs", "o000", "o050", "o100"},
		{"#/actors", "dead", "shelf/s019", "shelf/s020", "shelf/s040"},
		{"#/actors/shelf/s000", "state", "Value 0 0", "Value 50 50", "Value 100 100"},
		{"#/actors/shelf/s000", "log-Log", "entry 109", "entry 89", "entry 69"},
	} {
		b.goTo(table.hash)
		b.shows(table.id, table.first)
		b.awaitLoaded()
		next := "#" + table.id + " [name=next]"
		isInPlace := fmt.Sprintf("(x => x == document.activeElement && Math.abs((r => r.y + r.height / 2)(x.getBoundingClientRect()) - %f) < 2)(%s)",
			b.center(next).Y, b.element(next))
		open := laterPages.close(t)
		b.choose(next)
		b.element("[aria-busy]")
		b.shows(table.id, table.first)
		b.await(isInPlace)
		b.press("Enter") // must not skip or repeat a page
		open()
		b.shows(table.id, table.second)
		b.press("Enter")
		b.shows(table.id, table.third)
		b.await(isInPlace)
		b.choose("#" + table.id + " [name=previous]")
		b.shows(table.id, table.second)
		b.choose("#" + table.id + " [name=previous]")
		b.shows(table.id, table.first)
	}
	b.shows("state", "Log log, shown below") // without a count that could differ from the live log

	var got, want []string
	for i := range count {
		want = append(want, fmt.Sprint(i))
	}
	if b.run(`[...document.querySelectorAll("#dead code")].map(x => x.innerText)`, &got); !slices.Equal(got, want) {
		t.Errorf("got the dead letters %v, want %v", got, want)
	}
}

// Every search keeps the focus, explains a miss, and accepts a quoted text.
func TestConsoleExplainsASearch(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type note struct{ Text string }
	notes := actor.NewType("note", actor.Options[note]{})
	actor.Index(notes, "text", func(n *note) []string { return []string{n.Text} })
	write := actor.Handle(notes, "write", func(_ context.Context, n *note, text string) (actor.None, error) {
		n.Text = text
		return actor.None{}, nil
	})
	n := startDev(t, notes, order)
	const text, quoted = "two\nlines\u200b", `"two\nlines\u{200b}"`
	if _, err := write.Ask(t.Context(), n, text, text); err != nil {
		t.Fatal(err)
	}
	if err := order.Start(t.Context(), n, text, actor.None{}); err != nil {
		t.Fatal(err)
	}
	b := openPage(t, serveConsole(t, n))
	b.login("look")
	for _, search := range []struct{ hash, id, label string }{
		{"#/actors/note", "keys", "Key begins with"},
		{"#/workflows", "runs", "ID begins with"},
		{"#/actors/note?index=text", "keys", "Exact value"},
	} {
		b.goTo(search.hash)
		b.shows(search.id, search.label)
		b.submit("[type=search]", "Two ")
		b.shows("hint", `You searched for "Two ". Case, spaces`)
		b.shows(search.id, search.label)
		b.element("[type=search]:focus")
		b.readable("missed-" + search.id)
		b.submit("[type=search]", quoted)
		b.await(b.element("tbody a") + fmt.Sprintf(".innerText == %q", quoted))
		b.await("[history.back()]")
		b.await(`document.querySelector("[type=search]").value == "Two "`)
	}
}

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
	const warning = "Member a serves this page, and stops after it leaves. The same page is at member b."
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
	b.shows("health", "Member a stopped answering before")
	b.await(b.element("#problem a") + `.href == "http://b.test:1/ops/ui/#/cluster"`)
	b.await(`!document.querySelector("[data-level=bad], #pause, #abort, #edit")`)
	b.screenshot("departed")
}
