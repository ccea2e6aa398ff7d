package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"chainmail/transport"
)

// This file tells what a failed attempt of a Client means: whether it may have had an effect, and
// what the user can do.

// errNotSent wraps a transport error after which the request certainly had no effect: the endpoint
// was not reached, or the request is read-only. It matches ErrNoEndpoint.
type errNotSent struct{ err error }

func (e *errNotSent) Error() string   { return e.err.Error() }
func (e *errNotSent) Unwrap() []error { return []error{ErrNoEndpoint, e.err} }

// proxyError is a refusal that comes from a proxy in front of the members.
type proxyError struct{ *Problem }

func (e proxyError) Unwrap() error { return e.Problem }

// IsFromProxy reports whether err is a proxy's refusal. Its Problem has the proxy's status.
func IsFromProxy(err error) bool { return errors.As(err, new(proxyError)) }

// isGatewayFailure reports whether a proxy uses a status to say that no member has answered it.
func isGatewayFailure(status int) bool {
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout
}

// decodeProblem returns the Problem in body, or nil if there is none. Some gateways also send JSON with
// a field "code", even "unavailable", which from them does not mean that a write has not run.
func decodeProblem(body []byte) *Problem {
	p := &Problem{}
	if json.Unmarshal(body, p) != nil || p.Type != problem(p.Code, "").Type {
		return nil
	}
	return p
}

// responseError returns the error for a response with an error status, which has the given body. It is
// or wraps a *Problem, even if the response did not come from the API.
func responseError(method, path, base string, resp *http.Response, body []byte) error {
	if p := decodeProblem(body); p != nil {
		return p
	}
	status := resp.StatusCode
	text := fmt.Sprintf("%s answered %s", base, resp.Status)
	if !strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html") { // a proxy's page only repeats the status
		text = strings.TrimSuffix(fmt.Sprintf("%s: %.200s", text, bytes.TrimSpace(body)), ": ")
	}
	switch isWrite := modifies(method, path); {
	case isGatewayFailure(status) && isWrite:
		// Even after 503: Envoy sends that when it loses its connection in the middle of a request.
		return fromProxy(status, problem("unknown-outcome", "%s", text))
	case isGatewayFailure(status):
		p := problem("unavailable", "%s", text)
		p.Title = "No member answers the proxy"
		p.Hint = "check the members and the proxy's timeouts, or set --http-addr to a member"
		return fromProxy(status, p)
	case status == http.StatusRequestEntityTooLarge:
		p := problem("bad-request", "%s", text)
		p.Title = "Request is too large for the proxy"
		p.Hint = "raise the proxy's limit on request bodies to 16 MiB (nginx: client_max_body_size), or set --http-addr to a member"
		return fromProxy(status, p)
	case status == http.StatusTooManyRequests:
		p := problem("overloaded", "%s", text)
		p.Title = "The proxy limits the rate of requests"
		return fromProxy(status, p)
	case status >= http.StatusInternalServerError && isWrite: // an application's server sends one after a panic
		return problem("unknown-outcome", "%s", text)
	case status == http.StatusMisdirectedRequest: // a cluster port answers so, and says that in the body
		return wrongPort("%s", text)
	case status == http.StatusNotFound:
		return problem("no-api", "%s does not serve the API of a cluster at this address: it answered %s", base, resp.Status)
	case resp.Header.Get("Location") != "":
		p := problem("no-api", "%s, with the location %.200q", text, resp.Header.Get("Location"))
		p.Hint = "set --http-addr to the scheme and the host of that location"
		return p
	case strings.HasPrefix(base, "http://") && bytes.Contains(body, []byte("HTTPS")):
		// net/http rejects a plaintext request to a TLS port before the API sees it. Only the text
		// of the body shows the reason.
		return problem("needs-tls", "the API at %s uses TLS, but the request did not", strings.TrimPrefix(base, "http://"))
	}
	return problem("internal", "%s", text)
}

func fromProxy(status int, p *Problem) error {
	p.Status = status
	return proxyError{p}
}

// wrongPort returns the error for an endpoint that is not the HTTP port.
func wrongPort(format string, args ...any) *Problem {
	p := problem("no-api", format, args...)
	p.Hint = "set --http-addr to the HTTP port, which is 8620 by default"
	return p
}

// CertificateRefused reports whether err means that a member aborted the TLS handshake because the
// client certificate was missing or invalid. The request was then not executed.
func CertificateRefused(err error) bool {
	var op *net.OpError // package tls has no exported type for alerts over TCP
	return errors.As(err, &op) && op.Op == "remote error" &&
		slices.ContainsFunc(certificateAlerts, func(alert tls.AlertError) bool { return op.Err.Error() == alert.Error() })
}

// certificateAlerts are bad_certificate, unsupported_certificate, certificate_revoked, certificate_expired,
// certificate_unknown, unknown_ca and certificate_required; see RFC 8446, section 6.
var certificateAlerts = []tls.AlertError{42, 43, 44, 45, 46, 48, 116}

// connectError is the error of a request that has failed while it waited for a connection.
type connectError struct{ error }

func (e connectError) Unwrap() error { return e.error }

// sendError classifies a transport error: either the request had no effect, or its outcome is
// unknown.
func sendError(method, path, base string, err error) error {
	if transport.IsClusterPort(err) {
		return wrongPort("%s is the cluster port of a member, not its HTTP port", base)
	}
	var op *net.OpError
	isUnconnected := errors.As(err, new(connectError)) || errors.As(err, &op) && op.Op == "dial"
	// With TLS 1.3, a client learns only after its handshake that its certificate was refused.
	if isUnconnected || CertificateRefused(err) || !modifies(method, path) {
		return &errNotSent{fmt.Errorf("%s: %w", base, err)}
	}
	p := problem("unknown-outcome", "%s did not answer: %v", base, err)
	p.Silent = errors.Is(err, context.DeadlineExceeded)
	return p
}
