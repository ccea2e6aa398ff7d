package examples

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

type account struct{ Balance int }

var (
	accounts = actor.NewType("account", actor.Options[account]{})
	_        = actor.Handle(accounts, "credit", func(_ context.Context, a *account, cents int) (int, error) {
		if cents < 0 {
			return 0, errors.New("a credit must not be negative")
		}
		a.Balance += cents
		return a.Balance, nil
	})
	getAccount = actor.Getter(accounts)

	approval = workflow.NewSignal[actor.None]("approved")
	// An order needs two approvals.
	order = workflow.New("order", func(ctx workflow.Context, _ actor.None) (none actor.None, err error) {
		if _, err = workflow.Await(ctx, "first approval", approval, 0); err == nil {
			_, err = workflow.Await(ctx, "second approval", approval, 0)
		}
		return none, err
	}, workflow.Options{Signals: []workflow.AnySignal{approval}})
)

// startShop starts a member with accounts, and the run order/o1.
func startShop(t *testing.T) *chainmail.Node {
	t.Helper()
	testenv.SkipUnlessNightly(t)
	n := startDev(t, accounts, order)
	if err := order.Start(t.Context(), n, "o1", actor.None{}); err != nil {
		t.Fatal(err)
	}
	return n
}

func checkBalance(t *testing.T, n *chainmail.Node, key string, want int) {
	t.Helper()
	if got, err := getAccount.Ask(t.Context(), n, key, actor.None{}); got.Balance != want || err != nil {
		t.Errorf("got the balance %d, %v, want %d", got.Balance, err, want)
	}
}

// doubleClick is the worst double click on an action: the answer arrives between its clicks.
func (b *browser) doubleClick(selector string) {
	b.t.Helper()
	at := b.center(selector)
	b.clickAt(at, 1)
	b.element("#receipt [data-state]:not([data-state=sending])")
	b.clickAt(at, 2)
}

// receipt waits for a text in the receipt, and closes that with Enter, twice.
func (b *browser) receipt(want string) {
	b.t.Helper()
	b.shows("receipt", want)
	b.choose("#receipt [name=close]")
	// The dialog is hidden a frame before the console learns of it, and takes another action.
	b.await(`!document.getElementById("receipt")`)
	b.press("Enter")
	if text := b.text("receipt"); text != "" {
		b.t.Fatalf("a second Enter has begun another action: %s", text)
	}
}

// offers waits until the page has exactly these buttons.
func (b *browser) offers(want string) {
	b.t.Helper()
	b.awaitLoaded()
	b.await(fmt.Sprintf(`[...document.querySelectorAll("main button:not(th *)")].map(x => x.innerText).join(", ") == %q`, want))
}

func (b *browser) goTo(hash string) {
	b.t.Helper()
	b.await(fmt.Sprintf("location.hash = %q", hash))
}

func (b *browser) writeCredit(cents string) {
	b.t.Helper()
	b.pick("#call select", "credit")
	b.await(b.element("#call textarea") + fmt.Sprintf(".value = %q", cents))
}

// However a button is pressed twice, it acts once. TestConsole and TestConsoleDrawsARun press the other buttons.
func TestConsoleActsOnce(t *testing.T) {
	n := startShop(t)
	b := openPage(t, serveConsole(t, n)+"#/actors/account/ada")
	b.login("call")
	for i, pressTwice := range []func(selector string){
		b.doubleClick,
		func(selector string) { at := b.center(selector); b.clickAt(at, 1); b.clickAt(at, 2) },
		func(selector string) { b.choose(selector); b.press("Enter") },
		func(selector string) { b.choose(selector); b.element("#receipt [data-state=done]"); b.press("Enter") },
		func(selector string) { b.await(fmt.Sprintf("[%s.click(), %[1]s.click()]", b.element(selector))) },
	} {
		b.goTo(fmt.Sprint("#/actors/account/ada", i))
		b.shows("title", fmt.Sprint("ada", i))
		b.writeCredit("1000")
		pressTwice("#call button")
		b.receipt("Done Answer 1000")
		checkBalance(t, n, fmt.Sprint("ada", i), 1000)

		id := fmt.Sprint("twice", i)
		if err := order.Start(t.Context(), n, id, actor.None{}); err != nil {
			t.Fatal(err)
		}
		b.goTo("#/workflows/order/" + id)
		pressTwice("#signals button")
		b.receipt("The run received the signal")
		b.shows("steps", "second approval waiting")
	}

	// The same call is a new intention once its receipt was closed.
	b.goTo("#/actors/account/ada0")
	b.writeCredit("1000")
	b.doubleClick("#call button")
	b.shows("receipt", "Answer 2000")
	b.readable("receipt")
	b.receipt("Call credit on account/ada0")
	b.writeCredit("-1")
	b.doubleClick("#call button")
	b.shows("receipt", "must not be negative")
	b.receipt("It has not taken effect")
	b.shows("unsettled", "")

	// Two Enters do not answer a question.
	b.goTo("#/workflows/order/o1")
	b.choose("#cancel")
	b.element("#sure:focus")
	b.press("Enter")
	b.shows("sure", "Cancel the run order/o1?")
	b.shows("run", "Status waiting")
}

