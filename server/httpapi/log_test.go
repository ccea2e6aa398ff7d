package httpapi_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
)

type note struct{ Text string }

var notesEncoded atomic.Int64

func (n note) MarshalJSON() ([]byte, error) {
	notesEncoded.Add(1)
	if n.Text == "NaN" {
		return json.Marshal(math.NaN())
	}
	return json.Marshal(n.Text)
}

type diary struct{ Notes actor.Log[note] }

var (
	diaries = actor.NewType("diary", actor.Options[diary]{})
	notes   = actor.LogOf(diaries, func(d *diary) *actor.Log[note] { return &d.Notes })
	edit    = actor.Handle(diaries, "edit", func(ctx context.Context, d *diary, words []string) (_ actor.None, err error) {
		for _, word := range words {
			switch word {
			case "TRIM":
				d.Notes.Trim(d.Notes.Next() - 1)
			case "REDACT":
				err = d.Notes.Redact(d.Notes.First())
			case "DELETE":
				d.Notes = actor.Log[note]{}
			default:
				_, err = d.Notes.Append(ctx, "", note{word})
			}
		}
		return actor.None{}, err
	})
)

// site is a cluster with an HTTP server that has the route /MEMBER/KEY for each member.
type site struct {
	*chainmailtest.Cluster
	t      *testing.T
	server *http.Server
	client *http.Client
}

// afterCallKey is the key in a context for a function that runs after each call with that context.
type afterCallKey struct{}

func runAfterCall(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
	if f, ok := ctx.Value(afterCallKey{}).(func()); ok {
		defer f()
	}
	return next(ctx)
}

func runSite(t *testing.T, members int, f func(*testing.T, site)) {
	refuse := func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
		if m.Method == "watch" && m.Key == "secret" {
			return rpc.ErrRejected
		}
		return next(ctx)
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: members, Replicas: min(members, 3), Types: []actor.Registered{diaries},
			Config: func(_ int, c *chainmail.Config) {
				c.Incoming = []rpc.Interceptor{refuse}
				c.Outgoing = []rpc.Interceptor{runAfterCall}
			}})
		mux, host := http.NewServeMux(), chainmailtest.NewNetwork(t).Host("web")
		for i := range members {
			mux.Handle(fmt.Sprintf("GET /%d/{key}", i), httpapi.Log(c.Node(i), notes))
		}
		l, err := host.Listen(t.Context(), chainmailtest.Address("web"))
		if err != nil {
			t.Fatal(err)
		}
		dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return host.Dial(ctx, l.Addr().String()) }
		s := site{c, t, &http.Server{Handler: mux}, &http.Client{Transport: &http.Transport{DialContext: dial}}}
		go s.server.Serve(l)
		defer s.server.Close()
		f(t, s)
	})
}

func (s site) edit(words ...string) {
	s.t.Helper()
	if _, err := edit.Ask(s.t.Context(), s, "d", words); err != nil {
		s.t.Fatal(err)
	}
}

// follower reads a stream as an EventSource does.
type follower struct {
	site
	id    string
	body  io.Closer
	lines *bufio.Scanner
}

func (s site) follow(path string) *follower {
	f := &follower{site: s}
	f.connect(path, http.StatusOK)
	return f
}

func (f *follower) connect(path string, wantStatus int) {
	f.t.Helper()
	if f.body != nil {
		f.body.Close()
	}
	r, _ := http.NewRequestWithContext(f.t.Context(), http.MethodGet, "http://web"+path, nil)
	r.Header.Set("Last-Event-ID", f.id)
	resp, err := f.client.Do(r)
	if err != nil || resp.StatusCode != wantStatus {
		f.t.Fatalf("%s: got %v, %v, want status %d", path, resp, err, wantStatus)
	}
	f.body = resp.Body
	f.lines = bufio.NewScanner(resp.Body)
}

// next returns the value of the next entry, the type of another event with the code of its problem, or EOF.
func (f *follower) next() string {
	var kind string
	var data struct{ Value, Code string }
	for f.lines.Scan() {
		switch name, text, _ := strings.Cut(f.lines.Text(), ": "); name {
		case "":
			return strings.TrimSuffix(kind+data.Code+data.Value, ":")
		case "id":
			f.id = text
		case "event":
			kind = text + ":"
		case "data":
			if err := json.Unmarshal([]byte(text), &data); err != nil || strings.Contains(text, "diary") {
				f.t.Errorf("got %s, %v, want JSON that does not name the type", text, err)
			}
		}
	}
	return "EOF"
}

