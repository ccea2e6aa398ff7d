package whole

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"time"

	"chainmail"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/api"
	"chainmail/rpc"
)

// escapedKeys are keys that need escaping in a URL.
var escapedKeys = []string{"/", "a/b", "a b", "%2F", "a?b#c", "ä", "a//b"}

// putOverHTTP puts a value over HTTP, under a key that needs escaping.
func (c *caller) putOverHTTP(m *member) {
	name := pick(c.rnd, escapedKeys...)
	sent := c.w.limitModel.begin(m.node, valueOverhead, kinds.KV+"/"+name)
	mayFail := c.w.reasonToFail(m, kinds.KV, name)
	a := serveHTTP(context.Background(), m.node, kinds.KV, name, "put", map[string]string{"value": fmt.Sprint(c.n)})
	deadline := time.Now().Add(defaultTimeout)
	if a.Code < 200 || a.Code >= 500 { // faults may cause this, and the message may still be queued
		c.w.limitModel.end(sent, deadline, rpc.ErrUnknownOutcome)
		return
	}
	c.w.limitModel.end(sent, deadline, nil)
	if a.Code == http.StatusTooManyRequests && c.w.limitModel.full(kinds.KV, sent) {
		return
	}
	if strings.Contains(a.Body.String(), diskFullText) && cmp.Or(mayFail, c.w.reasonToFail(m, kinds.KV, name)) != "" {
		return
	}
	if a.Code >= 300 {
		c.w.found.add("web", "HTTP put of kv/%s from %s was answered by %d: %s", name, m.id, a.Code, strings.TrimSpace(a.Body.String()))
	}
}

// serveHTTP calls a method through a member's HTTP API, and returns the response.
func serveHTTP(ctx context.Context, n *chainmail.Node, typ, key, method string, message any) *httptest.ResponseRecorder {
	return serveRequest(n, newHTTPCall(ctx, typ, key, method, message))
}

func newHTTPCall(ctx context.Context, typ, key, method string, message any) *http.Request {
	body, _ := json.Marshal(message)
	target := "http://localhost/v1/actors/" + typ + "/" + url.PathEscape(key) + "/" + method
	r := httptest.NewRequestWithContext(ctx, "POST", target, bytes.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	return r
}

func serveRequest(n *chainmail.Node, r *http.Request) *httptest.ResponseRecorder {
	s, answer := api.NewServer(n, api.Options{}), httptest.NewRecorder()
	defer s.Close()
	s.ServeHTTP(answer, r)
	return answer
}
