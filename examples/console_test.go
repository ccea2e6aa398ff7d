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
	"chainmail/internal/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
	"chainmail/topic"
	"chainmail/workflow"
)

// hostile is a key that runs a script wherever it is rendered as HTML.
const hostile = `<img src=x onerror="document.title='broken'">`

// TestConsole looks at a cluster and changes it with the console, which an application serves under a
// prefix and with tokens of its own.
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
	cfg := chainmail.Config{Types: []actor.Registered{stuck}, HTTPAddr: "127.0.0.1:1/ops"}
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
	rights := map[string]httpapi.Right{"Bearer look": httpapi.Read, "Bearer change": httpapi.Operate}
	h := httpapi.New(a, httpapi.Options{Allow: func(r *http.Request) httpapi.Right { return rights[r.Header.Get("Authorization")] }})
	defer h.Close()
	mux := http.NewServeMux()
	mux.Handle("/ops/", http.StripPrefix("/ops", h))
	s := httptest.NewServer(mux)
	defer s.Close()
	load, stop := context.WithCancel(ctx)
	defer stop()
	go hold.Ask(load, a, hostile, actor.None{})
	go func() {
		for load.Err() == nil {
			a.Counter().Add(load, hostile, 1)
			time.Sleep(10 * time.Millisecond)
		}
	}()

	b := openPage(t, s.URL+"/ops/ui/")
	login := func(token string) {
		b.click("#access")
		b.write(token)
		b.press("Enter")
	}
	b.shows("health", "A token is needed")
	login("wrong")
	b.shows("problem", "does not allow this")
	login("look")
	b.shows("members", "standby")
	b.shows("hot", hostile)
	b.shows("late", "is running hold")
	b.shows("health", "1 key keeps its callers waiting")
	if text := b.text("members"); strings.Contains(text, "Change") {
		t.Errorf("without the right to change members, the page has %s", text)
	}

	login("change")
	b.shows("members", "Change")
	b.choose("#edit")
	b.shows("plan", "Choose who joins or leaves")
	b.click("#plan input[value=d]")
	b.shows("plan", "1 step: +d")
	b.choose("#apply")
	b.shows("change", "+d, copying")
	b.shows("change", "Waiting for d")
	b.choose("[data-steer=pause]")
	b.shows("change", "Resume")
	b.choose("[data-steer=resume]")
	b.shows("change", "Pause")
	b.readable(10)
	b.choose("#abort")
	b.click("#sure button")
	b.shows("change", "")
	b.choose("#events button")
	b.shows("events", "aborted")

	nodes[2].Admin().Crash()
	b.shows("health", "c is down")
	var page struct {
		Title  string
		Images int
	}
	if b.run(`({title: document.title, images: document.images.length})`, &page); page.Title != "c is down" || page.Images != 0 {
		t.Errorf("a key has changed the page: %+v", page)
	}
}

// readable checks that the page fits on a phone, that all texts have enough contrast in both
// themes, and that all controls have accessible names.
func (b *browser) readable(minControls int) {
	b.t.Helper()
	b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": true}, nil)
	var width int
	if b.run("document.documentElement.scrollWidth", &width); width > 360 {
		b.t.Errorf("on a screen of 360 pixels, the page has %d", width)
	}
	b.call("Emulation.clearDeviceMetricsOverride", nil, nil)
	for _, theme := range []string{"light", "dark"} {
		b.call("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{
			{"name": "prefers-color-scheme", "value": theme}, {"name": "prefers-reduced-motion", "value": "reduce"},
		}}, nil)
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
		case "button", "textbox", "checkbox", "image", "table":
			if controls++; n.Name.Value == "" && n.Role.Value != "table" {
				b.t.Errorf("a %s has no name", n.Role.Value)
			}
		}
	}
	if controls < minControls {
		b.t.Errorf("the page has only %d controls and pictures", controls)
	}
}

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

// The console lists runs, draws one as a timeline, and resumes it.
func TestConsoleDrawsARun(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	var isFixed atomic.Bool
	w := workflow.New("order", func(ctx workflow.Context, _ actor.None) (none actor.None, _ error) {
		workflow.Sleep(ctx, "first", 300*time.Millisecond)
		workflow.Sleep(ctx, hostile, 300*time.Millisecond)
		if !isFixed.Load() {
			panic("a mistake")
		}
		return none, nil
	}, workflow.Options{})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{w}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := w.Start(t.Context(), n, "a/"+hostile, actor.None{}); err != nil {
		t.Fatal(err)
	}
	h := httpapi.New(n, httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Write }})
	defer h.Close()
	s := httptest.NewServer(h)
	defer s.Close()
	b := openPage(t, s.URL+"/ui/")
	b.shows("runs", "order a/"+hostile)
	b.choose("#runs li button")
	b.shows("run", "panicked: a mistake")
	b.shows("run", hostile+"\nsucceeded")
	var bars []struct{ Left, Right float64 }
	b.run(`[...document.querySelectorAll(".track span")].map(x => x.getBoundingClientRect().toJSON())`, &bars)
	if len(bars) != 2 || bars[0].Right <= bars[0].Left || bars[1].Left <= bars[0].Left || bars[1].Right <= bars[0].Right {
		t.Errorf("got the bars %+v, want two, one after the other", bars)
	}
	b.readable(3)
	isFixed.Store(true)
	b.choose("[data-control=resume]")
	b.shows("run", "succeeded, started")
}

// The console shows the lag of a subscriber with its error, and the indexes.
func TestConsoleShowsLag(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	orders, readers := topic.New[int]("orders", topic.Options{}), actor.NewType("reader", actor.Options[struct{ N int }]{})
	handler := topic.Handle(orders, readers, func(context.Context, *struct{ N int }, topic.Event[int]) error { return rpc.ErrRejected })
	actor.Index(readers, "n", func(s *struct{ N int }) []int { return []int{s.N} })
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{orders, readers}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	records := []topic.Record[int]{{Key: "a"}, {Key: "b"}, {Key: "c"}}
	if err := errors.Join(orders.PublishBatch(t.Context(), n, records), handler.Subscribe(t.Context(), n, hostile)); err != nil {
		t.Fatal(err)
	}
	h := httpapi.New(n, httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Read }})
	defer h.Close()
	s := httptest.NewServer(h)
	defer s.Close()
	b := openPage(t, s.URL+"/ui/")
	b.shows("topics", "3 events")
	b.shows("topics", "reader "+hostile+"\nlag 3\noffset 0: rejected")
	b.shows("indexes", "reader n\nbuilt")
	b.readable(1)
}
