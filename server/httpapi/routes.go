package httpapi

import (
	"cmp"
	"encoding/json"
	"net/http"

	"chainmail/actor"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
	"chainmail/internal/api"
)

// Method returns an HTTP handler that calls the actor method m, for one of the application's own
// routes. The route's pattern must have the wildcard {key} or {key...}, which is the actor's key:
//
//	mux.Handle("POST /accounts/{key}/deposit", httpapi.Method(node, Deposit))
//
// The body is the message as JSON; see [JSON]. It may be as large as the largest message needs; for a
// lower limit, use http.MaxBytesHandler. The header Idempotency-Key is passed on to the call. The
// handler does no authorization, so Method panics if m is private. To call a private method after
// your own checks, use JSON.
func Method[Req, Resp any](a actor.Asker, m *actor.Method[Req, Resp]) http.Handler {
	method := host.MethodOf(m)
	if method.IsPrivate {
		panic("httpapi: method " + m.Name() + " is private; authorize the request and call it in httpapi.JSON")
	}
	call := func(r *http.Request, message schema.Unchecked) (json.RawMessage, error) {
		idempotencyKey, err := api.IdempotencyKey(r)
		if err := cmp.Or(api.CheckRouteKey(r), err); err != nil {
			return nil, err
		}
		c := method.Call(r.PathValue("key"), message.RawMessage)
		c.IdempotencyKey = idempotencyKey
		return method.AskJSON(r.Context(), calls.External(a), c)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { api.ServeMessage(a, w, r, call) })
}

// JSON returns a handler that decodes the request's body, calls f, and answers with its result as
// JSON, or with Error. An empty body is refused unless Req has no fields, like actor.None, and null
// is refused unless a Req can be nil. Unknown fields and bodies above 1 MiB are
// refused, and so are a browser's writes from other origins (see http.CrossOriginProtection).
// The handlers of a member together hold at most 32 MiB of bodies above 16 KiB, and less under a
// small Limits.Memory. So do the handlers in a process that know no member. Beyond that, uploads
// that stall fail as overloaded, or else the new request does.
// The request's context ends after the duration in ?timeout=, by default 5 s.
//
// The sender of the header Idempotency-Key believes that a repeat is safe. HTTP requires that of a route for
// PUT or DELETE anyway. For POST and PATCH, the first write that f makes with the request's context must pass
// a key with rpc.WithIdempotencyKey, or start a run whose ID is in the path or the body, or contains the key.
// Otherwise it is not sent, and its error has the status 400. If f makes repeats safe in another way, it says
// so by deleting the header first.
func JSON[Req, Resp any](f func(*http.Request, Req) (Resp, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { api.ServeJSON(w, r, f) })
}

// Error answers with err as the API does: with a problem details object (RFC 9457), whose status
// follows from the error's rpc.Class. The error of a handler or a workflow has the status 422, and
// its key in Options.Errors as error_code. An rpc.HandlerError that is listed there, or that the route
// itself returns, has its own HTTPStatus. An ended context without a class counts as an unknown
// outcome (504). An error that is not from Chainmail has the status 500, and its text is shown.
//
// The answer does not name the method, type or key of a call. It has the text of a handler's error only
// if that is listed or wraps a class. A text with a slash may name another key, so the text of the listed
// error or of the class replaces it. The same holds for all errors of workflows.
func Error(w http.ResponseWriter, err error) { api.WriteError(w, err) }
