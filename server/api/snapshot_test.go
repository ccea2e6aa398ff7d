package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"chainmail/chainmailtest"
	"chainmail/internal/snapshot"
	"chainmail/internal/testenv"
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
		b, _ := json.Marshal(RestoreRequest{Keys: snapshot.Pack(keys), Overwrite: true})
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
		b, _ := json.Marshal(ImportRequest{Rows: []ImportRow{{Key: []byte("a")}, {Key: []byte("b")}}})
		for i, x := range []struct {
			options Options
			typ     string
			want    int
		}{
			{permit("kv", "put"), "kv", http.StatusOK}, {permit("kv", "get"), "kv", http.StatusForbidden},
			{permit("other", "put"), "other", http.StatusBadRequest}, {byKey, "kv", http.StatusForbidden},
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
