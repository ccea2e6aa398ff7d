package examples

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"chainmail"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
)

// showsPosts waits until the chat shows exactly these texts.
func (b *browser) showsPosts(texts ...string) {
	b.t.Helper()
	b.await(fmt.Sprintf(`[...document.querySelectorAll("article p")].map(x => x.innerText).join() == %q`, strings.Join(texts, ",")))
}

// submit types a text into a field, and presses Enter.
func (b *browser) submit(selector, text string) {
	b.t.Helper()
	b.await(fmt.Sprintf("[%s.focus(), %[1]s.select()]", b.element(selector)))
	b.write(text)
	b.press("Enter")
}

// openChat opens the chat in a new tab, and waits until it is connected.
func (b *browser) openChat(address string) {
	b.t.Helper()
	b.openTab(address)
	b.shows("title", "#")
	b.shows("connection", "")
}

// chatDrafts checks that no post is joined, repeated or lost while requests or their answers get lost.
func chatDrafts(t *testing.T, program string) {
	testenv.SkipUnlessNightly(t)
	_, public := publicMember(t, program)
	to := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: public})
	var losesPosts, losesAnswers atomic.Bool
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPost && losesPosts.Load():
			w.WriteHeader(http.StatusBadGateway)
		case r.Method == http.MethodPost && losesAnswers.Load():
			to.ServeHTTP(httptest.NewRecorder(), r)
			w.WriteHeader(http.StatusBadGateway)
		default:
			to.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(s.Close)
	b := openPage(t, s.URL)
	b.shows("title", "#lobby")
	b.submit("#author", "ada")

	losesAnswers.Store(true)
	said := []string{"I pay 10", "ok", "ok", "see you"}
	for _, text := range said {
		b.submit("#text", text)
	}
	b.showsPosts(said[0])
	b.shows("unsent", "see you Waiting")
	b.await(`document.querySelector("#text").value == ""`)
	b.await(`[location.reload(), document.body.replaceChildren()]`)
	b.shows("unsent", "I pay 10 Waiting")
	losesAnswers.Store(false)
	b.shows("unsent", "")
	b.showsPosts(said...)

	// Another tab takes over the drafts of one that has left the chat, except for a refused and an expired one.
	losesPosts.Store(true)
	b.submit("#text", "expired")
	b.submit("#author", " ")
	b.submit("#text", "nameless")
	b.submit("#author", "ada")
	b.submit("#text", "last")
	b.await(`Object.entries(localStorage).filter(([, json]) => json.includes("expired"))
		.map(([key, json]) => localStorage.setItem(key, JSON.stringify({...JSON.parse(json), at: Date.now() - 24 * 3600e3})))`)
	b.call("Page.navigate", map[string]any{"url": "about:blank"}, nil)
	b.openChat(s.URL + "/?room=other")
	b.shows("unsent", "last Waiting for #lobby")
	losesPosts.Store(false)
	b.shows("unsent", "expired Never confirmed")
	b.shows("unsent", "nameless Refused")
	b.fitsPhone("chat-drafts")
	b.screenshot("chat-drafts")
	b.openChat(s.URL)
	b.showsPosts(append(said, "last")...)
	b.await(`document.querySelectorAll("#unsent .notice").length == 2`)
	b.choose("#unsent button")
	b.choose("#unsent button")
	b.shows("unsent", "")
}

// chatRooms joins rooms with combining marks in their names, and posts while many tabs are open.
func chatRooms(t *testing.T, program string) {
	testenv.SkipUnlessNightly(t)
	_, public := publicMember(t, program)
	b := openPage(t, "http://"+public)
	b.shows("title", "#lobby")
	b.submit("#author", "ada")
	for _, room := range []struct{ typed, want string }{{"हिंदी", "हिंदी"}, {"ห้อง", "ห้อง"}, {"cafe\u0301", "caf\u00e9"}} {
		b.submit("#room", room.typed)
		b.shows("title", "#"+room.want)
		b.await(`document.querySelector("#author").value == "ada"`)
	}
	first := b.session
	for range maxConnections - 1 {
		b.openChat("http://" + public + "/?room=caf%C3%A9")
	}
	b.submit("#text", "hello")
	b.showsPosts("hello")
	b.returnTo(first)
	b.showsPosts("hello")
}

// chatPage uses the page of the example chat while its member is killed, and finds the posts in the console.
func chatPage(t *testing.T, program string) {
	testenv.SkipUnlessNightly(t)
	m, public := publicMemberWith(t, program, chainmail.StorePebble)
	client := api.NewClient([]string{m.HTTP}, "", nil)
	defer client.Close()
	var said []string
	say := func(text string) {
		t.Helper()
		ctx, done := context.WithTimeout(t.Context(), waitTimeout)
		defer done()
		if err := client.Ask(ctx, "room", "a//b", "say", false, map[string]string{"author": "bob", "text": text}, nil); err != nil {
			t.Fatal(err)
		}
		said = append(said, text)
	}
	for i := range 60 {
		say(fmt.Sprint("post ", i))
	}
	b := openPage(t, "http://"+public+"/?room=a//b")
	send := func(text string) {
		t.Helper()
		b.click("#text")
		b.write(text)
		at := b.center("#send")
		b.clickAt(at, 1)
		b.clickAt(at, 2)
		said = append(said, text)
	}
	b.showsPosts(said[10:]...)
	b.click("#older")
	b.showsPosts(said...)
	b.shows("older", "")
	b.click("#author")
	b.write("<b>ada</b>")
	send(hostile)
	b.showsPosts(said...)
	say(strings.Repeat("long", 100))
	b.showsPosts(said...)
	b.await(`!document.querySelector("article img, article b")`)
	b.fitsPhone("chat")
	b.await(`(x => x.scrollWidth <= x.clientWidth && x.scrollTop == 0)(document.querySelector("main"))`) // 0 is its end
	b.screenshot("chat")

	if err := m.Kill(); err != nil {
		t.Fatal(err)
	}
	b.shows("connection", "No connection")
	send("meanwhile")
	b.shows("unsent", "meanwhile Waiting for #a//b to confirm")
	b.screenshot("chat-stale")
	if err := m.Start(); err != nil {
		t.Fatal(err)
	}
	b.showsPosts(said...)
	b.shows("connection", "")
	b.shows("unsent", "")

	chat := b
	b = openPage(t, "http://"+m.HTTP+"/ui/#/actors/room")
	b.shows("keys", "63 entries")
	b.choose("#keys tbody a")
	b.shows("log-Posts", `"text":"<img src=x`)
	say("live")
	b.shows("log-Posts", `"live"`)
	b.readable("log")
	b.choose("[name=next]")
	b.shows("log-Posts", `"post 24"`)
	b.choose("[name=first]")
	b.shows("log-Posts", `"live"`)

	if _, err := api.DeleteState.At("room", "a//b").Call(t.Context(), client, nil); err != nil {
		t.Fatal(err)
	}
	b.shows("log-Posts", "There are no entries")
	say("again")
	b = chat
	b.showsPosts("again")
}
