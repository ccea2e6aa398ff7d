package api

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
)

// idHeader has the caller's idempotency key, see rpc.WithIdempotencyKey. Its sender believes that a
// repeat is safe, so each route honours it or refuses it.
const idHeader = "Idempotency-Key"

// IdempotencyKey returns the key in the header Idempotency-Key of r, or "" if there is no such header.
// The key may be in quotes, as the IETF draft writes it. An empty header is rejected: it usually comes
// from an unset variable.
func IdempotencyKey(r *http.Request) (string, error) {
	key := r.Header.Get(idHeader)
	if n := len(key); n >= 2 && key[0] == '"' && key[n-1] == '"' {
		key = key[1 : n-1]
	}
	if key == "" && hasIdempotencyKey(r) {
		return "", problem("bad-request", "the header %s is empty; send a key, or leave the header out", idHeader)
	}
	return key, nil
}

func hasIdempotencyKey(r *http.Request) bool { return len(r.Header.Values(idHeader)) > 0 }

func idempotencyKeyRefusal(r *http.Request) error {
	return problem("bad-request", "%s takes no %s; leave it out", requestLine(r), idHeader)
}

// takesIdempotencyKey reports whether the route declares the header.
func (to route) takesIdempotencyKey() bool {
	return slices.ContainsFunc(to.headers, func(p parameter) bool { return p.name == idHeader })
}

// refusingIdempotencyKey wraps the handler of a route that would ignore the header.
func refusingIdempotencyKey(handle handleFunc) handleFunc {
	return func(s *Server, w http.ResponseWriter, r *http.Request) error {
		if hasIdempotencyKey(r) {
			return idempotencyKeyRefusal(r)
		}
		return handle(s, w, r)
	}
}

// idempotencyGuard does the same for an application's route, which declares nothing. Its first write
// shows whether it honours the key, and that is still early enough to refuse the request.
type idempotencyGuard struct {
	r          *http.Request
	message    any // the decoded body of r
	isHonoured atomic.Bool
}

// guardIdempotencyKey returns the context for an application's function that serves r, whose body is message.
func guardIdempotencyKey(ctx context.Context, r *http.Request, message any) context.Context {
	// A route that serves another method has promised that a repeat is safe (RFC 9110, section 9.2.2).
	needsKey := r.Method == http.MethodPost || r.Method == http.MethodPatch
	if !needsKey || !hasIdempotencyKey(r) {
		return ctx
	}
	return calls.WithWriteGuard(ctx, &idempotencyGuard{r: r, message: message})
}

// CheckWrite implements calls.WriteGuard.
func (g *idempotencyGuard) CheckWrite(to protocol.Key, method, idempotencyKey string) error {
	if g.isHonoured.Load() || !hasIdempotencyKey(g.r) { // the route has deleted the header
		return nil
	}
	key, err := IdempotencyKey(g.r)
	if err != nil {
		return err
	}
	// An ID has only one run, so a start is safe if a repeat chooses the same ID.
	isSafeStart := method == host.StartMethod && (strings.Contains(to.Name, key) || g.hasText(to.Name))
	if idempotencyKey == "" && !isSafeStart {
		return idempotencyKeyRefusal(g.r)
	}
	g.isHonoured.Store(true)
	return nil
}

// hasText reports whether text is made of segments of the request's path, or is a string in its body.
func (g *idempotencyGuard) hasText(text string) bool {
	if strings.Contains(g.r.URL.Path+"/", "/"+text+"/") {
		return true
	}
	quoted, _ := json.Marshal(text)
	body, _ := json.Marshal(g.message)
	return bytes.Contains(body, quoted)
}
