package examples

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/examples/internal/local"
	internalmember "chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
	"chainmail/topic"
	"chainmail/workflow"
)

// hostile is a key that runs a script wherever it is rendered as HTML.
const hostile = `<img src=x onerror="document.title='broken'">`

// serveConsole serves the API as an application would: under a prefix, and with tokens of its own. It
// returns the URL of the console.
func serveConsole(t *testing.T, n *chainmail.Node) string {
	rights := map[string]httpapi.Right{"Bearer look": httpapi.Read, "Bearer call": httpapi.Write, "Bearer change": httpapi.Operate}
	h := httpapi.New(n, httpapi.Options{Allow: func(r *http.Request) httpapi.Right { return rights[r.Header.Get("Authorization")] }})
	s := httptest.NewServer(http.StripPrefix("/ops", h))
	t.Cleanup(s.Close)
	t.Cleanup(func() { h.Close() })
	return s.URL + "/ops/ui/"
}

func startDev(t *testing.T, types ...actor.Registered) *chainmail.Node {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: types})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

func (b *browser) login(token string) {
	b.t.Helper()
	b.click("#access")
	b.element("#login input:focus")
	b.write(token)
	b.press("Enter")
	b.await(`!document.querySelector("#login")`)
}

// chooseAsReader presses a button that the page offers to a writer, but sends the token that may only read.
func (b *browser) chooseAsReader(selector string) {
	b.t.Helper()
	b.await(`(sessionStorage.setItem("chainmail-token", "look"), ` + b.element(selector) + `.click(),
		sessionStorage.setItem("chainmail-token", "call"), true)`)
	b.shows("receipt", `needs the "write" right`)
	b.receipt("It has not taken effect")
}

// TestConsole looks at a cluster and changes it with the console.
func TestConsole(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	ctx, done := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer done()
	stuck := actor.NewType("stuck", actor.Options[struct{}]{})
	hold := actor.Handle(stuck, "hold", func(ctx context.Context, _ *struct{}, _ actor.None) (actor.None, error) {
		<-ctx.Done()
		return actor.None{}, ctx.Err()
	})
	cfg := chainmail.Config{Types: []actor.Registered{stuck}, HTTPAddr: "127.0.0.1:1/ops", Store: chainmail.StoreMemory}
	cfg.Raft.Heartbeat, cfg.Membership.DownAfter = 2*time.Second, 3*time.Second // the browser needs much processor time
	nodes, err := local.Start(ctx, cfg, "a", "b", "c")
	if err != nil {
		t.Fatal(err)
	}
	defer local.Close(nodes)
	a := nodes[0]
	cfg.NodeID, cfg.BindAddr, cfg.RetryJoin = "d", "127.0.0.1:0", []string{a.Addr()}
	d, err := chainmail.Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	for i := range 20 {
		if _, err := a.KV().Put(ctx, fmt.Sprint("large", i), make([]byte, 10000)); err != nil {
			t.Fatal(err)
		}
	}
	if err := coordinator.Of(a).SetLimits(ctx, admin.TransferLimits{Rate: 1}); err != nil { // so that a change takes hours
		t.Fatal(err)
	}
	load, stop := context.WithCancel(ctx)
	defer stop()
	go hold.Ask(load, a, hostile, actor.None{})
	go func() {
		for load.Err() == nil {
			a.Counter().Add(load, hostile, 1)
			time.Sleep(10 * time.Millisecond)
		}
	}()

	b := openPage(t, serveConsole(t, a))
	b.shows("health", "A token is needed")
	b.login("wrong")
	b.shows("problem", "does not allow this")
	b.login("look")
	b.shows("members", "standby")
	b.shows("hot", hostile)
	b.shows("late", "is running hold")
	b.shows("health", "1 key keeps its callers waiting Next: open a key under Slow keys")
	if text := b.text("members"); strings.Contains(text, "Change") {
		t.Errorf("without the right to change members, the page has %s", text)
	}

	b.login("change")
	b.shows("members", "Change")
	b.choose("#edit")
	b.shows("plan", "Choose who joins or leaves")
	b.click("#plan input[value=d]")
	b.shows("plan", "1 step: +d")
	b.doubleClick("#plan button:enabled")
	b.receipt("has started")
	b.shows("change", "+d, copying")
	b.shows("change", "Waiting for d")
	b.doubleClick("#pause")
	b.receipt("is paused")
	b.shows("change", "Resume")
	b.await(`(x => x.includes("Next: press Resume") && !x.includes("change resume"))(document.querySelector("main").textContent)`)
	b.doubleClick("#pause")
	b.receipt("is running")
	b.shows("change", "Pause")
	b.readable("change")
	b.choose("#abort")
	b.doubleClick("#sure button")
	b.receipt("is aborted")
	b.shows("change", "")
	b.choose("#events button")
	b.shows("events", "aborted")

	internalmember.Of(nodes[2]).Crash()
	b.shows("health", "c is down")
	b.await(`document.title == "Member c is down"`)
	b.shows("health", "--replace c=d (or press Change)")
	b.readable("down")

	internalmember.Of(nodes[1]).Crash()
	b.await(`document.title == "No key is available at member a"`)
	b.choose("#health summary")
	b.shows("health", "reaches no leader")
	b.screenshot("no-quorum")
}

