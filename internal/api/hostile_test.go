package api

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/schema"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
	"chainmail/topic"
	"chainmail/workflow"
)

// secret is stored in a key of the type person, and therefore in its index and its change feed.
const secret = "s3cret"

// featureServer serves a member with an index, a topic, a change feed, a workflow and cron.
type featureServer struct {
	*Server
	t *testing.T
}

func withFeatures(t *testing.T, opt Options, f func(*testing.T, featureServer)) {
	type person struct {
		Age  int
		Note string
	}
	people := actor.NewType("person", actor.Options[person]{})
	set := actor.Handle(people, "set", func(_ context.Context, p *person, to person) (int, error) { *p = to; return 0, nil })
	actor.Unique(people, "age", func(p *person) []int { return []int{p.Age} })
	events := topic.New[any]("events", topic.Options{Partitions: 1})
	topic.Handle(events, people, func(context.Context, *person, topic.Event[any]) error { return nil })
	signal := workflow.NewSignal[any]("go")
	flow := workflow.New("flow", func(ctx workflow.Context, _ any) (any, error) { return workflow.Await(ctx, "go", signal, 0) },
		workflow.Options{Signals: []workflow.AnySignal{signal}})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Replicas: 1,
			Types: []actor.Registered{people, events, topic.NewFeed("feed", people, topic.Options{Partitions: 1}), flow, cron.Type}})
		if _, err := set.Ask(t.Context(), c, "0", person{1, secret}); err != nil {
			t.Fatal(err)
		}
		s := NewServer(c.Any(), opt)
		defer s.Close()
		f(t, featureServer{s, t})
	})
}

// probe is a request. Its pattern is that of a route.
type probe struct {
	pattern, body       string
	path, query, header map[string]string
}

func routeOf(pattern string) route {
	return routes[slices.IndexFunc(routes, func(r route) bool { return r.pattern == pattern })]
}

// send sends a request, and hangs up if it waits.
func (s featureServer) send(p probe) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.sendTo(w, p)
	return w
}

// sendTo is like send, but writes the response to w.
func (s featureServer) sendTo(w http.ResponseWriter, p probe) {
	verb, target, _ := strings.Cut(strings.Replace(p.pattern, "...", "", 1), " ")
	target = pathParameter.ReplaceAllStringFunc(target, func(name string) string { return escapeSegment(p.path[name[1:len(name)-1]]) })
	query := url.Values{}
	for name, text := range p.query {
		query.Set(name, text)
	}
	ctx, done := context.WithTimeout(s.t.Context(), 50*time.Millisecond)
	defer done()
	r := httptest.NewRequestWithContext(ctx, verb, "http://localhost"+target+"?"+query.Encode(), strings.NewReader(p.body))
	for name, text := range p.header {
		r.Header.Set(name, text)
	}
	s.ServeHTTP(w, r)
}

// probes returns a plausible request for each route, type and method, with the type of its body.
func (s featureServer) probes(yield func(probe, reflect.Type) bool) {
	types := Signatures(s.actors.types.customTypes())
	for _, r := range routes {
		for i, typ := range s.actors.types.typeNames() {
			p := probe{pattern: r.pattern, path: map[string]string{"type": typ, "key": "0", "index": "age", "id": "running"},
				query: map[string]string{}, header: map[string]string{}}
			for _, x := range r.query {
				if x.required {
					p.query[x.name] = "person"
				}
			}
			if strings.Contains(r.pattern, actorsPath) {
				for _, m := range types[typ] {
					p.path["method"] = m.Name
					if m.ReadOnly == (r.right == Read) {
						yield(p, m.Message)
					}
				}
			} else if strings.Contains(r.pattern, " /v1/") && (i == 0 || strings.Contains(r.pattern, "{type}")) {
				yield(p, r.message)
			}
		}
	}
}

var (
	badTexts = []string{"", "-1", "0", "18446744073709551615", "2562047h", "0:18446744073709551615", "1.1.1@\n", "\x00\xff/", "@outcome",
		"YWdlL____w", strings.Repeat("x", 9000)} // the cursor is "age/\xff\xff\xff"
	badValues = []string{`null`, `""`, `-1`, `1e999`, `18446744073709551615`, `"@store"`, `"0:9"`, `{"x":1}`, `[null]`, `{`,
		`"` + strings.Repeat("x", 2000) + `"`, strings.Repeat("[", 1001) + strings.Repeat("]", 1001)}
	goodValues = map[string]string{"type": `"person"`, "method": `"set"`, "expression": `"@daily"`, "message": `{}`,
		"zone": `"UTC"`, "offsets": `""`, "body": `""`}
)

