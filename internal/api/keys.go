package api

import (
	"net/http"
	"net/url"
	"strings"
)

// actorsPath is the path prefix of the routes that call actors.
//
// A key may contain any text, even "/" and "..", which http.ServeMux would clean from the path.
// Routes that contain a key are therefore matched in this file. Slashes in a key may be literal or
// escaped as %2F. This is unambiguous, because type and method names contain no slashes.

const actorsPath = "/v1/actors/"

// keyedPaths has the path prefixes of the routes that contain a key. The value is true if a method
// name follows the key.
var keyedPaths = map[string]bool{actorsPath: true, "/v1/copies/": false, "/v1/watch/": false}

// keyedPath recognizes the routes whose URL contains an actor's key. It returns the prefix of such
// a route that path begins with, such as "/v1/actors/", or "".
func keyedPath(path string) string {
	for prefix := range keyedPaths {
		if strings.HasPrefix(path, prefix) {
			return prefix
		}
	}
	return ""
}

// byKey routes the requests whose path contains an actor's key, which http.ServeMux could alter.
// It sets the path values of r and returns its handler, or nil for other requests.
func (s *Server) byKey(r *http.Request) http.Handler {
	path := r.URL.EscapedPath()
	prefix := keyedPath(path)
	if prefix == "" {
		return nil
	}
	verb := r.Method
	if verb == http.MethodHead {
		verb = http.MethodGet
	}
	typ, key, ok := strings.Cut(path[len(prefix):], "/")
	values := map[string]string{"type": typ, "key": key}
	if ok && keyedPaths[prefix] {
		end := strings.LastIndexByte(key, '/')
		if ok = end >= 0; ok {
			values["key"], values["method"] = key[:end], key[end+1:]
		}
	}
	for name, text := range values {
		text, err := url.PathUnescape(text)
		if err != nil || text == "" && name != "key" { // an empty key gets a better error later
			return nil
		}
		r.SetPathValue(name, text)
	}
	if !ok {
		return nil
	}
	return s.keyed[verb+" "+prefix]
}

// ActorPath returns the path that calls a method of an actor.
func ActorPath(typ, key, method string) string {
	return actorsPath + escapeSegment(typ) + "/" + escapeSegment(key) + "/" + escapeSegment(method)
}

// CopiesPath returns the path that reports the state of a key on each replica.
func CopiesPath(typ, key string) string {
	return "/v1/copies/" + escapeSegment(typ) + "/" + escapeSegment(key)
}

// WatchPath returns the URL path that watches a key.
func WatchPath(typ, key string) string {
	return "/v1/watch/" + escapeSegment(typ) + "/" + escapeSegment(key)
}

// WatchAllPath returns the path that watches all keys with a prefix.
func WatchAllPath(typ, prefix string) string {
	return "/v1/watch/" + escapeSegment(typ) + "?" + url.Values{"prefix": {prefix}}.Encode()
}

// escapeSegment escapes s as one path segment. Unlike url.PathEscape, it also escapes "." and "..".
func escapeSegment(s string) string {
	if s == "." || s == ".." {
		return strings.ReplaceAll(s, ".", "%2E")
	}
	return url.PathEscape(s)
}