// readable checks that the page and its tables fit on a phone, that all texts have enough contrast in both
// themes, that all controls have accessible names, and that hostile has not become markup.
func (b *browser) readable(page string) {
	b.t.Helper()
	b.await("document.images.length == 0")
	b.fitsPhone(page)
	for _, width := range []int{360, 768, 900, wideWindow, largeWindow} {
		b.resize(width)
		var cutOff []string
		if b.run(overflowing, &cutOff); len(cutOff) > 0 {
			b.t.Errorf("on a screen of %d pixels, the page %s cuts off %.60q", width, page, cutOff)
		}
	}
	for _, theme := range []string{"light", "dark"} {
		b.call("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{
			{"name": "prefers-color-scheme", "value": theme}, {"name": "prefers-reduced-motion", "value": "reduce"},
		}}, nil)
		b.resize(390)
		b.screenshot(page + "-narrow-" + theme)
		b.resize(768)
		b.screenshot(page + "-medium-" + theme)
		b.resize(wideWindow)
		b.screenshot(page + "-" + theme)
		var faint []string
		if b.run(contrast, &faint); len(faint) > 0 {
			b.t.Errorf("texts with little contrast in the %s theme: %q", theme, faint)
		}
	}
	var tree struct {
		Nodes []struct{ Role, Name struct{ Value any } }
	}
	b.call("Accessibility.getFullAXTree", nil, &tree)
	controls := 0
	for _, n := range tree.Nodes {
		switch n.Role.Value {
		case "button", "textbox", "checkbox", "image", "link", "combobox", "searchbox":
			if controls++; n.Name.Value == "" {
				b.t.Errorf("a %s has no name", n.Role.Value)
			}
		}
	}
	const inHeader = 6
	if controls == 0 || controls <= inHeader && b.text("receipt") == "" { // a dialog hides the others
		b.t.Errorf("the page has only %d controls and pictures", controls)
	}
}

// fitsPhone switches to the screen of a phone, and checks that the page is no wider.
func (b *browser) fitsPhone(page string) {
	b.t.Helper()
	const phone = 360
	b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": phone, "height": 740, "deviceScaleFactor": 1, "mobile": true}, nil)
	b.awaitFrame()
	var width int
	if b.run("document.documentElement.scrollWidth", &width); width > phone {
		b.t.Errorf("on a screen of %d pixels, the page %s has %d", phone, page, width)
	}
}

// Widths of windows, in pixels.
const (
	wideWindow  = 1100 // most tables have a row of headings
	largeWindow = 1920
)

// awaitFrame waits until the page has handled a change of its size.
func (b *browser) awaitFrame() {
	b.call("Runtime.evaluate", map[string]any{"expression": "new Promise(requestAnimationFrame)", "awaitPromise": true}, nil)
}

func (b *browser) resize(width int) {
	b.call("Emulation.setDeviceMetricsOverride",
		map[string]any{"width": width, "height": 1100, "deviceScaleFactor": 1, "mobile": false}, nil)
	b.awaitFrame()
}

