package server

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// Invalid requests are answered with a problem that has a code, and they change nothing.
func TestWrongRequests(t *testing.T) {
	addr, _ := agentOf(t, "")
	if code, out := ask(t, "status", "--wait-ready", "--timeout", "1m", "--http-addr", addr); code != exitOK {
		t.Fatal(out)
	}
	base := "http://" + addr
	for _, x := range []struct {
		method, path, body string
		status             int
		code               string
	}{
		{"GET", "/v1/nothing", "", 404, "unknown-path"},
		{"POST", "/v1/status", "", 404, "unknown-path"},
		{"POST", "/v1/changes", `{"add":["a"],"colour":"red"}`, 400, "bad-request"},
		{"POST", "/v1/changes", `{"add":`, 400, "bad-request"},
		{"POST", "/v1/changes", `{} {}`, 400, "bad-request"},
		{"POST", "/v1/changes", `{}`, 422, "invalid"},
		{"POST", "/v1/changes?timeout=100ms", `{"add":["zz"]}`, 503, "not-ready"},
		{"POST", "/v1/changes", `{"remove":["zz"]}`, 404, "unknown-member"},
		{"POST", "/v1/changes", `{"remove":["a"]}`, 422, "invalid"},
		{"POST", "/v1/changes/c-1:explode", ``, 404, "unknown-path"},
		{"GET", "/v1/changes/c-77", ``, 404, "unknown-change"},
		{"GET", "/v1/placement?index=x", ``, 400, "bad-request"},
		{"GET", "/v1/placement?wait=-1s", ``, 400, "bad-request"},
		{"PUT", "/v1/limits", `{"rate":-1}`, 422, "invalid"},
		{"GET", "/v1/ring/locate?type=kv", ``, 400, "bad-request"},
		{"POST", "/v1/actors/kv/a/put", `{"value":"x","value_base64":"eA=="}`, 400, "bad-request"},
		{"POST", "/v1/actors/kv/a/cas", `{"value":"x"}`, 400, "bad-request"},
		{"GET", "/v1/actors/kv/a/put", ``, 400, "bad-request"},
		{"POST", "/v1/actors/nope/a/put", `{}`, 422, "rejected"},
		{"POST", "/v1/actors/kv/a/nope", `{}`, 422, "rejected"},
		{"GET", "/v1/actors/kv/absent/get", ``, 404, "not-found"},
		{"POST", "/v1/actors/kv/" + strings.Repeat("k", 1025) + "/put", `{"value":"x"}`, 422, "rejected"},
		{"POST", "/v1/actors/kv/big/put", fmt.Sprintf(`{"value":%q}`, strings.Repeat("x", 1<<20+1)), 422, "rejected"},
		{"POST", "/v1/actors/kv/huge/put?timeout=1m", fmt.Sprintf(`{"value":%q}`, strings.Repeat("x", 3<<20)), 422, "rejected"},
		{"POST", "/v1/changes:plan", "{}" + strings.Repeat(" ", 3<<20), 400, "bad-request"},
		{"POST", "/v1/join", `{"addresses":["127.0.0.1:1"]}`, 409, "formed"},
		{"POST", "/v1/bootstrap", `{"voters":{"m9":"h:1"}}`, 409, "formed"},
		{"GET", "/v1/actors?type=kv&member=zz", ``, 404, "unknown-member"},
		{"GET", "/v1/actors?type=zz", ``, 400, "bad-request"},
	} {
		r, err := http.NewRequest(x.method, base+x.path, strings.NewReader(x.body))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != x.status || !strings.Contains(string(b), fmt.Sprintf(`"code":%q`, x.code)) ||
			resp.Header.Get("Content-Type") != "application/problem+json" {
			t.Errorf("%s %.60s %.60s gives %d %.300s", x.method, x.path, x.body, resp.StatusCode, b)
		}
	}
	for _, path := range []string{"/livez", "/readyz", "/readyz?verbose", "/metrics",
		"/v1/status", "/v1/members", "/v1/placement",
		"/v1/changes", "/v1/operator/raft", "/v1/events?follow=false"} {
		resp, err := http.Get(base + path)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != 200 || len(b) == 0 {
			t.Errorf("GET %s gives %d %.200s", path, resp.StatusCode, b)
		}
		if path == "/metrics" {
			for _, want := range []string{"chainmail_placement_version", "chainmail_transport_bytes_total",
				"cluster_raft_", "go_goroutines"} {
				if !strings.Contains(string(b), want) {
					t.Errorf("/metrics lacks %s", want)
				}
			}
		}
	}
}
