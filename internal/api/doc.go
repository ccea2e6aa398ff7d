// Package api implements the HTTP API of a member, and a client for it. Bodies are JSON, errors
// are RFC 9457 problem details with stable codes, and events are server-sent events. Any member
// can serve any request: it forwards cluster operations to the Raft leader, and actor calls to the
// actor's owner.
//
// routes.go declares each route once. Routing, authorization, the validation of queries, the
// OpenAPI document and the client's Route.Call follow from that declaration.
//
// Operations are in the packages below: restore, save, transfer and status. The files here are:
//
//	server.go, route.go, keys.go, mount.go    routing
//	request.go, budget.go, proxy.go           bodies, and the memory that they may take
//	unsent.go, streams.go, wait.go            responses that take long, and their memory
//	rights.go, permissions.go, hosts.go       who may ask
//	problem.go                                errors and their codes
//	client.go, client_*.go                    the client
//	the others                                the handlers of one group of routes
//
// A request that fails with a Problem had no effect, unless unknown_outcome is set. The client
// tries its endpoints in turn until one responds. It retries a call only if the call was certainly
// not executed, or if an idempotency key prevents a second execution.
package api
