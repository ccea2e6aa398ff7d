package api

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

func TestDeleteNeedsOperatorAndIsLoggedAndRunsOnce(t *testing.T) {
	log, err := os.Create(t.TempDir() + "/log")
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Logger: slog.New(slog.NewTextHandler(log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	s := NewServer(n, Options{Grants: Grants{{Token: HashToken("boss"), Right: Operate},
		{Token: HashToken("reader"), Right: Read}, {Token: HashToken("caller"), Permission: Permission{"*", "*"}}}})
	for i, x := range []struct {
		token, verb, path, attempt string
		want                       int
	}{
		{"caller", "POST", "actors/kv/private-name/put", "", http.StatusOK},
		{"reader", "DELETE", "states/kv/private-name", "", http.StatusForbidden},
		{"caller", "DELETE", "states/kv/private-name", "", http.StatusForbidden},
		{"caller", "POST", "actors/kv/private-name/@delete", "", http.StatusUnprocessableEntity},
		{"boss", "DELETE", "states//kv%2Fprivate-name", "", http.StatusNotFound},
		{"boss", "DELETE", "states/kv/private-name", "first 0s", http.StatusOK},
		{"reader", "GET", "states/kv/private-name", "", http.StatusNotFound},
		{"caller", "POST", "actors/kv/private-name/put", "", http.StatusOK},
		{"boss", "DELETE", "states/kv/private-name", "first 1s", http.StatusOK}, // a retry spares the new value
		{"reader", "GET", "states/kv%2Fprivate-name", "", http.StatusOK},
	} {
		body := map[string]string{"POST": `{"value": "v"}`}[x.verb]
		r := httptest.NewRequest(x.verb, "http://localhost/v1/"+x.path, strings.NewReader(body))
		r.Header.Set("Authorization", "Bearer "+x.token)
		r.Header.Set(attemptHeader, x.attempt)
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		if w.Code != x.want {
			t.Errorf("request %d: got %d %s, want %d", i, w.Code, w.Body, x.want)
		}
	}
	text, _ := os.ReadFile(log.Name())
	got, want := string(text), "sha256:"+fmt.Sprintf("%x", HashToken("boss"))[:8]
	if !strings.Contains(got, want) || strings.Contains(got, "boss") || strings.Contains(got, "private-name") {
		t.Errorf("got the log\n%s\nwant %s, and neither the token nor the key", got, want)
	}
}

func TestOnlyOperatorsSeeEncodedDeadLetters(t *testing.T) {
	otherProgram := actor.NewType("bank", actor.Options[struct{}]{})
	payText := actor.Handle(otherProgram, "pay", func(context.Context, *struct{}, string) (int, error) { return 0, nil })
	banks := actor.NewType("bank", actor.Options[struct{}]{})
	pay := actor.Handle(banks, "pay", func(ctx context.Context, _ *struct{}, _ int) (int, error) {
		return 0, actor.Send(ctx, payText, "b", "not a number")
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		n := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{banks}}).Any()
		if _, err := pay.Ask(t.Context(), n, "a", 1); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		for right, want := range map[Right]bool{Read: false, Write: false, Operate: true} {
			s := NewServer(n, Options{Allow: func(*http.Request) Right { return right }})
			page, err := s.actors.listMessages(t.Context(), httptest.NewRequest("GET", "/?dead=true", nil), nil)
			if err != nil || len(page.Messages) != 1 || strings.Contains(string(page.Messages[0].RawBody), "not a number") != want {
				t.Errorf("%s: got %+v, %v, want one dead letter, with its body: %t", right, page, err, want)
			}
		}
	})
}