// bodies returns a plausible value of a schema, and then those in which one part is a bad value.
func bodies(name string, s *schema.Schema) []string {
	all := []string{map[string]string{"string": `"0"`, "boolean": "false", "object": "{}", "integer": "1", "number": "1", "": "1"}[s.Type]}
	switch {
	case goodValues[name] != "":
		all[0] = goodValues[name]
	case s.Items != nil:
		all = mapSlice(bodies("", s.Items), func(item string) string { return "[" + item + "]" })
	case len(s.Properties) > 0:
		fields := mapSlice(s.Properties, func(p schema.Property) []string {
			return mapSlice(bodies(p.Name, p.Schema), func(value string) string { return fmt.Sprintf("%q:%s", p.Name, value) })
		})
		all = nil
		for i, variants := range fields {
			for _, variant := range variants[min(i, 1):] {
				object := mapSlice(fields, func(variants []string) string { return variants[0] })
				object[i] = variant
				all = append(all, "{"+strings.Join(object, ",")+"}")
			}
		}
	}
	return append(all, badValues...)
}

// sweep sends each probe, and its variants with one bad parameter, header or part of the body.
func (s featureServer) sweep(token string, check func(probe, *httptest.ResponseRecorder)) {
	for p, message := range s.probes {
		p.header["Authorization"] = "Bearer " + token
		all := []string{""}
		if message != nil {
			all = bodies("", schema.Of(message))
		}
		p.body = all[0]
		w := s.send(p)
		if check(p, w); w.Code == http.StatusForbidden || strings.Contains(w.Body.String(), "has no topic") {
			continue
		}
		vary := func(in map[string]string, name string) {
			was := maps.Clone(in)
			for _, in[name] = range badTexts {
				check(p, s.send(p))
			}
			delete(in, name)
			maps.Copy(in, was)
		}
		for _, name := range pathParameter.FindAllStringSubmatch(strings.Replace(p.pattern, "...", "", 1), -1) {
			vary(p.path, name[1])
		}
		for _, x := range routeOf(p.pattern).query {
			vary(p.query, x.name)
		}
		if strings.HasPrefix(p.pattern, "POST") {
			vary(p.header, idHeader)
			vary(p.header, attemptHeader)
		}
		for _, p.body = range all[1:] {
			check(p, s.send(p))
		}
	}
}

// No route panics, or answers bad input with the status 500.
func TestBadInputIsNoInternalError(t *testing.T) {
	withFeatures(t, Options{}, func(t *testing.T, s featureServer) {
		s.sweep("", func(p probe, w *httptest.ResponseRecorder) {
			if strings.Contains(w.Body.String(), `"code":"internal"`) || w.Code == http.StatusInternalServerError {
				t.Errorf("%.80q: got %.300s", p, w.Body)
			}
		})
	})
}

// Permissions for some types reveal no state of another one, through any route.
func TestPermissionsRevealNoOtherType(t *testing.T) {
	grants := Grants{{Token: HashToken(readToken), Right: Read}}
	for _, p := range []Permission{{"events", wildcard}, {"flow", wildcard}, {"feed", "describe"}, {"person", "find:other"}} {
		grants = append(grants, Grant{Token: HashToken("limited"), Permission: p})
	}
	withFeatures(t, Options{Grants: grants}, func(t *testing.T, s featureServer) {
		s.sweep("limited", func(p probe, w *httptest.ResponseRecorder) {
			if strings.Contains(w.Body.String(), secret) {
				t.Errorf("%.80q reveals %.300s", p, w.Body)
			}
		})
		revealing := 0
		for p := range s.probes {
			p.header["Authorization"] = "Bearer " + readToken
			if strings.Contains(s.send(p).Body.String(), secret) {
				revealing++
			}
		}
		if revealing < 4 {
			t.Errorf("%d routes show the state to a reader, want the listing, the index, the feed and a watch", revealing)
		}
	})
}

func TestEveryRouteValidatesItsQuery(t *testing.T) {
	withFeatures(t, Options{}, func(t *testing.T, s featureServer) {
		for p := range s.probes {
			for _, x := range append(slices.Clone(routeOf(p.pattern).query), parameter{name: "misspelt"}) {
				p.query = map[string]string{x.name: "yes"}
				if x.kind == "string" {
					continue
				}
				if w := s.send(p); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), x.name) {
					t.Errorf("%s with %s=yes: got %d %.200s, want 400", p.pattern, x.name, w.Code, w.Body)
				}
			}
		}
	})
	for _, query := range []string{"prefix=a&prefix=b", "prefix=%zz", "prefix=a;b", "timeout=1s"} {
		if routeOf("GET /v1/watch/{type}").validateQuery(httptest.NewRequest("GET", "/?"+query, nil)) == nil {
			t.Errorf("%s is accepted", query)
		}
	}
}

// brokenWriter is the response writer of a caller who has hung up.
type brokenWriter struct {
	http.ResponseWriter
	writes int
}

func (w *brokenWriter) Write([]byte) (int, error) {
	w.writes++
	return 0, net.ErrClosed
}