// Wherever the button of a question is on a phone, a second tap on that spot does not answer the question.
func TestConsoleAsksAwayFromTheFinger(t *testing.T) {
	b := openPage(t, serveConsole(t, startShop(t))+"#/workflows/order/o1")
	b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": 390, "height": 660, "deviceScaleFactor": 1, "mobile": true}, nil)
	b.login("call")
	for top := 200; top <= 500; top += 25 {
		b.await(fmt.Sprintf(`Object.assign(%s.style, {position: "fixed", zIndex: 1, top: "%dpx"})`, b.element("#cancel"), top))
		at := b.center("#cancel")
		b.clickAt(at, 1)
		b.shows("sure", "Cancel the run order/o1?")
		b.clickAt(at, 1)
		if b.text("sure") == "" {
			t.Fatalf("a second tap at %v closed the question", at)
		}
		b.choose("#sure [name=close]")
		b.await(`!document.getElementById("sure")`)
	}
	b.shows("run", "Status waiting")
}

// A proxy passes requests on as nginx does below a prefix: with a decoded and cleaned path.
type proxy struct {
	console string        // the URL of the console behind it
	lose    atomic.Int32  // if set, the status that replaces the answers to writes; -1 cuts them off
	isDown  atomic.Bool   // it reaches no member
	isOld   atomic.Bool   // writes reach a member whose program lacks the method
	resume  chan struct{} // a write to the key slow waits until it is closed
}

func newProxy(t *testing.T, console string) *proxy {
	target, err := url.Parse(strings.TrimSuffix(console, "/ui/"))
	if err != nil {
		t.Fatal(err)
	}
	p, to := &proxy{resume: make(chan struct{})}, httputil.NewSingleHostReverseProxy(target)
	s := httptest.NewServer(http.StripPrefix("/proxy", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/ui/" {
			r.URL.Path, r.URL.RawPath = path.Clean(r.URL.Path), ""
		}
		if r.Method == http.MethodPost && r.URL.Query().Get("key") == "slow" {
			select {
			case <-p.resume:
			case <-t.Context().Done():
			}
		}
		if r.Method == http.MethodPost && p.isOld.Load() {
			r.URL.Path += "-unknown"
		}
		status := int(p.lose.Load())
		switch {
		case p.isDown.Load():
			http.Error(w, "<html>Bad Gateway</html>", http.StatusBadGateway)
		case status == 0 || r.Method != http.MethodPost:
			to.ServeHTTP(w, r)
		default:
			to.ServeHTTP(httptest.NewRecorder(), r)
			if status < 0 {
				panic(http.ErrAbortHandler)
			}
			http.Error(w, `{"code": "unavailable"}`, status)
		}
	})))
	t.Cleanup(s.Close)
	p.console = s.URL + "/proxy/ui" // the redirect to ui/ must keep the prefix
	return p
}