func (f *follower) gets(events ...string) {
	f.t.Helper()
	for _, want := range events {
		got := f.next()
		for got == "progress" && want != got {
			got = f.next()
		}
		if got != want {
			f.t.Fatalf("got the event %.40q, want %.40q", got, want)
		}
	}
}

func TestLogNeverSkipsSilently(t *testing.T) {
	runSite(t, 1, func(t *testing.T, s site) {
		early := s.follow("/0/d?last=1")
		early.gets("progress")
		s.edit("a", "b", "c")
		early.connect("/0/d?last=1", http.StatusOK)
		early.gets("a", "b", "c")
		s.follow("/0/d").gets("a")
		s.follow("/0/d?last=9").gets("a")
		s.follow("/0/d?last=2").gets("b", "c", "progress")

		f := s.follow("/0/d?last=0")
		f.gets("progress")
		s.edit("d", "e", "REDACT")
		s.follow("/0/d").gets("", "b")
		s.follow("/0/d?last=1&after=" + f.id).gets("d")
		f.connect("/0/d?last=0", http.StatusOK)
		f.gets("d")
		s.edit("f", "TRIM")
		f.connect("/0/d", http.StatusOK)
		f.gets("reset:compacted", "f")
		s.edit("DELETE", "g")
		f.gets("reset:compacted", "g")
		s.edit("NaN", "h") // has no JSON form
		f.gets("", "h")

		f.connect("/0/secret", http.StatusUnprocessableEntity)
		f.connect("/0/d?last=-1", http.StatusBadRequest)
		f.id = "17"
		f.connect("/0/d", http.StatusUnprocessableEntity)
	})
}

// An error status would end a browser's EventSource for good.
func TestLogResumesAtAnyMember(t *testing.T) {
	runSite(t, 4, func(t *testing.T, s site) {
		s.edit("a")
		f := s.follow("/0/d")
		f.gets("a")
		s.Partition([]int{0}, []int{1, 2, 3})
		f.gets("problem:unavailable", "EOF")
		f.connect("/0/d", http.StatusOK)
		f.gets("problem:unavailable", "EOF")
		s.Heal()
		s.Settle()

		s.edit("b")
		f.connect("/1/d", http.StatusOK)
		f.gets("b")
		s.Remove(1)
		s.edit("c")
		f.gets("problem:closed", "EOF")
		f.connect("/1/d", http.StatusOK)
		f.gets("problem:closed", "EOF")
		f.connect("/2/d", http.StatusOK)
		f.gets("c")

		ctx, done := context.WithTimeout(t.Context(), time.Second)
		defer done()
		if err := s.server.Shutdown(ctx); err != nil {
			t.Error(err)
		}
		f.gets("problem:closed", "EOF")
	})
}

// The first read finds the cursor before the last entries, and a trim passes it before the second.
func TestLastEntriesOfALogThatIsBeingTrimmed(t *testing.T) {
	runSite(t, 1, func(t *testing.T, s site) {
		s.edit("a", "b", "c")
		ctx := context.WithValue(t.Context(), afterCallKey{}, sync.OnceFunc(func() { s.edit("TRIM") }))
		w, api := httptest.NewRecorder(), httpapi.New(s.Node(0), httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Read }})
		defer api.Close()
		api.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/v1/logs/diary/d?last=2", nil))
		if got := w.Body.String(); strings.Count(got, `"value"`) != 1 || !strings.Contains(got, `"value":"c"`) {
			t.Errorf("got %s, want only the entry c", got)
		}
	})
}

// The member of the web server has neither types nor interceptors.
func TestBanEndsStreamsOfAGateway(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var isBanned atomic.Bool
		ban := func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
			if isBanned.Load() && actor.Metadata(ctx)["user"] == "eve" {
				return rpc.ErrRejected
			}
			return next(ctx)
		}
		c := chainmailtest.New(t, chainmailtest.Options{Members: 2, Config: func(i int, c *chainmail.Config) {
			if i == 0 {
				c.Types = []actor.Registered{diaries}
				c.Incoming = []rpc.Interceptor{ban}
			}
		}})
		api := httpapi.New(c.Node(1), httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Read }})
		defer api.Close()
		mux := http.NewServeMux()
		mux.Handle("/", api)
		mux.Handle("/notes/{key}", httpapi.Log(c.Node(1), notes))

		var wg sync.WaitGroup
		for _, path := range []string{"/notes/d", "/v1/watch/kv"} {
			for _, user := range []string{"eve", "bob"} {
				wg.Go(func() {
					ctx, done := context.WithTimeout(actor.WithMetadata(t.Context(), map[string]string{"user": user}), 7*time.Second)
					defer done()
					w := httptest.NewRecorder()
					mux.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil))
					got := w.Body.String()
					isRefused := ctx.Err() == nil && strings.Contains(got, `"rejected"`)
					if !strings.Contains(got, "event: progress") || isRefused != (user == "eve") {
						t.Errorf("%s of %s: got %q, want a stream that ends early only for eve", path, user, got)
					}
				})
			}
		}
		time.Sleep(time.Second)
		isBanned.Store(true)
		wg.Wait()
	})
}

