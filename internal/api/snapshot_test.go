package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor/kv"
	"chainmail/chainmailtest"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/internal/transfer"
)

// A restore overwrites some keys, and others are unavailable. Its problem must not say that nothing
// has happened.
func TestRestoreFailsPartly(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Replicas: 1})
		c.Kill(2)
		c.Settle()
		var keys []snapshot.Key
		for i := range 10 {
			keys = append(keys, snapshot.Key{Type: "kv", Key: fmt.Sprint(i), Pages: map[string][]byte{"v": nil}})
		}
		b, _ := json.Marshal(RestoreRequest{Keys: snapshot.Pack(keys), RestoreOptions: RestoreOptions{Overwrite: true}})
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "http://localhost/v1/snapshot", bytes.NewReader(b))
		r.Header.Set("Content-Type", "application/json")
		NewServer(c.Node(0), Options{}).ServeHTTP(w, r)
		var p Problem
		if err := json.Unmarshal(w.Body.Bytes(), &p); err != nil || !p.UnknownOutcome {
			t.Errorf("the answer is %s", w.Body)
		}
	})
}

// An import needs the same rights as the puts that it replaces, for each of its keys.
func TestImportIsAuthorizedLikePut(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1})
		permit := func(typ, method string) Options {
			return Options{Grants: Grants{{Token: HashToken("t"), Permission: Permission{typ, method}}}}
		}
		byKey := Options{Allow: func(r *http.Request) Right {
			if r.PathValue("key") == "b" {
				return Read
			}
			return Write
		}}
		b, _ := json.Marshal(transfer.ImportRequest{Rows: []transfer.ImportRow{{Row: transfer.Row{Key: "a"}}, {Row: transfer.Row{RawKey: []byte("b")}}}})
		for i, x := range []struct {
			options Options
			typ     string
			want    int
		}{
			{permit("kv", "put"), "kv", http.StatusOK}, {permit("kv", "get"), "kv", http.StatusForbidden},
			{permit("other", "put"), "other", http.StatusForbidden}, {byKey, "kv", http.StatusForbidden},
		} {
			w := httptest.NewRecorder()
			r := httptest.NewRequest(http.MethodPost, "http://localhost/v1/import/"+x.typ, bytes.NewReader(b))
			r.Header.Set("Authorization", "Bearer t")
			NewServer(c.Node(0), x.options).ServeHTTP(w, r)
			if w.Code != x.want {
				t.Errorf("case %d: got %d, %s, want %d", i, w.Code, w.Body, x.want)
			}
		}
	})
}

// The answer to an import is lost, and a caller changes a row before the client retries.
func TestRetriedImportKeepsLaterWrite(t *testing.T) {
	c := chainmailtest.New(t, chainmailtest.Options{Members: 1})
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	server := NewServer(c.Node(0), Options{})
	var attempts atomic.Int32
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if attempts.Add(1) > 1 {
			server.ServeHTTP(w, r)
			return
		}
		server.ServeHTTP(httptest.NewRecorder(), r)
		if _, err := kv.New(c).Put(ctx, "k", []byte("later")); err != nil {
			t.Error(err)
		}
		writeProblem(w, problem("unknown-outcome", "the answer is lost"))
	}))
	defer h.Close()
	client := NewClient([]string{h.URL}, "", nil)
	defer client.Close()
	q := transfer.ImportRequest{Rows: []transfer.ImportRow{{Row: transfer.Row{Key: "k"}, Value: []byte("imported")}}}
	if _, err := importRows.At("kv").Call(ctx, client, q); err != nil {
		t.Fatal(err)
	}
	if got, _, err := kv.New(c).Get(ctx, "k"); err != nil || string(got) != "later" {
		t.Errorf("got %q, %v, want the later write", got, err)
	}
}

// stallsFirst is an http.RoundTripper that passes requests to a server. It saves the first request
// instead, and blocks until the context of that request ends.
type stallsFirst struct {
	server http.Handler
	first  *http.Request
}

func (s *stallsFirst) RoundTrip(r *http.Request) (*http.Response, error) {
	in := httptest.NewRequest(r.Method, r.URL.String(), r.Body)
	in.Header = r.Header
	if s.first == nil {
		s.first = in
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	w := httptest.NewRecorder()
	s.server.ServeHTTP(w, in)
	return w.Result(), nil
}

func TestLateAttemptRestoresNoDeletedKey(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1})
		network := &stallsFirst{server: NewServer(c.Node(0), Options{})}
		client := NewClient([]string{"localhost"}, "", nil)
		client.http.Transport = network
		keys := []snapshot.Key{{Type: "kv", Key: "k", Pages: map[string][]byte{"v": nil}}}
		if got, err := client.Restore(t.Context(), keys, 1, "", RestoreOptions{}); err != nil || got.Written != 1 {
			t.Fatalf("got %+v, %v, want one key written", got, err)
		}
		if _, err := kv.New(c).Delete(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		late := httptest.NewRecorder()
		network.server.ServeHTTP(late, network.first)
		if existed, err := kv.New(c).Delete(t.Context(), "k"); existed || err != nil || late.Code != http.StatusOK {
			t.Errorf("got the key back: %t, %v, after the answer %s; want no key", existed, err, late.Body)
		}
	})
}
