package examples

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"chainmail"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
)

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
	showsAll := func(texts []string) {
		t.Helper()
		b.await(fmt.Sprintf(`[...document.querySelectorAll("article p")].map(x => x.innerText).join() == %q`, strings.Join(texts, ",")))
	}
	send := func(text string) {
		t.Helper()
		b.click("#text")
		b.write(text)
		at := b.center("#send")
		b.clickAt(at, 1)
		b.clickAt(at, 2)
		said = append(said, text)
	}
	showsAll(said[10:])
	b.click("#older")
	showsAll(said)
	b.shows("older", "")
	b.click("#author")
	b.write("<b>ada</b>")
	send(hostile)
	showsAll(said)
	say(strings.Repeat("long", 100))
	showsAll(said)
	b.await(`!document.querySelector("article img, article b")`)
	b.fitsPhone("chat")
	b.await(`(x => x.scrollWidth <= x.clientWidth && x.scrollTop == 0)(document.querySelector("main"))`) // 0 is its end
	b.screenshot("chat")

	if err := m.Kill(); err != nil {
		t.Fatal(err)
	}
	b.shows("connection", "No connection")
	send("meanwhile")
	b.shows("problem", "Still sending")
	b.screenshot("chat-stale")
	if err := m.Start(); err != nil {
		t.Fatal(err)
	}
	showsAll(said)
	b.shows("connection", "")
	b.shows("problem", "")

	chat := b
	b = openPage(t, "http://"+m.HTTP+"/ui/#/actors/room")
	b.shows("keys", "63 entries")
	b.choose("#keys tbody a")
	b.shows("log-Posts", `"text":"<img src=x`)
	say("live")
	b.shows("log-Posts", `"live"`)
	b.readable("log")
	b.choose("[name=older]")
	b.shows("log-Posts", `"post 24"`)
	b.choose("[name=latest]")
	b.shows("log-Posts", `"live"`)

	if _, err := api.DeleteState.At("room", "a//b").Call(t.Context(), client, nil); err != nil {
		t.Fatal(err)
	}
	b.shows("log-Posts", "There are no entries")
	say("again")
	b = chat
	showsAll([]string{"again"})
}
