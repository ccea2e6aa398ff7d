package api

import (
	"embed"
	"net/http"
	"path"
	"strings"
)

// consoleFiles holds the web console. Browsers load its sources as they are, so it needs no build step.
//
//go:embed ui
var consoleFiles embed.FS

// consolePolicy lets the console load only its own files, connect only to its own origin, and turn no
// text into markup.
const consolePolicy = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// consoleMedia does not come from package mime, whose table depends on the host.
var consoleMedia = map[string]string{".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".txt": "text/plain"}

// ui serves the web console. Its files contain no cluster data, so they need no authorization. It
// fetches its data from the other routes, with the viewer's rights.
func (s *Server) ui(w http.ResponseWriter, r *http.Request) error {
	name := strings.TrimPrefix(r.URL.Path, "/")
	if name == "ui/" {
		name = "ui/index.html"
	}
	data, err := consoleFiles.ReadFile(name)
	if err != nil {
		redirectToConsole(w, r)
		return nil
	}
	h := w.Header()
	h.Set("Content-Type", consoleMedia[path.Ext(name)]+"; charset=utf-8")
	h.Set("Content-Security-Policy", consolePolicy)
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-cache")
	w.Write(data)
	return nil
}

// redirectToConsole sends a relative location, because a proxy may have removed a prefix from the path.
// http.Redirect would make it absolute.
func redirectToConsole(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Location", strings.Repeat("../", strings.Count(r.URL.EscapedPath(), "/")-1)+"ui/")
	w.WriteHeader(http.StatusTemporaryRedirect)
}
