package api

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"time"
)

// This file has what the API needs only because of proxies and load balancers.

// maxProxiedWait limits a blocking query that has passed a proxy. Proxies end a silent request after 50
// or 60 s, and may then take the member for failed.
const maxProxiedWait = 45 * time.Second

// memberHeader is not part of the public API. It names the member that Client means, because a load
// balancer may pass each request to another one.
const memberHeader = "Chainmail-Member"

// isProxied reports whether r shows that it has passed a proxy. By default, nginx adds no header, but
// speaks HTTP/1.0.
func isProxied(r *http.Request) bool {
	has := func(name string) bool { return r.Header.Get(name) != "" }
	return !r.ProtoAtLeast(1, 1) || has("X-Forwarded-For") || has("Forwarded") || has("Via")
}

const (
	encodingHeader = "Content-Encoding"
	gzipEncoding   = "gzip"
)

func compress(body []byte) []byte {
	var out bytes.Buffer
	w, _ := gzip.NewWriterLevel(&out, 7) // lower levels leave the base64 of random bytes as it is
	w.Write(body)                        // a Buffer never fails
	w.Close()
	return out.Bytes()
}

// decompress returns a reader of the content of body, or of its error.
func decompress(body io.Reader) io.Reader {
	// All must arrive first. Otherwise a stalled upload could hold a thousand times what it has sent.
	packed, err := io.ReadAll(body)
	if err != nil {
		return failedReader{err}
	}
	content, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil { // an application's middleware may have decompressed it, and left the header
		return bytes.NewReader(packed)
	}
	return content
}

type failedReader struct{ err error }

func (r failedReader) Read([]byte) (int, error) { return 0, r.err }

// decompressing wraps the handler of a route, so that it accepts a body in gzip. With that, most values
// of 1 MiB pass a proxy that allows bodies of 1 MiB.
func decompressing(handle handleFunc) handleFunc {
	return func(s *Server, w http.ResponseWriter, r *http.Request) error {
		if body, ok := r.Body.(*meteredBody); ok && r.Header.Get(encodingHeader) == gzipEncoding {
			body.replace(decompress(body))
		}
		return handle(s, w, r)
	}
}
