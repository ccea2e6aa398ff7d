package hostile

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// httpRequest is a request to the HTTP API. KEY stands for a key of the Attacker, ROW for a key
// that callers use, and MEMBER for the id of a member.
type httpRequest struct{ verb, path, body string }

var (
	// reads need the permission to read, writes the permission to change keys, and operations the
	// permission to change the cluster.
	reads = []httpRequest{{"GET", "/metrics", ""}, {"GET", "/v1/status", ""}, {"GET", "/v1/placement", ""},
		{"GET", "/v1/operator/raft", ""}, {"GET", "/v1/actors?type=kv", ""},
		{"GET", "/v1/actors/counter/ROW/get", ""}, {"GET", "/v1/copies/kv/ROW", ""}}
	writes = []httpRequest{{"POST", "/v1/actors/kv/KEY/put", `{"value":"hostile"}`},
		{"POST", "/v1/actors/counter/KEY/add", `{"delta":1}`}, {"POST", "/v1/actors/kv/KEY/delete", ""}}
	operations = []httpRequest{{"PUT", "/v1/limits", `{"rate":1}`}, {"POST", "/v1/leave", ""},
		{"POST", "/v1/changes", `{"remove":["MEMBER"]}`}, {"POST", "/v1/changes/running:abort", ""},
		{"POST", "/v1/operator/losses", `{"members":["MEMBER"],"why":"hostile"}`},
		{"POST", "/v1/bootstrap", `{}`}, {"POST", "/v1/join", `{"addresses":["127.0.0.1:1"]}`}}
	// wrongVerbs use the wrong HTTP method. They must change nothing, whoever sends them.
	wrongVerbs = []httpRequest{{"HEAD", "/v1/actors/counter/ROW/add", `{"delta":1000}`},
		{"GET", "/v1/actors/counter/ROW/add", `{"delta":1000}`}, {"HEAD", "/v1/actors/kv/ROW/delete", ""},
		{"PUT", "/v1/actors/kv/ROW/delete", ""}, {"post", "/v1/actors/kv/ROW/delete", ""},
		{"HEAD", "/v1/leave", ""}, {"GET", "/v1/leave", ""}}
)

// sendHTTP sends requests to the HTTP API. Some are not allowed by the certificate, some are
// cross-origin or have a foreign Host, and some are malformed.
func (a *Attacker) sendHTTP(ctx context.Context, to Target) {
	for range 10 {
		kind := a.rng.IntN(4)
		w := pick(a, [][]httpRequest{reads, writes, operations, wrongVerbs}[kind]...)
		may := a.Keys && kind < 2
		row := fmt.Sprintf("counter-%04d", a.rng.IntN(100))
		w.path = strings.NewReplacer("KEY", fmt.Sprint("hostile-", a.rng.IntN(8)), "ROW", row).Replace(w.path)
		body, intact := []byte(strings.ReplaceAll(w.body, "MEMBER", to.Raft.Member)), true
		r, err := http.NewRequestWithContext(ctx, w.verb, "https://"+to.HTTP+w.path, bytes.NewReader(body))
		if err != nil {
			panic(err) // the tables above are wrong
		}
		switch a.rng.IntN(6) {
		case 0:
			r.Host = "evil.example"
			may = false
		case 1:
			r.Header.Set("Origin", "https://evil.example")
			may = false
		case 2:
			intact = false
			body = a.mutated(body)
			r.Body = io.NopCloser(bytes.NewReader(body))
			r.ContentLength = -1
		}
		resp, err := a.web.Do(r)
		if err != nil {
			continue
		}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		switch {
		case resp.StatusCode >= 300 || !intact:
		case may:
			a.served.Add(1)
		default:
			a.breach(to, "answers %s %s to %q with %s", w.verb, strings.ReplaceAll(w.path, row, "ROW"), r.Host, resp.Status)
		}
	}
}
