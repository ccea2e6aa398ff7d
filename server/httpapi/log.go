package httpapi

import (
	"net/http"

	"chainmail/actor"
	"chainmail/internal/actors/host"
	"chainmail/internal/api"
)

// Log returns an HTTP handler that sends the entries of a log, and then each new one, as server-sent
// events. The route's pattern must have the wildcard {key} or {key...}, which is the actor's key:
//
//	mux.Handle("GET /rooms/{key}/posts", httpapi.Log(node, Posts))
//
// The data of a message is an actor.LogEntry as JSON, and its ID is the cursor. The value is null if the
// entry is redacted. It is also null, beside a field error, if it cannot be decoded or has no JSON form. The
// stream begins after the cursor in the header Last-Event-ID, or else in ?after=. Without one, it begins with
// the ?last=N latest entries, or else with the oldest. So a browser's EventSource resumes at any member. The
// other events are:
//
//   - progress, at the beginning and about every 5 s while nothing happens. Its ID is a cursor too.
//   - reset, if the cursor is no longer valid. The stream continues as if it had begun without one.
//   - problem, which ends the stream, for example because the member stops or cannot reach the key.
//
// Only an error that a retry cannot cure has an error status, as in [Error]. The stream also ends with the
// request's context, and when its http.Server shuts down.
//
// The handler does no authorization, so wrap it in middleware that does. Interceptors see the method "watch".
// Outgoing ones get the request's context.
func Log[T any](a actor.Asker, log *actor.LogReader[T]) http.Handler {
	return &api.LogHandler{Asker: a, Log: host.LogOf(log)}
}