// overflowing returns the texts of the tables and cells that one must scroll sideways to read.
const overflowing = `[...document.querySelectorAll(":has(> table), td > div")]
	.filter(x => x.scrollWidth > x.clientWidth + 1).map(x => x.innerText)`

// contrast returns the visible texts whose contrast with their background is below 4.5, the least
// that WCAG 2 allows (level AA).
const contrast = `(() => {
	const pen = document.createElement("canvas").getContext("2d", { willReadFrequently: true });
	const light = colors => { // of colours on top of each other
		pen.clearRect(0, 0, 1, 1);
		for (const c of colors) { pen.fillStyle = c; pen.fillRect(0, 0, 1, 1); }
		const [r, g, b] = [...pen.getImageData(0, 0, 1, 1).data].map(v => (v /= 255) <= .04045 ? v / 12.92 : ((v + .055) / 1.055) ** 2.4);
		return .2126 * r + .7152 * g + .0722 * b + .05;
	};
	const faint = [], texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
	while (texts.nextNode()) {
		const at = texts.currentNode.parentElement, under = [];
		if (!texts.currentNode.data.trim() || !at.checkVisibility() || at.closest("script, style")) continue;
		for (let x = at; x; x = x.parentElement) under.unshift(getComputedStyle(x).backgroundColor);
		const style = getComputedStyle(at), a = light(under), b = light([...under, at instanceof SVGElement ? style.fill : style.color]);
		if (Math.max(a, b) / Math.min(a, b) < 4.5) faint.push(texts.currentNode.data);
	}
	return faint;
})()`

// The console lists runs, draws one as a timeline, resumes it, and cancels its child.
func TestConsoleDrawsARun(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	var isFixed atomic.Bool
	child := workflow.New("child", func(ctx workflow.Context, _ string) (none actor.None, _ error) {
		workflow.Sleep(ctx, "long", time.Hour)
		return none, nil
	}, workflow.Options{})
	w := workflow.New("order", func(ctx workflow.Context, _ actor.None) (none actor.None, _ error) {
		workflow.Sleep(ctx, "first", 300*time.Millisecond)
		workflow.Sleep(ctx, hostile, 300*time.Millisecond)
		if !isFixed.Load() {
			panic("a mistake")
		}
		return workflow.Child(ctx, "last", child, "..", hostile)
	}, workflow.Options{})
	n := startDev(t, w, child)
	if err := w.Start(t.Context(), n, "a/"+hostile, actor.None{}); err != nil {
		t.Fatal(err)
	}
	b := openPage(t, serveConsole(t, n)+"#/workflows")
	b.login("look")
	b.shows("runs", "a/"+hostile)
	b.readable("hostile-runs")
	b.choose("#runs tbody a")
	b.shows("run", "panicked: a mistake")
	b.shows("steps", hostile+" succeeded")
	var bars []struct{ Left, Right float64 }
	b.run(`[...document.querySelectorAll(".track span")].map(x => x.getBoundingClientRect().toJSON())`, &bars)
	if len(bars) != 2 || bars[0].Right <= bars[0].Left || bars[1].Left <= bars[0].Left || bars[1].Right <= bars[0].Right {
		t.Errorf("got the bars %+v, want two, one after the other", bars)
	}
	b.await(`!document.querySelector("main button")`)
	b.login("call")
	b.chooseAsReader("#resume")
	b.readable("paused-run")
	isFixed.Store(true)
	b.doubleClick("#resume")
	b.receipt("The run is resumed")
	b.choose("#steps a")
	b.shows("run", "sleeps until")
	b.shows("run", "<img src=x")
	b.choose("#cancel")
	b.doubleClick("#sure button")
	b.receipt("The run is")
	b.shows("run", "canceled")
	b.await("(history.back(), true)")
	b.shows("run", "failed")
}

