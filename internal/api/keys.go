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
		// Browsers remove the segments "." and "..", even if they are escaped. To name such a key,
		// the console sends it in one segment with its type and method.
		rest = strings.ReplaceAll(rest, "%2F", "/")
	}
	typ, key, ok := strings.Cut(rest, "/")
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

// escapeSegment escapes s as one path segment. Unlike url.PathEscape, it also escapes "." and "..".
func escapeSegment(s string) string {
	if s == "." || s == ".." {
		return strings.ReplaceAll(s, ".", "%2E")
	}
	return url.PathEscape(s)
}
