package api

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"net/http"
	"strings"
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
	gzipMagic      = "\x1f\x8b"
)

func compress(body []byte) []byte {
	var out bytes.Buffer
	w, _ := gzip.NewWriterLevel(&out, 7) // lower levels leave the base64 of random bytes as it is
	w.Write(body)                        // a Buffer never fails
	w.Close()
	return out.Bytes()
}

// decompress replaces a body in gzip by its content.
func decompress(body *meteredBody) error {
	// All must arrive first. Otherwise a stalled upload could hold a thousand times what it has sent.
	packed, err := io.ReadAll(body)
	if err != nil { // the handler's next read gets it again
		return nil
	}
	if !bytes.HasPrefix(packed, []byte(gzipMagic)) { // an application's middleware may have decompressed it, and left the header
		body.replace(bytes.NewReader(packed))
		return nil
	}
	// Only its end shows the damage, which the handler would take for wrong JSON before.
	content, err := gzip.NewReader(bytes.NewReader(packed))
	if err == nil {
		_, err = io.Copy(io.Discard, io.LimitReader(content, body.maxBytes+1))
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return problem("bad-request", "the gzip body is cut off; send it again")
	} else if err != nil {
		return problem("bad-request", "the gzip body is damaged (%v); send it again", err)
	}
	content.Reset(bytes.NewReader(packed)) // it has succeeded before
	body.replace(content)
	return nil
}

// decompressing wraps the handler of a route, so that it accepts a body in gzip. With that, most values
// of 1 MiB pass a proxy that allows bodies of 1 MiB.
func decompressing(handle handleFunc) handleFunc {
	return func(s *Server, w http.ResponseWriter, r *http.Request) error {
		switch coding := strings.Join(r.Header.Values(encodingHeader), ", "); strings.ToLower(coding) {
		case "", "identity":
		case gzipEncoding, "x-gzip":
			if err := decompress(r.Body.(*meteredBody)); err != nil {
				return err
			}
		default:
			w.Header().Set("Accept-Encoding", gzipEncoding)
			p := problem("bad-request", "%s %.64q is not supported; send %q or no encoding", encodingHeader, coding, gzipEncoding)
			p.Status = http.StatusUnsupportedMediaType
			return p
		}
		return handle(s, w, r)
	}
}
