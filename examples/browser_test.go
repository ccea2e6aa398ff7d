package examples

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// browser is a headless Chromium. It takes commands of the DevTools protocol, each a JSON object
// that ends with a zero byte.
type browser struct {
	t        *testing.T
	to       *os.File
	from     *bufio.Reader
	id       int
	session  string      // of the page
	watchdog *time.Timer // kills a browser that does not answer a command
}

// openPage opens a page in a new browser.
func openPage(t *testing.T, url string) *browser {
	t.Helper()
	return openPageAt(t, t.TempDir(), url)
}

// openPageAt is like openPage, for a browser that has its settings and certificates in the directory home.
func openPageAt(t *testing.T, home, url string) *browser {
	t.Helper()
	program := testenv.Program(t, "chromium")
	in, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	from, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program, "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars",
		"--no-proxy-server", "--user-data-dir="+home, "--remote-debugging-pipe")
	cmd.Env = append(os.Environ(), "HOME="+home)
	cmd.ExtraFiles = []*os.File{in, out} // file descriptors 3 and 4
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	in.Close()
	out.Close()
	b := &browser{t: t, to: to, from: bufio.NewReader(from)}
	b.watchdog = time.AfterFunc(2*waitTimeout, func() { cmd.Process.Kill() })
	t.Cleanup(func() {
		b.session = ""
		b.call("Browser.close", nil, nil) // also ends the processes of its pages
		cmd.Wait()
		b.watchdog.Stop()
		to.Close()
		from.Close()
	})
	b.openTab(url)
	return b
}

// openTab opens a page in a new tab, which hides the earlier ones. Later commands go to the new tab.
func (b *browser) openTab(url string) {
	b.t.Helper()
	b.session = ""
	var page struct{ TargetID, SessionID string }
	b.call("Target.createTarget", map[string]any{"url": url}, &page)
	b.call("Target.attachToTarget", map[string]any{"targetId": page.TargetID, "flatten": true}, &page)
	b.session = page.SessionID
	b.await(`location.href != "about:blank"`)
}

// maxConnections is how many connections a browser opens to one host over HTTP/1.1, for all its tabs.
const maxConnections = 6

// returnTo brings the tab of an earlier session to the front.
func (b *browser) returnTo(session string) {
	b.t.Helper()
	b.session = session
	b.call("Page.bringToFront", nil, nil)
}

// call sends a command and waits for its result. Events are skipped.
func (b *browser) call(method string, params, result any) {
	b.t.Helper()
	b.watchdog.Reset(2 * waitTimeout)
	b.id++
	command := map[string]any{"id": b.id, "method": method, "params": params}
	if b.session != "" {
		command["sessionId"] = b.session
	}
	text, err := json.Marshal(command)
	if err == nil {
		_, err = b.to.Write(append(text, 0))
	}
	var answer struct {
		ID     int
		Result json.RawMessage
		Error  struct{ Message string }
	}
	for err == nil && answer.ID != b.id {
		if text, err = b.from.ReadBytes(0); err == nil {
			err = json.Unmarshal(text[:len(text)-1], &answer)
		}
	}
	if err == nil && answer.Error.Message != "" {
		err = errors.New(answer.Error.Message)
	}
	if err == nil && result != nil {
		err = json.Unmarshal(answer.Result, result)
	}
	if err != nil {
		b.t.Fatalf("%s: %v", method, err)
	}
}

// run evaluates an expression in the page.
func (b *browser) run(expression string, value any) {
	b.t.Helper()
	var r struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails struct{ Exception struct{ Description string } }
	}
	b.call("Runtime.evaluate", map[string]any{"expression": expression, "returnByValue": true}, &r)
	if why := r.ExceptionDetails.Exception.Description; why != "" {
		b.t.Fatalf("%s: %s", expression, why)
	}
	if err := json.Unmarshal(r.Result.Value, value); err != nil {
		b.t.Fatalf("%s: %v", expression, err)
	}
}

// text returns the text that is shown in the element with an id, or "" if it is not visible.
func (b *browser) text(id string) (text string) {
	b.run(fmt.Sprintf("(x => x?.checkVisibility() ? x.innerText : '')(document.getElementById(%q))", id), &text)
	return strings.Join(strings.Fields(text), " ")
}

// shows waits until the element with an id shows a text, or nothing if the text is empty.
func (b *browser) shows(id, want string) {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(50 * time.Millisecond) {
		text := b.text(id)
		if strings.Contains(text, want) && (text == "") == (want == "") {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("%s shows %q, not %q", id, text, want)
		}
	}
}

// await waits until an expression is true in the page.
func (b *browser) await(expression string) {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(50 * time.Millisecond) {
		var isTrue bool
		b.run("Boolean("+expression+")", &isTrue)
		if isTrue {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("waited in vain for %s", expression)
		}
	}
}

// awaitLoaded waits until all parts of a page of the console have their data, and none has an error.
func (b *browser) awaitLoaded() {
	b.t.Helper()
	b.await(`!document.querySelector("[aria-busy], .problem")`)
}

// element waits until a selector matches, and returns the expression for its element.
func (b *browser) element(selector string) string {
	b.t.Helper()
	expression := fmt.Sprintf("document.querySelector(%q)", selector)
	b.await(expression)
	return expression
}

// pick chooses an option of a select element.
func (b *browser) pick(selector, value string) {
	b.t.Helper()
	b.await(fmt.Sprintf(`Object.assign(%s, {value: %q}).dispatchEvent(new Event("change", {bubbles: true}))`, b.element(selector), value))
}

