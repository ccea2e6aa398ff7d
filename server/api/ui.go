package api

import (
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// consoleFiles holds the sources of the web console. The console is served as a single page. Its
// CSS and JavaScript are separate files only so that editors recognize them.
//
//go:embed ui
var consoleFiles embed.FS

var console, consolePolicy = buildConsole()

// buildConsole builds the web console as one HTML page, with its CSS and JavaScript inlined. It
// also returns a Content-Security-Policy that allows only that style and script, and connections
// only to the page's own origin.
func buildConsole() (page, policy string) {
	read := func(name string) string {
		b, err := consoleFiles.ReadFile("ui/" + name)
		if err != nil {
			panic(err) // cannot happen: the file is embedded
		}
		return string(b)
	}
	hash := func(text string) string {
		sum := sha256.Sum256([]byte(text))
		return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
	}
	style, script := read("console.css"), read("console.js")
	page = strings.NewReplacer("/*style*/", style, "/*script*/", script).Replace(read("index.html"))
	return page, fmt.Sprintf("default-src 'none'; style-src %s; script-src %s; connect-src 'self'; img-src data:; "+
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
		hash(style), hash(script))
}

// ui serves the web console. The page is static and contains no cluster data, so it needs no
// authorization. It fetches its data from the other routes, with the viewer's rights.
func (s *Server) ui(w http.ResponseWriter, r *http.Request) error {
	if r.URL.Path != "/ui/" { // the page derives the API's URL from its own path
		http.Redirect(w, r, withMountPrefix(r, "/ui/"), http.StatusTemporaryRedirect)
		return nil
	}
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", consolePolicy)
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-cache")
	io.WriteString(w, console)
	return nil
}