func TestMistakesInRoutesAreExplained(t *testing.T) {
	runSite(t, 1, func(t *testing.T, s site) {
		for _, x := range []struct {
			pattern, url string
			handler      http.Handler
			status       int
			want         string
		}{
			{"/{id}", "/d", httpapi.Log(s, notes), http.StatusUnprocessableEntity, "needs the wildcard {key}"},
			{"/{id}", "/d", httpapi.Method(s, edit), http.StatusUnprocessableEntity, "needs the wildcard {key}"},
			{"/{key}", "/d", httpapi.Log(s, notes), http.StatusInternalServerError, "an Unwrap method"},
			{"/{key}", "/d?after=17", httpapi.Log(s, notes), http.StatusUnprocessableEntity, "is not a cursor"},
		} {
			mux, w := http.NewServeMux(), httptest.NewRecorder()
			mux.Handle(x.pattern, x.handler)
			withoutFlush := struct{ http.ResponseWriter }{w}
			mux.ServeHTTP(withoutFlush, httptest.NewRequestWithContext(t.Context(), http.MethodPost, x.url, strings.NewReader("[]")))
			if w.Code != x.status || !strings.Contains(w.Body.String(), x.want) {
				t.Errorf("got %d %s, want %d with %q", w.Code, w.Body, x.status, x.want)
			}
		}
	})
}

// A server keeps its hooks for good, so one for each request would be a leak.
func TestLogHandlersShareTheShutdownHook(t *testing.T) {
	runSite(t, 1, func(t *testing.T, s site) {
		server := new(http.Server)
		ctx := context.WithValue(t.Context(), http.ServerContextKey, server)
		for range 3 {
			httpapi.Log(s, notes).ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodHead, "/", nil))
		}
		if got := reflect.ValueOf(server).Elem().FieldByName("onShutdown").Len(); got != 1 {
			t.Errorf("got %d hooks, want 1", got)
		}
	})
}

func TestLogEncodesAnEntryOnceForItsFollowers(t *testing.T) {
	runSite(t, 1, func(t *testing.T, s site) {
		followers := make([]*follower, testenv.ByTier(100, 100, 1000))
		for i := range followers {
			followers[i] = s.follow("/0/d")
		}
		synctest.Wait()
		notesEncoded.Store(0)
		s.edit("a")
		for _, f := range followers {
			f.gets("a")
		}
		if got := notesEncoded.Load(); got > 10 { // each garbage collection may add one
			t.Errorf("got %d encodings for %d followers, want about 1", got, len(followers))
		}
	})
}

// stalledWriter is the response to a follower that reads nothing until its context ends.
type stalledWriter struct {
	http.ResponseWriter
	ctx context.Context
}

func (w stalledWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w stalledWriter) Write([]byte) (int, error) {
	<-w.ctx.Done()
	return 0, w.ctx.Err()
}

func TestStalledFollowerOfALogDelaysNobody(t *testing.T) {
	runSite(t, 1, func(t *testing.T, s site) {
		stalled := stalledWriter{httptest.NewRecorder(), t.Context()}
		go s.server.Handler.ServeHTTP(stalled, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/0/d", nil))
		f := s.follow("/0/d")
		synctest.Wait()
		notesEncoded.Store(0)
		const count = 20
		began := time.Now()
		for i := range count {
			text := strings.Repeat(fmt.Sprint(i), 10<<10)
			s.edit(text)
			f.gets(text)
		}
		if got, waited := notesEncoded.Load(), time.Since(began); got != count || waited > time.Second {
			t.Errorf("got %d encodings in %v, want %d without a delay", got, waited, count)
		}
	})
}