// The console shows the lag of a subscriber with its error, and the indexes.
func TestConsoleShowsLag(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	orders, readers := topic.New[int]("orders", topic.Options{}), actor.NewType("reader", actor.Options[struct{ N int }]{})
	handler := topic.Handle(orders, readers, func(context.Context, *struct{ N int }, topic.Event[int]) error { return rpc.ErrRejected })
	actor.Index(readers, "n", func(s *struct{ N int }) []int { return []int{s.N} })
	n := startDev(t, orders, readers)
	records := []topic.Record[int]{{Key: "a"}, {Key: "b"}, {Key: "c"}}
	if err := errors.Join(orders.PublishBatch(t.Context(), n, records), handler.Subscribe(t.Context(), n, hostile)); err != nil {
		t.Fatal(err)
	}
	b := openPage(t, serveConsole(t, n)+"#/topics")
	b.login("look")
	b.shows("topics", "3 events")
	b.choose("#topics a")
	b.shows("subscribers", "reader/"+hostile+" 3 offset 0: rejected")
	b.readable("lag")
	b.choose(`nav [href="#/actors"]`)
	b.shows("indexes", "reader n ready")
}

// The console shows any key with its state, reminders and dead letters, and calls its methods.
func TestConsoleShowsAndCallsActors(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type shop struct {
		Cents int64
		Note  string
		Calls int
		Menu  actor.Map[int, string]
	}
	shops := actor.NewType("shop", actor.Options[shop]{})
	refuse := actor.Handle(shops, "refuse", func(context.Context, *shop, string) (actor.None, error) {
		return actor.None{}, rpc.ErrRejected
	})
	open := actor.Handle(shops, "open", func(ctx context.Context, s *shop, cents int64) (int64, error) {
		s.Cents = cents
		s.Note = hostile
		s.Calls++
		for i := range 53 {
			s.Menu.Set(i, fmt.Sprint("dish ", i))
		}
		return cents, errors.Join(actor.Send(ctx, refuse, hostile, "lost "+hostile),
			actor.Remind(ctx, "closing", actor.Now(ctx).Add(time.Hour), 0, refuse, ""))
	})
	actor.Handle(shops, "close", func(ctx context.Context, _ *shop, _ actor.None) (actor.None, error) {
		t.Error("a write without a message was the default method")
		return actor.None{}, nil
	})
	n := startDev(t, shops)
	keys := []string{" ", "%2F", ".", "..", "/../../leave?#&+; \\", hostile, "a//b", "a/b", strings.Repeat("long", 256), "\xff"}
	for i, key := range keys { // they are sorted
		if _, err := open.Ask(t.Context(), n, key, int64(1000+i)); err != nil {
			t.Fatal(err)
		}
	}
	b := openPage(t, newProxy(t, serveConsole(t, n)).console+"#/actors/shop")
	b.resize(wideWindow)
	b.login("look")
	b.shows("keys", hostile)
	b.shows("keys", `Owner " " 1000`)
	b.shows("keys", "%ff (not UTF-8)")
	b.readable("hostile-keys")
	for i := range keys {
		b.choose(fmt.Sprintf("#keys tr:nth-child(%d) a", i+1))
		b.shows("state", fmt.Sprintf(`Cents %d Note "<img src=x`, 1000+i))
		b.shows("reminders", "closing")
		b.shows("dead", `"lost <img src=x`)
		b.shows("call", "no method that you may call")
		b.awaitLoaded()
		b.choose(`#title [href="#/actors/shop"]`)
	}
	b.choose("#keys tr:nth-child(6) a")
	b.login("call")
	const exact = "9223372036854775807"
	b.click("#call textarea")
	b.write(exact)
	b.chooseAsReader("#call button")
	b.choose("#call button")
	b.receipt("Answer " + exact)
	b.choose(`#title [href="#/actors/shop"]`)
	b.choose("#keys tr:nth-child(6) a")
	b.shows("state", "Cents "+exact)
	b.shows("state", "Calls 2 ")
	b.choose("#state [name=next]")
	b.shows("state", `53 entries First Previous Next Key Value 50 "dish 50"`)
	b.readable("actor")
	b.choose(`nav [href="#/actors"]`)
	b.shows("dead", `"lost <img src=x`)
	b.shows("indexes", "No type has an index")
	b.readable("dead-letters")
}

