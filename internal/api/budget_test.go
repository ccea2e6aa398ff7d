package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/internal/budget"

	"chainmail"
)

// The request bodies in memory are limited by the node's held bytes, even if their length is not
// announced. A request without room is refused, and its body is not read.
func TestBodiesAreBounded(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev", Limits: chainmail.Limits{QueuedBytes: 4 << 20}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	s := NewServer(n, Options{})
	h := serve(t, s)
	const size, medium = 1 << 20, budget.SmallBytes + 1
	var keys atomic.Int64 // each request has its own key, because one key may not take all the room
	send := func(body io.Reader, length int64) (*http.Response, error) {
		q, err := http.NewRequest(http.MethodPost, fmt.Sprintf("%s/v1/actors/kv/k%d/put", h.URL, keys.Add(1)), body)
		if err != nil {
			t.Fatal(err)
		}
		q.ContentLength = length
		return http.DefaultClient.Do(q)
	}
	used := func(want int) {
		t.Helper()
		for end := time.Now().Add(time.Minute); s.long.budget.HTTPRequests.Used() != want; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%d bytes are held, want %d", s.long.budget.HTTPRequests.Used(), want)
			}
		}
	}
	value := `{"value":"` + strings.Repeat("x", size-12) + `"}`
	var bodies []*io.PipeWriter
	answers := make(chan error, 4)
	for range 4 { // slow requests: their lengths are announced, and the rest has not arrived
		r, w := io.Pipe()
		bodies = append(bodies, w)
		go func() {
			resp, err := send(r, size)
			if err == nil {
				resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					err = errors.New(resp.Status)
				}
			}
			answers <- err
		}()
		if _, err := io.WriteString(w, value[:1]); err != nil {
			t.Fatal(err)
		}
	}
	used(4 * size)
	s.SetGrants(Grants{{Token: HashToken(operateToken), Right: Operate}})
	resp, err := send(strings.NewReader(`{"value":""}`), 12)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusUnauthorized {
		t.Errorf("a caller without a token, when there is no room: %s", resp.Status)
	}
	s.SetGrants(nil)
	for what, length := range map[string]int64{"told": medium, "not told": -1} {
		resp, err := send(io.MultiReader(strings.NewReader(value[:medium-2]+`"}`)), length)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusTooManyRequests || !strings.Contains(string(b), "queued_bytes") {
			t.Errorf("a body whose length is %s: %s %s", what, resp.Status, b)
		}
	}
	resp, err = send(strings.NewReader(`{"value":""}`), 12)
	if err != nil {
		t.Fatal(err)
	}
	if resp.Body.Close(); resp.StatusCode != http.StatusOK {
		t.Errorf("a small call, when there is no room: %s", resp.Status)
	}
	for _, w := range bodies {
		if _, err := io.WriteString(w, value[1:]); err != nil {
			t.Error(err)
		}
		w.Close()
	}
	for range bodies {
		if err := <-answers; err != nil {
			t.Error(err)
		}
	}
	used(0)
}

func TestUnannouncedBodyReservesLittleMoreThanItHas(t *testing.T) {
	const size = 2 * budget.SmallBytes
	var account budget.Account
	r := httptest.NewRequest(http.MethodPost, "/", io.MultiReader(strings.NewReader(strings.Repeat("x", size))))
	release, err := meterBody(httptest.NewRecorder(), r, &account, 100*size)
	defer release()
	if _, readErr := io.ReadAll(r.Body); err != nil || readErr != nil || account.Used() < size || account.Used() > 2*size {
		t.Errorf("got %d bytes and the errors %v, %v, want %d to %d bytes", account.Used(), err, readErr, size, 2*size)
	}
}