// A write whose answer is lost is repeated with its idempotency key, in whatever way the viewer tries again.
func TestConsoleRepeatsSafely(t *testing.T) {
	n := startShop(t)
	p := newProxy(t, serveConsole(t, n))
	b := openPage(t, p.console+"#/actors/account/ada")
	b.login("call")
	const sendAgain = "#receipt button:not([name])"
	for i, status := range []int32{-1, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout} {
		key := fmt.Sprint("ada", i)
		b.goTo("#/actors/account/" + key)
		b.shows("title", key)
		p.lose.Store(status)
		b.writeCredit("1000")
		b.doubleClick("#call button")
		b.shows("receipt", "It may have taken effect")
		p.lose.Store(0)
		b.choose(sendAgain)
		b.receipt("Answer 1000 This was a retry")
		checkBalance(t, n, key, 1000)
	}

	b.goTo("#/actors/account/bob")
	b.shows("title", "bob")
	p.lose.Store(http.StatusBadGateway)
	b.writeCredit("5")
	b.choose("#call button")
	b.shows("receipt", "It may have taken effect")
	b.readable("unknown-receipt")
	p.lose.Store(0)
	p.isOld.Store(true)
	b.choose(sendAgain)
	b.shows("receipt", "has no method")
	b.shows("receipt", "It may have taken effect")
	p.isOld.Store(false)
	b.await(`[sessionStorage.setItem("chainmail-token", "expired")]`)
	b.choose(sendAgain)
	b.shows("receipt", "does not allow this")
	b.receipt("It may have taken effect") // the refusal is not about the first attempt
	b.await(`window.isOld = true`)
	b.call("Page.reload", nil, nil)
	b.await(`!window.isOld`)
	b.login("call")
	b.shows("unsettled", "Call credit on account/bob")
	b.writeCredit("5 ")
	b.readable("unsettled")
	b.choose("#call button")
	b.receipt("Answer 5 This was a retry")
	b.shows("unsettled", "")
	checkBalance(t, n, "bob", 5)

	// While an action is on its way, its receipt cannot be closed, so no other action can begin.
	b.goTo("#/actors/account/slow")
	b.shows("title", "slow")
	b.writeCredit("7")
	b.choose("#call button")
	b.shows("receipt", "Sending")
	b.await(b.element("#receipt") + `.close() ?? true`)
	b.element("#receipt:modal [name=close]:disabled")
	close(p.resume)
	b.receipt("Answer 7")

	p.isDown.Store(true)
	outage := "Member " + n.ID() + " does not answer"
	b.shows("health", outage)
	b.await(fmt.Sprintf("document.title == %q", outage))
	b.choose("#state .title button")
	b.shows("state", "may be out of date")
	p.isDown.Store(false)
	b.awaitLoaded()
	b.await(`document.title == "slow"`)
}

// The console shows the answer of an update, offers no cancellation after a pivot, and lists why a compensation is stuck.
func TestConsoleShowsWhatARunDoes(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	quote := workflow.NewUpdate[int, string]("quote")
	nothing := func(context.Context) (actor.None, error) { return actor.None{}, nil }
	refund := workflow.NewUndoFunc("refund", func(context.Context, string, actor.None) error {
		return errors.New("the bank is closed")
	}, workflow.Retry{FirstPause: time.Hour, MaxPause: time.Hour})
	w := workflow.New("sale", func(ctx workflow.Context, _ actor.None) (none actor.None, _ error) {
		if _, err := workflow.Step(ctx, "charge", nothing, refund.With(none)); err != nil {
			return none, err
		}
		request, err := workflow.Await(ctx, "price", quote, 0)
		if err != nil {
			return none, err
		}
		request.Answer(fmt.Sprint(request.Value, " cost 12 EUR"))
		if _, err := workflow.Step(ctx, "ship", nothing, workflow.Pivot{}); err != nil {
			return none, err
		}
		workflow.Sleep(ctx, "delivery", time.Hour)
		return none, nil
	}, workflow.Options{Signals: []workflow.AnySignal{quote}, UndoFuncs: []workflow.AnyUndoFunc{refund}})
	n := startDev(t, w)
	if err := errors.Join(w.Start(t.Context(), n, "shipped", actor.None{}), w.Start(t.Context(), n, "stuck", actor.None{})); err != nil {
		t.Fatal(err)
	}
	b := openPage(t, serveConsole(t, n)+"#/workflows/sale/shipped")
	b.login("call")
	b.offers("Cancel the run, Send quote")
	b.click("#signals textarea")
	b.write("3")
	b.doubleClick("#signals button")
	b.receipt(`The run answered Answer "3 cost 12 EUR"`)
	b.shows("run", "Step ship has started, so the run cannot be canceled")
	b.offers("")

	b.goTo("#/workflows/sale/stuck")
	b.offers("Cancel the run, Send quote")
	b.choose("#cancel")
	b.doubleClick("#sure button")
	b.receipt("The run was asked to stop")
	b.shows("run", "the bank is closed")
	b.offers("")
	b.goTo("#/workflows")
	b.shows("runs", "the bank is closed")
	b.readable("stuck-runs")
}
