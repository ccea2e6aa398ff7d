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
		part := snapshot.Part{Type: "kv"}
		for i := range 10 {
			part.Keys = append(part.Keys, snapshot.Key{Name: fmt.Sprint(i), Pages: map[string][]byte{"v": nil}})
		}
		b, err := part.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		b, _ = json.Marshal(RestoreRequest{SnapshotPart{b}, true})
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "http://localhost/v1/snapshot", bytes.NewReader(b))
		r.Header.Set("Content-Type", "application/json")
		NewServer(c.Node(0), Options{}).ServeHTTP(w, r)
		var p Problem
		if err := json.Unmarshal(w.Body.Bytes(), &p); err != nil || !p.UnknownOutcome {
			t.Errorf("the answer is %s", w.Body)
		}
	})
}