// The console has a column for each field, in the order of the struct, and finds keys through indexes.
func TestConsoleListsAndFindsKeys(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	type customer struct {
		Name   string
		Email  string `json:"email"`
		Secret string `json:"-"`
		Usage  actor.Map[string, int]
		Age    int
	}
	customers := actor.NewType("customer", actor.Options[customer]{})
	actor.Unique(customers, "email", func(c *customer) []string { return []string{c.Email} })
	actor.Index(customers, "age", func(c *customer) []int { return []int{c.Age} })
	create := actor.Handle(customers, "create", func(_ context.Context, c *customer, i int) (actor.None, error) {
		c.Name = "Ada Lovelace"
		c.Email = fmt.Sprintf("ada+%d&co@example.com", i)
		c.Secret = "secret"
		c.Age = 36
		c.Usage.Set("calls", i)
		return actor.None{}, nil
	})
	n := startDev(t, customers)
	for i := range 52 {
		if _, err := create.Ask(t.Context(), n, fmt.Sprintf("c%02d", i), i); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := n.Counter().Add(t.Context(), "visits", 7); err != nil {
		t.Fatal(err)
	}
	b := openPage(t, serveConsole(t, n)+"#/actors/counter")
	b.resize(wideWindow)
	hasRows := func(n int) {
		t.Helper()
		b.await(fmt.Sprint(`document.querySelectorAll("#keys tbody tr").length == `, n))
	}
	b.login("look")
	b.shows("keys", "Key sum Owner visits 7")
	b.choose(`nav [href="#/actors"]`)
	b.shows("types", "customer 52 12.1KB create")
	b.choose(`#types [href="#/actors/customer"]`)
	b.shows("keys", `Key Name email Usage Age Owner c00 "Ada Lovelace" "ada+0&co@example.com" 1 entry 36`)
	b.readable("customers")

	b.pick("[name=index]", "email")
	b.click("[name=search]")
	b.write("ada+7&co@example.com")
	b.press("Enter")
	hasRows(1)
	b.shows("keys", `c07 "Ada Lovelace" "ada+7&co@example.com" 1 entry 36`)
	b.readable("found-customer")
	b.pick("[name=index]", "age")
	b.shows("keys", "is not a value of index age")

	b.choose(`nav [href="#/actors"]`)
	b.choose(`#indexes [href$="index=age"]`)
	b.click("[name=search]")
	b.write("36")
	b.press("Enter")
	b.await(`location.hash.endsWith("search=36")`)
	b.awaitLoaded()
	b.choose("#keys [name=next]")
	hasRows(2)
	b.choose("#keys tbody a")
	b.shows("title", "c50")
}

// A run that waits offers the signals that it waits for, and no Resume.
func TestConsoleSendsSignals(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	approved := workflow.NewSignal[string]("approved")
	rejected := workflow.NewSignal[actor.None]("rejected")
	paid := workflow.NewSignal[actor.None]("paid")
	w := workflow.New("refund", func(ctx workflow.Context, _ int) (by string, _ error) {
		workflow.First(ctx, "decision", approved.Into(&by), rejected.Into(nil))
		_, err := workflow.Await(ctx, "payment", paid, 0)
		return by, err
	}, workflow.Options{Signals: []workflow.AnySignal{approved, rejected, paid}})
	n := startDev(t, w)
	if err := w.Start(t.Context(), n, "order-17", 2500); err != nil {
		t.Fatal(err)
	}
	b := openPage(t, serveConsole(t, n)+"#/workflows/refund/order-17")
	b.login("look")
	b.shows("run", "waits for the signal approved or rejected")
	b.offers("")
	b.login("call")
	b.offers("Cancel the run, Send approved, Send rejected")
	b.readable("waiting-run")
	b.click("#signals textarea")
	b.write(`"ada"`)
	b.choose("#signals button")
	b.receipt("received the signal")
	b.offers("Cancel the run, Send paid")
	b.choose("#signals button")
	b.receipt("received the signal")
	b.shows("run", `Output "ada"`)
	b.offers("")
}
