package api

import (
	"net/http"
	"net/url"
	"path"
	"strings"
)

// An application can mount the API under a prefix with http.StripPrefix, which removes the prefix
// from r.URL but not from r.RequestURI. Every path in a response must include the prefix.

// requestLine returns the method and the full path of r, for use in error messages.
func requestLine(r *http.Request) string { return r.Method + " " + withMountPrefix(r, r.URL.Path) }

// withMountPrefix prepends to path the prefix under which the API is mounted, as derived from r.
func withMountPrefix(r *http.Request, path string) string {
	sent, err := url.ParseRequestURI(r.RequestURI)
	if err != nil {
		return path
	}
	prefix, ok := strings.CutSuffix(sent.EscapedPath(), r.URL.EscapedPath())
	if !ok {
		return path
	}
	return prefix + path
}

// withLeadingSlash returns r, or a copy of it with a leading slash added to the path. The slash is
// missing after http.StripPrefix("/prefix/", h).
func withLeadingSlash(r *http.Request) *http.Request {
	if strings.HasPrefix(r.URL.Path, "/") || r.URL.Path == "*" {
		return r
	}
	out, u := *r, *r.URL
	u.Path = "/" + u.Path
	if u.RawPath != "" {
		u.RawPath = "/" + u.RawPath
	}
	out.URL = &u
	return &out
}

// redirectToCanonical redirects a request for a non-canonical path, such as //v1/status or /ui, to
// the canonical one, and reports whether it did. http.ServeMux would also redirect, but would drop
// the mount prefix.
func redirectToCanonical(w http.ResponseWriter, r *http.Request) bool {
	given := r.URL.EscapedPath()
	if given == "/ui" {
		redirectToConsole(w, r)
		return true
	}
	clean := path.Clean(given)
	if strings.HasSuffix(given, "/") && clean != "/" {
		clean += "/"
	}
	if clean == given || r.Method == http.MethodConnect || !strings.HasPrefix(given, "/") {
		return false
	}
	if r.URL.RawQuery != "" {
		clean += "?" + r.URL.RawQuery
	}
	http.Redirect(w, r, withMountPrefix(r, clean), http.StatusTemporaryRedirect)
	return true
}
