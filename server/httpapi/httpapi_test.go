package httpapi_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
	"chainmail/server/httpapi"
)

// guests counts the visits of a guest.
type guests struct{ Visits int }

type visit struct {
	Times int `json:"times"`
}

var errTooMany = errors.New("nobody comes that often")

var guestType = actor.NewType("guest", actor.Options[guests]{Errors: map[uint16]error{1: errTooMany}})

var come = actor.Handle(guestType, "come", func(_ context.Context, g *guests, v visit) (int, error) {
	if v.Times > 100 {
		return 0, errTooMany
	}
	g.Visits += v.Times
	return g.Visits, nil
})

var _ = actor.Query(guestType, "visits", func(_ context.Context, g *guests, _ actor.None) (int, error) { return g.Visits, nil })

// shop is an application's HTTP server, with the API under a prefix. Its callers name their role in
// a header, which stands for the application's own authentication.
func shop(t *testing.T, strip string) (*httptest.Server, *chainmail.Node) {
	t.Helper()
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev", Version: "shop 7",
		Types: []actor.Registered{guestType}})
	if err != nil {
		t.Fatal(err)
	}
	roles := map[string]httpapi.Right{"customer": httpapi.Read, "clerk": httpapi.Write, "owner": httpapi.Operate}
	h := httpapi.New(n, httpapi.Options{Allow: func(r *http.Request) httpapi.Right {
		return roles[strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")]
	}})
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "the shop") })
	mux.Handle("/chainmail/", http.StripPrefix(strip, h))
	s := httptest.NewServer(mux)
	t.Cleanup(func() { h.Close(); s.Close(); n.Close() })
	return s, n
}

// The API's client works with an application's own type under a prefix, as the command does.
func TestOwnTypeUnderPrefix(t *testing.T) {
	s, n := shop(t, "/chainmail")
	c := api.NewClient([]string{s.URL + "/chainmail"}, "owner", nil)
	defer c.Close()
	ctx := t.Context()
	var visits int
	if err := c.Ask(ctx, "guest", "a/../b", "come", false, visit{3}, &visits); err != nil || visits != 3 {
		t.Errorf("come: %d, %v", visits, err)
	}
	if err := c.Ask(ctx, "guest", "a/../b", "visits", true, nil, &visits); err != nil || visits != 3 {
		t.Errorf("visits: %d, %v", visits, err)
	}
	if err := c.Ask(ctx, "guest", "a", "come", false, visit{101}, &visits); err == nil ||
		!strings.Contains(err.Error(), errTooMany.Error()) {
		t.Errorf("too many visits: %v", err)
	}
	if sum, err := c.Add(ctx, "c", 2); err != nil || sum != 2 {
		t.Errorf("a built-in type: %d, %v", sum, err)
	}
	var keys []string
	err := c.Each(ctx, "guest", "", func(it api.Item) error { keys = append(keys, it.Key+string(it.Value)); return nil })
	if err != nil || len(keys) != 1 || keys[0] != `a/../b{"Visits":3}` {
		t.Errorf("keys: %q, %v", keys, err)
	}
	why, err := api.Explain.At("guest", "a/../b").Call(ctx, c, nil)
	if err != nil || len(why) != 1 || !why[0].Filled {
		t.Errorf("why it waits: %+v, %v", why, err)
	}
	if st, err := api.GetStatus.Call(ctx, c, nil); err != nil || !st.Ready || st.Program != "shop 7" {
		t.Errorf("status: %+v, %v", st, err)
	}
	if _, err := api.PlanChange.Call(ctx, c, admin.ChangeRequest{Add: []string{"nobody"}}); err == nil ||
		!strings.Contains(err.Error(), "nobody") {
		t.Errorf("plan: %v", err)
	}
	if list, _ := n.Admin().Events(0); len(list) == 0 {
		t.Error("no events")
	} else if feed, err := c.Stream(ctx, "/v1/events"); err != nil {
		t.Error(err)
	} else {
		defer feed.Close()
		if first := make([]byte, 4); !read(feed, first) || string(first) != "id: " {
			t.Errorf("the feed begins with %q", first)
		}
	}
}