// click clicks on an element.
func (b *browser) click(selector string) {
	b.t.Helper()
	b.clickAt(b.center(selector), 1)
}

type point struct{ X, Y float64 }

// center scrolls to an element, and returns its center.
func (b *browser) center(selector string) (at point) {
	b.t.Helper()
	b.run(fmt.Sprintf(`(() => {
		const x = %s;
		x.scrollIntoView({block: "center", behavior: "instant"});
		const r = x.getBoundingClientRect();
		return {x: r.x + r.width / 2, y: r.y + r.height / 2};
	})()`, b.element(selector)), &at)
	return at
}

// clickAt clicks on a point. count is 2 for the second click of a double click.
func (b *browser) clickAt(at point, count int) {
	b.t.Helper()
	for _, what := range []string{"mousePressed", "mouseReleased"} {
		b.call("Input.dispatchMouseEvent", map[string]any{"type": what, "x": at.X, "y": at.Y, "button": "left", "clickCount": count}, nil)
	}
}

// choose presses a button with the keyboard. That also works while the button moves.
func (b *browser) choose(selector string) {
	b.t.Helper()
	var done bool
	b.run(b.element(selector)+".focus(); true", &done)
	b.press("Enter")
}

// write types a text where the cursor is.
func (b *browser) write(text string) { b.call("Input.insertText", map[string]any{"text": text}, nil) }

// press presses a key that has a name.
func (b *browser) press(key string) {
	for _, what := range []string{"keyDown", "keyUp"} {
		b.call("Input.dispatchKeyEvent", map[string]any{"type": what, "key": key, "code": key,
			"text": map[string]string{"Enter": "\r"}[key], "windowsVirtualKeyCode": map[string]int{"Enter": 13}[key]}, nil)
	}
}

// enter puts a text into a field, and clicks on the button that follows it.
func (b *browser) enter(id, text string) {
	b.t.Helper()
	var done bool
	b.run(fmt.Sprintf("document.getElementById(%q).value = %q; true", id, text), &done)
	b.click("#" + id + " ~ button")
}

// inBrowser uses the page of the example with a member, while another client changes the counter.
func inBrowser(t *testing.T, program string) {
	if out, err := exec.Command(program, "config", "validate", "browser/dev.hcl").CombinedOutput(); err != nil {
		t.Errorf("the configuration of the example: %s", out)
	}
	pages := httptest.NewServer(http.FileServer(http.Dir("browser")))
	t.Cleanup(pages.Close)
	m := member(t, program, process.Settings{Extra: fmt.Sprintf("acl {\n  origins = [%q]\n}\n", pages.URL)})
	b := openPage(t, pages.URL+"/#member=http://"+m.HTTP)
	b.shows("sum", "0")
	b.enter("delta", "5")
	b.shows("sum", "5")
	if out, err := exec.Command(program, "counter", "add", "visits", "37", "--http-addr", m.HTTP).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b.shows("sum", "42")
	b.shows("events", "stable")
	events, problem := b.text("events"), b.text("problem")
	if problem != "" || strings.Contains(events, "Invalid") || strings.Contains(events, "undefined") {
		t.Errorf("the page shows the problem %q and the events %q", problem, events)
	}
	b.enter("delta", "1.5")
	b.shows("problem", "not valid JSON")
	b.enter("delta", "1")
	b.shows("sum", "43")
	b.shows("problem", "")
}

// livePage checks that the page of the example tickets waits for its event, shows a seat when it is held, fits
// on a phone, and tells when its member is gone.
func livePage(t *testing.T, program string) {
	testenv.SkipUnlessNightly(t)
	m, public := publicMember(t, program)
	base := "http://" + public
	put := func(path, body string) {
		t.Helper()
		r, _ := http.NewRequest(http.MethodPut, base+path+"?timeout=1m", strings.NewReader(body))
		resp, err := http.DefaultClient.Do(r)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%s: got %v, %v, want status 200", path, resp, err)
		}
		resp.Body.Close()
	}
	b := openPage(t, base+"/events/gig/live")
	hold := func(seat string) {
		t.Helper()
		put("/events/gig", `{"seats": 50, "cents": 2500}`)
		put("/customers/ada", `{"email": "ada@example.com"}`)
		b.shows("notice", "")
		b.shows("seats", "50 free")
		put("/holds/gig/"+seat, `"ada"`)
		b.await(fmt.Sprintf(`[...document.querySelectorAll("main .held")].map(x => x.innerText).join() == "%s\nheld"`, seat))
	}
	b.shows("notice", "does not exist yet")
	hold("7")
	b.await(`document.title == "Seats for gig" && document.querySelector("h1").innerText == document.title`)
	first := b.session
	for range maxConnections {
		b.openTab(base + "/events/gig/live")
		b.shows("seats", "7 held")
	}
	put("/holds/gig/8", `"ada"`)
	b.returnTo(first)
	b.shows("seats", "6 free 7 held 8 held 9 free")
	b.fitsPhone("seats")
	b.screenshot("seats")

	if err := m.Kill(); err != nil {
		t.Fatal(err)
	}
	b.shows("notice", "may be out of date")
	b.screenshot("seats-stale")
	if err := errors.Join(os.RemoveAll(m.Data()), m.Start()); err != nil { // its store was in memory
		t.Fatal(err)
	}
	b.shows("notice", "does not exist yet")
	hold("9")
}
