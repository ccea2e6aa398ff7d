package api

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// A key may contain any text, even "/" and "..", which http.ServeMux would clean from the path.
// Routes that contain a key are therefore matched in this file. Slashes in a key may be literal or
// escaped as %2F. This is unambiguous, because type and method names contain no slashes.
//
// A proxy may clean the path too, and the member cannot tell. So a key may also be in the query, in
// place of its segment: /v1/actors/kv/put?key=a//b. Without its query, that path names no other key.

// keyParameter is the name of a key in the pattern of a route, and in a query.
const keyParameter = "key"

// actorsPath is the path prefix of the routes that call actors.
const actorsPath = "/v1/actors/"

// keyedRoute is a route whose path contains a key.
type keyedRoute struct {
	prefix    string // the part of the pattern before {type}/{key}, such as "GET /v1/actors/"
	hasMethod bool   // a method name follows the key
	handler   http.Handler
}

// byKey routes the requests whose path contains an actor's key, which http.ServeMux could alter.
// It sets the path values of r and returns its handler, or nil for other requests.
func (s *Server) byKey(r *http.Request) http.Handler {
	verb := r.Method
	if verb == http.MethodHead { // as in http.ServeMux, a GET route also serves HEAD
		verb = http.MethodGet
	}
	line := verb + " " + r.URL.EscapedPath()
	i := slices.IndexFunc(s.keyed, func(k keyedRoute) bool { return strings.HasPrefix(line, k.prefix) })
	if i < 0 {
		return nil
	}
	to := s.keyed[i]
	rest := line[len(to.prefix):]
	if !strings.Contains(rest, "/") {
		// Browsers remove the segments "." and "..", even if they are escaped. So such a key may
		// also be in one segment with its type and method.
		rest = strings.ReplaceAll(rest, "%2F", "/")
	}
	typ, key, ok := strings.Cut(rest, "/")
	lacksKey := !ok && !to.hasMethod || ok && to.hasMethod && !strings.Contains(key, "/")
	if lacksKey && r.URL.Query().Has(keyParameter) {
		_, prefix, _ := strings.Cut(to.prefix, " ")
		return s.withKeyInPath(prefix+typ, rest[len(typ):])
	}
	values := map[string]string{"type": typ, "key": key}
	if ok && to.hasMethod {
		end := strings.LastIndexByte(key, '/') // the key may contain slashes
		if ok = end >= 0; ok {
			values["key"], values["method"] = key[:end], key[end+1:]
		}
	}
	for name, text := range values {
		text, err := url.PathUnescape(text)
		if err != nil || text == "" && name != "key" { // an empty key gets a better error later
			// A redirect to the clean path would drop the empty segment, and so name another key.
			return http.HandlerFunc(s.unknownPath)
		}
		r.SetPathValue(name, text)
	}
	if !ok {
		// The path lacks the key or the method, so it is no keyed route.
		return nil
	}
	return to.handler
}

// withKeyInPath returns a handler that moves the key of a request from the query to the path, between
// before and after, which are escaped. So Options.Allow sees one form of the request.
func (s *Server) withKeyInPath(before, after string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		query, err := url.ParseQuery(r.URL.RawQuery)
		if err != nil || len(query[keyParameter]) > 1 {
			writeProblem(w, problem("bad-request",
				`the query is malformed, or contains several "key" parameters; percent-encode its values`))
			return
		}
		moved := r.Clone(r.Context())
		moved.URL.RawPath = before + "/" + escapeSegment(query.Get(keyParameter)) + after
		moved.URL.Path, _ = url.PathUnescape(moved.URL.RawPath) // all its parts are validly escaped
		query.Del(keyParameter)
		moved.URL.RawQuery = query.Encode()
		s.byKey(moved).ServeHTTP(w, moved)
	})
}

// survivesInPath reports whether a key stays the same in a path that a proxy decodes and cleans. nginx
// does that below a prefix, and with some settings it does not encode the path again.
func survivesInPath(key string) bool {
	isCleaned := func(segment string) bool { return segment == "" || segment == "." || segment == ".." }
	isSpecial := func(c rune) bool { return c < ' ' || strings.ContainsRune(`%?#\`, c) }
	isAtRisk := slices.ContainsFunc(strings.Split(key, "/"), isCleaned) || strings.ContainsFunc(key, isSpecial)
	return key == "" || !isAtRisk // the member refuses an empty key
}

// escapeSegment escapes s as one path segment. Unlike url.PathEscape, it also escapes "." and "..".
func escapeSegment(s string) string {
	if s == "." || s == ".." {
		return strings.ReplaceAll(s, ".", "%2E")
	}
	return url.PathEscape(s)
}
