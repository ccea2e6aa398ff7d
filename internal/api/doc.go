// Package api implements the HTTP API of a member, and a client for it. Bodies are JSON, errors
// are RFC 9457 problem details with stable codes, and events are server-sent events. Any member
// can serve any request: it forwards cluster operations to the Raft leader, and actor calls to the
// actor's owner.
//
// routes.go declares each route once. Routing, authorization, the validation of queries, the
// OpenAPI document and the client's Route.Call follow from that declaration.
//
// A request that fails with a Problem had no effect, unless unknown_outcome is set. The client
// tries its endpoints in turn until one responds. It retries a call only if the call was certainly
// not executed, or if an idempotency key prevents a second execution.
package api