func read(r io.Reader, b []byte) bool { _, err := io.ReadFull(r, b); return err == nil }

// Paths in answers contain the prefix, whichever way it is removed.
func TestAnswersContainThePrefix(t *testing.T) {
	for _, strip := range []string{"/chainmail", "/chainmail/"} {
		s, n := shop(t, strip)
		for _, x := range []struct {
			verb, path, role, body string
			status                 int
			location, says         string
		}{
			{"GET", "/", "", "", 200, "", "the shop"},
			{"GET", "/chainmail/livez", "", "", 200, "", "ok"},
			{"GET", "/chainmail/metrics", "customer", "", 200, "", "chainmail_"},
			{"GET", "/chainmail/v1/openapi.json", "customer", "", 200, "", `"servers":[{"url":"/chainmail"}]`},
			{"GET", "/chainmail/v1/openapi.json", "customer", "", 200, "", `"/v1/actors/guest/{key}/come":{"post":`},
			{"GET", "/chainmail/v1/status", "", "", 401, "", "GET /chainmail/v1/status: the application"},
			{"POST", "/chainmail/v1/actors/guest/a/come", "customer", "{}", 403, "",
				`POST /chainmail/v1/actors/guest/a/come needs the \"write\" right`},
			{"POST", "/chainmail/v1/actors/guest/a/come", "clerk", "{}", 200, "", "0"},
			{"POST", "/chainmail/v1/actors/guest/a/come", "clerk", `{"time":1}`, 400, "", `unknown field \"time\"`},
			{"POST", "/chainmail/v1/leave", "clerk", "", 403, "", `needs the \"operate\" right`},
			{"POST", "/chainmail/v1/leave", "owner", "", 422, "", "Node.Leave"},
			{"GET", "/chainmail/v2/status", "owner", "", 404, "", "GET /chainmail/v2/status is not part of this API"},
			{"POST", "/chainmail/v1/changes/c-1:stop", "owner", "", 404, "", "POST /chainmail/v1/changes/c-1:pause"},
			{"POST", "/chainmail/v1/changes", "owner", `{"replicas":[{"type":"kv","replicas":2}],"accept":["replicas"]}`,
				202, "/chainmail/v1/changes/", ""},
		} {
			got, answer := send(t, s.Config.Handler, x.verb, x.path, x.role, x.body)
			location := got.Header().Get("Location")
			if got.Code != x.status || !strings.Contains(answer, x.says) ||
				!strings.HasPrefix(location, x.location) || (location == "") != (x.location == "") {
				t.Errorf("strip %s: %s %s of %q: %d, Location %q, %s", strip, x.verb, x.path, x.role, got.Code, location, answer)
			}
			if location != "" {
				if next, _ := send(t, s.Config.Handler, "GET", location, x.role, ""); next.Code != 200 {
					t.Errorf("strip %s: GET %s: %d", strip, location, next.Code)
				}
			}
		}
		// Routers other than http.ServeMux leave it to the handler to clean a path.
		everybody := func(*http.Request) httpapi.Right { return httpapi.Operate }
		h := http.StripPrefix("/chainmail", httpapi.New(n, httpapi.Options{Allow: everybody}))
		got, _ := send(t, h, "GET", "/chainmail//v1/./status?current=true", "", "")
		if got.Header().Get("Location") != "/chainmail/v1/status?current=true" {
			t.Errorf("an unclean path: %d, Location %q", got.Code, got.Header().Get("Location"))
		}
	}
}

func send(t *testing.T, h http.Handler, verb, path, role, body string) (*httptest.ResponseRecorder, string) {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), verb, path, strings.NewReader(body))
	r.Host = "localhost"
	if role != "" {
		r.Header.Set("Authorization", "Bearer "+role)
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	answer := w.Body.String()
	var p api.Problem
	if w.Code >= 400 && json.Unmarshal(w.Body.Bytes(), &p) != nil {
		t.Errorf("%s %s: %d without a problem: %s", verb, path, w.Code, answer)
	}
	return w, answer
}