// No error response follows a response that could not be written.
func TestFailedWriteEndsResponse(t *testing.T) {
	withFeatures(t, Options{}, func(t *testing.T, s featureServer) {
		check := func(p probe) {
			w := &brokenWriter{ResponseWriter: httptest.NewRecorder()}
			if s.sendTo(w, p); w.writes > 1 {
				t.Errorf("%s: got %d writes, want none after the first has failed", p.pattern, w.writes)
			}
		}
		for p := range s.probes {
			check(p)
		}
		for _, pattern := range []string{"GET /livez", "GET /readyz", "GET /ui/"} {
			check(probe{pattern: pattern})
		}
	})
}

// Neither a call nor a job of cron reaches an internal method. Only a topic calls its subscribers.
func TestInternalMethodsAreUnreachable(t *testing.T) {
	withFeatures(t, Options{}, func(t *testing.T, s featureServer) {
		for _, target := range []string{"events @store", "feed @change", "flow @reply", "person @holds", "person.unique @release",
			"kv @msg.control", "@outcome @outcome.write", "kv @outcome.move", "kv @continue", "person topic:events"} {
			typ, method, _ := strings.Cut(target, " ")
			job, _ := json.Marshal(cron.Job{Expression: "@daily", Type: typ, Key: "0", Method: method, Body: []byte{0}})
			all := []probe{{pattern: "POST " + AskActor.At(typ, "0", method).Path()},
				{pattern: "POST " + AskActor.At(typ, "0", method).Path(), header: map[string]string{idHeader: target}}}
			if strings.HasPrefix(method, "@") {
				all = append(all, probe{pattern: "POST " + AskActor.At("cron", "job", "set").Path(),
					body: string(job)})
			}
			for _, p := range all {
				if w := s.send(p); !strings.Contains(w.Body.String(), `"code":"rejected"`) {
					t.Errorf("%q: got %d %s, want it rejected", p, w.Code, w.Body)
				}
			}
		}
	})
}

func TestListingContinuesAfterBinaryKey(t *testing.T) {
	withFeatures(t, Options{}, func(t *testing.T, s featureServer) {
		ids := []string{"\x80", "\x81", "\xfe", "\xff"}
		for _, id := range ids {
			s.send(probe{pattern: "POST " + AskActor.At("flow", id, "start").Path(), body: "null"})
		}
		listed := 0
		for query := map[string]string{"limit": "1"}; listed <= len(ids); {
			var page RunPage
			json.Unmarshal(s.send(probe{pattern: "GET /v1/workflows", query: query}).Body.Bytes(), &page)
			listed, query["after"] = listed+len(page.Runs), page.Next
			if page.Next == "" {
				break
			}
		}
		if listed != len(ids) {
			t.Errorf("got %d runs, want %d", listed, len(ids))
		}
	})
}

func TestSlowReadersAreBounded(t *testing.T) {
	const valueBytes, fitting = 100 << 10, 4
	value := fmt.Sprintf(`{"value":"%s"}`, strings.Repeat("x", valueBytes))
	get := AskActor.At("kv", "k", "get").Path()
	for _, path := range []string{get, watchKey.At("kv", "k").Path(), watchPrefix.At("kv").Path()} {
		var answers *budget.Answers
		withFeatures(t, Options{}, func(t *testing.T, s featureServer) {
			s.send(probe{pattern: "POST " + AskActor.At("kv", "k", "put").Path(), body: value})
			answers = &s.long.budget.HTTPAnswers
			answers.SetLimit(fitting * valueBytes * unsentCopies)
			web, l := &http.Server{Handler: s}, pipeListener{conns: make(chan net.Conn)}
			go web.Serve(l)
			defer web.Close()
			var writes atomic.Int32
			for range 3 * fitting {
				near, far := net.Pipe()
				defer near.Close()
				l.conns <- countingConn{far, &writes}
				fmt.Fprintf(near, "GET %s HTTP/1.1\r\nHost: localhost\r\n\r\n", path)
			}
			for range 10 {
				if time.Sleep(stallTimeout); writes.Load() < 1 || writes.Load() > fitting {
					t.Fatalf("%s: got %d blocked responses, want 1 to %d", path, writes.Load(), fitting)
				}
			}
			if got := s.send(probe{pattern: "GET " + get}).Code; got != http.StatusOK {
				t.Errorf("%s: got status %d for a fast reader, want 200", path, got)
			}
			if time.Sleep(eventWriteTimeout); s.long.keyWaits.count() > 0 {
				t.Errorf("%s: got %d streams after their timeout, want 0", path, s.long.keyWaits.count())
			}
		})
		if answers.Used() != 0 {
			t.Errorf("%s: got %d bytes after all responses have ended, want 0", path, answers.Used())
		}
	}
}

// countingConn counts the writes of large responses that are in progress.
type countingConn struct {
	net.Conn
	writes *atomic.Int32
}

func (c countingConn) Write(b []byte) (int, error) {
	if len(b) > 2<<10 {
		c.writes.Add(1)
		defer c.writes.Add(-1)
	}
	return c.Conn.Write(b)
}

func (ws *waiters) count() int {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return ws.total
}