// The handler answers to the names of the application's server, and to its own pages.
func TestHostsAndOrigins(t *testing.T) {
	_, n := shop(t, "/chainmail")
	h := httpapi.New(n, httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Operate },
		Hosts: []string{"Shop.example:443"}, Origins: []string{"https://Shop.example"}, AllowLeave: true})
	defer h.Close()
	for _, x := range []struct {
		host, origin string
		status       int
	}{
		{"shop.example", "", 200},
		{"shop.example:443", "https://shop.example", 200},
		{"evil.example", "", 403},
		{"shop.example", "https://evil.example", 403},
	} {
		r := httptest.NewRequestWithContext(t.Context(), "GET", "/v1/status", nil)
		r.Host = x.host
		if x.origin != "" {
			r.Header.Set("Origin", x.origin)
		}
		w := httptest.NewRecorder()
		if h.ServeHTTP(w, r); w.Code != x.status {
			t.Errorf("host %s, origin %q: %d, %s", x.host, x.origin, w.Code, w.Body)
		}
	}
	if got, answer := send(t, h, "POST", "/v1/leave", "", ""); got.Code != 409 || !strings.Contains(answer, "last-member") {
		t.Errorf("the last member leaves: %d, %s", got.Code, answer)
	}
}

// Close ends feeds, so that the application's server can shut down.
func TestCloseEndsFeeds(t *testing.T) {
	_, n := shop(t, "/chainmail")
	h := httpapi.New(n, httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Read }})
	s := httptest.NewServer(h)
	defer s.Close()
	s.Config.RegisterOnShutdown(h.Close)
	answer, err := http.Get(s.URL + "/v1/events")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if err := s.Config.Shutdown(t.Context()); err != nil {
		t.Error(err)
	}
	if _, err := io.Copy(io.Discard, answer.Body); err != nil {
		t.Errorf("the feed ends with %v", err)
	}
}

// Without a decision who may do what, there is no API.
func TestAllowIsRequired(t *testing.T) {
	defer func() {
		if why := recover(); why == nil || !strings.Contains(why.(string), "Options.Allow") {
			t.Errorf("panic: %v", why)
		}
	}()
	httpapi.New(nil, httpapi.Options{})
}

// Allow can permit single methods of actors.
func TestAllowSingleMethods(t *testing.T) {
	_, n := shop(t, "/chainmail")
	h := httpapi.New(n, httpapi.Options{Allow: func(r *http.Request) httpapi.Right {
		if r.PathValue("type") == "guest" && r.PathValue("method") == "come" {
			return httpapi.Write
		}
		return httpapi.Open
	}})
	t.Cleanup(h.Close)
	for _, x := range []struct {
		verb, path string
		status     int
	}{
		{"POST", "/v1/actors/guest/a/come", 200},
		{"POST", "/v1/actors/guest/come/visits", 401},
		{"GET", "/v1/actors/guest/a/visits", 401},
		{"POST", "/v1/actors/kv/a/come", 401},
		{"GET", "/v1/copies/guest/come", 401},
		{"GET", "/v1/actors?type=guest&method=come", 401},
		{"POST", "/v1/leave", 401},
	} {
		if got, answer := send(t, h, x.verb, x.path, "", "{}"); got.Code != x.status {
			t.Errorf("%s %s: %d, %s", x.verb, x.path, got.Code, answer)
		}
	}
}

// A member that may leave through the API ends without any call of its program.
func TestAllowLeave(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := chainmailtest.New(t, chainmailtest.Options{Members: 4}).Node(3)
		for _, isAllowed := range []bool{false, true} {
			h := httpapi.New(n, httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Operate }, AllowLeave: isAllowed})
			defer h.Close()
			if got, answer := send(t, h, "POST", "/v1/leave", "", ""); (got.Code < 300) != isAllowed {
				t.Fatalf("AllowLeave %t: got %d, %s", isAllowed, got.Code, answer)
			}
		}
		select {
		case <-n.Done():
		case <-time.After(time.Minute):
			t.Error("the member has not ended")
		}
	})
}
